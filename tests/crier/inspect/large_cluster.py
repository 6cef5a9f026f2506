"""A large cluster in one process, whose speakers compute documents and profiles with their real code.

`LargeCluster` is the reader's API and pod client.  Its objects are those of the benchmarks, with two layer 2
pools and a routed one.  A test changes the fields of a `Node`, and calls `gossip` before it reads.  As in a
real cluster, only the first ten candidates of a VIP test it by ARP.
"""

from __future__ import annotations

import json
import time
from collections import Counter
from dataclasses import dataclass, field
from functools import cache
from itertools import islice
from types import SimpleNamespace
from unittest.mock import patch
from urllib.parse import parse_qsl

import msgspec
import trio
from msgspec.structs import replace

from bench.large.objects import SUBNET, SYSTEM, address_node, name_node
from bench.workloads import mixed_cluster
from crier.documents import speaker_documents
from crier.documents.lan_document import LanDocument
from crier.documents.speaker_documents import (
    ControllerDocument,
    ControlPlaneStatus,
    DataPlaneStatus,
    HostDocument,
    KeepingStatus,
    KernelRoute,
    KubeProxyStatus,
    PortCheck,
    SpeakerBgpSession,
    SpeakerDocument,
    SpeakerInterface,
    WhyDocument,
)
from crier.inspect.pod_client import Unreachable, Via
from crier.inspect.reader import ClusterReader, ReadOptions
from crier.kube.errors import NotFound
from crier.kube.pages import Page
from crier_cli.common.election import elect
from lab.api.selectors import field_predicate, label_predicate
from speaker.controlplane.bgp.routes import Routes
from speaker.controlplane.pages import host, profile
from speaker.controlplane.pages.build import Snapshot
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import (
    PROTOCOL,
    Hello,
    InterfaceSubnet,
    LanLink,
    Members,
    MemberStatus,
    NodeAddresses,
    VipStatus,
    VipStatuses,
)

SERVICES = (*range(36), *range(200, 210), *range(400, 405))
"""The numbers of the Services.  Those from 200 are in one zone, and those from 400 are routed."""
WITNESSES = 10
ROUTER = "10.0.0.1"


@cache
def list_objects(nodes):
    """Return the JSON of the objects by kind, each with its decoded form."""
    wanted, objects = {f"s{number}" for number in SERVICES}, {}
    for kind, namespace, body in mixed_cluster.list_objects(nodes, max(SERVICES) + 1):
        name = body["metadata"]["name"].partition("-")[0]
        if name in wanted or not name[1:].isdecimal():
            body["metadata"] |= {"namespace": namespace, "creationTimestamp": "2026-01-01T00:00:00Z"}
            objects.setdefault(kind.plural, []).append((body, json.dumps(body).encode()))
    return objects


@dataclass
class Node:
    name: str
    address: str
    mac: bytes
    head: SpeakerDocument
    vips: dict = field(default_factory=dict)
    """By address, the fields in which its report about a VIP differs from that of a healthy speaker."""
    misses: set = field(default_factory=set)
    sysctls: dict = field(default_factory=lambda: {"forwarding": 1, "rp_filter": 2})
    kernel: dict = field(default_factory=dict)
    links: tuple = ("eth0",)
    gateways: tuple = (ROUTER,)
    static_routes: tuple = ()
    kube_proxy: str = "iptables"
    rp_filter_drops: int = 0
    is_realtime: bool = True
    is_dead: bool = False
    is_old: bool = False
    """True for a release without profiles."""
    routes: Routes = field(default_factory=Routes)
    published: int = 0

    def change(self, **fields):
        self.head = replace(self.head, **fields)

    def change_dataplane(self, **fields):
        self.change(dataplane=replace(self.head.dataplane, **fields))


def make_node(number):
    session = SpeakerBgpSession(mixed_cluster.PEER, ROUTER, state="Established", wanted=number, sent=number)
    head = SpeakerDocument(
        name_node(number),
        "1",
        dataplane=DataPlaneStatus(pid=number, uptime=5000 + number, loop_late_max=number / 1e6),
        controlplane=ControlPlaneStatus(number, 5000 + number, synced=True),
        bgp=(session,),
        kube_proxy=KubeProxyStatus("works", time.time(), has_worked=True),
        keeping=KeepingStatus(enabled=True),
    )
    return Node(head.node, address_node(number), (2**41 + number).to_bytes(6), head)


class LargeCluster:
    via = Via.NODE

    def __init__(self, size):
        self.objects = dict(list_objects(size))
        self.nodes = {each.name: each for each in map(make_node, range(size))}
        self.asked = Counter()
        """The number of requests for `/status`, by node."""
        self.listed = Counter()
        """The number of objects that the API has returned, by kind."""

    async def start(self):
        self.plan = elect(await self.read(ReadOptions(speakers=False))).plan
        vips = [vip for vip in self.plan.grouped.vips if vip.placed_on]
        self.owners = {vip.address: vip.placed_on for vip in vips}
        self.witnesses = {
            vip.address: list(islice(self.plan.find_candidates(vip), WITNESSES)) for vip in vips
        }
        self.listed.clear()
        return self

    async def read(self, options):
        self.asked.clear()
        return await ClusterReader(self, SYSTEM, self).read(options)

    def gossip(self):
        """Let each speaker review its profile twice, so that it notices lasting faults, and publish it."""
        self._profiles, self._dataplanes = {}, {}
        self._update_members()
        for node in self.nodes.values():
            self._dataplanes[node.name] = dataplane = self._make_dataplane(node)
            settings = SimpleNamespace(self_check_interval=60)
            self._profiles[node.name] = profile.Profile(
                settings, dataplane, lambda node=node: (node.head, self.plan, node.routes)
            )
            if not node.is_old:
                self._review(node, times=1 + bool(node.misses))
        self._update_members()

    def _review(self, node, times):
        with self._on_host(node):
            for _ in range(times):
                self._profiles[node.name].review()
            node.published = self._profiles[node.name].compute()

    def _on_host(self, node):
        kernel = SimpleNamespace(
            read_link_sysctls=lambda _: node.sysctls,
            read_node_sysctls=lambda: node.kernel,
            count_rp_filter_drops=lambda: node.rp_filter_drops,
            is_realtime=lambda _: node.is_realtime,
        )
        return patch.object(profile, "host", kernel)

    def _update_members(self):
        members = tuple(
            MemberStatus(name, each.address, 7946, "alive", reachable=True, profile=each.published)
            if not each.is_dead
            else MemberStatus(name, each.address, 7946, "dead", reachable=False, down=True)
            for name, each in self.nodes.items()
        )
        self._members = Members(members, True, macs={name: (each.mac,) for name, each in self.nodes.items()})
        for name, dataplane in self._dataplanes.items():
            dataplane.members = self._list_members(self.nodes[name])

    def _list_members(self, node):
        if not node.misses:
            return self._members
        seen = (
            replace(each, reachable=False) if each.name in node.misses else each
            for each in self._members.members
        )
        return replace(self._members, members=tuple(seen))

    def _make_dataplane(self, node):
        dataplane = DataPlaneState(Hello(PROTOCOL, node.name, 1, True, 1))
        dataplane.members = self._list_members(node)
        statuses = []
        for address, owner in self.owners.items():
            status = VipStatus(
                address, owner, owner == node.name, ("eth0",) * (owner == node.name), False, 0, 0, 0
            )
            if node.name in self.witnesses[address] and owner != node.name:
                status = replace(status, answered_by=(owner,), answered_at=time.time() - 5)
            statuses.append(replace(status, **node.vips.get(address, {})))
        dataplane.store_report(VipStatuses(1, tuple(statuses)))
        links = tuple(LanLink(1, name, node.mac) for name in node.links)
        dataplane.store_report(NodeAddresses((), (InterfaceSubnet(SUBNET, "eth0"),), links, node.gateways))
        return dataplane

    # ------------------------------------------------------------------------------------ as the pod client

    def give_up_soon(self, _):
        pass

    async def fetch(self, pod, path, form, *_):
        await trio.lowlevel.checkpoint()
        if form is ControllerDocument:
            return ControllerDocument("1", synced=True, leading=True)
        node, query = self.nodes[pod.node], dict(parse_qsl(path.partition("?")[2]))
        self.asked[node.name] += form is SpeakerDocument
        if node.is_dead:
            raise Unreachable("no answer")
        if form is HostDocument:
            return self._describe_host(node)
        if form is LanDocument:
            return LanDocument(node.name)
        snapshot = Snapshot(self._dataplanes[node.name], self.plan)
        if form is WhyDocument:
            return speaker_documents.decode(
                b"".join(snapshot.why(WhyDocument(node.name), node.routes, query)), form
            )
        with self._on_host(node):
            head = replace(node.head, profile=0 if node.is_old else self._profiles[node.name].compute())
        pieces = snapshot.status(head, query["view"], self.nodes.keys(), node.routes)
        return speaker_documents.decode(b"".join(pieces), form)

    def _describe_host(self, node):
        tested = host._choose_speakers(
            SimpleNamespace(node_name=node.name), self._list_members(node).members, ()
        )
        routes = (KernelRoute("0.0.0.0/0", "eth0", gateway) for gateway in node.gateways)
        return HostDocument(
            node.name,
            tuple(
                SpeakerInterface(name, True, node.mac.hex(":") * (name == "eth0"), 1500)
                for name in node.links
            ),
            dict.fromkeys(("all", *node.links), node.sysctls),
            kube_proxy=node.kube_proxy,
            gossip=tuple(self._test_port(node, self.nodes[each.name]) for each in tested),
            routes=(KernelRoute(SUBNET, "eth0"), *routes, *node.static_routes),
            realtime_refused=not node.is_realtime,
            kernel=node.kernel,
            rp_filter_drops=node.rp_filter_drops,
            time=time.time(),
            has_gateway={"IPv4": bool(node.gateways)},
        )

    def _test_port(self, node, target):
        error = "timeout" if target.is_dead or target.name in node.misses else ""
        return PortCheck(target.name, target.address, 7946, error, error, node_answers=not target.is_dead)

    # ------------------------------------------------------------------------------------------- as the API

    def for_batch(self):
        return self

    async def get(self, *_, **__):
        raise NotFound(404, "there is no such object")

    async def list_pages(self, resource, *, label_selector="", field_selector="", **_):
        await trio.lowlevel.checkpoint()
        tests = [
            *filter(None, (label_predicate(label_selector), field_predicate(field_selector, resource.plural)))
        ]
        found = [
            data for body, data in self.objects.get(resource.plural, ()) if all(test(body) for test in tests)
        ]
        self.listed[resource.plural] += len(found)
        yield Page(tuple(map(msgspec.Raw, found)), "1", "")
