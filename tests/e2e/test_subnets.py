"""Runs a cluster in two subnets with a router between them, and checks where its VIPs are announced.

Only nodes with an interface in a VIP's subnet are its candidates.  `cluster.status` is a speaker's report.
"""

from __future__ import annotations

import http.client
import json
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from ipaddress import IPv4Network, IPv6Network, ip_address
from typing import Any, Final

import pytest
import trio
from scapy.layers.inet6 import ICMPv6ND_NA
from scapy.layers.l2 import ARP
from scapy.utils import rdpcap

from crier.kube.model.node_subnets import LOST, PRIMARY, SERVED
from lab.cluster import Cluster, ClusterSettings
from lab.host import netns, run_directory
from lab.lan import Lan
from lab.node.kubelet import SYSTEM
from lab.services import LabService, ServicePort
from tests.e2e.lab import remove_cluster
from tests.tools.waiting import eventually

pytestmark = pytest.mark.system

PORT: Final = 80
NETWORKS: Final = {
    "a": (IPv4Network("172.30.0.0/24"), IPv6Network("fd00:c71e:7::/64")),
    "b": (IPv4Network("172.30.1.0/24"), IPv6Network("fd00:c71e:a::/64")),
}
POOLS: Final = {
    "a": ("172.30.0.150-172.30.0.159", "fd00:c71e:7::150-fd00:c71e:7::159"),
    "b": ("172.30.1.150-172.30.1.159", "fd00:c71e:a::150-fd00:c71e:a::159"),
    "both": ("172.30.0.160-172.30.0.169", "fd00:c71e:a::160-fd00:c71e:a::169"),
}
PLACES: Final = {
    "a": {("node-1", "eth0"), ("node-2", "eth0"), ("node-3", "eth0")},
    "b": {("node-3", "eth2"), ("node-4", "eth0"), ("node-5", "eth0")},
}
"""The nodes with an interface in each subnet.  `eth1` is the network of the API server and of gossip."""


class TwoSubnets(Lan):
    """The lab's LAN is subnet `a`.  Two nodes and a second client are in subnet `b`, node-3 is in both."""

    def up(self) -> None:
        super().up()
        bridge = "link add lan-b type bridge stp_state 0 forward_delay 0 mcast_snooping 0"
        netns.ip(self.switch, bridge, "link set lan-b up")
        self.plug_in("router", 1)  # a new host in subnet `a`, with this host number
        self.plug_in("client-b", 101, routes=False)
        for name, number in (("node-4", 14), ("node-5", 15), ("client-b", 101)):
            host = self.host(name)
            netns.ip(self.switch, f"link set {name} master lan-b")
            netns.ip(host.netns, f"addr del {host.ipv4}/24 dev eth0", f"addr del {host.ipv6}/64 dev eth0")
            self.address(name, "eth0", "b", number)
            self.route(name, "a")
        for name, interface, number in (("router", "eth1", 1), ("node-3", "eth2", 13)):
            self.connect(name, interface, number)
        for name in ("client", "node-1", "node-2"):
            self.route(name, "b")

    def connect(self, name: str, interface: str, number: int) -> None:
        """Add an interface in subnet `b` to a host."""
        port = f"{name}-b"
        netns.ip(
            self.switch,
            f"link add {port} type veth peer name {interface} netns {self.host(name).netns}",
            f"link set {port} master lan-b",
            f"link set {port} up",
        )
        netns.ip(self.host(name).netns, f"link set {interface} up")
        self.address(name, interface, "b", number)

    def disconnect(self, name: str, interface: str) -> None:
        netns.ip(self.host(name).netns, f"link delete {interface}")

    def renumber(self, name: str) -> None:
        """Give eth0 of a host in subnet `a` an address of another subnet."""
        host = self.host(name)
        old = (f"addr del {host.ipv4}/24 dev eth0", f"addr del {host.ipv6}/64 dev eth0")
        netns.ip(host.netns, *old, "addr add 10.9.9.9/24 dev eth0")

    def address(self, name: str, interface: str, subnet: str, number: int) -> None:
        ipv4, ipv6 = NETWORKS[subnet]
        netns.ip(
            self.host(name).netns,
            f"addr add {ipv4[number]}/24 brd + dev {interface}",
            f"addr add {ipv6[number]}/64 dev {interface} nodad",
        )

    def route(self, name: str, subnet: str) -> None:
        """Let a host send packets for the other subnet to the router."""
        (far4, far6), (near4, near6) = NETWORKS[subnet], NETWORKS["b" if subnet == "a" else "a"]
        ways = (f"route add {far4} via {near4[1]}", f"route add {far6} via {near6[1]}")
        netns.ip(self.host(name).netns, *ways)


@dataclass(frozen=True, slots=True)
class PoolService(LabService):
    """A Service that gets its addresses from one pool."""

    pool: str = ""

    def manifest(self, *, prefer_same_node: bool) -> dict[str, Any]:
        manifest: dict[str, Any] = LabService.manifest(self, prefer_same_node=prefer_same_node)
        manifest["metadata"]["annotations"] = {"metallb.io/address-pool": self.pool}
        return manifest


def make_services() -> Iterator[PoolService]:
    families = {"v4": ("IPv4",), "v6": ("IPv6",), "more": ("IPv4",), "dual": ("IPv4", "IPv6")}
    wanted = [(pool, name) for pool in ("a", "b") for name in families]
    for port, (pool, name) in enumerate([*wanted, ("both", "dual")], 8100):
        ports = (ServicePort("http", "TCP", PORT, port),)  # `port` is the backends'
        yield PoolService(f"{pool}-{name}", families[name], ports, "Cluster", "", pool)


def subnet_of(address: str) -> str:
    """Return the name of an address's subnet; "" if it is in neither."""
    found = (
        name for name, networks in NETWORKS.items() if any(ip_address(address) in each for each in networks)
    )
    return next(found, "")


@dataclass(slots=True)
class Lab:
    cluster: Cluster
    lan: TwoSubnets
    services: dict[str, str] = field(default_factory=dict)
    """The name of the Service with each VIP: POOL-KIND, as in `make_services`."""

    async def until(self, condition: Callable[[], Any], why: str) -> None:
        """Wait until the condition is true.  It may block for a short time."""
        async for attempt in eventually():
            with attempt:
                assert await trio.to_thread.run_sync(condition), "\n".join(
                    [
                        f"never happened: {why}",
                        *(self.cluster.speaker(name).tail(5) for name in self.lan.nodes),
                    ]
                )

    def create(self, kind: str, name: str, spec: dict[str, Any]) -> None:
        api, manifest = "metallb.io/v1beta1", {"metadata": {"name": name, "namespace": SYSTEM}, "spec": spec}
        path = f"/apis/{api}/namespaces/{SYSTEM}/{kind.lower()}s"
        self.cluster.kubelet.api.create(path, {"apiVersion": api, "kind": kind, **manifest})

    def published(self) -> dict[str, str]:
        """Return the subnets of each node, as its speaker has written them into its Lease."""
        path = f"/apis/coordination.k8s.io/v1/namespaces/{SYSTEM}/leases"
        found = {}
        for item in self.cluster.kubelet.api.request("GET", path)["items"]:
            node = item["metadata"]["name"].removeprefix("speaker-")
            found[node] = item["metadata"].get("annotations", {}).get("crier.dev/node-subnets", "")
        return found

    def subnets(self) -> dict[str, set[tuple[str, str]]]:
        """Return the nodes and interfaces in each subnet, also those without a carrier."""
        found: dict[str, set[tuple[str, str]]] = {name: set() for name in NETWORKS}
        for node, text in self.published().items():
            for entry in filter(None, text.split(",")):
                network, _, interface = entry.partition("=")
                # Some entries name no interface.  A node may list its other subnets, too.
                if interface not in (LOST, PRIMARY, SERVED) and (
                    subnet := subnet_of(network.partition("/")[0])
                ):
                    found[subnet].add((node, interface))
        return found

    async def places(self) -> dict[str, set[tuple[str, str]]] | None:
        """Return the nodes and interfaces that answer for each VIP.

        Return None until all speakers have the candidates that follow from the published subnets.
        """
        found: dict[str, set[tuple[str, str]]] = {address: set() for address in self.services}
        subnets = await trio.to_thread.run_sync(self.subnets)
        nodes = {name: {node for node, _ in places} for name, places in subnets.items()}
        for node in self.lan.nodes:
            vips = {vip["address"]: vip for vip in (await self.cluster.status(node) or {"vips": ()})["vips"]}
            for address, service in self.services.items():  # one node has all addresses of a Service
                both = nodes["a"] & nodes["b"] if service == "both-dual" else nodes[subnet_of(address)]
                if address not in vips or {*vips[address]["candidates"]} != both:
                    return None
                names = vips[address]["interfaces"] if vips[address]["answering"] else ()
                found[address].update((node, name) for name in names)
        return found

    async def until_placed(self) -> dict[str, tuple[str, str]]:
        """Wait until clients in both subnets reach each VIP, and one interface answers for it."""
        for address in self.services:
            for client in ("client", "client-b"):
                await self.until(lambda: self.reaches(client, address), f"{client} reaches {address}")  # noqa: B023
        async for attempt in eventually():
            with attempt:
                found = await self.places()
                assert found is not None, "the speakers do not agree"
                assert all(len(places) == 1 for places in found.values()), found
        return {address: place for address, (place,) in found.items()}

    def reaches(self, client: str, address: str) -> bool:
        def get() -> bytes:
            connection = http.client.HTTPConnection(address, PORT, timeout=2)
            try:
                connection.request("GET", "/")
                return connection.getresponse().read()
            finally:
                connection.close()

        try:
            return b"service" in netns.inside(self.lan.host(client).netns, get)  # a key of the backend's JSON
        except OSError:
            return False

    def moves(self) -> Counter[str]:
        """Return how often a node has taken over each VIP until now."""
        lines = (
            line
            for name in self.lan.nodes
            for line in self.cluster.speaker(name).log.read_text().splitlines()
        )
        events = (json.loads(line) for line in lines if '"took_over"' in line)
        return Counter(event["subject"] for event in events)


@asynccontextmanager
async def open_lab() -> AsyncIterator[Lab]:
    run = run_directory.create()
    cluster = Cluster(run, ClusterSettings(5, tuple(make_services()), fabric=True))  # `fabric` adds eth1
    lan = cluster.lan = TwoSubnets(run, 5, fabric=True)
    try:
        with trio.fail_after(240):
            await cluster.start(lambda _: None)
            yield Lab(cluster, lan)
    finally:
        remove_cluster(cluster)


def announced(file: str) -> set[str]:
    """Return the addresses that ARP and neighbor messages in a capture announce."""
    packets = list(rdpcap(file))
    return {p[ARP].psrc for p in packets if ARP in p} | {
        p[ICMPv6ND_NA].tgt for p in packets if ICMPv6ND_NA in p
    }


async def capture(lab: Lab, client: str) -> str:
    """Start tcpdump at a client.  Return the name of its file."""
    file = str(lab.cluster.run.directory / f"{client}.pcap")
    command = [
        "tcpdump",
        "-Z",
        "root",
        "--immediate-mode",
        "-U",
        "-n",
        "-i",
        "eth0",
        "-w",
        file,
        "arp or icmp6",
    ]
    process = lab.cluster.processes.start(f"tcpdump-{client}", command, namespace=lab.lan.host(client).netns)
    await lab.until(lambda: "listening" in process.tail(), "a capture")
    return file


async def test_each_vip_is_announced_in_its_subnet_and_reached_from_both() -> None:
    async with open_lab() as lab:
        lan, api = lab.lan, lab.cluster.kubelet.api
        captures = {"a": await capture(lab, "client"), "b": await capture(lab, "client-b")}
        # Restrict the pools to an unused namespace until all speakers have published their subnets.
        for pool, addresses in POOLS.items():
            spec = {"addresses": list(addresses), "serviceAllocation": {"namespaces": ["later"]}}
            lab.create("IPAddressPool", pool, spec)
        lab.create("L2Advertisement", "subnets", {"ipAddressPools": list(POOLS)})
        await lab.until(lambda: lab.subnets() == PLACES, "all subnets published")
        for pool in POOLS:
            path = f"/apis/metallb.io/v1beta1/namespaces/{SYSTEM}/ipaddresspools/{pool}"
            api.merge(path, {"spec": {"serviceAllocation": None}})
        services = await lab.cluster.addresses()
        lab.services = {address: name for name, addresses in services.items() for address in addresses}

        placed = await lab.until_placed()
        assert all(place in PLACES[subnet_of(address)] for address, place in placed.items())
        both = {placed[address] for address in services["both-dual"]}  # only node-3 is in both VIPs' subnets
        assert both == {("node-3", "eth0"), ("node-3", "eth2")}, "the two addresses are on two interfaces"

        changes: tuple[tuple[str, Callable[[], None], str], ...] = (
            ("no carrier", lambda: lan.cut("node-2"), "node-2"),
            ("an interface in b", lambda: lan.connect("node-2", "eth2", 12), ""),
            ("none in b", lambda: lan.disconnect("node-2", "eth2"), ""),
            ("another subnet", lambda: lan.renumber("node-1"), "node-1"),
        )
        for what, change, loser in changes:  # only the VIPs of `loser` may move, once each
            before, published = lab.moves(), lab.published()
            change()
            await lab.until(lambda: lab.published() != published, what)  # noqa: B023
            after = await lab.until_placed()
            moved = lab.moves() - before
            assert moved == dict.fromkeys((vip for vip, (node, _) in placed.items() if node == loser), 1), (
                what
            )
            placed = after

        for subnet, file in captures.items():
            wrong = {address for address in announced(file) & placed.keys() if subnet_of(address) != subnet}
            assert not wrong, f"announced in subnet {subnet}"
            assert announced(file) & placed.keys(), "the capture works"
