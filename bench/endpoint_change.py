"""Measures the CPU time that one changed EndpointSlice costs a speaker, in a cluster with many Services.

    python bench/endpoint_change.py [--services 10000] [--changes 10] [--flag=--balance]

Needs root.  One real speaker runs with the embedded API server in a network namespace, and owns all VIPs.
The result is the time of both its processes, without what they use at rest.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

sys.path.insert(0, str(Path(__file__).parents[1]))

from bench.large import objects
from bench.large.objects import Stage, address_node, name_node
from crier.kube import resources
from lab.errors import LabError
from lab.host import netns
from lab.host.process import descendants

OWNER: Final = name_node(0)
OTHER: Final = name_node(1)
"""A node without a speaker."""
CHANGE_INTERVAL: Final = 1.5
"""Seconds in which the speaker finishes the work for one change."""
REST_TIME: Final = 10.0


class Case(NamedTuple):
    label: str
    service: str
    states: tuple[Sequence[str], Sequence[str]]
    """The nodes of the Service's endpoints.  Each change switches to the other state."""


CASES: Final = (
    Case("a pod comes or goes", "s0", ([OWNER, OTHER], [OWNER])),
    Case("the same with the policy Local, which changes the candidates", "s9", ([OWNER, OTHER], [OWNER])),
    Case("the last pod goes or returns, and the VIP with it", "s1", ([], [OWNER])),
)


def read_cpu(pid: int) -> float:
    """Return the CPU seconds of a process and its children, more exactly than /proc has them."""
    return sum(time.clock_gettime(~each << 3 | 2) for each in (pid, *descendants(pid)))


def start_speaker(stage: Stage, flags: Sequence[str]) -> int:
    """Start the speaker on a LAN of its own, wait until it is at rest, and return its process id."""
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
    time.sleep(2 * REST_TIME)
    for pid in (*descendants(speaker.pid), speaker.pid):
        objects.wait_for_rest(pid)
    if speaker.poll() is not None:
        raise LabError("the speaker has ended")
    return speaker.pid


def measure(changes: int, flags: Sequence[str], stage: Stage) -> None:
    pid = start_speaker(stage, flags)
    before = read_cpu(pid)
    time.sleep(REST_TIME)
    rest_rate = (read_cpu(pid) - before) / REST_TIME
    print(f"at rest: {rest_rate:.2%} of a core", flush=True)
    for case in CASES:
        began, before = time.monotonic(), read_cpu(pid)
        for number in range(changes):
            nodes = enumerate(case.states[number % 2], 1)
            endpoints = [{"addresses": [f"10.50.0.{at}"], "nodeName": node} for at, node in nodes]
            stage.api.merge(resources.ENDPOINT_SLICES.path("default", case.service), {"endpoints": endpoints})
            time.sleep(CHANGE_INTERVAL)
        used = read_cpu(pid) - before - rest_rate * (time.monotonic() - began)
        print(f"{case.label}: {1000 * used / changes:.1f} ms", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--services", type=int, default=10_000)
    parser.add_argument("--changes", type=int, default=10)
    parser.add_argument("--flag", action="append", default=[], help="a further flag of the speaker")
    options = parser.parse_args()
    if options.services < 10:
        parser.error("use at least 10 Services")
    objects.play(1, options.services, partial(measure, options.changes, options.flag))


if __name__ == "__main__":
    main()
