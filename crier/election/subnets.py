"""Finds the nodes that have an interface in the subnet of a VIP.

Only such a node may announce the VIP by ARP or NDP, because clients look for it on that LAN.  `candidates.py`
calls `combine_reports` with the subnets that the nodes have reported, and then `find_zones` for each Service.
The reports can differ, so these rules protect VIPs that work:

- Subnets on the same interface are on one LAN.  If node-1 gets a second address in 198.51.100.0/24 on eth0,
  the other nodes on that LAN may still announce 198.51.100.7.
- A subnet that a single node reports is weak evidence.  It may be a VPN or a network of containers that
  covers the addresses of a pool.  So a new VIP in it goes to this node, but a VIP on another node stays
  there.
- The subnets of a node that is down, or whose interface is, still count.  So their VIPs do not move to a
  network where no client finds them.
- A node whose subnets are unknown, because it runs MetalLB's speaker, may be in any of them.

Thousands of VIPs lie in the same subnets, so each distinct set of subnets gets a number, its *zone*.  If
node-1 and node-2 report 192.0.2.0/24, and node-3 has a wider netmask and reports 192.0.0.0/16:

    VIP            subnets that contain it    zone
    203.0.113.5    none                       0, which excludes no node
    192.0.7.1      the /16                    1, which is *weak*: only one node reports it
    192.0.2.10     the /24 and the /16        2
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import ClassVar, Final, NamedTuple, TypeAlias

from msgspec import Struct

from crier.kube.model.addresses import Address, Network, parse_valid_addresses
from crier.kube.model.node_subnets import NodeSubnet

LOST: Final = "-"
"""Replaces the name of an interface if none of the node's interfaces in a subnet works now."""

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
    selected: frozenset[str] = frozenset()
    """The nodes that the L2Advertisements select, and that are not excluded or drained of all VIPs."""
    failed: Mapping[Network, frozenset[str]] = field(default_factory=dict)
    """For each subnet, the nodes that have no working interface there now.  They can still be in `nodes`:
    speakers learn by gossip whether an interface works, which is faster than these reports."""
    zones: list[tuple[Network, ...]] = field(init=False, compare=False)
    """The subnets of each zone, by the zone's number; zone 0 has none.  Within a zone, the subnets with the
    most nodes come first, and among those the smallest.
    """
    _intervals_by_version: Mapping[int, _Intervals] = field(init=False, compare=False)
    _weak_zone_reporters: Mapping[int, str] = field(init=False, compare=False)
    """For each zone that only one node reports, the name of that node."""

    def __post_init__(self) -> None:
        """Cut the address space at the subnets' bounds, so that `find_zones` needs one binary search."""
        zone_indexes: dict[tuple[Network, ...], int] = {(): NO_ZONE}
        intervals = {version: self._cut_into_zones(version, zone_indexes) for version in (4, 6)}
        sole_reporters = {}
        for subnets, zone in zone_indexes.items():
            if len(nodes := self.nodes_inside(subnets)) == 1:
                (sole_reporters[zone],) = nodes
        object.__setattr__(self, "zones", list(zone_indexes))
        object.__setattr__(self, "_intervals_by_version", intervals)
        object.__setattr__(self, "_weak_zone_reporters", sole_reporters)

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
            zones.append(zone_indexes.setdefault(containing, len(zone_indexes)))
        return _Intervals(starts, zones)

    def subnets_of(self, zone: int) -> tuple[Network, ...]:
        return () if zone == NO_ZONE6 else self.zones[zone]

    def find_zones(self, addresses: Iterable[Address], placed_on: str = "") -> Zones:
        """Return the zone of each address.

        `placed_on` is the node that has the Service now, or "".  A weak zone that another node reports must
        not take the Service from it, so the address then counts as being in no zone.
        """
        located: list[int] = []
        for address in addresses:
            starts, zones = self._intervals_by_version[address.version]
            zone = zones[bisect_right(starts, int(address))]
            sole_reporter = self._weak_zone_reporters.get(zone)
            if sole_reporter not in (None, placed_on) and self._may_keep_vips(zone, placed_on):
                zone = NO_ZONE
            # `selected` is empty if no node has reported subnets.  Then IPv6 gets no special zone either.
            if zone == NO_ZONE and address.version == 6 and self.selected:
                zone = NO_ZONE6
            located.append(zone)
        return tuple(located)

    def _may_keep_vips(self, zone: int, node: str) -> bool:
        """Return False if the node may not announce VIPs, or has lost its own interface in this zone."""
        lost = (self.failed.get(subnet, frozenset()) for subnet in self.zones[zone])
        return node in self.selected and not any(node in nodes for nodes in lost)

    def find_single_reporter(self, addresses: Iterable[Address]) -> tuple[Network, str] | None:
        """Return the subnet and the only reporter of the first address in a weak zone; else None."""
        zones = (zone for zone in self.find_zones(addresses) if zone in self._weak_zone_reporters)
        return next(((self.zones[zone][0], self._weak_zone_reporters[zone]) for zone in zones), None)

    def has_several_reporters(self, zone: int) -> bool:
        """Return whether several nodes report subnets of this zone.  Then VIPs are only announced there."""
        return zone > NO_ZONE and zone not in self._weak_zone_reporters

    def has_same_zones_as(self, other: SubnetNodes) -> bool:
        """Return whether `find_zones` and `has_several_reporters` have the same results for both."""
        if (self.zones, self._weak_zone_reporters) != (other.zones, other._weak_zone_reporters):
            return False
        if bool(self.selected) != bool(other.selected):  # decides between zone 0 and `NO_ZONE6`
            return False
        # Apart from that, `find_zones` reads these two fields only for weak zones.
        return not self._weak_zone_reporters or (self.selected, self.failed) == (other.selected, other.failed)

    def nodes_inside(self, subnets: Iterable[Network]) -> frozenset[str]:
        """Return the nodes that have an interface in one of these subnets."""
        return frozenset().union(*(self.nodes[subnet] for subnet in subnets))

    def nodes_outside(self, nodes: Iterable[str], subnets: Sequence[Network]) -> Iterable[str]:
        """Return the nodes that have no interface in any of these subnets."""
        inside = self.unknown | self.nodes_inside(subnets)
        return [node for node in nodes if node not in inside]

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
        containing = [
            subnet
            for zone in zones
            for subnet in self.subnets_of(zone)
            # A weak zone counts, too, if a further node was in the subnet, and has lost its interface there.
            if self.has_several_reporters(zone) or self.failed.get(subnet, frozenset()) - self.nodes[subnet]
        ]
        return tuple(
            dict.fromkeys(each for subnet in containing for each in self.lans.get(subnet, (subnet,)))
        )


def combine_reports(
    reports: Mapping[str, Iterable[NodeSubnet]],
    addresses: Mapping[str, Iterable[str]],
    unknown: frozenset[str],
    selected: frozenset[str],
    lan_prefixes: Collection[Network] = (),
) -> SubnetNodes:
    """Return the nodes in each subnet.

    `reports`: the subnets of each node.  `addresses`: the addresses of each node, as Kubernetes knows them.
    `unknown`, `selected`: see `SubnetNodes`.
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
    return SubnetNodes(nodes, unknown, lans, selected, failed)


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
        for node, subnets in reports.items():
            self._add_node(node, subnets)

    def _add_node(self, node: str, subnets: Iterable[NodeSubnet]) -> None:
        by_interface: dict[str, list[Network]] = {}
        for subnet, interface in subnets:
            if interface == LOST:
                self.lost.setdefault(subnet, set()).add(node)
            else:
                by_interface.setdefault(interface, []).append(subnet)
        for connected in by_interface.values():
            for subnet in connected:
                self.nodes.setdefault(subnet, set()).add(node)
                same_version = (other for other in connected if other.version == subnet.version)
                self.lans.setdefault(subnet, {}).update(dict.fromkeys(same_version))
