"""Tests that Crier's choice of a node is not taken for a user's after a backup and restore.

The controller writes the node into `crier.dev/node`, and copies it into a second annotation, the *mark*.
`is_pinned_by_user` means that a user has chosen the node.  A restore changes the field manager, by which
Crier otherwise recognizes its own annotation.  In `World`, `allocate` creates a Service, `put` changes it,
`run_pass` lets the controller write, and `lose_writes` returns and drops the due writes.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from allocator.addresses.status_write import StatusWrite
from allocator.placement.annotating import MAX_WRITES
from crier.kube.model.annotations import CHOSEN_NODE_ANNOTATION, NODE_ANNOTATION
from tests.allocator.placement.world import POOL, World
from tests.speaker.controlplane.builders import node, service


@pytest.fixture
def world() -> World:
    world = World()
    world.configure()  # a pool, an L2Advertisement, and node-1 to node-5
    world.set_pods("web", node_1="ready")
    world.allocate("web", "10.20.30.1")
    return world


def mark(world: World) -> str:
    """Run a pass, and return the mark of `web`; "" if it has none."""
    world.run_pass()
    return world.services["default/web"].annotations.get(CHOSEN_NODE_ANNOTATION, "")


def without_mark(service):
    kept = {name: value for name, value in service.annotations.items() if name != CHOSEN_NODE_ANNOTATION}
    return replace(service, annotations=kept)


def test_only_the_choice_of_crier_is_marked(world: World) -> None:
    assert mark(world) == "node-1"
    world.put(replace(world.services["default/web"], is_pinned_by_user=True))
    assert (mark(world), world.node_of("web")) == ("", "node-1")


def test_a_missing_mark_is_written_at_most_max_writes_times(world: World) -> None:
    """Earlier releases wrote no mark.  But another client may also keep removing it."""
    marks = []
    for _ in range(MAX_WRITES + 1):
        world.put(without_mark(world.services["default/web"]))
        marks.append(mark(world))
    assert marks == ["node-1"] * MAX_WRITES + [""]


@pytest.mark.parametrize("saved_node", ["node-1", "of-another-cluster"])
def test_a_restored_service_goes_to_its_pods_without_a_warning(world: World, saved_node: str) -> None:
    saved = {NODE_ANNOTATION: saved_node, CHOSEN_NODE_ANNOTATION: saved_node}
    restored = replace(world.services["default/web"], name="copy", ingress_ips=(), annotations=saved)
    world.set_pods("copy", node_2="ready")
    write = StatusWrite(
        service=restored.key, uid="", resource_version="1", addresses=("10.20.30.2",), pool=POOL
    )
    # `add_node_to_write` adds the node and the mark (`chosen_node`) to the write of the address.
    placed = world.placement.add_node_to_write(write, restored, world.now)
    assert (placed.node, placed.chosen_node, placed.events) == ("node-2", "node-2", ())


@pytest.mark.parametrize("is_pinned", [True, False])
def test_a_mark_is_written_once_and_only_while_it_is_wrong(world: World, is_pinned: bool) -> None:
    marked = replace(world.services["default/web"], is_pinned_by_user=is_pinned)
    wrong, right = (marked, without_mark(marked)) if is_pinned else (without_mark(marked), marked)
    world.put(wrong)
    assert [len(world.lose_writes()) for _ in range(2)] == [1, 0]
    for later in (right, replace(marked, annotations={})):
        world.put(wrong)
        world.put(later)
        assert world.lose_writes() == []


PINNED = replace(service("web", placed_on="node-3"), is_pinned_by_user=True)
STALE_MARK = {NODE_ANNOTATION: "node-3", CHOSEN_NODE_ANNOTATION: "node-3"}
WRITES = {  # the Service (`placed_on`: its annotation), the node that announces it, the written node and mark
    "the same address": (service("web", "10.20.30.1", placed_on="gone"), "", "gone", "gone"),
    "a removed annotation": (service("web", "10.20.30.1"), "", "node-1", "node-1"),
    "a cleared status": (service("web"), "node-4", "node-4", "node-4"),
    "announced by a deleted node": (service("web"), "gone", "node-2", "node-2"),
    "a user's choice with a stale mark": (replace(PINNED, annotations=STALE_MARK), "", "node-3", ""),
}


@pytest.mark.parametrize(("before", "owner", "node", "mark"), WRITES.values(), ids=WRITES)
def test_a_write_of_addresses_keeps_the_vip_in_place(world: World, before, owner, node, mark) -> None:
    """`web` was placed on node-1, and its pod is on node-2 now.  `writes[0]` gives it 10.20.30.1 again.

    With this address in its status, it keeps its annotation, even the deleted node `gone`, or else node-1.
    Without, it gets the user's choice, else the announcing node if that exists, else the node of its pod.
    """
    world.set_pods("web", node_2="ready")
    world.report_owner("web", *filter(None, [owner]))
    placed = world.placement.add_node_to_write(world.writes[0], before, world.now)
    assert (placed.node, placed.chosen_node, placed.events) == (node, mark, ())
    cleared = StatusWrite(service=before.key, uid="", resource_version="1", addresses=(), pool="")
    assert world.placement.add_node_to_write(cleared, before, world.now) == cleared


def test_the_replacement_of_a_user_s_impossible_choice_is_marked_and_explained(world: World) -> None:
    world.set_nodes(node("node-1"), node("node-3", excluded=True))
    placed = world.placement.add_node_to_write(world.writes[0], PINNED, world.now)
    assert (placed.node, placed.chosen_node) == ("node-1", "node-1")
    assert "exclude" in placed.events[0].message
