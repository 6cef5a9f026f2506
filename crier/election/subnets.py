"""Finds the nodes that are on the LAN of a VIP.  The others get it only if none of these can respond.

The evidence is what the nodes report (`crier/kube/model/node_subnets.py`):

- A node is on the LAN if it has a subnet that contains the VIP, or another subnet of the same LAN.  Subnets
  on one interface are on one LAN.  The report also counts while the node is down.
- That LAN is *certain* if several nodes report it, or if a node has its InternalIP or default route there.
- Any other subnet may be a VPN that covers a pool.  So a node that has served clients stays on the LAN.
- A node whose subnets are unknown, because it runs MetalLB's speaker, may be on any LAN.

Thousands of VIPs lie in the same subnets, so each distinct set of subnets gets a number, its *zone*.  With
192.0.2.0/24 and 192.0.0.0/16, 192.0.7.1 is in one zone, 192.0.2.10 in another, and 203.0.113.5 in zone 0.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import ClassVar, Final, NamedTuple, TypeAlias

from msgspec import Struct

from crier.kube.model.addresses import Address, Network, parse_valid_addresses
from crier.kube.model.node_subnets import LOST, PRIMARY, SERVED, NodeSubnet

Zones: TypeAlias = tuple[int, ...]
"""For each address of a Service, the index of its subnets in `SubnetNodes.zones`, or `NO_ZONE6`."""
NO_ZONE: Final = 0
NO_ZONE6: Final = -1
"""Replaces `NO_ZONE` for an IPv6 address, which needs an interface that works for IPv6."""


class OutsideSubnet(Struct, frozen=True):
    """The reason why a node without an interface in the VIP's subnet is not a candidate."""

    subnet: Network

    reason: ClassVar[str] = "notOwner"

    @property
    def text(self) -> str:
        return f"it has no interface in {self.subnet}"


class _Intervals(NamedTuple):
    bounds: list[int]
    """The sorted addresses at which the zone changes."""
    zones: list[int]
    """The zone below each bound, and then that above the last one."""


@dataclass(frozen=True, slots=True)
class SubnetNodes:
    """The subnets of a cluster, and the nodes in each."""

    nodes: Mapping[Network, frozenset[str]] = field(default_factory=dict)
    """For each subnet, the nodes with an interface that may announce VIPs there."""
    unknown: frozenset[str] = frozenset()
    """Nodes whose subnets are not known.  They can be in every subnet."""
    lans: Mapping[Network, tuple[Network, ...]] = field(default_factory=dict)
    """For each subnet all subnets on its LAN, those with the most nodes first."""
    primary: frozenset[Network] = frozenset()
    """The subnets of the interfaces that have their node's InternalIP or default route."""
    served: Mapping[Network, frozenset[str]] = field(default_factory=dict)
    """For each subnet, the nodes outside it that clients have asked for one of its VIPs."""
    failed: Mapping[Network, frozenset[str]] = field(default_factory=dict)
    """For each subnet, the nodes that have no working interface there now.  They can still be in `nodes`:
    speakers learn by gossip whether an interface works, which is faster than these reports."""
    zones: list[tuple[Network, ...]] = field(init=False, compare=False)
    """The subnets of each zone, by the zone's number: those with the most nodes first, then the smallest."""
    certain_zones: frozenset[int] = field(init=False, compare=False)
    _intervals_by_version: Mapping[int, _Intervals] = field(init=False, compare=False)

    def __post_init__(self) -> None:
        """Cut the address space at the subnets' bounds, so that `find_zones` needs one binary search."""
        zone_indexes: dict[tuple[Network, ...], int] = {(): NO_ZONE}
        intervals = {version: self._cut_into_zones(version, zone_indexes) for version in (4, 6)}
        certain = frozenset(zone for subnets, zone in zone_indexes.items() if self._is_certain(subnets))
        object.__setattr__(self, "zones", list(zone_indexes))
        object.__setattr__(self, "certain_zones", certain)
        object.__setattr__(self, "_intervals_by_version", intervals)

    def _is_certain(self, subnets: Sequence[Network]) -> bool:
        reporters = _unite(self.nodes, subnets) | _unite(self.failed, subnets)
        return len(reporters) > 1 or not self.primary.isdisjoint(subnets)

    def _cut_into_zones(self, version: int, zone_indexes: dict[tuple[Network, ...], int]) -> _Intervals:
        """Return the intervals of one IP version.  Add the new zones to `zone_indexes`."""
        subnets = sorted(
            (subnet for subnet in self.nodes if subnet.version == version),
            key=lambda subnet: (-len(self.nodes[subnet]), -subnet.prefixlen, subnet.network_address),
        )
        ranges = [(subnet, int(subnet.network_address), int(subnet.broadcast_address)) for subnet in subnets]
        starts = sorted({first for _, first, _ in ranges} | {last + 1 for _, _, last in ranges})
        zones = [NO_ZONE]
        for start in starts:
            containing = tuple(subnet for subnet, first, last in ranges if first <= start <= last)
            if not self.primary.isdisjoint(containing):  # then a single node's other subnet is a VPN
                containing = tuple(subnet for subnet in containing if self._is_certain([subnet]))
            zones.append(zone_indexes.setdefault(containing, len(zone_indexes)))
        return _Intervals(starts, zones)

    def subnets_of(self, zone: int) -> tuple[Network, ...]:
        return () if zone == NO_ZONE6 else self.zones[zone]

    def find_zones(self, addresses: Iterable[Address]) -> Zones:
        """Return the zone of each address."""
        located: list[int] = []
        for address in addresses:
            starts, zones = self._intervals_by_version[address.version]
            zone = zones[bisect_right(starts, int(address))]
            located.append(NO_ZONE6 if zone == NO_ZONE and address.version == 6 else zone)
        return tuple(located)

    def has_same_zones_as(self, other: SubnetNodes) -> bool:
        return (self.zones, self.certain_zones) == (other.zones, other.certain_zones)

    def find_nodes_outside(self, nodes: frozenset[str], zone: int) -> frozenset[str]:
        """Return those of the nodes that are not on the LAN of a zone."""
        subnets = self.subnets_of(zone)
        inside = _unite(self.nodes, subnets)
        if zone not in self.certain_zones:
            # Gossip reports a failed interface only for a certain LAN.
            down = self.find_nodes_with_interface_down([zone])
            if not (inside := (inside | _unite(self.served, subnets)) - down):
                return nodes & down
        return nodes - inside - self.unknown

    def find_nodes_with_interface_down(self, zones: Iterable[int]) -> frozenset[str]:
        """Return the nodes that have no working interface for one of a Service's addresses now."""
        without_interface: set[str] = set()
        for zone in zones:
            failed: set[str] = set()
            working: set[str] = set()  # a node may have lost one subnet of the zone, and still have another
            for subnet in self.subnets_of(zone):
                failed_here = self.failed.get(subnet, frozenset())
                working |= self.nodes[subnet] - failed_here
                failed |= failed_here
            without_interface |= failed - working
        return frozenset(without_interface)

    def find_lan(self, zones: Iterable[int]) -> tuple[Network, ...]:
        """Return the subnets on the LAN of a Service's addresses, the best ones first."""
        containing = (each for zone in zones if zone in self.certain_zones for each in self.zones[zone])
        return tuple(dict.fromkeys(each for subnet in containing for each in self.lans[subnet]))


def _unite(nodes: Mapping[Network, frozenset[str]], subnets: Iterable[Network]) -> frozenset[str]:
    return frozenset[str]().union(*(nodes.get(subnet, ()) for subnet in subnets))


def combine_reports(
    reports: Mapping[str, Iterable[NodeSubnet]],
    addresses: Mapping[str, Iterable[str]],
    unknown: frozenset[str],
    lan_prefixes: Collection[Network] = (),
) -> SubnetNodes:
    """Return the nodes in each subnet.

    `reports`: the subnets of each node.  `addresses`: the addresses of each node, as Kubernetes knows them.
    `unknown`: see `SubnetNodes`.
    `lan_prefixes`: the IPv6 prefixes that pools have taken from router advertisements.  Being on the same
    LAN is not enough for these: a node without an address in one ignores the router, and reaches no client.
    """
    reported = _ReportsBySubnet(reports)
    parsed = {node: list(parse_valid_addresses(texts)) for node, texts in addresses.items()}
    # Kubernetes also knows the addresses of nodes that report only other subnets.
    members = {
        subnet: reporting | {node for node, ips in parsed.items() if any(ip in subnet for ip in ips)}
        for subnet, reporting in reported.nodes.items()
    }
    nodes: dict[Network, frozenset[str]] = {}
    lans: dict[Network, tuple[Network, ...]] = {}
    overlapping = _find_overlapping(members.keys())
    for subnet, lan in reported.lans.items():
        # A node may announce a subnet's VIPs if it is in another subnet of the same LAN, with any netmask.
        other_lan_subnets = (other for other in lan if other != subnet and subnet not in lan_prefixes)
        on_same_lan = (members[each] for other in other_lan_subnets for each in overlapping[other])
        nodes[subnet] = frozenset(reported.nodes[subnet].union(*on_same_lan))
        lans[subnet] = _sort_lan(subnet, lan, members)
    failed = {subnet: frozenset(names) for subnet, names in reported.lost.items()}
    served = {each: frozenset(node for node, vip in reported.served if vip in each) for each in nodes}
    return SubnetNodes(nodes, unknown, lans, frozenset(reported.primary), served, failed)


def _find_overlapping(subnets: Collection[Network]) -> dict[Network, list[Network]]:
    """Return for each subnet itself, those around it, and those inside it."""
    overlapping = {subnet: [subnet] for subnet in subnets}
    lengths = {subnet.prefixlen for subnet in subnets}
    for inner in subnets:
        around = (inner.supernet(new_prefix=length) for length in lengths if length < inner.prefixlen)
        for outer in filter(overlapping.__contains__, around):
            overlapping[inner].append(outer)
            overlapping[outer].append(inner)
    return overlapping


def _sort_lan(
    subnet: Network, lan: Iterable[Network], members: Mapping[Network, set[str]]
) -> tuple[Network, ...]:
    """Return the subnets of a LAN, those with the most nodes first.  Among equals, `subnet` is the first."""
    return tuple(sorted(lan, key=lambda each: (-len(members[each]), each != subnet)))


class _ReportsBySubnet:
    """The reports of the nodes about their interfaces, by subnet."""

    def __init__(self, reports: Mapping[str, Iterable[NodeSubnet]]) -> None:
        self.nodes: dict[Network, set[str]] = {}
        """The nodes with a working interface in the subnet."""
        self.lost: dict[Network, set[str]] = {}
        """The nodes whose interfaces in the subnet do not work now."""
        self.lans: dict[Network, dict[Network, None]] = {}
        """The subnets of the same IP version that share an interface with the subnet, as an ordered set."""
        self.primary: set[Network] = set()
        self.served: list[tuple[str, Address]] = []
        for node, subnets in reports.items():
            self._add_node(node, subnets)

    def _add_node(self, node: str, subnets: Iterable[NodeSubnet]) -> None:
        by_interface: dict[str, list[Network]] = {}
        for subnet, interface in subnets:
            by_interface.setdefault(interface, []).append(subnet)
        for subnet in by_interface.pop(LOST, ()):
            self.lost.setdefault(subnet, set()).add(node)
        self.served += ((node, each.network_address) for each in by_interface.pop(SERVED, ()))
        self.primary.update(by_interface.pop(PRIMARY, ()))
        for connected in by_interface.values():
            for subnet in connected:
                self.nodes.setdefault(subnet, set()).add(node)
                same_version = (other for other in connected if other.version == subnet.version)
                self.lans.setdefault(subnet, {}).update(dict.fromkeys(same_version))
