"""Updates a cluster from each release to this one, node by node, and back.

While versions mix, all VIPs move between nodes of both versions, and a node of each fails and returns.  After
each change, one node answers for each VIP.  A VIP that need not move has no second owner at any time, and
keeps its connections.
`stage.owners(nodes)` waits until one of the nodes answers ARP or NDP for each VIP, and returns the owners by
address.  `stage.records(since)` is what the client has measured.  `label` sets or removes the label that
excludes a node from load balancers.  `change_controller` asserts that the new controller changes no address.
"""

from __future__ import annotations

import re
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from operator import eq
from pathlib import Path

import pytest
import trio

from lab.cluster import ClusterSettings, Programs, our_programs
from lab.services import CATALOGUE, NAMESPACE
from tests.e2e.migration import releases
from tests.e2e.migration.stage import Stage, logs, open_stage
from tests.e2e.migration.steps import change_controller, label
from tests.tools.waiting import PATIENCE, eventually

pytestmark = pytest.mark.system

OUR_TRACEBACK = re.compile(rf'File "{re.escape(str(releases.ROOT))}/(?!\.venv)')
"""Matches the traceback of an exception in this version, not in an earlier one."""
NODE = "crier.dev/node"
SERVICES = (CATALOGUE["web"], CATALOGUE["voice"], CATALOGUE["web6"])


async def settle(stage: Stage) -> dict[str, str]:
    """Wait until each Service names the node that answers for it, and return these nodes by address.

    Then nothing moves any more.
    """
    api = stage.cluster.kubelet.api
    async for attempt in eventually():
        with attempt:
            owners = await stage.owners()
            for vip in stage.vips:
                service = api.request("GET", f"/api/v1/namespaces/{NAMESPACE}/services/{vip.service.name}")
                assert service["metadata"].get("annotations", {}).get(NODE) == owners[vip.address]
    with trio.fail_after(PATIENCE):
        await stage.prober.connected()  # the client's long connections are open
    return owners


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
    """Move all VIPs to a node, let it lose its power, and start it again with the version `programs`."""
    await gather(stage, node)
    stage.cluster.power_off(node)
    await stage.owners(frozenset(stage.cluster.lan.nodes) - {node})
    stage.cluster.programs = programs
    await stage.cluster.power_on(node)
    await stage.owners()


@pytest.mark.parametrize("version", releases.RELEASES)
async def test_an_update_and_a_rollback_disturb_no_vip_that_need_not_move(
    version: str, tmp_path: Path
) -> None:
    old, new = releases.programs(version, tmp_path), our_programs()
    async with open_stage(ClusterSettings(3, SERVICES, programs=old)) as stage:
        cluster, nodes = stage.cluster, tuple(stage.cluster.lan.nodes)
        addresses = cluster.kubelet.addresses()

        @asynccontextmanager
        async def step(
            what: str, stays: Callable[[str], bool], *, keeps: bool = False
        ) -> AsyncIterator[None]:
            """Check that VIPs whose owner `stays` accepts are undisturbed.  `keeps`: no VIP has a reset."""
            owners, since = await settle(stage), time.monotonic()
            yield
            await settle(stage)
            for address, record in (await stage.records(since)).items():
                where = f"{what}: {address} at {owners[address]}: {record}"
                assert record.probes.recovered, where  # the client's last request got a reply
                if stays(owners[address]):
                    assert record.arp_requests.responders == (owners[address],), (
                        f"another node answered; {where}"
                    )
                if keeps or stays(owners[address]):
                    assert record.connections.reset == 0, where
            assert cluster.kubelet.addresses() == addresses

        for before, after, name in ((old, new, "new"), (new, old, "old")):
            for node in nodes:
                async with step(f"{node} is {name}", lambda _: True):  # a node keeps its VIPs meanwhile
                    await cluster.stop_speaker(node)
                    cluster.programs = after
                    await stage.start_speaker(node)
                if node == nodes[0]:
                    for target in (nodes[0], nodes[1], nodes[0], nodes[2]):
                        async with step(f"VIPs moved to {target}", partial(eq, target), keeps=True):
                            await gather(stage, target)
                    for failing, programs in ((nodes[0], after), (nodes[1], before)):
                        async with step(f"{failing} failed and returned", lambda _: False):
                            await fail(stage, failing, programs)
            async with step(f"the controller is {name}", lambda _: True):
                await change_controller(stage, after, addresses)
        for process in cluster.processes.all.values():
            failed = OUR_TRACEBACK.search(process.log.read_text(encoding="utf-8", errors="replace"))
            assert failed is None, logs(cluster)
