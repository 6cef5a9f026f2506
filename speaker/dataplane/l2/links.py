"""Tracks the interfaces and addresses of this node, and finds the interfaces on which it can announce VIPs.

The rules are MetalLB's.  The interface must not be excluded by name, must be up, must not be part of a
bridge, bond or VRF, and must not have the flag NOARP.  ARP needs broadcast, and NDP needs an IPv6 link-local
address.

A tunnel with a subnet, such as a user's VXLAN, counts as a LAN.  A pod's veth and a network plugin's overlay
lead only to pods.  The speaker responds for VIPs there too, but their subnets are ignored, and their carrier
does not hide the failure of an interface on the LAN.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from ipaddress import ip_address, ip_network
from typing import Final, NamedTuple, TypeAlias

from msgspec.structs import replace

from crier.net.rtnetlink import AddressGone, AddressSeen, LinkGone, LinkSeen, NetlinkMessage, RouteChanged
from crier.ops.settings import go_regexp
from speaker.dataplane.l2.topology import Reach, Topology

_IFF_UP, _IFF_BROADCAST, _IFF_LOOPBACK, _IFF_NOARP, _IFF_LOWER_UP = 0x1, 0x2, 0x8, 0x80, 0x10000
_ARPHRD_ETHER: Final = 1
_IFA_F_DADFAILED, _IFA_F_TENTATIVE, _IFA_F_PERMANENT = 0x08, 0x40, 0x80
_MAX_DEPTH: Final = 4
"""Largest number of interfaces on top of each other, for example a bond, a VLAN and a bridge."""

Interfaces: TypeAlias = frozenset[str] | None
"""Interface names, or patterns with `*` and `?`; None means all interfaces that qualify."""


@dataclass(frozen=True, slots=True, order=True)
class Link:
    """An interface on which VIPs are announced.  If it becomes unequal to its former value, for example by a
    new MAC address, its sockets are opened again, and it sends gratuitous ARP.
    """

    index: int
    name: str
    mac: bytes
    arp: bool
    """True if the interface supports broadcast, which ARP needs."""
    ndp: bool
    """True if the interface has an IPv6 link-local address, which NDP needs."""
    carrier: bool
    source: bytes = b""
    """An IPv6 link-local address of the interface; b"" if it has none."""
    ports: tuple[bytes, ...] = ()
    """Other MAC addresses with which the kernel may send the answers: those of a bond's ports, because
    the mode balance-alb puts them into ARP messages."""
    reach: Reach = field(default=Reach.LAN, compare=False)
    """Where the interface leads: to a LAN, through a tunnel, or only to pods."""
    bridge_ports: tuple[int, ...] = field(default=(), compare=False)
    """The indexes of a bridge's ports, first those that lead to a LAN."""
    parent: str = ""
    """For a macvlan, the interface below it, which never hears the other macvlans on it, such as a pod's."""
    siblings: frozenset[Subnet] = frozenset()
    """The addresses of these other macvlans: what the kernel routes through this one, and not the parent."""

    @property
    def on_lan(self) -> bool:
        """True for a LAN or a user's tunnel; False for a pod's interface or a network plugin's overlay."""
        return self.reach != Reach.PODS


def is_selected(name: str, interfaces: Interfaces) -> bool:
    """Return whether an interface is one of `interfaces`."""
    return (
        interfaces is None or name in interfaces or any(fnmatchcase(name, pattern) for pattern in interfaces)
    )


class Subnet(NamedTuple):
    """A subnet, in a form that is fast to compare."""

    size: int
    """Length of an address in bytes: 4 or 16."""
    prefix: int
    """Length of the prefix in bits."""
    bits: int
    """The prefix as a number."""

    @classmethod
    def of(cls, address: bytes, prefix: int) -> Subnet:
        """Return the subnet of an address."""
        return cls(len(address), prefix, int.from_bytes(address) >> (8 * len(address) - prefix))

    @property
    def host_bits(self) -> int:
        return 8 * self.size - self.prefix

    @property
    def can_have_vips(self) -> bool:
        """False for single addresses, default routes, and link-local and multicast subnets."""
        if self.prefix <= 0 or self.host_bits <= 0:
            return False
        first = (self.bits << self.host_bits).to_bytes(self.size)
        # 224.0.0.0 and above, or ff00::/8.
        is_multicast = first[0] >= (224 if self.size == 4 else 0xFF)
        is_link_local = _is_link_local(first) or first.startswith(bytes([169, 254]))
        return not is_multicast and not is_link_local

    def overlaps(self, other: Subnet) -> bool:
        """Return whether one subnet contains the other."""
        common = min(self.prefix, other.prefix)
        own_start, other_start = self.bits >> (self.prefix - common), other.bits >> (other.prefix - common)
        return self.size == other.size and own_start == other_start

    def contains_any(self, addresses: Iterable[bytes]) -> bool:
        size, bits, host_bits = self.size, self.bits, self.host_bits
        return any(len(each) == size and int.from_bytes(each) >> host_bits == bits for each in addresses)

    def host(self, number: int) -> str:
        """Return the address with this number in the subnet."""
        return str(ip_address(((self.bits << self.host_bits) + number).to_bytes(self.size)))

    def __str__(self) -> str:
        return str(ip_network((self.host(0), self.prefix)))


NO_ROUTES: Final[Mapping[int, AbstractSet[Subnet]]] = {}

_Key: TypeAlias = tuple[bytes, int, bytes]
"""An address of an interface with its prefix length and the other end of a point-to-point link.  IPv4 allows
the same address several times, for example while an administrator changes the netmask."""


class Excluded:
    """The interface names that match a regular expression (Go's syntax) in `announcedInterfacesToExclude`.

    An expression may match any part of the name.
    """

    def __init__(self, patterns: Sequence[str], keep: Callable[[Link], bool] = lambda _: True) -> None:
        """Compile the expressions.  Raises ValueError, which names the expression, if one is invalid.

        Of the other interfaces, only those for which `keep` returns True are used.
        """
        self.keep = keep
        self._patterns = [go_regexp.compile_pattern(pattern) for pattern in patterns]

    def __contains__(self, name: str) -> bool:
        return any(matches(name) for matches in self._patterns)


class LinkTable:
    """All interfaces and addresses of this node."""

    def __init__(self, excluded: Excluded) -> None:
        self._excluded = excluded
        self._links: dict[int, LinkSeen] = {}
        self._not_excluded: set[int] = set()
        """The indexes of the interfaces that are not excluded by name."""
        self._addresses: dict[int, dict[_Key, AddressSeen]] = {}
        """The addresses of each interface.  Omits permanent addresses of loopback and dummy interfaces,
        because kube-proxy may put thousands of VIPs on one.  An address with a limited lifetime is different:
        a speaker without Kubernetes has put it there (`speaker/standalone/kernel.py`)."""
        self._had_subnet: set[int] = set()
        """Interfaces that have or had an address in a subnet.  One that loses it still leads to its LAN."""
        self._dumped: set[tuple[int, _Key | None]] | None = None
        """During a dump, the interfaces and addresses that it has contained until now; otherwise None."""
        self.version = 0
        """Number that grows with each change."""

    def handle(self, message: NetlinkMessage) -> None:
        if self._apply(message):
            self.version += 1

    def _apply(self, message: NetlinkMessage) -> bool:
        """Apply one netlink message.  Return False if it changes nothing."""
        match message:
            case LinkSeen():
                return self._set_link(message)
            case LinkGone(index):
                self._links.pop(index, None)
                self._not_excluded.discard(index)
                self._addresses.pop(index, None)
                self._had_subnet.discard(index)
            case AddressSeen():
                return self._set_address(message)
            case AddressGone(index, address, prefix, peer):
                return self._addresses.get(index, {}).pop((address, prefix, peer), None) is not None
            case RouteChanged():  # not stored here, but the caller must read the routes again
                return True
            case _:
                return False
        return True

    def _set_link(self, link: LinkSeen) -> bool:
        """Store an interface.  Return False if nothing has changed."""
        self._note_in_dump(link.index, None)
        before = self._links.get(link.index)
        # Some messages, as after a Wi-Fi scan, have only a part of the attributes.
        if link.partial:
            link = _complete(link, before)
        if link == before:
            return False
        self._links[link.index] = link
        if link.name in self._excluded:  # a rename can exclude it
            self._not_excluded.discard(link.index)
        else:
            self._not_excluded.add(link.index)
        if _holds_vips(link):  # its addresses may have been reported before it
            addresses = self._addresses.get(link.index, {}).items()
            self._addresses[link.index] = {
                key: seen for key, seen in addresses if not seen.flags & _IFA_F_PERMANENT
            }
        return True

    def _set_address(self, seen: AddressSeen) -> bool:
        """Store an address.  Return False if it is ignored, or if only its lifetime was extended."""
        if seen.flags & _IFA_F_PERMANENT and _holds_vips(self._links.get(seen.index)):
            return False
        key = seen.address, seen.prefix, seen.peer
        self._note_in_dump(seen.index, key)
        addresses = self._addresses.setdefault(seen.index, {})
        is_new = addresses.get(key) != seen
        addresses[key] = seen
        if _subnet(seen).can_have_vips:
            self._had_subnet.add(seen.index)
        return is_new

    def begin_dump(self) -> None:
        """Prepare for a dump, that is, a complete list from the kernel.

        `end_dump` removes all interfaces and addresses that the dump does not contain.
        """
        self._dumped = set()

    def end_dump(self) -> None:
        dumped, self._dumped = self._dumped or set(), None
        self.version += 1
        self._links = {index: link for index, link in self._links.items() if (index, None) in dumped}
        self._not_excluded &= self._links.keys()
        self._had_subnet &= self._links.keys()
        self._addresses = {
            index: {key: seen for key, seen in addresses.items() if (index, key) in dumped}
            for index, addresses in self._addresses.items()
            if index in self._links
        }

    def _note_in_dump(self, index: int, address: _Key | None) -> None:
        """Note that the running dump contains this address, or with None, the interface itself."""
        if self._dumped is not None:
            self._dumped.add((index, address))

    def list_usable_links(self, routes: Mapping[int, AbstractSet[Subnet]] = NO_ROUTES) -> tuple[Link, ...]:
        """Return the interfaces on which VIPs are announced, sorted by index.  `routes`: see `subnets`."""
        topology = self._find_topology(routes)
        links = (self._qualify(self._links[index], topology, routes) for index in sorted(self._not_excluded))
        return tuple(link for link in links if link is not None and self._excluded.keep(link))

    def addresses(self) -> dict[str, str]:
        """Return the name of the interface for each IP address of the node, except link-local addresses."""
        return {
            str(ip_address(seen.address)): self._links[index].name
            for index, addresses in self._addresses.items()
            for seen in addresses.values()
            if index in self._links and not _is_link_local(seen.address) and not seen.flags & _IFA_F_DADFAILED
        }

    def choose_arp_source(self, index: int, target: bytes, *, in_any_subnet: bool) -> bytes:
        """Return an interface's IPv4 address in the subnet of `target`, or else in any; b"" for none."""
        own = [seen for seen in self._addresses.get(index, {}).values() if len(seen.address) == 4]
        # A request from the target itself would be a gratuitous ARP.
        usable = [seen for seen in own if seen.address != target]
        if in_subnet := [seen for seen in usable if _subnet(seen).contains_any([target])]:
            return in_subnet[0].address
        return usable[0].address if usable and in_any_subnet else b""

    def subnets(self, routes: Mapping[int, AbstractSet[Subnet]] = NO_ROUTES) -> dict[Subnet, tuple[str, ...]]:
        """Return the interfaces in each subnet, sorted by index.

        Only interfaces that can announce VIPs on a LAN count, but also while they are down.  `routes`: for
        the index of each interface, the subnets to which the kernel sends packets without a gateway.
        """
        names_by_subnet: dict[Subnet, dict[str, None]] = {}
        topology = self._find_topology(routes)
        for index in sorted(self._not_excluded):
            link = self._links[index]
            if _can_announce(link) and topology.reach(link) != Reach.PODS:
                of_addresses = map(_subnet, self._addresses.get(index, {}).values())
                for subnet in (*of_addresses, *sorted(routes.get(index, ()))):
                    if subnet.can_have_vips:
                        names_by_subnet.setdefault(subnet, {})[link.name] = None
        return {subnet: tuple(names) for subnet, names in names_by_subnet.items()}

    def _find_topology(self, routes: Mapping[int, AbstractSet[Subnet]]) -> Topology:
        """Return where the interfaces lead.  That depends on which have a subnet, by address or by route."""
        routed = {index for index, subnets in routes.items() if any(each.can_have_vips for each in subnets)}
        return Topology(self._links, self._had_subnet | routed)

    def _qualify(
        self, seen: LinkSeen, topology: Topology, routes: Mapping[int, AbstractSet[Subnet]]
    ) -> Link | None:
        """Return the interface as a `Link`; None if it is down, or can do neither ARP nor NDP."""
        if not seen.flags & _IFF_UP or not _can_announce(seen):
            return None
        does_arp = bool(seen.flags & _IFF_BROADCAST)
        source = self._link_local(seen.index)
        if not does_arp and not source:
            return None
        parent = self._links.get(seen.lower) if seen.kind == "macvlan" else None
        own_routes = frozenset(routes.get(seen.index, ()) if parent else ())
        return Link(
            index=seen.index,
            name=seen.name,
            mac=seen.mac,
            arp=does_arp,
            ndp=bool(source),
            carrier=self._has_carrier(seen),
            source=source,
            ports=tuple(sorted(self._find_bonded(seen, topology) - {seen.mac})),
            reach=topology.reach(seen),
            bridge_ports=tuple(topology.bridge_ports(seen)),
            parent=parent.name if parent else "",
            siblings=own_routes.difference(routes.get(seen.lower, ())),
        )

    def _has_carrier(self, link: LinkSeen) -> bool:
        """Return whether an interface has a carrier.  A VXLAN keeps its own when the one below it fails."""
        below = self._links.get(link.lower, link) if link.kind == "vxlan" else link
        return bool(link.flags & below.flags & _IFF_LOWER_UP)

    def _find_bonded(self, link: LinkSeen, topology: Topology, depth: int = 0) -> set[bytes]:
        """Return the MAC addresses of the ports of a bond, or of the bond below an interface."""
        if depth > _MAX_DEPTH:
            return set()
        if link.kind == "bond":
            return {port.mac for port in topology.ports(link) if len(port.mac) == 6}
        below = topology.ports(link) if link.kind == "bridge" else []
        if link.kind == "vlan" and (lower := self._links.get(link.lower)) is not None:
            below = [lower]
        return {mac for each in below for mac in self._find_bonded(each, topology, depth + 1)}

    def _link_local(self, index: int) -> bytes:
        """Return an IPv6 link-local address that passed duplicate address detection, or b""."""
        unusable = _IFA_F_TENTATIVE | _IFA_F_DADFAILED
        addresses = (
            seen.address for seen in self._addresses.get(index, {}).values() if not seen.flags & unusable
        )
        return min(filter(_is_link_local, addresses), default=b"")


def _complete(link: LinkSeen, known: LinkSeen | None) -> LinkSeen:
    """Return an interface with what a partial message does not contain."""
    if known is None:
        return replace(link, partial=False)
    return replace(
        known, name=link.name or known.name, hardware=link.hardware, flags=link.flags, mac=link.mac or
        known.mac, master=link.master or known.master,
    )  # fmt: skip


def _holds_vips(link: LinkSeen | None) -> bool:
    """Return whether kube-proxy or a user may put VIPs on this interface on purpose."""
    return link is not None and (bool(link.flags & _IFF_LOOPBACK) or link.kind == "dummy")


def _can_announce(link: LinkSeen) -> bool:
    """Return whether an interface can announce VIPs while it is up."""
    is_ethernet = link.hardware == _ARPHRD_ETHER and len(link.mac) == 6 and any(link.mac)
    return is_ethernet and not link.flags & (_IFF_NOARP | _IFF_LOOPBACK) and not link.master


def _subnet(seen: AddressSeen) -> Subnet:
    return Subnet.of(seen.peer or seen.address, _prefix(seen))


def _prefix(seen: AddressSeen) -> int:
    """Return the length of the subnet's prefix in bits.

    DHCPv6 assigns addresses without it.  The router's prefix has 64 bits then (RFC 4862 section 5.5.3).
    """
    from_dhcp = len(seen.address) == 16 and seen.prefix == 128 and not seen.flags & _IFA_F_PERMANENT
    return 64 if from_dhcp else seen.prefix


def _is_link_local(address: bytes) -> bool:
    """Return whether an address is in fe80::/10."""
    return len(address) == 16 and address[0] == 0xFE and address[1] & 0xC0 == 0x80
