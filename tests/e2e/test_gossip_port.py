"""Changes the gossip port node by node, as a rolling update does, while a client watches the VIP."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from lab.host import netns
from tests.e2e.probed_cluster import Lab, open_lab, until_moved
from tests.tools.waiting import eventually

pytestmark = pytest.mark.long

OLD, NEW = 7946, 7950


async def restart(lab: Lab, node: str, port: int) -> None:
    await lab.cluster.stop_speaker(node)
    lab.cluster.start_speaker(node, {"METALLB_ML_BIND_PORT": str(port)})


async def until_joined(lab: Lab, node: str, port: int) -> None:
    """Wait until all speakers reach each other, and this node's speaker on this port."""
    async for attempt in eventually():
        with attempt:
            await lab.cluster.ready()
            for name in lab.cluster.lan.nodes:
                status = await lab.cluster.status(name)
                assert status
                assert [each["port"] for each in status["members"] if each["name"] == node] == [port]


async def until_blocked(lab: Lab, node: str, protocol: str) -> None:
    async for attempt in eventually():
        with attempt:
            status = await lab.cluster.status(node)
            assert status
            assert f"its new {protocol} port {NEW}" in status["dataplane"]["gossip_problem"]


def block_new_port(lab: Lab, node: str, protocol: str) -> None:
    """Replace the node's stateful firewall, which lets replies pass."""
    rules = f"ct state established accept; {protocol.lower()} dport {NEW} drop;"
    chain = f"chain input {{ type filter hook input priority 0; {rules} }}"
    script = f"add table inet firewall; flush table inet firewall; table inet firewall {{ {chain}; }}"
    netns.run("ip", "netns", "exec", lab.cluster.lan.nodes[node].netns, "nft", script)


async def find_owner(lab: Lab) -> str:
    (owner,) = (await lab.prober.state())[lab.address("web")].owners
    return owner


@asynccontextmanager
async def undisturbed(lab: Lab) -> AsyncIterator[None]:
    """Assert that only the owner's MAC address is in the VIP's ARP frames, and that no connection ends."""
    await lab.prober.connected()
    vip, owner, since = lab.address("web"), await find_owner(lab), time.monotonic()
    yield
    records, _ = await lab.prober.result(since, time.monotonic())
    replies = (await lab.prober.segments(since))[vip].owners
    assert {node for segment in replies for node in segment.responders} == {owner}
    assert {node for _, node in records[vip].announcements} <= {owner}
    assert records[vip].connections.open > 0
    assert records[vip].connections.reset == 0


async def test_a_rolling_change_moves_nothing_and_a_power_off_on_the_way_back_fails_over():
    async with open_lab(services="web") as lab:
        owner = await find_owner(lab)
        async with undisturbed(lab):
            for node, port in [*((node, NEW) for node in lab.cluster.lan.nodes), (owner, OLD)]:
                await restart(lab, node, port)
                await until_joined(lab, node, port)
        lab.cluster.power_off(owner)
        await until_moved(lab, owner)


async def test_a_speaker_whose_new_port_is_blocked_takes_a_vip_only_from_a_dead_owner():
    async with open_lab(services="web", nodes=2) as lab:
        owner = await find_owner(lab)
        (other,) = lab.cluster.lan.nodes.keys() - {owner}
        async with undisturbed(lab):
            block_new_port(lab, other, "UDP")
            await restart(lab, other, NEW)
            await until_blocked(lab, other, "UDP")
            await restart(lab, other, OLD)  # the rollback
            await until_joined(lab, other, OLD)

            await restart(lab, owner, NEW)  # so the other node is now the last one of the rollout
            await until_joined(lab, owner, NEW)
            block_new_port(lab, other, "TCP")
            await restart(lab, other, NEW)
            await until_blocked(lab, other, "TCP")
        lab.cluster.power_off(owner)
        await until_moved(lab, owner)
