"""Tests that Crier's choice of a node is not taken for a user's after a backup and restore.

The controller writes the node into `crier.dev/node`, and copies it into a second annotation, the *mark*.
`is_pinned_by_user` means that a user has chosen the node.  `World` runs the placement without speakers:
`allocate` creates a Service, and `run_pass` lets the controller decide and write.  A restore changes the
field manager, by which Crier otherwise recognizes its own annotation.  `put` stores a changed Service, and
`set_pods` says on which node its pod is.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from allocator.addresses.status_write import StatusWrite
from allocator.placement.annotating import MAX_WRITES
from crier.kube.model.annotations import CHOSEN_NODE_ANNOTATION, NODE_ANNOTATION
from tests.allocator.placement.world import POOL, World


@pytest.fixture
def world() -> World:
    world = World()
    world.configure()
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


def test_the_choice_of_an_earlier_release_gets_its_mark_but_not_against_another_client(world: World) -> None:
    """If a client keeps removing the mark, the controller gives up after `MAX_WRITES` attempts."""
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
    placed = world.placement.add_node_to_write(write, restored)
    assert (placed.node, placed.chosen_node, placed.events) == ("node-2", "node-2", ())
