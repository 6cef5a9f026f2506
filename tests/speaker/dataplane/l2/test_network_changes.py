"""Changes the networks of random nodes, and checks that a connected node responds for each VIP afterwards.

Three nodes (`Station`) are on two LANs.  Their reports to the API, the speakers' plan and the choice of the
interfaces are those of the real programs.  `ad_object()` is an L2Advertisement without selectors.  A planned
`Vip` has its `candidates`, in `tiers` of equal preference, the `subnets` of its LAN, and a `network_id` for
this LAN (0: unknown); `in_subnet` says that several nodes report its subnet.  `name_owner` picks the first
candidate whose network has not failed.  As a set of interfaces, None means all.
"""

from __future__ import annotations

import random
from collections.abc import Iterable
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field, replace
from ipaddress import ip_address, ip_network

import pytest

from crier.election.candidates import ServiceOptions
from crier.kube.model.node import Node
from crier.kube.model.node_facts import NODE_SUBNETS_ANNOTATION
from crier.kube.model.node_subnets import parse_annotation
from speaker.controlplane.l2.plan import plan
from speaker.controlplane.node_facts.collect import make_annotations
from speaker.dataplane.l2.carrier import CarrierMonitor
from speaker.dataplane.l2.links import Interfaces, Link, Subnet
from speaker.dataplane.l2.subnets import Subnets, find_lost, parse_subnets
from speaker.ipc.availability import Availability
from speaker.ipc.messages import InterfaceSubnet, NodeAddresses, Vip
from tests.crier.election.owners import name_owner
from tests.speaker.controlplane.builders import (
    ad_object,
    configuration,
    endpoint,
    pool_object,
    service,
    slice_of,
    view,
)

NODES = ("a", "b", "c")
LANS = ("eth0", "eth1")
POOLS = ("10.0.0.0/24", "fd00::/64", "10.1.0.0/24", "fd01::/64", "172.20.10.0/24")
SERVICES = {
    "v4": ("eth0", "10.0.0.200"), "v6": ("eth0", "fd00::200"), "both": ("eth0", "10.0.0.201", "fd00::201"),
    "second4": ("eth1", "10.1.0.200"), "second6": ("eth1", "fd01::200"), "elsewhere": ("eth0",
    "172.20.10.200"),
}  # fmt: skip
"""Each Service's interface to its clients, and its addresses.  The last is outside of the LANs' subnets."""
USUAL = {"eth0": ("10.0.0.0/24", "fd00::/64"), "eth1": ("10.1.0.0/24", "fd01::/64")}
MASKS = {"eth0": ("10.0.0.0/23", "fd00::/64"), "eth1": ("10.1.0.0/23", "fd01::/64")}  # other netmasks
EXTRAS = ("172.16.0.0/12", "10.0.0.0/8", "fd01::/48")  # subnets of a VPN, which overlap the pools
OPTIONS = ServiceOptions()


@dataclass
class Station:
    subnets: dict[str, tuple[str, ...]] = field(default_factory=lambda: dict(USUAL))
    down: set[str] = field(default_factory=set)
    without_ipv6: set[str] = field(default_factory=set)
    carrier: CarrierMonitor = field(default_factory=CarrierMonitor)  # tracks which interfaces work
    found: Subnets = field(default_factory=Subnets)  # the speaker's view of the node's subnets

    def update(self, now: float, lans: AbstractSet[Subnet]) -> None:
        """Read the interfaces into `found`, as a speaker does.  `lans`: the subnets with VIPs."""
        links = [  # index, name, MAC address, and whether ARP works
            Link(n, name, bytes(6), True, ndp=name not in self.without_ipv6, carrier=name not in self.down)
            for n, name in enumerate(sorted(self.subnets))
        ]
        self.carrier.update(links, now)
        interfaces: dict[Subnet, tuple[str, ...]] = {}
        for name, texts in sorted(self.subnets.items()):
            for text in texts:
                if not (":" in text and name in self.down):  # the kernel removes IPv6 addresses
                    (subnet,) = parse_subnets((text,))
                    interfaces[subnet] = (*interfaces.get(subnet, ()), name)
        # A link that has returned counts only after a second, so ask 9 s later.  4, 16: address lengths.
        ipv4, ipv6 = (
            frozenset(link.name for link in links if self.carrier.is_usable(link.name, now + 9, size))
            for size in (4, 16)
        )
        # `lost`: the subnets with VIPs in which the node no longer has an address, with their interfaces.
        lost = {each: former for each, former in self.found.lost.items() if each not in interfaces}
        new = find_lost(self.found.interfaces, interfaces)
        lost |= {each: former for each, former in new.items() if each in lans}
        names = frozenset(self.subnets)
        # The sets: interfaces that work, that work only for IPv4, and all.
        self.found = Subnets(interfaces, ipv4 | ipv6, ipv4 - ipv6, names, lost)

    def has_failed(self, vip: Vip, now: float) -> bool:
        """Return whether no interface works for the VIP.  If its LAN is unknown, only IPv4 must work."""
        address = ip_address(vip.address).packed
        if vip.in_subnet:
            return not self.found.has_working_interface(address, None, parse_subnets(vip.subnets))
        return self.carrier.have_all_failed(None, now + 9, len(address) if vip.network_id else 4)

    def answers_on(self, vip: Vip) -> Interfaces:
        lan = parse_subnets(vip.subnets)
        return self.found.select_interfaces(
            ip_address(vip.address).packed, None, in_subnet=vip.in_subnet, lan=lan
        )

    def is_connected(self, interface: str, addresses: Iterable[str]) -> bool:
        """Return whether the node can respond there, and reaches the clients; "elsewhere" needs no route."""
        needs_ipv6 = any(":" in address for address in addresses)
        networks = [ip_network(text) for text in self.subnets[interface]]
        has_route = all(
            address.startswith("172.") or any(ip_address(address) in network for network in networks)
            for address in addresses
        )
        return (
            has_route and interface not in self.down and not (needs_ipv6 and interface in self.without_ipv6)
        )


class Cluster:
    def __init__(self) -> None:
        self.stations = {name: Station() for name in NODES}
        self.placed = dict.fromkeys(SERVICES, "")  # the node that the controller has noted for each Service
        self.now = 0.0
        self.lans: set[Subnet] = set()
        pools = [pool_object("p", *POOLS)]
        self.configuration = configuration(ad_object(), pools=pools)

    def change(self, rng: random.Random) -> str:
        name = rng.choice(NODES)
        station, interface = self.stations[name], rng.choice(LANS)
        match rng.randrange(6):
            case 0:
                station.down ^= {interface}
            case 1:
                station.without_ipv6 ^= {interface}
            case 2:
                subnets = rng.choice((USUAL[interface], MASKS[interface], (), USUAL[interface]))
                station.subnets[interface] = subnets
            case 3:  # a further subnet, which contains the VIP of "elsewhere"
                station.subnets["eth0"] = (*USUAL["eth0"], "172.20.0.0/16")
            case _:  # a VPN on one node at a time, because a subnet of two nodes counts as a LAN
                for other in self.stations.values():
                    other.subnets.pop("vpn", None)
                self.settle()
                station.subnets["vpn"] = (rng.choice(EXTRAS),)
        return f"{name}: {station.subnets}, down {station.down}, without IPv6 {station.without_ipv6}"

    def settle(self) -> dict[str, str]:
        """Elect the owners.  Return the VIPs that get no replies on their LAN although a node is there."""
        self.now += 10.0
        for station in self.stations.values():
            station.update(self.now, self.lans)
        vips = self._plan()
        self.lans = {subnet for vip in vips.values() for subnet in parse_subnets(vip.subnets)}
        faults = {}
        for key, (interface, *addresses) in SERVICES.items():
            first = vips[addresses[0]]
            owner = name_owner(
                self._availability(vips.values()), first.candidates, first.network_id, first.tiers
            )
            connected = {n for n, s in self.stations.items() if s.is_connected(interface, addresses)}
            if owner is not None:
                self.placed[key] = owner
            if key == "elsewhere" and owner not in connected:
                continue  # speakers cannot know its LAN, so any working interface keeps the VIP
            for address in addresses:
                names = self.stations[owner].answers_on(vips[address]) if owner else frozenset()
                if connected and (owner not in connected or (names is not None and interface not in names)):
                    faults[address] = f"{owner} on {names}, connected: {sorted(connected)}"
        return faults

    def _plan(self) -> dict[str, Vip]:
        """Return the VIPs that speaker a plans from the subnets that each node publishes in an annotation."""
        known = {}
        for name, station in self.stations.items():
            subnets = tuple(
                InterfaceSubnet(str(subnet), on)
                for subnet, on in sorted(station.found.list_subnet_interface_pairs())
            )
            facts = make_annotations(NodeAddresses((), subnets), self.configuration.pools, in_minority=False)
            known[name] = parse_annotation(facts[NODE_SUBNETS_ANNOTATION] or "")
        services = [service(key, *ips, placed_on=self.placed[key]) for key, (_, *ips) in SERVICES.items()]
        nodes = [Node(name=name, internal_ips=(f"10.0.0.{n}",)) for n, name in enumerate(NODES, 1)]
        slices = [slice_of(key, endpoint()) for key in SERVICES]  # one ready pod each
        world = replace(view(services, slices, nodes, self.configuration), subnets=known)
        return {vip.address: vip for vip in plan(world, "a", OPTIONS).vips}

    def _availability(self, vips: Iterable[Vip]) -> Availability:
        """Return what gossip would spread: each node's failed networks."""
        unable = {
            name: frozenset(
                vip.network_id for vip in vips if name in vip.candidates and station.has_failed(vip, self.now)
            )
            for name, station in self.stations.items()
        }
        return Availability(frozenset(NODES), unable)  # all speakers run


@pytest.mark.parametrize("seed", range(30))
def test_a_connected_node_responds_for_each_vip_after_any_change(seed: int) -> None:
    rng, cluster, diary = random.Random(seed), Cluster(), list[str]()
    assert cluster.settle() == {}
    for _ in range(12):
        diary.append(cluster.change(rng))
        cluster.settle()  # records the new owners in `placed`, on which the next plan depends
        assert cluster.settle() == {}, "\n".join(diary)
