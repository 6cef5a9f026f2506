"""Visits all states within the bounds, the nearest ones first.  So each story is a shortest one."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from itertools import pairwise

from tests.speaker.search.cluster import Bounds, Cluster, State
from tests.speaker.search.promises import BrokenPromise, check


def explore(bounds: Bounds) -> int:
    """Return the number of states.  Raise BrokenPromise with a story if one of them is wrong."""
    cluster = Cluster(bounds)
    first = _prepare(cluster)
    parents: dict[State, State | None] = {first: None}
    waiting = deque([first])
    while waiting:
        state = waiting.popleft()
        try:
            for step in cluster.list_steps(state):
                if (after := check(cluster, state, step)) not in parents:
                    parents[after] = state
                    waiting.append(after)
        except Exception as problem:  # an exception of the product needs its story, too
            story = "\n".join(_describe(cluster, _find_path(parents, state)))
            verdict = problem if isinstance(problem, BrokenPromise) else f"the next step raises {problem!r}"
            raise BrokenPromise(f"\n{story}\n= {verdict}") from problem
    return len(parents)


def _prepare(cluster: Cluster) -> State:
    """Return the state in which all stories begin: the cluster is at rest, and n0 has the VIP."""
    bounds, state = cluster.bounds, _come_to_rest(cluster, cluster.boot())
    for name in cluster.names[bounds.nodes - bounds.dead :]:
        state = _come_to_rest(cluster, cluster.power_off(state, name)._replace(event_at=state.now))
    assert state.steady_owner == "n0"
    return state._replace(events=bounds.events, hasty=bounds.hasty, delays=bounds.delays)


def _come_to_rest(cluster: Cluster, state: State) -> State:
    while (step := next(cluster.list_steps(state), None)) is not None:
        state = check(cluster, state, step)
    return state


def _find_path(parents: dict[State, State | None], last: State) -> list[State]:
    path = [last]
    while (parent := parents[path[-1]]) is not None:
        path.append(parent)
    return path[::-1]


def _describe(cluster: Cluster, path: list[State]) -> Iterator[str]:
    """Yield the lines of a scenario file.  Its comments give the order of the inputs, and the time."""
    if cluster.bounds.nodes != 3:
        yield f"@ {cluster.bounds.nodes} nodes"
    if cluster.bounds.has_second_lan:
        yield "@ a second LAN"
    yield from (f"\n> node {name} loses power" for name in sorted(path[0].off))
    for before, after in pairwise(path):
        step = next(each for each in cluster.list_steps(before) if check(cluster, before, each) == after)
        if step.event:
            yield f"\n> {step.event}"
        elif step.speaker:
            yield f"# {after.now - after.event_at:.2f} s: {step.speaker} {step.input}"
        yield from (f"{step.speaker} {line}" for line in step.lines)
