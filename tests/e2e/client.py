"""A cluster of three nodes, and a client that keeps connections to its Service open."""

from __future__ import annotations

import re
import socket
from contextlib import ExitStack, asynccontextmanager

from lab.cluster import Cluster, ClusterSettings
from lab.host import netns, run_directory
from lab.services import LabService, ServicePort
from tests.e2e.lab import remove_cluster
from tests.tools.waiting import PATIENCE, eventually

REQUEST = b"GET /hostname HTTP/1.1\r\nHost: x\r\n\r\n"


class PatientCluster(Cluster):
    """A busy machine must not make a node count as dead."""

    def start_speaker(self, name, more=None):
        return super().start_speaker(name, {"CRIER_CONNECTION_WAIT": "600", **(more or {})})


class Client:
    def __init__(self, cluster, vips, stack):
        self.cluster, self.vips, self._stack = cluster, vips, stack
        self.opened = {}

    async def connect(self, count, nodes):
        """Open at least so many connections to each VIP, until each of these nodes serves one."""
        found = set()
        async for attempt in eventually(OSError):
            with attempt:
                for vip in self.vips * count:
                    sock = netns.inside(
                        self.cluster.lan.client.netns, lambda vip=vip: socket.create_connection((vip, 80), 2)
                    )
                    self._stack.enter_context(sock).sendall(REQUEST)
                    node = read_node(sock)
                    self.opened[sock] = node
                    found.add(node)
                assert found >= set(nodes)

    def send(self):
        for sock in self.opened:
            sock.settimeout(PATIENCE)
            sock.sendall(REQUEST)

    def receive(self):
        assert {sock: read_node(sock) for sock in self.opened} == self.opened

    def check(self):
        self.send()
        self.receive()

    async def settle(self, *, without=""):
        """Wait until the cluster is ready, and one node answers for all VIPs.  Return it; "" with BGP."""
        async for attempt in eventually():
            with attempt:
                owners = list((await self.cluster.ready()).values())
                assert self.cluster.router or owners == owners[:1] * len(self.vips) != []
                assert without not in owners
        return owners[0] if owners else ""


def read_node(sock):
    answer = b""
    while not (found := re.search(rb"\r\n\r\n.*?(node-\d).*\n", answer)):
        part = sock.recv(4096)
        assert part, "the server has closed the connection"
        answer += part
    return found[1].decode()


@asynccontextmanager
async def open_client(families, **more):
    service = LabService("web", families, (ServicePort("http", "TCP", 80, 8090),), "Local", "")
    cluster = PatientCluster(run_directory.create(), ClusterSettings(3, (service,), **more))
    try:
        await cluster.start(lambda _: None)
        with ExitStack() as stack:
            yield Client(cluster, (await cluster.addresses())["web"], stack)
    finally:
        remove_cluster(cluster)
