"""One changed EndpointSlice, as both processes of a speaker pay for it that owns all VIPs.

Each figure is the least of some rounds, minus the load at rest, so it omits the work of slower timers.
"""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from bench.large.objects import Stage, name_node
from bench.workloads import daemons
from bench.workloads.daemons import TICK, Program
from bench.workloads.owned_cluster import OWNER, list_endpoints, name_namespace
from bench.workloads.workload import Cost, Group, require
from crier.kube import resources
from speaker.dataplane.l2.gratuitous import Series

OTHER: Final = name_node(1)
ROUNDS: Final = 4
LEAST_COST: Final = 0.001
"""Seconds.  A smaller difference to the load at rest is noise."""
START: Final = "speaker: start"


class Case(NamedTuple):
    name: str
    service: int
    states: tuple[Sequence[str], Sequence[str]]
    """The nodes of the Service's endpoints.  Each change switches to the other state."""
    candidates: set[str]
    """The nodes that may own the VIP in the first state."""


CASES: Final = (
    Case("speaker: a second node gets or loses a pod", 22, ([OWNER, OTHER], [OWNER]), {OWNER, OTHER}),
    Case("speaker: the same with the policy Local", 29, ([OWNER], [OWNER, OTHER]), {OWNER}),
    Case("speaker: the last pod goes or returns", 24, ([], [OWNER]), set()),
)


def measure_steps(speaker: Program, changes: Sequence[Callable[[], object]]) -> list[float]:
    """Make one change each second, in several rounds.  Return the least CPU seconds of each change's step."""
    seconds, began = [], time.monotonic()
    for number, change in enumerate([*changes] * ROUNDS, 1):
        before = speaker.read_cpu_seconds()
        change()
        time.sleep(max(began + number * TICK - time.monotonic(), 0))
        seconds.append(speaker.read_cpu_seconds() - before)
    return [min(seconds[at :: len(changes)]) for at in range(len(changes))]


def _measure(source: Path, stage: Stage) -> dict[str, Cost]:
    def set_endpoints(service: int, nodes: Sequence[str]) -> None:
        path = resources.ENDPOINT_SLICES.path(name_namespace(service), f"s{service}")
        stage.api.merge(path, {"endpoints": list_endpoints(nodes)})

    speaker = daemons.start_speaker(stage, source)
    daemons.wait_for_speaker(speaker)
    costs = {START: speaker.read_totals()}
    time.sleep(max(Series.NEW.value))  # the repeated gratuitous ARP of all VIPs costs more than a change
    before = speaker.reset_peak()
    changes = [partial(set_endpoints, case.service, nodes) for case in CASES for nodes in case.states]
    steps = measure_steps(speaker, [*changes, lambda: None, lambda: None])
    *busy, at_rest = (statistics.mean(steps[at : at + 2]) for at in range(0, len(steps), 2))
    memory = speaker.read_cost_since(before).memory_bytes
    for case in CASES:
        set_endpoints(case.service, case.states[0])
    time.sleep(TICK)
    for case, seconds in zip(CASES, busy, strict=True):
        require(set(daemons.list_candidates(case.service)) == case.candidates, f"{case.name}: candidates")
        costs[case.name] = Cost(max(seconds - at_rest, LEAST_COST), memory)
    return costs


def measure(services: int, source: Path) -> dict[str, Cost]:
    return daemons.play(2, services, partial(_measure, source))


GROUPS: Final = (Group((START, *(case.name for case in CASES)), "Services", 1000, measure),)
