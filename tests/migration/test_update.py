"""Updates a cluster from each earlier version to this one, node by node, and back.

While versions mix, all VIPs move between nodes of both versions, and a node of each fails and returns.  After
each change, one node answers for each VIP.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable
from pathlib import Path

import pytest
import trio

from lab.cluster import ClusterSettings, Programs, our_programs
from lab.services import CATALOGUE
from tests.migration import releases
from tests.migration.stage import Stage, logs, open_stage
from tests.migration.test_migration import change_controller, label

pytestmark = pytest.mark.system

OUR_TRACEBACK = re.compile(rf'File "{re.escape(str(releases.ROOT))}/(?!\.venv)')
"""Matches the traceback of an exception in this version, not in an earlier one."""
FOLLOWS = 5.0
"""Seconds after a move in which the controller writes the new node into the Service.  Then nothing moves any
more."""
SERVICES = (CATALOGUE["web"], CATALOGUE["voice"], CATALOGUE["web6"])


async def gather(stage: Stage, target: str) -> None:
    """Move all VIPs to one node, and then let the other nodes be candidates again."""
    others = frozenset(stage.cluster.lan.nodes) - {target}
    for node in others:
        await label(stage, node, "moving")
    await stage.owners(frozenset({target}))
    for node in others:
        await label(stage, node, None)
    await stage.owners()


async def fail(stage: Stage, node: str, programs: Programs) -> None:
    """Move all VIPs to a node, let it lose its power, and start it again."""
    await gather(stage, node)
    stage.cluster.power_off(node)
    await stage.owners(frozenset(stage.cluster.lan.nodes) - {node})
    stage.cluster.programs = programs
    await stage.cluster.power_on(node)
    await stage.owners()


@pytest.mark.parametrize("version", releases.RELEASES)
async def test_there_and_back(version: str, tmp_path: Path, progress: Callable[[str], None]) -> None:
    old, new = releases.programs(version, tmp_path), our_programs()
    async with open_stage(ClusterSettings(3, SERVICES, programs=old)) as stage:
        cluster, nodes = stage.cluster, tuple(stage.cluster.lan.nodes)
        addresses = cluster.kubelet.addresses()
        await stage.owners()

        async def report(what: str, since: float) -> None:
            await trio.sleep(FOLLOWS)
            await stage.owners()
            records = (await stage.records(since)).values()
            progress(
                f"{version}, {what}: two nodes answered for {max(r.asks.shared for r in records):.1f} s, "
                f"{sum(r.probes.lost for r in records)} probes lost, "
                f"{sum(r.connections.reset for r in records)} connections reset"
            )
            assert cluster.kubelet.addresses() == addresses

        for before, after, name in ((old, new, "new"), (new, old, "old")):
            for node in nodes:
                since = time.monotonic()
                await cluster.stop_speaker(node)
                cluster.programs = after
                await stage.start_speaker(node)
                await report(f"{node} is {name}", since)
                if node == nodes[0]:
                    for target in (nodes[0], nodes[1], nodes[0], nodes[2]):
                        since = time.monotonic()
                        await gather(stage, target)
                        await report(f"VIPs moved to {target}", since)
                    for failing, programs in ((nodes[0], after), (nodes[1], before)):
                        since = time.monotonic()
                        await fail(stage, failing, programs)
                        await report(f"{failing} failed and returned", since)
            await change_controller(stage, after, addresses)
        for process in cluster.processes.all.values():
            failed = OUR_TRACEBACK.search(process.log.read_text(encoding="utf-8", errors="replace"))
            assert failed is None, logs(cluster)
