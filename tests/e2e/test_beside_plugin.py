"""Keeps connections open beside an eBPF network plugin, which takes the packets before netfilter sees them.

No kube-proxy runs.  Without the speaker's program in front of it, the plugin resets each connection whose
packets reach another node.  `PluginSettings` has the plugin's hook, whether it attaches before or after the
speaker, and whether it serves kube-proxy's `health` port.  `--balance` spreads new connections over all
nodes.  `client.connect(n, nodes)` opens at least n connections to each VIP, until each of these nodes serves
one.  `check` (`send`, then `receive`) asserts that each connection still gets a response from the same node.
"""

from __future__ import annotations

from dataclasses import replace

import pytest
import trio

from lab.cluster import Cluster
from lab.node.plugin.settings import PluginSettings
from speaker.features.persistence.kernel import state_file
from tests.e2e.client import Client, open_client
from tests.tools.waiting import eventually

pytestmark = pytest.mark.system
CUT_TIME = 2.0


def list_owners_of_programs(cluster: Cluster, node: str) -> list[str]:
    """Return who has attached each program that gets the frames of a node, in their order."""
    files = cluster.host_files(node).state.glob("*.json")
    of_speaker = {number for file in files for number in state_file.read(file).programs}
    return ["speaker" if number in of_speaker else "plugin" for number in cluster.list_programs(node)]


async def settle(client: Client, *, without: str = "") -> str:
    """Wait until all nodes keep connections, and one answers for all VIPs.  Return it.

    With classic tc, a new filter of the plugin is first until the speaker has noticed it.
    """
    cluster = client.cluster
    async for attempt in eventually():
        with attempt:
            owner = await client.settle(without=without)
            for name in cluster.lan.nodes:
                assert list_owners_of_programs(cluster, name) == ["speaker", "plugin"]
    return owner


async def connect(client: Client) -> str:
    """Open connections to each node that gets new ones.  Return the owner of the VIPs."""
    cluster = client.cluster
    async for attempt in eventually():  # the VIPs may be on their way back after the last event
        with attempt:
            owner = await settle(client)
            await client.connect(5, cluster.lan.nodes if cluster.settings.balance else ())
            assert owner in client.opened.values()  # the node that serves each connection
            assert await settle(client) == owner
    return owner


async def drain(client: Client) -> None:
    owner = await connect(client)
    client.cluster.kubelet.drain(owner, True)  # as `crier drain`: only the VIPs move, not the pods
    await settle(client, without=owner)
    client.check()
    client.cluster.kubelet.drain(owner, False)


async def hiccup(client: Client) -> None:
    """Cut the owner off until another node has its VIPs.  The switch floods its frames to the third node."""
    cluster, owner = client.cluster, await connect(client)
    cluster.lan.flood(True)
    cut_at = trio.current_time()
    cluster.lan.cut(owner, silent=True)
    async for attempt in eventually():
        with attempt:
            others = [await cluster.status(name) for name in cluster.lan.nodes if name != owner]
            taken = [vip for status in others if status for vip in status["vips"] if vip["answering"]]
            assert len(taken) == len(client.vips)
    client.send()
    await trio.sleep_until(cut_at + CUT_TIME)
    cluster.lan.heal(owner)
    client.receive()
    cluster.lan.flood(False)


async def restart_plugins(client: Client) -> None:
    cluster = client.cluster
    async with trio.open_nursery() as nursery:
        for name in cluster.lan.nodes:
            nursery.start_soon(cluster.start_plugin, name)
    await settle(client)
    client.check()


async def upgrade(client: Client) -> None:
    for name in client.cluster.lan.nodes:
        await client.cluster.stop_speaker(name)
        client.check()
        client.cluster.start_speaker(name)
        await settle(client)
        client.check()


@pytest.mark.parametrize(
    ("plugin", "balance"),
    [
        pytest.param(PluginSettings("tcx", "before", health=True), False, id="tcx-before"),
        pytest.param(PluginSettings("tcx", "after"), True, id="tcx-after", marks=pytest.mark.long),
        pytest.param(
            PluginSettings("tc", "before", health=True), False, id="tc-before", marks=pytest.mark.long
        ),
        pytest.param(PluginSettings("tc", "after"), True, id="tc-after", marks=pytest.mark.long),
    ],
)
async def test_connections_survive_beside_the_plugin(plugin: PluginSettings, balance: bool) -> None:
    """The upgrade turns `--balance` on or off, so each event happens with and without it."""
    async with open_client(("IPv4", "IPv6"), plugin=plugin, balance=balance) as client:
        for event in (hiccup, drain, restart_plugins):
            await event(client)
        client.cluster.settings = replace(client.cluster.settings, balance=not balance)
        for event in (upgrade, hiccup, drain, restart_plugins):
            await event(client)
