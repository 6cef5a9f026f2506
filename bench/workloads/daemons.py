"""Runs a checkout's speaker or controller beside `owned_cluster.py`, and measures what they use."""

from __future__ import annotations

import json
import subprocess
import time
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from typing import Any, Final, NamedTuple

from bench.large import objects
from bench.large.objects import SYSTEM, Stage, address_node
from bench.workloads import owned_cluster
from bench.workloads.owned_cluster import OWNER, POD
from bench.workloads.workload import Cost, require
from crier.kube import resources
from lab.host import netns, run_directory
from lab.host.process import descendants, read_cpu_seconds
from lab.rest import Object

SPEAKER_PORT: Final = 17472
CONTROLLER_PORT: Final = 17473
CONTROLLER_METRICS_PORT: Final = 17474
PATIENCE: Final = 300.0
POLL_INTERVAL: Final = 0.25
TICK: Final = 1.0
"""Seconds after which a speaker has done the work that waits for its timers."""
MAX_REST_LOAD: Final = 0.1
"""A program that uses a larger share of a core is still at work."""


class Program(NamedTuple):
    """A running program.  A speaker has two processes."""

    process: subprocess.Popen[bytes]

    def _list_pids(self) -> list[int]:
        require(self.process.poll() is None, "a program has ended")
        return [self.process.pid, *descendants(self.process.pid)]

    def read_cpu_seconds(self) -> float:
        return read_cpu_seconds(*self._list_pids())

    def read_totals(self) -> Cost:
        """Return the CPU time since the start, and the most memory since `reset_peak`."""
        return Cost(self.read_cpu_seconds(), 2**20 * sum(map(objects.read_peak, self._list_pids())))

    def reset_peak(self) -> Cost:
        """Let the peak of memory begin at the present use, and return the totals."""
        for pid in self._list_pids():
            Path(f"/proc/{pid}/clear_refs").write_text("5", "ascii")
        return self.read_totals()

    def read_cost_since(self, before: Cost) -> Cost:
        return Cost(*(max(now - then, 0) for now, then in zip(self.read_totals(), before, strict=True)))


def play[T](nodes: int, services: int, work: Callable[[Stage], T]) -> T:
    """Return the result of `work`, which runs on a node with the API server, on a LAN of its own."""

    def connect_and_work(stage: Stage) -> T:
        # Only a veth to another namespace counts as a LAN, which connection persistence needs.
        netns.run("ip", "link", "add", "eth0", "up", "type", "veth", "peer", "name", "port", "netns", lan)
        netns.set_link(lan, "port", up=True)
        netns.run("ip", "address", "add", f"{address_node(0)}/8", "dev", "eth0")
        netns.run("ip", "address", "add", "fd00::1/32", "dev", "eth0", "nodad")
        return work(stage)

    with run_directory.create() as run:
        netns.add(lan := run.netns("lan"))
        return objects.play(nodes, services, connect_and_work, server=owned_cluster.__name__)


def start_speaker(stage: Stage, source: Path) -> Program:
    environment = {
        "METALLB_NODE_NAME": OWNER,
        "METALLB_POD_NAME": POD.name,
        "METALLB_ML_BIND_ADDR": address_node(0),
        "METALLB_ML_LABELS": "component=speaker",
        "CRIER_STATE_DIR": str(stage.directory),
        "CRIER_BPFFS_DIR": str(stage.directory),
    }
    return Program(stage.start("speaker", "--port=0", env=environment, cwd=source))


def start_controller(stage: Stage, source: Path) -> Program:
    ports = f"--health-probe-port={CONTROLLER_PORT}", f"--plain-metrics-port={CONTROLLER_METRICS_PORT}"
    return Program(
        stage.start(
            "allocator", "--webhook-mode=disabled", "--pod-name=controller", "--port=0", *ports, cwd=source
        )
    )


def fetch(port: int, path: str) -> bytes:
    """Return a program's page; nothing if it is not served yet."""
    with suppress(ConnectionError), closing(HTTPConnection("127.0.0.1", port, PATIENCE)) as connection:
        connection.request("GET", path)
        if (response := connection.getresponse()).status == 200:
            return response.read()
    return b""


def list_candidates(service: int) -> list[str]:
    """Return the nodes that may own a Service's VIP, as the speaker sees them."""
    key = f"{owned_cluster.name_namespace(service)}/s{service}"
    return list(json.loads(fetch(SPEAKER_PORT, f"/why?only={key}"))["services"][key].get("candidates", ()))


def create(stage: Stage, kind: resources.Resource, item: Object, namespace: str | None = SYSTEM) -> None:
    stage.api.create(kind.path(namespace), {"apiVersion": kind.api_version, "kind": kind.kind, **item})


def list_items(stage: Stage, kind: resources.Resource, namespace: str | None = SYSTEM) -> list[Any]:
    return list(stage.api.request("GET", kind.path(namespace))["items"])


def wait_until(is_done: Callable[[], object], programs: Sequence[Program], what: str) -> None:
    """Wait until the programs rest and their work is done.  Raises WrongResult after `PATIENCE`."""
    deadline = time.monotonic() + PATIENCE
    while True:
        before = [each.read_cpu_seconds() for each in programs]
        time.sleep(POLL_INTERVAL)
        used = max(each.read_cpu_seconds() - then for each, then in zip(programs, before, strict=True))
        if used < MAX_REST_LOAD * POLL_INTERVAL and is_done():
            return
        require(time.monotonic() < deadline, f"{what}: not done")


def wait_for_speaker(speaker: Program) -> None:
    """Wait until a new speaker announces its VIPs, keeps connections, and has repeated its gratuitous ARP."""

    def is_announcing() -> bool:
        if b'protocol="layer2"' not in fetch(SPEAKER_PORT, "/metrics"):
            return False
        return not json.loads(fetch(SPEAKER_PORT, "/status?view=own"))["keeping"].get("problem")

    wait_until(is_announcing, [speaker], "the speaker's start")
    while True:
        before = speaker.read_cpu_seconds()
        time.sleep(2 * TICK)
        if speaker.read_cpu_seconds() - before < MAX_REST_LOAD * TICK:
            return


def wait_for_controller(controller: Program) -> None:
    def is_synced() -> bool:
        return bool(json.loads(fetch(CONTROLLER_PORT, "/status") or b"{}").get("synced"))

    wait_until(is_synced, [controller], "the controller's start")
