"""Lets long UDP flows go on through a whole cluster while addresses move and speakers are replaced.

Connection persistence (`keeps`, `keeping`) forwards a flow to its former node after a move.  A new speaker
finds the flows in pinned BPF maps if the node has a bpffs, and otherwise in conntrack.  `drain` moves a
node's VIPs, not its pods.  Each of the three nodes has a pod of each Service, which answers a datagram with
its node and the source that it has seen.  A `PatientCluster` tolerates slow nodes.
"""

from __future__ import annotations

import json
import os
import socket
from collections import Counter
from contextlib import ExitStack, suppress

import pytest
import trio

from lab.cluster import Cluster, ClusterSettings
from lab.host import netns, run_directory
from lab.host.process import entry_point
from lab.services import NAMESPACE, LabService, ServicePort
from tests.e2e.client import PatientCluster
from tests.e2e.lab import remove_cluster
from tests.tools.waiting import eventually, until

pytestmark = pytest.mark.system

# One dual-stack Service for each externalTrafficPolicy, with port 80 and a target port of its own.
SERVICES = tuple(
    LabService(policy.lower(), ("IPv4", "IPv6"), (ServicePort("udp", "UDP", 80, port),), policy, "")
    for policy, port in (("Cluster", 8090), ("Local", 8091))
)
VIPS = 2 * len(SERVICES)
FLOWS_FOR_EACH_VIP = 4
INTERVAL = 0.1


class Flow:
    def __init__(self, sock: socket.socket) -> None:
        self.sock = sock
        self.answers = Counter[tuple[str, str]]()
        """By the node of the pod, and the source that the pod has seen."""

    def step(self) -> None:
        with suppress(BlockingIOError):
            while True:
                answer = json.loads(self.sock.recv(999))
                self.answers[answer["node"], answer["source"]] += 1
        self.sock.send(b"?")


def open_flow(cluster: Cluster, vip: str) -> socket.socket:
    family = socket.AF_INET6 if ":" in vip else socket.AF_INET
    sock = netns.open_socket(cluster.lan.client.netns, family, socket.SOCK_DGRAM, 0)
    sock.setblocking(False)
    sock.connect((vip, 80))
    return sock


async def keep_sending(flows: list[Flow]) -> None:
    while True:
        for flow in flows:
            flow.step()
        await trio.sleep(INTERVAL)


async def check(flows: list[Flow]) -> None:
    """Wait for three more answers in each flow.  Check that no flow has ever changed its pod or source."""
    before = [flow.answers.total() for flow in flows]
    async for attempt in eventually():
        with attempt:
            assert all(flow.answers.total() > count + 2 for flow, count in zip(flows, before, strict=True))
    assert [flow.answers for flow in flows if len(flow.answers) > 1] == []


async def gather(cluster: Cluster, node: str) -> None:
    """Move all VIPs to one node.  `chosen-node` marks it as Crier's choice, which `rebalance` may change."""
    for service in SERVICES:
        annotations = {"crier.dev/node": node, "placement.crier.dev/chosen-node": node}
        change = {"metadata": {"annotations": annotations}}
        cluster.kubelet.api.merge(f"/api/v1/namespaces/{NAMESPACE}/services/{service.name}", change)
    await until(cluster.ready, lambda owners: [*owners.values()] == [node] * VIPS)


async def drain(cluster: Cluster) -> None:
    cluster.kubelet.drain("node-1", True)
    await until(cluster.ready, lambda owners: len(owners) == VIPS and "node-1" not in owners.values())


async def rebalance(cluster: Cluster) -> None:
    cluster.kubelet.drain("node-1", False)
    await gather(cluster, "node-2")
    environment = {**os.environ, "KUBECONFIG": str(cluster.kubeconfig)}
    await trio.run_process([entry_point("crier"), "rebalance"], env=environment)
    # Each Service gets a node of its own.
    await until(cluster.ready, lambda owners: (len(owners), len({*owners.values()})) == (VIPS, len(SERVICES)))


async def upgrade(cluster: Cluster) -> None:
    await gather(cluster, "node-3")  # the flows began on node-1, so they now pass two BPF programs
    for name in cluster.lan.nodes:
        await cluster.stop_speaker(name)
        cluster.start_speaker(name)
        assert len(await cluster.ready()) == VIPS


@pytest.mark.parametrize("bpffs", [False, True], ids=["conntrack", "bpffs"])
async def test_long_udp_flows_keep_their_pod_and_source(bpffs: bool) -> None:
    cluster = PatientCluster(run_directory.create(), ClusterSettings(3, SERVICES, bpffs=bpffs))
    try:
        await cluster.start(lambda _: None)
        vips = [vip for of_service in (await cluster.addresses()).values() for vip in of_service]
        await gather(cluster, "node-1")
        with ExitStack() as stack:
            flows = [Flow(stack.enter_context(open_flow(cluster, vip))) for vip in vips * FLOWS_FOR_EACH_VIP]
            async with trio.open_nursery() as nursery:
                nursery.start_soon(keep_sending, flows)
                await check(flows)
                for event in (drain, rebalance, upgrade):
                    await event(cluster)
                    await check(flows)
                nursery.cancel_scope.cancel()
    finally:
        remove_cluster(cluster)
