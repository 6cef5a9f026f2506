"""Runs one side of `crier demo`: a lab cluster on a LAN of its own, its test client and its report.

Normally there is one side.  With `--compare` there are two: Crier and MetalLB.
"""

from __future__ import annotations

import random
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Final

import trio

from crier_cli.measuring import timeline
from crier_cli.measuring.timeline import Mark, Row
from lab.api.listen import listen
from lab.client.connections import COUNT, SEND_INTERVAL
from lab.client.prober import ProbedVip, Prober, RoutedProber
from lab.client.queries import (
    ARP_INTERVAL,
    PROBE_DEADLINE,
    PROBE_INTERVAL,
    REQUEST_DEADLINE,
    REQUEST_INTERVAL,
)
from lab.cluster import STATUS_PORT, Cluster, machine
from lab.demo.observe import Observer
from lab.demo.outgoing import Outgoing
from lab.demo.report import DemoReport
from lab.demo.scenarios import ScenarioRunner
from lab.demo.scene import Scene
from lab.demo.wire import Tap
from lab.errors import LabError
from lab.node.kubelet import GRACE

WATCH_INTERVAL: Final = 0.2
FLOWS: Final = 8
"""Number of UDP flows to each VIP.  Each uses one pod, and hardly ever are all of them on the same node."""


class Side:
    """Starts the cluster and the client, and gives the demo their state to draw."""

    def __init__(
        self,
        name: str,
        cluster: Cluster,
        directory: Path,
        *,
        scenarios: Sequence[str],
        runs: int,
        seed: int,
        has_bpf: bool = True,
    ) -> None:
        """Prepare a side.  `name` is that of the load balancer, and `directory` gets the report."""
        self.name = name
        self.cluster = cluster
        self.directory = directory
        settings = cluster.settings
        self.report = DemoReport(
            nodes=settings.nodes,
            settings={
                "services": [service.name for service in settings.services],
                "system": name,
                "balance": settings.balance,
                "pod_failover": settings.pod_failover,
                "router": settings.router or None,
                "failover_time": settings.failover_time,
                "gossip_port": settings.gossip_port,
                "scenarios": list(scenarios),
                "runs": runs,
                "seed": seed,
                "probe_interval_ms": PROBE_INTERVAL * 1000,
                "probe_deadline_ms": PROBE_DEADLINE * 1000,
                "request_interval_ms": REQUEST_INTERVAL * 1000,
                "request_deadline_ms": REQUEST_DEADLINE * 1000,
                "ask_interval_ms": ARP_INTERVAL * 1000,
                "connections": COUNT,
                "send_interval_ms": SEND_INTERVAL * 1000,
                "node_grace_s": GRACE,
            },
            machine=machine(),
        )
        self.since: float | None = None
        """Time at which the picture begins; None while the cluster starts."""
        self.tap = Tap(cluster, directory / "failover.pcap")
        self._has_bpf = has_bpf
        self._rng = random.Random(seed)
        self.runner: ScenarioRunner
        self._prober: Prober
        self._observer: Observer
        self._outgoing: Outgoing | None = None

    async def start(
        self,
        nursery: trio.Nursery,
        started_at: float,
        say: Callable[[str], None],
        cue: Callable[[], Awaitable[None]],
    ) -> None:
        """Start cluster and client, and wait until each VIP is served without loss.

        They go on in `nursery`.
        """
        cluster = self.cluster
        nursery.start_soon(self._watch_processes)
        await cluster.start(say)
        addresses = await cluster.addresses()
        vips = tuple(
            ProbedVip(service, address)
            for service in cluster.settings.services
            for address in addresses[service.name]
        )
        for vip in vips:
            say(f"{vip.service.key} is {vip.address} ({vip.service.summary})")
        if cluster.router is None:
            self._prober = Prober(cluster.processes, cluster.lan, vips, flows=FLOWS)
        else:
            self._prober = RoutedProber(cluster.processes, cluster.lan, vips, cluster.router)
        self._observer = Observer(cluster, self._prober, vips, time.monotonic())
        nursery.start_soon(self._observer.run)
        tapped = cluster.router is None and cluster.runs_crier
        if tapped:
            await self.tap.prepare()
        if cluster.settings.egress:
            self._outgoing = Outgoing(cluster, vips[0].service.name, vips[0].address)
        self.runner = ScenarioRunner(
            cluster, self._prober, self._observer, rng=self._rng, started_at=started_at, say=say,
            nursery=nursery, cue=cue, tap=self.tap if tapped else None, outgoing=self._outgoing,
        )  # fmt: skip
        await self.runner.steady()
        await self._prober.renew_connections()
        say("steady: one node answers for each address, and the client loses nothing")
        if self._outgoing is not None:
            say(f"pods of {vips[0].service.key} on all nodes connect to a server outside")
            say(f"  {(await self._outgoing.start()).describe()}")

    async def _watch_processes(self) -> None:
        """Raise LabError if a program ends unexpectedly.  Otherwise run until cancelled."""
        while True:
            for process in self.cluster.processes.unexpected_deaths():
                raise LabError(f"{process.name} ended by itself, status {process.popen.returncode}")
            await trio.sleep(WATCH_INTERVAL)

    def scene(self) -> Scene | None:
        """Return what the picture shows now; None while the cluster starts."""
        if self.since is None or (snapshot := self._observer.latest) is None:
            return None
        settings = self.cluster.settings
        flags = " --balance" * settings.balance + " --egress" * settings.egress
        return Scene(
            self.name + flags,
            self.since,
            snapshot,
            self.runner.faults,
            self.runner.events,
            self.tap.shown,
            self._outgoing.latest if self._outgoing else None,
            has_bpf=self._has_bpf,
        )

    def forward_status_page(self) -> str:
        """Make the controller's status page reachable on this machine's loopback, and return its URL."""
        host = self.cluster.lan.control_plane
        with listen("127.0.0.1", 0) as outside:
            command = [sys.executable, "-m", "lab.kube.forward", "--fd", str(outside.fileno())]
            command += ["--to", f"127.0.0.1:{STATUS_PORT}"]
            self.cluster.processes.start("page", command, namespace=host.netns, pass_fds=(outside.fileno(),))
            return f"http://127.0.0.1:{outside.getsockname()[1]}/"

    async def draw_timeline(self) -> None:
        """Write `timeline.svg`, if the cluster has started."""
        if self.since is None:
            return
        segments = await self._prober.segments(self.since)
        rows = [
            Row(vip.service.name, vip.address, segments[vip.address].served, segments[vip.address].owners)
            for vip in self._prober.vips
        ]
        marks = [
            Mark(
                event.at,
                event.text,
                {result.address: result.outage_ms for result in event.result.vips},
                {result.address: result.connections_reset for result in event.result.vips},
            )
            for event in self.runner.events
            if event.result is not None
        ]
        nodes, thin = list(self.cluster.lan.nodes), self.cluster.router is None
        picture = timeline.render(nodes, rows, marks, self.since, time.monotonic(), thin=thin)
        self.directory.mkdir(exist_ok=True)
        (self.directory / "timeline.svg").write_text(picture, encoding="utf-8")
