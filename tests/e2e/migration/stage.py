"""Runs a cluster in the lab, with a client that sends probes to its VIPs."""

from __future__ import annotations

import math
import re
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass

import trio

from lab.client.prober import ProbedVip, Prober, VipRecord
from lab.cluster import Cluster, ClusterSettings
from lab.demo.observe import Snapshot, decode_status, find_client_problem
from lab.errors import LabError
from lab.host import run_directory
from tests.tools.waiting import PATIENCE, eventually

HOLD = 0.5
"""Seconds without a problem after which the cluster counts as steady."""
SETTLE = 0.3
"""Seconds to wait before the results are read, so that the last answers arrive."""
METALLB_JOIN = re.compile(r'"node event":"NodeJoin","node name":"([^"]+)"')


@dataclass(slots=True)
class Stage:
    cluster: Cluster
    prober: Prober
    vips: tuple[ProbedVip, ...]

    async def owners(self, live: frozenset[str] | None = None) -> dict[str, str]:
        """Wait until one running node alone answers for each VIP and no probe is lost.

        Return these owners.
        """
        names = frozenset(self.cluster.lan.nodes) if live is None else live
        well_since = math.inf
        async for attempt in eventually():
            with attempt:
                begun_at = time.monotonic()
                states = await self.prober.state()
                wrong = find_client_problem(Snapshot(begun_at, {}, states), names)
                well_since = min(well_since, begun_at) if wrong is None else math.inf
                assert begun_at - well_since >= HOLD, f"{wrong or 'not steady'}\n{logs(self.cluster)}"
        return {address: state.owners[0] for address, state in states.items()}

    async def owners_become(self, wanted: dict[str, str]) -> None:
        """Wait until the VIPs have these owners."""
        async for attempt in eventually():
            with attempt:
                found = await self.owners()
                assert found == wanted, f"{found} answer, not {wanted}\n{logs(self.cluster)}"

    async def start_speaker(self, node: str) -> None:
        """Start a speaker, and wait until it and all other speakers know each other by gossip."""
        speakers = {name: self.cluster.speaker(name) for name in self.cluster.lan.nodes}
        begins = {name: speaker.log.stat().st_size for name, speaker in speakers.items()}
        self.cluster.start_speaker(node)
        unfound = {pair for other in speakers.keys() - {node} for pair in ((node, other), (other, node))}
        async for attempt in eventually():
            with attempt:
                for who in {who for who, _ in unfound}:
                    unfound -= {(who, name) for name in await self._found_by(who, begins[who])}
                assert not unfound, f"not found by gossip: {unfound}\n{logs(self.cluster)}"

    async def _found_by(self, who: str, begins: int) -> set[str]:
        """Return the members that a speaker has found.

        For Crier's speaker they are in /status, for MetalLB's in the log after the first `begins` bytes.
        """
        document = await self.cluster.status(who)
        if document is None:
            text = self.cluster.speaker(who).log.read_bytes()[begins:].decode(errors="replace")
            return set(METALLB_JOIN.findall(text))
        status = decode_status(document)
        return set(status.reachable) if status.synced and status.joined else set()

    async def records(self, since: float) -> dict[str, VipRecord]:
        """Return the client's results for each VIP since a time of the monotonic clock."""
        until = time.monotonic()
        await trio.sleep(SETTLE)
        return (await self.prober.result(since, until))[0]


def logs(cluster: Cluster) -> str:
    """Return the last log lines of controller and speakers."""
    return "\n".join(
        f"{name}: {process.tail(4)}"
        for name, process in cluster.processes.all.items()
        if name.startswith(("controller", "speaker"))
    )


@asynccontextmanager
async def open_stage(settings: ClusterSettings, *, quiet: bool = True) -> AsyncIterator[Stage]:
    """Start a cluster, and yield it when all Services have addresses.  Remove it at the end."""
    run = run_directory.create()
    cluster = None
    try:
        cluster = Cluster(run, settings)
        try:
            await cluster.start(lambda _: None)
        except LabError as problem:
            raise LabError(f"{problem}\n{logs(cluster)}") from None
        addresses = await cluster.addresses()
        vips = tuple(
            ProbedVip(service, address)
            for service in settings.services
            for address in addresses[service.name]
        )
        yield Stage(cluster, Prober(cluster.processes, cluster.lan, vips, quiet=quiet), vips)
    finally:
        if cluster is not None:
            for process in cluster.processes.all.values():
                process.expected = True
        run.remove()
        for process in cluster.processes.all.values() if cluster is not None else ():
            with process.popen:  # closes its pipes and waits for it
                process.popen.wait(PATIENCE)
