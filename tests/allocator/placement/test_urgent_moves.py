"""Tests that a VIP leaves a cordoned node or a terminating pod at once, and leaves a node that fails.

Such a move waits only until the owner reports that it is safe.  If clients get no reply afterwards, the VIP
goes back, and avoids the failed node.

`World` runs the controller's placement for node-1 to node-5; the tests play the speakers.  `node_of` reads a
Service's annotation `crier.dev/node`.  `wait(seconds)` and `run_pass` let the controller write at most
`limit` Services.  `configure` takes the L2Advertisement's fields, and `local` is the policy Local.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from allocator.placement.displaced import CORDON_DELAY
from allocator.placement.failed_moves import FIRST_AVOIDANCE, MAX_AVOIDANCE
from tests.allocator.footprint import count_references
from tests.allocator.placement.world import NODES, World, world_with_web_on_node_1
from tests.speaker.controlplane.builders import cordoned, node

VIP = "10.20.30.1"
UNANSWERED = ("TCP/80/192.0.2.7",)


@pytest.fixture
def world() -> World:
    """A cluster in which node-1 announces the Service `web`, and has its only pod."""
    return world_with_web_on_node_1(VIP)


def cordon(world: World, *names: str) -> None:
    """Cordon exactly these nodes, and let the controller decide."""
    world.set_nodes(*(cordoned(name) if name in names else node(name) for name in NODES))
    world.run_pass()


def report(world: World, owner: str, **fields) -> str:
    """Let the owner's speaker write its status.  Return the Service's node afterwards.

    `safe_to` is the node to which a handover would reset no connection.  `unanswered` lists clients without a
    reply, and `answered_before_by` is the node that served them before.
    """
    world.report_owner("web", owner, **fields)
    world.run_pass()
    return world.node_of("web")


def test_a_vip_leaves_a_cordoned_node_as_soon_as_that_is_safe_and_does_not_return(world) -> None:
    world.set_pods("web", node_1="ready", node_2="ready")
    cordon(world, "node-1")
    world.wait(10_000.0)
    assert world.node_of("web") == "node-1"
    assert report(world, "node-1", safe_to="node-2", move_reason="CORDON") == "node-2"
    assert world.events == ["NodeChanged"]
    cordon(world)
    assert report(world, "node-2", safe_to="node-1") == "node-2"


def test_a_shared_vip_leaves_although_one_of_its_services_has_a_ready_pod_there() -> None:
    world = world_with_web_on_node_1(VIP, local=True)
    world.set_pods("mail", node_1="ready", node_2="ready")
    world.allocate("mail", VIP, local=True)
    world.set_pods("web", node_1="terminating", node_2="ready")
    world.report_owner("mail", "node-1", safe_to="node-2", move_reason="TERMINATING_POD")
    assert report(world, "node-1", safe_to="node-2", move_reason="TERMINATING_POD") == "node-2"


def test_the_speaker_s_reason_counts_before_the_controller_sees_it(world) -> None:
    world.set_pods("web", node_2="ready", node_3="ready")
    assert report(world, "node-1", safe_to="node-2", move_reason="CORDON") == "node-2"
    assert "cordoned" in world.writes[-1].events[0].message


def test_a_vip_does_not_leave_for_another_cordoned_node_or_against_a_user_s_choice(world) -> None:
    world.set_pods("web", node_2="ready", node_3="ready")
    cordon(world, *NODES)
    assert report(world, "node-1", safe_to="node-2", move_reason="CORDON") == "node-1"
    world.put(replace(world.services["default/web"], is_pinned_by_user=True))
    cordon(world, "node-1")
    assert world.node_of("web") == "node-1"


def test_a_vip_that_fails_over_to_a_cordoned_node_moves_on(world) -> None:
    world.set_pods("web", node_3="ready", node_4="ready")
    cordon(world, "node-2")
    world.report_owner("web", "node-1", "node-2")  # for a moment, both have a status
    report(world, "node-2")
    world.wait(CORDON_DELAY)  # the annotation follows the VIP to node-2
    assert report(world, "node-2", safe_to="node-3", move_reason="CORDON") == "node-3"


@pytest.mark.parametrize(
    ("reason", "expected"), [("TERMINATING_POD", "node-2"), ("", "node-1"), ("of a later release", "node-1")]
)
def test_a_vip_leaves_a_terminating_pod_only_for_a_known_reason(reason: str, expected: str) -> None:
    world = world_with_web_on_node_1(VIP, local=True)
    world.set_pods("web", node_1="terminating", node_2="ready", node_3="ready")
    assert report(world, "node-1", safe_to="node-2", move_reason=reason) == expected


def fail_on_node_2(world: World) -> float:
    """Let the VIP move to node-2, and fail there.  Return the seconds until it moved."""
    started_at = world.now
    report(world, "node-1", safe_to="node-2", move_reason="CORDON")
    while world.node_of("web") == "node-1":
        world.wait(world.placement.next_at - world.now)
    # Unanswered clients undo a move only if the former node has served them.
    assert report(world, "node-2", unanswered=UNANSWERED) == "node-2"
    assert report(world, "node-2", unanswered=UNANSWERED, answered_before_by="node-1") == "node-1"
    return world.now - started_at


def test_a_failed_move_is_undone_and_tried_ever_more_rarely(world) -> None:
    waits = [fail_on_node_2(world) for _ in range(11)]
    # The Service avoids node-2 for 10 minutes, and twice as long after each failure, up to a day.
    assert waits[:4] == [0, FIRST_AVOIDANCE, 2 * FIRST_AVOIDANCE, 4 * FIRST_AVOIDANCE]
    assert waits[-2:] == [MAX_AVOIDANCE, MAX_AVOIDANCE]
    assert world.events == ["NodeChanged", "MoveUndone"] * 11


def test_a_vip_does_not_bounce_between_two_nodes_that_both_seem_to_fail(world) -> None:
    fail_on_node_2(world)
    assert report(world, "node-1", unanswered=UNANSWERED, answered_before_by="node-2") == "node-1"
    cordon(world, "node-1")
    assert report(world, "node-1", safe_to="node-2", move_reason="CORDON") == "node-1"
    assert (
        report(world, "node-1", safe_to="node-3", move_reason="CORDON") == "node-3"
    )  # only node-2 is avoided


def test_a_vip_returns_even_to_a_cordoned_node_but_not_against_a_user_s_choice(world) -> None:
    cordon(world, "node-2")
    world.put(replace(world.services["default/web"], is_pinned_by_user=True))
    assert report(world, "node-1", unanswered=UNANSWERED, answered_before_by="node-2") == "node-1"
    world.put(replace(world.services["default/web"], is_pinned_by_user=False))
    world.run_pass()
    assert world.node_of("web") == "node-2"


def test_only_unanswered_clients_of_the_present_node_undo_a_move_to_another_one(world) -> None:
    report(world, "node-1", answered_before_by="node-2")  # no client is unanswered
    report(world, "node-1", unanswered=UNANSWERED, answered_before_by="node-1")  # no other node
    report(world, "node-3", unanswered=UNANSWERED, answered_before_by="node-2")  # not the VIP's node
    assert world.events == []


def test_a_service_avoids_all_nodes_on_which_it_has_failed(world) -> None:
    for failed, former in (("node-1", "node-2"), ("node-2", "node-3"), ("node-3", "node-1")):
        report(world, failed, unanswered=UNANSWERED, answered_before_by=former)
    assert world.node_of("web") == "node-3"  # the third report would lead back to node-1


def test_the_speaker_may_choose_a_less_preferred_node_for_an_urgent_move() -> None:
    world = world_with_web_on_node_1(VIP, local=True)
    preferred = [{"weight": 1, "preference": {"matchLabels": {"kubernetes.io/hostname": "node-1"}}}]
    world.configure(preferredNodeSelectors=preferred)
    world.set_pods("web", node_1="terminating", node_2="ready")
    assert report(world, "node-1", safe_to="node-2", move_reason="TERMINATING_POD") == "node-2"


def test_a_change_of_nodes_reviews_no_vip(world) -> None:
    def count_reviews(*nodes) -> int:
        """Return for how many VIPs the controller checks whether they must move; it yields after each."""
        world.set_nodes(*nodes)
        return len(list(world.placement.plan_moves(world.services, set(), world.now, knows_pods=True)))

    assert count_reviews(node("node-1", zone="x"), cordoned("node-2")) == 0
    assert not world.placement.has_vips_on_cordoned_nodes
    assert [count_reviews(cordoned("node-1"), node(other)) for other in NODES[1:3]] == [0, 0]
    assert world.placement.has_vips_on_cordoned_nodes
    world.delete("web")
    assert not world.placement.has_vips_on_cordoned_nodes


@pytest.mark.parametrize("state", ["displaced", "node_2", "unknown_node", "wrong mark", "unplaced"])
def test_a_deleted_service_leaves_nothing_behind(state: str) -> None:
    """`node_2` and `unknown_node` have a pod there, to which the unannounced VIP should move, or cannot."""
    world, sizes = World(), []
    for name in "abc":
        world.configure(announced=state != "unplaced", interfaces=[name])  # a new L2Advertisement, or none
        world.allocate(name, VIP, annotated="node-1")
        if state == "displaced":  # the VIP is not on the annotated node
            world.report_owner(name, "node-2")
        elif state == "wrong mark":  # the annotation that marks the node as Crier's choice is outdated
            world.annotate(name, "node-2")
            world.run_pass()
            world.annotate(name, "node-3")
        elif state != "unplaced":
            world.run_pass()
            world.set_pods(name, **{state: "unready"})
        world.wait(600.0, limit=0)  # moves become due, but are not written
        world.delete(name)
        world.report_owner(name)
        world.placement.read_slices([f"default/{name}"], {})
        sizes.append(count_references(world.placement))  # a measure of its memory
    assert len(set(sizes)) == 1
