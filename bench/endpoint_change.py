"""Measures the CPU time that one changed EndpointSlice costs a speaker, in a cluster with many Services.

    python bench/endpoint_change.py [--services 10000] [--changes 10] [--flag=--balance]

Needs root.  One real speaker runs with the embedded API server in a network namespace, and owns all VIPs.
The result is the time of both its processes, without what they use at rest just before and after.  It is a
median, so it omits the work that a speaker does once a minute.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

sys.path.insert(0, str(Path(__file__).parents[1]))

from bench.large import objects
from bench.large.objects import Stage, address_node, name_node
from crier.kube import resources
from lab.errors import LabError
from lab.host import netns
from lab.host.process import descendants, read_cpu_seconds

OWNER: Final = name_node(0)
OTHER: Final = name_node(1)
"""A node without a speaker."""
START_TIME: Final = 20.0
STEP_TIME: Final = 1.5
"""Seconds in which the speaker finishes the work for one change."""
REST_STEPS: Final = 7
MAX_REST_LOAD: Final = 0.03
"""A speaker that uses a larger share of a core is still starting."""
MAX_REST_ATTEMPTS: Final = 18


class Case(NamedTuple):
    label: str
    service: str
    states: tuple[Sequence[str], Sequence[str]]
    """The nodes of the Service's endpoints.  Each change switches to the other state."""


CASES: Final = (
    Case("a second node gets or loses a pod", "s0", ([OWNER, OTHER], [OWNER])),
    Case("the same with the policy Local, which changes the candidates", "s9", ([OWNER, OTHER], [OWNER])),
    Case("the last pod goes or returns, and the VIP with it", "s1", ([], [OWNER])),
)


def start_speaker(stage: Stage, flags: Sequence[str]) -> int:
    """Start the speaker on a LAN of its own, and return its process id."""
    netns.run("ip", "link", "add", "eth0", "up", "type", "veth", "peer", "name", "vethlan")
    netns.run("ip", "link", "set", "vethlan", "up")
    netns.run("ip", "address", "add", f"{address_node(0)}/8", "dev", "eth0")
    stage.api.create(resources.NODES.path(), {"metadata": {"name": OTHER}})
    environment = {
        "METALLB_NODE_NAME": OWNER,
        "METALLB_POD_NAME": f"speaker-{OWNER}",
        "METALLB_ML_BIND_ADDR": address_node(0),
        "METALLB_ML_LABELS": "component=speaker",
        "CRIER_STATE_DIR": str(stage.directory),
        "CRIER_BPFFS_DIR": str(stage.directory),
    }
    speaker = stage.start("speaker", *flags, env=environment)
    time.sleep(START_TIME)
    if speaker.poll() is not None:
        raise LabError("the speaker has ended")
    return speaker.pid


def measure_step(pid: int, act: Callable[[], object] = lambda: None) -> float:
    """Call `act`, and return the CPU seconds that a speaker uses in the `STEP_TIME` from then on."""
    before = read_cpu_seconds(pid, *descendants(pid))
    act()
    time.sleep(STEP_TIME)
    return read_cpu_seconds(pid, *descendants(pid)) - before


def wait_for_rest(pid: int) -> None:
    """Wait until most of the work of the start is done."""
    for _ in range(MAX_REST_ATTEMPTS):
        seconds = statistics.median(measure_step(pid) for _ in range(REST_STEPS))
        if seconds < MAX_REST_LOAD * STEP_TIME:
            return
    raise LabError(f"the speaker does not come to rest: it uses {seconds / STEP_TIME:.0%} of a core")


def measure_case(
    step: Callable[..., float], changes: Sequence[Callable[[], object]], rounds: int
) -> tuple[float, float]:
    """Return the CPU seconds of one change, and those of a step at rest.  `step` is like `measure_step`.

    The load at rest can still fall after the start, so each round is compared with the steps around it.
    """
    at_rest, costs = [step()], []
    for _ in range(rounds):
        busy = statistics.mean(map(step, changes))
        at_rest.append(step())
        costs.append(busy - statistics.mean(at_rest[-2:]))
    return statistics.median(costs), statistics.median(at_rest)


def set_endpoints(stage: Stage, service: str, nodes: Sequence[str]) -> None:
    endpoints = [{"addresses": [f"10.50.0.{at}"], "nodeName": node} for at, node in enumerate(nodes, 1)]
    stage.api.merge(resources.ENDPOINT_SLICES.path("default", service), {"endpoints": endpoints})


def measure(changes: int, flags: Sequence[str], stage: Stage) -> None:
    pid = start_speaker(stage, flags)
    wait_for_rest(pid)
    for case in CASES:
        there_and_back = [partial(set_endpoints, stage, case.service, nodes) for nodes in case.states]
        cost, at_rest = measure_case(partial(measure_step, pid), there_and_back, changes // 2)
        print(
            f"{case.label}: {1000 * cost:.1f} ms (at rest: {at_rest / STEP_TIME:.2%} of a core)", flush=True
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--services", type=int, default=10_000)
    parser.add_argument("--changes", type=int, default=10)
    parser.add_argument("--flag", action="append", default=[], help="a further flag of the speaker")
    options = parser.parse_args()
    if options.services < 10 or options.changes < 2:
        parser.error("use at least 10 Services and 2 changes")
    objects.play(1, options.services, partial(measure, options.changes, options.flag))


if __name__ == "__main__":
    main()
