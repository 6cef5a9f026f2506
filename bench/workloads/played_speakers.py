"""A program that plays all speakers of `mixed_cluster.py`, with documents that the speaker's code makes."""

from __future__ import annotations

import random
import resource
import sys
import time
from collections import defaultdict
from typing import Final
from urllib.parse import parse_qsl

import trio
from msgspec.structs import replace

from bench.large.objects import FIRST_PORT, SUBNET, SYSTEM, address_node, name_node
from bench.workloads.mixed_cluster import BORDER_NODES, PEER, SUBNET6
from crier.documents.profiles import compute_profile
from crier.documents.speaker_documents import (
    HostDocument,
    KernelRoute,
    PortCheck,
    SpeakerBgpSession,
    SpeakerDocument,
    SpeakerInterface,
    WhyDocument,
)
from crier.inspect.pod_client import PodClient
from crier.inspect.reader import ClusterReader, ReadOptions
from crier.kube.client import Api
from crier.ops.http.server import Request, Response, Server
from crier.ops.http.tls import Tls
from crier_cli.common.election import elect
from speaker.controlplane.bgp.routes import Routes
from speaker.controlplane.l2.plan import L2Plan
from speaker.controlplane.pages.build import Snapshot
from speaker.features.persistence.kernel.shares import make_weights
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import PROTOCOL, Hello, Members, MemberStatus, VipStatus, VipStatuses

RECENT_REPLIES: Final = 20
"""Other nodes' VIPs for which a speaker has asked the LAN lately."""


def _make_head(number: int) -> SpeakerDocument:
    """Return the head of a speaker's `/status`.  One speaker in a hundred has news, and so is asked."""
    sessions = (SpeakerBgpSession(PEER, "10.0.0.1", state="Established"),)
    head = SpeakerDocument(name_node(number), "1", bgp=sessions * (number < BORDER_NODES))
    return replace(head, profile=compute_profile(head, (), has_news=number % 100 == 99))


class _Cluster:
    """What all speakers know."""

    def __init__(self, nodes: int, plan: L2Plan) -> None:
        self.names, self.plan = [*map(name_node, range(nodes))], plan
        members = (
            MemberStatus(name_node(n), address_node(n), 7946, "alive", True, profile=_make_head(n).profile)
            for n in range(nodes)
        )
        macs: dict[str, tuple[bytes, ...]] = {name_node(n): (n.to_bytes(6),) for n in range(nodes)}
        self.members = Members(tuple(members), True, macs=macs)
        self.weights = make_weights(dict.fromkeys(self.names, 1))
        self.statuses: dict[str, VipStatus] = {}
        """What a speaker reports about the VIPs of other nodes."""
        self.vips_by_node: dict[str, list[str]] = defaultdict(list)
        for vip in plan.grouped.vips:
            if owner := vip.placed_on:
                status = VipStatus(vip.address, owner, False, (), False, 0, 0, 0, "", (owner,))
                self.statuses[vip.address] = replace(status, answered_at=time.time() - 30)
                self.vips_by_node[owner].append(vip.address)


class _Speaker:
    """A speaker with `--balance`."""

    def __init__(self, number: int, cluster: _Cluster) -> None:
        self._number, self._name, self._cluster = number, cluster.names[number], cluster
        self._random = random.Random(number)
        self._documents: dict[str, bytes] = {}

    def _take_snapshot(self) -> Snapshot:
        cluster = self._cluster
        statuses = dict(cluster.statuses)
        for address in self._random.sample([*statuses], min(len(statuses), RECENT_REPLIES)):
            statuses[address] = replace(statuses[address], answered_at=time.time() - self._random.random())
        for address in cluster.vips_by_node[self._name]:
            statuses[address] = replace(statuses[address], answering=True, interfaces=("eth0",))
        dataplane = DataPlaneState(Hello(PROTOCOL, self._name, 1, True, 1), cluster.members)
        dataplane.store_report(VipStatuses(1, tuple(statuses.values())))
        return Snapshot(dataplane, cluster.plan, lambda _: cluster.weights)

    def _make_status(self, view: str) -> bytes:
        if view not in self._documents:
            self._documents[view] = b"".join(self._take_snapshot().status(_make_head(self._number), view))
        return self._documents[view]

    def _describe_host(self) -> HostDocument:
        names = self._cluster.names
        near = sorted({names[(self._number + step) % len(names)] for step in range(-3, 4)} - {self._name})
        return HostDocument(
            self._name,
            (SpeakerInterface("eth0", True),),
            gossip=tuple(PortCheck(name, "", 7946, node_answers=True) for name in near),
            routes=(KernelRoute(SUBNET, "eth0"), KernelRoute(SUBNET6, "eth0")),
            time=time.time(),
        )

    async def answer(self, request: Request) -> Response:
        query = dict(parse_qsl(request.query))
        view = query.get("view", "own")
        if request.path == "/status":
            return Response(200, self._make_status(view))
        if request.path == "/why":
            pieces = self._take_snapshot().why(WhyDocument(self._name), Routes(), query)
            return Response(200, b"".join(pieces))
        return Response.json(self._describe_host()) if request.path == "/host" else Response.text("", 404)


async def _play(nodes: int) -> None:
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    api, tls = Api.connect(), Tls()
    state = await ClusterReader(api, SYSTEM, PodClient(api, SYSTEM)).read(ReadOptions(speakers=False))
    cluster, context = _Cluster(nodes, elect(state).plan), tls.context()
    await tls.load(context)
    async with trio.open_nursery() as nursery:
        for number in range(nodes):
            server = Server(_Speaker(number, cluster).answer, tls=context)
            await nursery.start(server.serve, "127.0.0.1", FIRST_PORT + number)
        print(flush=True)


if __name__ == "__main__":
    trio.run(_play, int(sys.argv[1]))
