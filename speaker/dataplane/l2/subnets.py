"""Chooses the interfaces that respond to ARP and NDP for a VIP, and says whether they work.  Does no I/O.

If an L2Advertisement names interfaces, all of them respond.  Otherwise only one interface in the VIP's subnet
does.  For example, eth0 and eth1 are both in 192.0.2.0/24.  If both responded for 192.0.2.10, a client might
choose eth1, while the kernel routes the replies through eth0.  `rp_filter` would then drop its packets.

If the LAN is not certain (`crier/election/subnets.py`), the interfaces in other subnets respond, too.
Without the subnet, or with it only on a tunnel, all interfaces respond, except spare ones.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property, lru_cache
from ipaddress import ip_network
from itertools import chain

from speaker.dataplane.l2.links import Interfaces, Subnet, is_selected

_IPV4 = 4
"""The length of an IPv4 address in bytes, as in `Subnet.size`."""


@lru_cache(maxsize=4096)
def parse_subnets(texts: tuple[str, ...]) -> tuple[Subnet, ...]:
    """Return these subnets.  Raises ValueError if one is invalid."""
    networks = map(ip_network, texts)
    return tuple(Subnet.of(network.network_address.packed, network.prefixlen) for network in networks)


@dataclass(frozen=True)
class Subnets:
    """The subnets of this node's interfaces at one moment."""

    interfaces: Mapping[Subnet, tuple[str, ...]] = field(default_factory=dict)
    """For each subnet, its interfaces in order of preference."""
    working: frozenset[str] = frozenset()
    """The interfaces that work."""
    without_ipv6: frozenset[str] = frozenset()
    """Those of `working` that cannot answer for IPv6 addresses."""
    links: frozenset[str] = frozenset()
    """All interfaces that can answer, also those in no subnet."""
    lost: Mapping[Subnet, tuple[str, ...]] = field(default_factory=dict)
    """The subnets of LANs with VIPs that this node has lost, with the interfaces that it had there."""
    tunnels: frozenset[str] = frozenset()
    spare: frozenset[str] = frozenset()
    """The interfaces without an IPv4 address or route on which `rp_filter` drops every packet."""

    def list_subnet_interface_pairs(self) -> frozenset[tuple[Subnet, str]]:
        """Return each subnet with each of its interfaces, for the report to other nodes.

        A subnet that is lost, or in which no interface works, also appears with the name "".
        """
        pairs = {(subnet, name) for subnet, names in self.interfaces.items() for name in names}
        failed = {subnet for subnet, names in self.interfaces.items() if not self._any_works(subnet, names)}
        return frozenset(pairs | {(subnet, "") for subnet in self.lost.keys() | failed})

    def forget_unused_lost(self, vip_subnets: Collection[Subnet], vips: Collection[bytes]) -> Subnets:
        """Return these subnets without the lost ones that are on no LAN with VIPs, and contain no VIP."""
        lost = {
            subnet: names
            for subnet, names in self.lost.items()
            if subnet in vip_subnets or subnet.contains_any(vips)
        }
        return replace(self, lost=lost)

    def _any_works(self, subnet: Subnet, names: Iterable[str]) -> bool:
        usable = self.working if subnet.size == _IPV4 else self.working - self.without_ipv6
        return not usable.isdisjoint(names)

    @cached_property
    def _prefixes(self) -> tuple[tuple[int, int], ...]:
        """The sizes of addresses and the prefix lengths of all subnets, the smallest subnets first."""
        return tuple(
            sorted({(subnet.size, subnet.prefix) for subnet in (*self.interfaces, *self.lost)}, reverse=True)
        )

    def _containing(self, address: bytes) -> Iterator[Subnet]:
        """Yield the subnets that contain the address, the smallest one first."""
        return (Subnet.of(address, prefix) for size, prefix in self._prefixes if size == len(address))

    def _list(
        self, address: bytes, lan: Sequence[Subnet], interfaces: Interfaces
    ) -> Iterator[tuple[Subnet, tuple[str, ...]]]:
        """Yield the subnets on the LAN of an address, the best first, with this node's interfaces in each.

        `lan`: the subnets that the nodes report for this LAN, the best first.  If it has none of this IP
        version, this node's own subnets that contain the address count.  `interfaces`: those that may
        respond; None means all.
        """
        for subnet in [each for each in lan if each.size == len(address)] or self._containing(address):
            names = self.interfaces.get(subnet) or self._find_similar(subnet)
            yield subnet, tuple(name for name in names if is_selected(name, interfaces))

    def _find_similar(self, subnet: Subnet) -> tuple[str, ...]:
        """Return the interfaces that are in this subnet with another netmask."""
        similar = [other for other in self.interfaces if other.overlaps(subnet)]
        closest = min(similar, key=lambda other: abs(other.prefix - subnet.prefix), default=None)
        return self.interfaces[closest] if closest is not None else ()

    def select_interfaces(
        self, address: bytes, interfaces: Interfaces, *, in_subnet: bool, lan: Sequence[Subnet] = ()
    ) -> Interfaces:
        """Return the interfaces that respond for a VIP; None means all.

        `interfaces`: those that the L2Advertisements name, or None.  `in_subnet`: True if the VIP's LAN is
        certain.  `lan`: see `_list`.
        """
        if interfaces is not None:
            return interfaces
        names = self._find_in_best_subnet(address, lan)
        if in_subnet:
            # The only node goes on where it has lost its address.
            return frozenset(chain(names[:1], *(self.lost.get(subnet, ()) for subnet in lan)))
        if not names or names[0] in self.tunnels:
            return (self.links - self.spare or None) if self.spare and len(address) == _IPV4 else None
        return frozenset({names[0], *set(chain(*self.interfaces.values())).difference(names)})

    def find_interface(self, address: bytes) -> str | None:
        """Return the interface that this node uses in the subnet of an address; None if it has none there."""
        names = self._find_in_best_subnet(address, ())
        return names[0] if names else None

    def _find_in_best_subnet(self, address: bytes, lan: Sequence[Subnet]) -> tuple[str, ...]:
        """Return this node's interfaces in the first of an address's subnets in which it has any."""
        for _, names in self._list(address, lan, None):
            if names:
                return names
        return ()

    def lacks_all_named_interfaces(self, named: Iterable[str] | None) -> bool:
        """Return whether L2Advertisements name interfaces, and this node has none of them."""
        if named is None:
            return False
        interfaces = frozenset(named)
        return not any(is_selected(name, interfaces) for name in self.links)

    def has_working_interface(
        self, address: bytes, interfaces: Interfaces, lan: Sequence[Subnet] = ()
    ) -> bool:
        """Return whether an interface in the VIP's subnet works.  Arguments: see `select_interfaces`.

        The first of the VIP's subnets in which this node has an interface decides, by its preferred
        interface.  For example, the VIP is in 192.0.2.0/24 and in 192.0.0.0/16, and eth0 has lost its address
        in the first.  Then the second counts only on eth0, because any other interface may lead to another
        LAN.
        """
        in_lost_subnet: tuple[str, ...] | None = None  # the interfaces that were in the first lost subnet
        for subnet, names in self._list(address, lan, interfaces):
            in_lost_subnet = in_lost_subnet or self.lost.get(subnet)
            is_same_lan = in_lost_subnet is None or not set(in_lost_subnet).isdisjoint(names)
            if names and is_same_lan:
                return self._any_works(subnet, names[:1])
        return False


def find_lost(
    before: Mapping[Subnet, tuple[str, ...]], now: Mapping[Subnet, tuple[str, ...]]
) -> dict[Subnet, tuple[str, ...]]:
    """Return the subnets that no interface is in any more, with their former interfaces.

    A subnet is not lost if the interface has only got another netmask there.
    """
    lost = {}
    for subnet, names in before.items():
        in_overlapping = {name for other in now if subnet.overlaps(other) for name in now[other]}
        if subnet not in now and in_overlapping.isdisjoint(names):
            lost[subnet] = names
    return lost
