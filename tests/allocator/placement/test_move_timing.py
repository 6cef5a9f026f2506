"""Tests that a new VIP goes to its first pod, and that any other moves only if that resets no connection.

A VIP is *unused* if it is new, and no node has ever announced it; it moves without a test.  Any other VIP
waits until its owner reports in `safe_to` that a handover would reset no connection.  A Service that shares
an address gets that address's node.

`World` runs the controller for node-1 to node-5.  `allocate` creates a Service and returns its node, the
annotation `crier.dev/node`, which `annotated` presets.  `wait(seconds)` and `run_pass` let the controller
write at most `limit` Services, none of `blocked`; `lose_writes` returns the writes instead.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from allocator.placement.displaced import SETTLE_DELAY
from allocator.placement.move_timing import IDLE_REPORT_LIFETIME, UNUSED_GRACE_PERIOD
from tests.allocator.placement.world import World, world_with_web_on_node_1
from tests.speaker.controlplane.builders import node

VIP = "10.20.30.1"


@pytest.fixture
def world() -> World:
    """A cluster in which node-1 announces the Service `web`, and has its only pod."""
    return world_with_web_on_node_1(VIP)


def offer(world: World, name: str = "web", **report: str) -> None:
    """Let node-1 report that it is cordoned, and that a handover to node-2 is safe."""
    world.report_owner(name, "node-1", safe_to="node-2", move_reason="CORDON", **report)


def test_a_new_vip_gets_the_node_of_its_pods_with_its_address(world: World) -> None:
    for number in range(2, 9):
        world.set_pods(f"s{number}", node_1="ready", node_2="terminating")
        assert world.allocate(f"s{number}", f"10.20.30.{number}") == "node-1"


@pytest.mark.parametrize("state", ["ready", "unready"])
def test_an_unused_vip_goes_at_once_to_its_first_pod_and_stays_there(world: World, state: str) -> None:
    assert world.allocate("new", "10.20.30.2") != "node-1"  # without pods: a node with the fewest VIPs
    for pods in ({}, {"node_1": state}, {"node_1": state, "node_2": state}):
        world.set_pods("new", **pods)
        world.run_pass()
    assert world.node_of("new") == "node-1"
    assert not world.events  # only the move of a VIP in use gets an Event


@pytest.mark.parametrize("reason", ["", "PODS"])
def test_a_vip_in_use_does_not_follow_its_pods_even_if_a_speaker_offers_that(world, reason) -> None:
    world.set_pods("web", node_2="ready")
    world.report_owner("web", "node-1", safe_to="node-2", move_reason=reason)
    world.run_pass()
    world.wait(10_000.0)
    assert (world.node_of("web"), world.events) == ("node-1", [])


@pytest.mark.parametrize("new_pod", ["ready", "unready"])
@pytest.mark.parametrize("old_pods", [{}, {"node_3": "unready"}, {"node_3": "terminating"}], ids=str)
def test_a_vip_that_has_served_never_moves_without_a_test(world: World, old_pods, new_pod) -> None:
    world.set_pods("web", **old_pods)
    world.report_owner("web")  # no node announces it
    world.run_pass()
    world.set_pods("web", node_2=new_pod)
    world.run_pass()
    assert world.node_of("web") == "node-1"


def test_a_delayed_move_of_an_unused_vip_is_dropped(world: World) -> None:
    """With a ready pod, a VIP counts as unused only for `UNUSED_GRACE_PERIOD`."""
    placed = world.allocate("new", "10.20.30.2")
    world.set_pods("new", node_1="ready")
    world.run_pass(limit=0)
    world.wait(UNUSED_GRACE_PERIOD)
    assert world.node_of("new") == placed != "node-1"


def test_a_new_vip_that_a_node_announces_is_no_longer_unused(world: World) -> None:
    placed = world.allocate("new", "10.20.30.2")
    world.set_pods("new", node_1="ready")
    world.report_owner("new", placed)
    world.run_pass()
    assert world.node_of("new") == placed != "node-1"


def test_nothing_moves_before_all_endpoints_and_statuses_are_known(world: World) -> None:
    placed = world.allocate("new", "10.20.30.2")
    world.set_pods("new", node_1="ready")
    world.run_pass(knows_pods=False)
    assert world.node_of("new") == placed != "node-1"


@pytest.mark.parametrize(
    ("announcing", "safe_to"),
    [(["node-1"], ""), (["node-1", "node-3"], "node-2")],
    ids=["connections", "split brain"],
)
def test_a_vip_stays_unless_its_speaker_calls_the_move_safe(
    world: World, announcing: list[str], safe_to: str
) -> None:
    world.report_owner("web", *announcing, safe_to=safe_to, move_reason="CORDON")
    world.run_pass()
    world.wait(10_000.0)
    assert world.node_of("web") == "node-1"
    offer(world)
    world.run_pass()
    # After this time, the annotation would normally return to the node that still announces the VIP.
    world.wait(SETTLE_DELAY)
    assert (world.node_of("web"), world.events) == ("node-2", ["NodeChanged"])


def test_only_a_new_report_of_an_idle_vip_counts(world: World) -> None:
    """`idle_at` identifies a check that found no connections.  It counts for `IDLE_REPORT_LIFETIME`."""
    offer(world, idle_at="1")
    world.run_pass(limit=0)
    world.wait(5.0)  # the first report has long expired
    offer(world, idle_at="2")
    world.run_pass(limit=0)  # the move is due, but its report expires before the write
    world.wait(IDLE_REPORT_LIFETIME)
    assert world.node_of("web") == "node-1"
    offer(world, idle_at="3")
    world.run_pass()
    assert world.node_of("web") == "node-2"


def test_the_annotation_of_a_user_wins(world: World) -> None:
    world.put(replace(world.services["default/web"], is_pinned_by_user=True))
    offer(world)
    world.wait(10_000.0)
    assert world.node_of("web") == "node-1"
    world.set_pods("new", node_2="ready")
    assert world.allocate("new", "10.20.30.2", annotated="node-3") == "node-3"


@pytest.mark.parametrize(
    "pod_node",
    [
        node("node-2"),
        node("node-2", drain="*", tier="gold"),  # `drain`: the VIPs that must leave; `tier`: a label
        node("node-2", drain="10.20.30.2", tier="gold"),
        node("node-2", excluded=True, tier="gold"),
        replace(node("node-2", tier="gold"), leaving=True),
    ],
    ids=["less preferred", "drained", "being drained", "excluded", "cordoned"],
)
def test_a_new_vip_goes_to_its_pods_only_while_their_node_may_get_it(world: World, pod_node) -> None:
    preferred = [{"weight": 1, "preference": {"matchLabels": {"tier": "gold"}}}]
    world.configure(node("node-1", tier="gold"), pod_node, preferredNodeSelectors=preferred)
    world.set_pods("new", node_2="unready")
    assert world.allocate("new", "10.20.30.2") == "node-1"
    world.wait(10_000.0)
    assert world.node_of("new") == "node-1"
    world.set_nodes(node("node-1", tier="gold"), node("node-2", tier="gold"))
    world.run_pass()
    assert world.node_of("new") == "node-2"


def test_a_shared_address_moves_only_if_that_is_safe_for_all_its_services(world: World) -> None:
    world.set_pods("mail", node_2="ready")
    assert world.allocate("mail", VIP) == world.allocate("without-pods", VIP) == "node-1"
    world.report_owner("web", "node-1")
    offer(world, "mail")
    world.wait(10_000.0)
    assert world.count_per_node() == {"node-1": 3}  # three Services
    offer(world)
    world.run_pass(blocked=frozenset({"default/without-pods"}))
    assert world.count_per_node() == {"node-1": 3}  # one blocked Service holds the others back
    world.run_pass()
    assert world.count_per_node() == {"node-2": 3}


@pytest.mark.parametrize(
    ("address", "annotated", "moves"),
    [("10.20.30.2", "", True), ("10.20.30.2", "node-1", False), (VIP, "", False)],
    ids=["new", "copied with its node", "shared"],
)
def test_only_a_new_address_is_unused_although_it_has_pods(world: World, address, annotated, moves) -> None:
    """A Service that comes with its node, or shares the address of `web`, may already have clients."""
    world.report_owner("web")
    world.set_pods("new", node_1="ready")
    world.allocate("new", address, annotated=annotated)
    for name in ("web", "new"):
        world.set_pods(name, node_2="unready")
    world.run_pass()
    assert world.node_of("new") == ("node-2" if moves else "node-1")


OBSTACLES = {
    "a second pod has started": lambda world: world.set_pods("new", node_1="unready", node_3="unready"),
    "the L2Advertisement is gone": lambda world: world.configure(announced=False),
    "the pool is gone": lambda world: world.placement.configure((), ()),
    # The state of a shared VIP's move is kept under its first Service, which is now another one.
    "a Service that sorts first shares it": lambda world: world.allocate("a", "10.20.30.2"),
}


@pytest.mark.parametrize("change", OBSTACLES.values(), ids=OBSTACLES)
def test_a_move_that_waits_for_its_write_is_decided_again(world: World, change) -> None:
    world.allocate("new", "10.20.30.2")
    world.set_pods("new", node_1="unready")
    world.run_pass(limit=0)
    change(world)
    assert world.lose_writes() == []
