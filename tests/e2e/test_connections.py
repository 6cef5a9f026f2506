"""Keeps connections open through a whole cluster while addresses and routes move, and nodes fall silent.

`open_client` starts three nodes with one `Local` Service and a pod on each, so the node that gets a new
connection serves it.  `client.connect(n, nodes)` opens at least n connections to each VIP, until each of
these nodes serves one.  `check` (`send`, then `receive`) asserts that each open connection still gets a
response from the same node: a BPF program, *connection persistence*, forwards the packets there.  `settle`
waits until that works on all nodes, and returns the owner of the VIPs, which is `answering` ARP and NDP.
A silent `cut` drops all frames of a node, but leaves its carrier.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from crier.kube.model.annotations import NODE_ANNOTATION
from lab.host import netns
from lab.node import datapath
from tests.e2e.client import open_client
from tests.tools.waiting import eventually

pytestmark = pytest.mark.system


async def update(client, **more):
    """Replace each speaker, with these environment variables, and check the connections at each step."""
    for name in client.cluster.lan.nodes:
        await client.cluster.stop_speaker(name)
        client.check()
        client.cluster.start_speaker(name, more)
        await client.settle()
        client.check()


async def test_layer_2_connections_survive_moves_silences_and_changes_of_the_settings():
    async with open_client(("IPv4", "IPv6")) as client:
        cluster = client.cluster
        first = await client.settle()
        await client.connect(5, [first])
        for vip in client.vips:
            netns.run("ip", "netns", "exec", cluster.lan.client.netns, "ping", "-c1", "-w60", vip)

        cluster.kubelet.drain(first, True)  # moves the node's VIPs, not its pods
        second = await client.settle(without=first)
        client.check()
        await client.connect(5, [second])
        async for attempt in eventually():
            with attempt:
                service = cluster.kubelet.api.get("/api/v1/namespaces/default/services/web")
                assert service["metadata"]["annotations"][NODE_ANNOTATION] == second
        cluster.kubelet.drain(first, False)

        cluster.lan.cut(second, silent=True)
        client.send()
        async for attempt in eventually():
            with attempt:
                others = [await cluster.status(name) for name in cluster.lan.nodes if name != second]
                assert any(vip["answering"] for status in others if status for vip in status["vips"])
        cluster.lan.heal(second)
        client.receive()
        async for attempt in eventually():
            with attempt:
                assert await client.settle() == second, "it has only paused"
        client.check()

        cluster.settings = replace(cluster.settings, balance=True)  # the owner spreads new connections
        await update(client)
        await client.connect(5, cluster.lan.nodes)
        cluster.settings = replace(cluster.settings, balance=False)
        await update(client, CRIER_KEEP_CONNECTIONS="false")
        for host in cluster.lan.nodes.values():
            tables = netns.run("ip", "netns", "exec", host.netns, "nft", "list", "tables").splitlines()
            assert {table.split()[-1] for table in tables} == {datapath.TABLE}  # only the lab's kube-proxy


async def test_connections_outlive_the_speaker_of_a_cordoned_node_and_are_reset_at_its_power_off():
    """A cordoned node whose speaker has left is shutting down, so peers do not wait for its return."""
    async with open_client(("IPv4",)) as client:
        cluster = client.cluster
        node = await client.settle()
        await client.connect(5, [node])
        cluster.kubelet.cordon(node, True)
        cluster.kubelet.drain(node, True)  # the move proves that the speaker has seen the cordon
        await client.settle(without=node)
        await cluster.stop_speaker(node)
        async for attempt in eventually():
            with attempt:
                for name in cluster.lan.nodes.keys() - {node}:
                    status = await cluster.status(name)
                    assert status and "left" in [each["state"] for each in status["members"]]  # noqa: PT018
        client.check()

        cluster.power_off(node)  # for any other silent node, the peers would wait ten minutes here
        client.send()
        for sock in client.opened:
            with pytest.raises(ConnectionResetError):
                sock.recv(4096)


async def test_remove_bpf_leaves_no_program_state_file_or_pinned_map():
    async with open_client(("IPv4",), bpffs=True) as client:
        cluster, node = client.cluster, "node-1"
        files = cluster.host_files(node)

        async def restart(**more):
            await cluster.stop_speaker(node)
            speaker = cluster.start_speaker(node, more)
            async for attempt in eventually():
                with attempt:
                    assert await cluster.status(node)
            return Path(f"/proc/{speaker.pid}/root", *files.bpffs.parts[1:])  # the speaker's bpffs

        await client.settle()
        for hook in ("auto", "tc"):  # "auto" prefers tcx; "tc" adds a clsact qdisc
            bpffs = await restart(CRIER_BPF_HOOK=hook)
            await client.settle()
            assert all([cluster.list_programs(node), [*files.state.iterdir()], [*bpffs.glob("crier*")]])
            bpffs = await restart(CRIER_REMOVE_BPF="true")
            assert [*cluster.list_programs(node), *files.state.iterdir(), *bpffs.glob("crier*")] == []
            assert "clsact" not in netns.run("tc", "-n", cluster.lan.nodes[node].netns, "qdisc")


async def test_routed_connections_survive_when_a_node_withdraws_and_joins():
    async with open_client(("IPv4",), router="frr") as client:
        cluster, nodes = client.cluster, list(client.cluster.lan.nodes)

        async def wait_for_next_hops(count):
            async for attempt in eventually():
                with attempt:
                    assert [len(hops) for hops in cluster.router.fib().values()] == [count]

        await wait_for_next_hops(3)
        await client.settle()
        await client.connect(20, nodes)
        await cluster.stop_speaker(nodes[0])  # this ends its BGP session, but its pod goes on
        await wait_for_next_hops(2)
        client.check()
        await client.connect(20, nodes[1:])
        cluster.start_speaker(nodes[0])
        await wait_for_next_hops(3)
        client.check()
