"""Runs a cluster in the lab, with a client that sends probes to its VIPs."""

from __future__ import annotations

import random
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass
from pathlib import Path

import trio
from scapy.packet import Packet
from scapy.utils import rdpcap

from lab.client.prober import MeasuringDelays, ProbedVip, Prober, VipRecord
from lab.client.queries import PROBE_DEADLINE
from lab.cluster import Cluster, ClusterSettings
from lab.demo.observe import INTERVAL, Observer, Snapshot
from lab.demo.scenarios import ScenarioRunner
from lab.host import run_directory
from lab.host.process import LabProcess
from lab.lan import Host
from lab.services import parse_services
from tests.e2e.lab import remove_cluster
from tests.tools.waiting import PATIENCE, eventually, until


@dataclass(slots=True)
class Lab:
    cluster: Cluster
    prober: Prober
    runner: ScenarioRunner

    def address(self, service: str) -> str:
        return next(vip.address for vip in self.prober.vips if vip.service.name == service)

    def capture(self, host: Host, name: str, expression: str, *, count: int = 0) -> Capture:
        """Capture the packets of a host, until the capture is stopped or has `count` packets."""
        file = self.cluster.run.directory / f"{name}.pcap"
        # tcpdump writes each packet at once, because the test must also see the last ones.
        command = ["tcpdump", "-Z", "root", "--immediate-mode", "-U", "-n", "-i", "eth0", "-w", str(file)]
        command += ["-c", str(count)] if count else []
        command += expression.split()
        return Capture(self.cluster.processes.start(f"tcpdump-{name}", command, namespace=host.netns), file)


@dataclass(slots=True)
class Capture:
    process: LabProcess
    file: Path

    async def ready(self) -> None:
        await until(lambda: "listening" in self.process.tail())

    async def end(self) -> list[Packet]:
        """Wait until the capture has as many packets as requested, and return them."""
        await self.process.wait(PATIENCE)
        return self.packets()

    def packets(self) -> list[Packet]:
        """Return the packets captured so far."""
        return list(rdpcap(str(self.file)))


class _LazyObserver(Observer):
    """Takes snapshots only while a test waits for one."""

    async def after(self, moment: float) -> Snapshot:
        await trio.sleep(max(0.0, moment + INTERVAL - time.monotonic()))
        return await self.take_snapshot()


@contextmanager
def make_cluster(settings: ClusterSettings) -> Iterator[Cluster]:
    """Yield a cluster that has not started yet, and remove it at the end."""
    cluster = Cluster(run_directory.create(), settings)
    try:
        yield cluster
    finally:
        remove_cluster(cluster)


@asynccontextmanager
async def probe(cluster: Cluster, *, quiet: bool = True) -> AsyncIterator[Lab]:
    """Run a client for a `with` block, which begins when the cluster is steady.

    A test that counts lost probes must not be `quiet`.  Its client then takes half of a core.
    """
    # Otherwise the first speaker may get the client's flows, and keep them after it has handed the VIP over.
    await cluster.ready()
    addresses = await cluster.addresses()
    vips = tuple(ProbedVip(s, a) for s in cluster.settings.services for a in addresses[s.name])
    prober = Prober(cluster.processes, cluster.lan, vips, quiet=quiet)
    try:
        async with trio.open_nursery() as nursery:
            observer = _LazyObserver(cluster, prober, vips, time.monotonic())
            director = ScenarioRunner(
                cluster, prober, observer, rng=random.Random(1), started_at=time.monotonic(),
                say=lambda _: None, nursery=nursery,
            )  # fmt: skip
            await director.steady()
            yield Lab(cluster, prober, director)
            nursery.cancel_scope.cancel()
    finally:
        for process in filter(None, (prober.process, prober.connections)):
            process.expected = True
            with process.popen:  # closes its pipes and waits for it
                process.popen.kill()


@asynccontextmanager
async def open_lab(
    *, services: str, nodes: int = 3, pod_failover: bool = False, quiet: bool = True
) -> AsyncIterator[Lab]:
    """Run a cluster and a client, and yield them when the cluster is steady."""
    with make_cluster(ClusterSettings(nodes, parse_services(services), pod_failover=pod_failover)) as cluster:
        await cluster.start(lambda _: None)
        async with probe(cluster, quiet=quiet) as lab:
            yield lab


async def until_moved(lab: Lab, away_from: str) -> None:
    """Wait until other nodes serve all VIPs of this node."""
    async for attempt in eventually():
        with attempt:
            for vip in (await lab.prober.state()).values():
                assert len(vip.owners) == 1
                assert vip.owners[0] != away_from
                assert vip.good_since


def lost_nothing(record: VipRecord, late: MeasuringDelays) -> bool:
    """Return True if no probe was lost, or if a backend or the client was too slow to tell."""
    return record.probes.lost == 0 or max(late.client, late.backend) > PROBE_DEADLINE / 2
