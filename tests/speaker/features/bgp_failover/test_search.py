"""Searches all cases of one or two faults: failover by gossip must never be worse than none.

Speakers lower the MED of their routes when a node dies, so that its stale routes lose.  A *bid* is the MED
that a speaker publishes by gossip.  A `World` has some speakers and a router, which sends traffic to the
nodes `in_use`; a node's `route` is its MED there.  `make_world(size)` is a cluster at rest; `NO_PEERS` turns
the feature off, and an `old` speaker sends no MED.  A missing MED counts as 0, and so wins.  `settle`
delivers all messages, and `expire` lets the router drop stale routes.  `make test` skips `extended` cases.

A fault yields each (story, world) that it can cause.  `search` lets the faults happen in order, at any
moment, and yields the final states.  `die` ends a node, `stop` only its speaker, `come_back` starts either
again, and `roll_back` starts an old speaker.  `toggle` turns the feature on or off.  With `false_alarm`, one
speaker takes another for dead.  `partition` splits only gossip, until `heal`.
"""

from __future__ import annotations

from itertools import product

import pytest

from crier.ops.hold_down import MAX_HOLD
from speaker.features.bgp_failover.participants import NO_PEERS, State
from tests.speaker.features.bgp_failover.explorer import (
    Fault,
    World,
    come_back,
    die,
    expire,
    false_alarm,
    heal,
    make_world,
    partition,
    restart,
    roll_back,
    search,
    stop,
    toggle,
)
from tests.tools.extended import extended


def make_world_after_a_failure(size: int) -> World:
    """Return a cluster whose MED has fallen, but so long ago that a further failure holds no node down."""
    _, failed = next(die(make_world(size)))
    _, returned = next(come_back(failed.settle()))
    return expire(returned.settle(), MAX_HOLD)


FAULTS = (die, stop, restart, roll_back, false_alarm, toggle)
STARTS = {
    "on": make_world,
    "on after a failure": make_world_after_a_failure,
    "off": lambda size: make_world(size, peers=NO_PEERS),
    "one old speaker": lambda size: make_world(size, old=1),
}


def final_states(first: World, *faults: Fault) -> list[tuple[World, str]]:
    found = list(search(first, faults))
    assert found
    return found


def check_all_running_nodes_get_traffic(first: World, *faults: Fault) -> None:
    for world, story in final_states(first, *faults):
        # A node that has failed twice waits for its share.
        waiting = {number for number, node in enumerate(world.nodes) if node.bid.is_held_down}
        assert not waiting or len(faults) > 1, story
        assert world.in_use >= world.select(State.RUNNING) - waiting, story
        later = expire(world)
        assert later.in_use >= later.select(State.RUNNING), story


@pytest.mark.parametrize("size", [2, 3, extended(4)])
@pytest.mark.parametrize("start", ["on", "on after a failure"])
def test_the_router_drops_a_dead_node(start: str, size: int) -> None:
    for world, story in final_states(STARTS[start](size), die):
        assert world.in_use == world.select(State.RUNNING), story


def test_the_router_drops_a_second_dead_node_too() -> None:
    for after_first, _ in final_states(make_world(3), die):
        for world, story in final_states(after_first, die):
            assert world.in_use == world.select(State.RUNNING), story


@pytest.mark.parametrize("size", [2, 3])
def test_a_node_whose_speaker_restarts_keeps_its_share(size: int) -> None:
    first = STARTS["on after a failure"](size)
    for faults in ((stop,), (stop, come_back)):
        for world, story in final_states(first, *faults):
            assert [node.route for node in world.nodes] == [node.route for node in first.nodes], story


@pytest.mark.parametrize("size", [2, 3, extended(4)])
def test_no_side_of_a_partition_wins(size: int) -> None:
    check_all_running_nodes_get_traffic(make_world(size), partition)


@pytest.mark.parametrize("size", [2, extended(3)])
@pytest.mark.parametrize("start", ["on after a failure", "off", "one old speaker"])
def test_all_running_nodes_get_traffic_after_any_two_faults(start: str, size: int) -> None:
    pairs = [*product(FAULTS, FAULTS), (die, come_back), (stop, come_back)]
    for first, second in pairs:
        if size == 2 and first in (die, stop) and second is false_alarm:
            continue  # no second speaker runs
        if (first, second) in ((roll_back, die), (roll_back, stop), (false_alarm, stop)):
            # No speaker can know of a route whose sender is lost before gossip has carried its bid.
            for world, _ in final_states(STARTS[start](size), first):
                check_all_running_nodes_get_traffic(world, second)
        else:
            check_all_running_nodes_get_traffic(STARTS[start](size), first, second)


def test_a_bid_that_gossip_never_carried_wins_only_while_its_node_works() -> None:
    for world, _ in final_states(make_world(2), false_alarm, stop):
        check_all_running_nodes_get_traffic(world, come_back)
        check_all_running_nodes_get_traffic(world, die)


@pytest.mark.parametrize("size", [2, extended(3)])
@pytest.mark.parametrize("fault", [die, restart, roll_back, toggle])
def test_all_running_nodes_get_traffic_after_a_partition_with_a_fault(fault: Fault, size: int) -> None:
    for during, _ in final_states(STARTS["on after a failure"](size), partition):
        check_all_running_nodes_get_traffic(during, fault, heal)


@pytest.mark.parametrize("size", [2, 3])
def test_failover_starts_when_the_routes_without_med_have_expired(size: int) -> None:
    for world, story in final_states(make_world(size, peers=NO_PEERS), die, toggle):
        running = world.select(State.RUNNING)
        assert not any(world.nodes[number].route for number in running), story  # the stale route would win
        assert all(expire(world).nodes[number].route for number in running), story
