"""Checks the promises of `docs/internals/architecture.md`, "What must always hold?", at each step."""

from __future__ import annotations

from speaker.dataplane.ownership.handover import JOIN_TIMEOUT
from tests.speaker.search.cluster import REST, Cluster, State, Step

SILENT = 2.0
"""Longest time in seconds after an event in which no node responds."""
SHARED = 1.0
"""Longest time in seconds after an event in which two nodes respond."""


class BrokenPromise(Exception):
    pass


def check(cluster: Cluster, before: State, step: Step) -> State:
    """Return the state after a step, with its `keeper`.  Raise BrokenPromise if the step breaks one."""
    state = step.state
    if step.event:
        return state if _still_serves(cluster, before, step) else state._replace(steady_owner=None)
    if state.now == before.now:
        return state
    for side in cluster.list_sides(state):
        _check_side(state, side)
    if state.now < state.event_at + REST or state.cut:
        return state
    owner = next(iter(_find_owners(state, frozenset(cluster.names))), None)
    if state.steady_owner not in (None, owner):
        raise BrokenPromise(f"{state.steady_owner} has served all the time, but {owner} has the VIP")
    if state.is_moving and owner != state.placed:
        return state
    return state._replace(steady_owner=owner, is_moving=False)


def _find_owners(state: State, side: frozenset[str]) -> set[str]:
    """Return the nodes with power that the hosts of one side find when they ask for the VIP."""
    return ({each.responds_with for each in state.running if each.name in side} & side) - state.off


def _check_side(state: State, side: frozenset[str]) -> None:
    """Check one side of a partition, or the whole cluster, which has stayed as it is until `state.now`."""
    speakers = [each for each in state.running if each.name in side]
    owners, passed = _find_owners(state, side), state.now - state.event_at
    where = f" near {', '.join(sorted(side))}" if state.cut else ""
    is_starting = not all(each.has_joined for each in speakers)
    if speakers and not owners and passed > SILENT + JOIN_TIMEOUT * is_starting:
        raise BrokenPromise(f"no node answers{where}")
    if len(owners) > 1 and passed > SHARED:
        raise BrokenPromise(f"{' and '.join(sorted(owners))} have the VIP{where}")
    if passed < REST:
        return
    if len(answering := [each.name for each in speakers if each.responds_with]) > 1:
        raise BrokenPromise(f"the speakers of {' and '.join(answering)} answer{where}")
    if doubting := [each for each in speakers if each.owner not in owners]:
        raise BrokenPromise(f"{doubting[0].name} takes {doubting[0].owner} for the owner{where}")


def _still_serves(cluster: Cluster, before: State, step: Step) -> bool:
    """Return False if an event is one of the reasons in "When does a VIP move?"."""
    state = step.state
    if state.steady_owner is None or state.steady_owner in state.off or state.is_moving:
        return False
    if before.cut and any(cluster.list_news(before)):
        return False  # the partition changes before each speaker has counted its side
    is_one_way = any((b, a) not in state.cut for a, b in state.cut)
    if is_one_way and not any(
        each.name == state.steady_owner and each.responds_with for each in state.running
    ):
        return False  # the hosts hear a node that hears nothing, and the owner has no speaker to object
    (side,) = (each for each in cluster.list_sides(state) if state.steady_owner in each)
    if not any(each.name in side and each.has_joined and not each.is_stopping for each in state.running):
        return False  # no speaker remembers where the VIP is
    living = len(cluster.names) - len(state.off)
    if is_one_way and len(side) == 1:
        return False  # it may be the node that the clients cannot use
    return 2 * len(side) >= living
