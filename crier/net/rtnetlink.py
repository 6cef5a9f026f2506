"""Encodes requests and decodes messages of rtnetlink(7) about interfaces, addresses and routes.  No I/O.

The speaker follows the node's interfaces with `decode`: it dumps them once, and then reads the kernel's
notifications.  Code that reads a table of addresses or routes only once sends `encode_address_filter` or
`encode_route_filter`, and passes each entry to `decode_address` or `decode_route`.
"""

from __future__ import annotations

import socket
import struct
import sys
from collections.abc import Iterator
from typing import Final, NamedTuple, TypeAlias

from msgspec import Struct

from bgp_lite.host.addresses import ADDRESS_SIZES, IFADDRMSG
from bgp_lite.host.addresses import AddressSeen as AddressSeen
from bgp_lite.host.addresses import decode_address as decode_address
from bgp_lite.host.netlink import (
    DONE,
    DUMP,
    ERROR,
    INTERRUPTED,
    BadNetlink,
    attributes,
    encode,
    encode_attribute,
    find_dump_error,
    messages,
)

RTMGRP_LINK: Final = 0x1
RTMGRP_IPV4_IFADDR: Final = 0x10
RTMGRP_IPV4_ROUTE: Final = 0x40
RTMGRP_IPV6_IFADDR: Final = 0x100
RTMGRP_IPV6_ROUTE: Final = 0x400
RTMGRP_IPV4_NETCONF: Final = 0x800000

_NEWLINK, _DELLINK, GETLINK = 16, 17, 18
_NEWADDR, _DELADDR, GETADDR = 20, 21, 22
NEWROUTE, DELROUTE, GETROUTE = 24, 25, 26
_NEWNETCONF: Final = 80
RT_TABLE_MAIN, RTN_UNICAST = 254, 1
_RTA_DST, _RTA_SRC, _RTA_IIF, _RTA_OIF = 1, 2, 3, 4
_RTA_GATEWAY, _RTA_MULTIPATH, _RTA_TABLE, _RTA_VIA = 5, 9, 15, 18

_AF_UNSPEC: Final = 0
_IFLA_ADDRESS, _IFLA_IFNAME, _IFLA_MTU, _IFLA_LINK, _IFLA_MASTER = 1, 3, 4, 5, 10
_IFLA_LINKINFO, _IFLA_EXT_MASK, _IFLA_LINK_NETNSID = 18, 29, 37
_IFLA_INFO_KIND, _IFLA_INFO_DATA = 1, 2
_IFLA_VXLAN_LINK: Final = 3
_SKIP_STATS: Final = 1 << 3
"""RTEXT_FILTER_SKIP_STATS."""

# family, hardware type, index, flags, change
_LINK: Final = struct.Struct("=BxHiII")
# family, prefix lengths of destination and source, table, protocol, type
_ROUTE: Final = struct.Struct("=BBBxBBxB4x")
# length, index of the interface
_NEXT_HOP: Final = struct.Struct("=H2xI")
_U32: Final = struct.Struct("=I")


class LinkSeen(Struct, frozen=True):
    """An interface exists, is new, or has changed (RTM_NEWLINK)."""

    index: int
    name: str
    hardware: int
    """Type of the hardware (ARPHRD_...)."""
    flags: int
    """Flags of the interface (IFF_...)."""
    mac: bytes
    master: int
    """Index of the bridge, bond or VRF that the interface belongs to; 0 if there is none."""
    kind: str = ""
    """`dummy`, `bridge` and so on; empty for hardware."""
    lower: int = 0
    """Index of the interface below a VLAN or a VXLAN, or of the peer of a veth; 0 if there is none in this
    network namespace."""
    partial: bool = False
    """True if the message has only some attributes, as after a Wi-Fi scan.  The missing ones have not
    changed.
    """


class LinkGone(Struct, frozen=True):
    """An interface was deleted (RTM_DELLINK)."""

    index: int


class AddressGone(Struct, frozen=True):
    """An interface has lost an address.  It may still have the same one with another netmask or other end."""

    index: int
    address: bytes
    prefix: int = 0
    peer: bytes = b""


class Hop(NamedTuple):
    """One next hop of a route."""

    interface: int
    """The index of the interface; 0 if the route has none, like a blackhole."""
    gateway: bytes
    """Empty if the destination is directly connected.  An IPv4 route can have an IPv6 gateway."""


class RouteEntry(NamedTuple):
    """An IPv4 or IPv6 route of the kernel."""

    destination: bytes
    prefix: int
    """Length of the destination's prefix in bits."""
    table: int
    protocol: int
    """Who has added the route (RTPROT_...)."""
    kind: int
    """The type of the route (RTN_...)."""
    hops: tuple[Hop, ...]
    """One, or several in a multipath route."""

    @property
    def is_on_link(self) -> bool:
        """True if the destination is directly connected to one interface."""
        return len(self.hops) == 1 and self.hops[0].interface > 0 and not self.hops[0].gateway


class RouteChanged(Struct, frozen=True):
    """A route, or a setting such as `rp_filter`, has changed.  Many IPv4 routes vanish without a message."""


class DumpDone(Struct, frozen=True):
    """The message that ends a dump."""

    sequence: int
    intact: bool
    """False if the kernel refused the request, or if this message says that the dump was interrupted."""


class DumpInterrupted(Struct, frozen=True):
    """An interface or address changed during a dump.  Then the request must be repeated."""

    sequence: int


NetlinkMessage: TypeAlias = (
    LinkSeen | LinkGone | AddressSeen | AddressGone | RouteChanged | DumpDone | DumpInterrupted
)


def encode_link_dump(sequence: int) -> bytes:
    """Return the request for all interfaces, without their statistics."""
    mask = encode_attribute(_IFLA_EXT_MASK, _U32.pack(_SKIP_STATS))
    return encode(GETLINK, DUMP, _LINK.pack(_AF_UNSPEC, 0, 0, 0, 0) + mask, sequence)


def encode_address_dump(sequence: int) -> bytes:
    """Return the request for all IP addresses."""
    return encode(GETADDR, DUMP, encode_address_filter(_AF_UNSPEC), sequence)


def encode_address_filter(family: int, interface: int = 0) -> bytes:
    """Return the body of a `GETADDR` dump of one interface's addresses; 0 means all interfaces."""
    return IFADDRMSG.pack(family, 0, 0, 0, interface)


def encode_route_filter(
    family: int, *, table: int = 0, protocol: int = 0, kind: int = 0, interface: int = 0
) -> bytes:
    """Return the body of a `GETROUTE` dump of the routes with these values; 0 matches any."""
    wanted = ((_RTA_TABLE, table), (_RTA_OIF, interface))
    filters = b"".join(encode_attribute(name, _U32.pack(value)) for name, value in wanted if value)
    return _ROUTE.pack(family, 0, 0, 0, protocol, kind) + filters


def encode_route_lookup(destination: bytes, source: bytes = b"", arrives_on: int = 0) -> bytes:
    """Return the request of `ip route get DESTINATION [from SOURCE iif ARRIVES_ON]`."""
    family = socket.AF_INET if len(destination) == 4 else socket.AF_INET6
    body = _ROUTE.pack(family, 8 * len(destination), 8 * len(source), 0, 0, 0)
    body += encode_attribute(_RTA_DST, destination)
    if source:
        body += encode_attribute(_RTA_SRC, source) + encode_attribute(_RTA_IIF, _U32.pack(arrives_on))
    return encode(GETROUTE, 0, body)


def decode(datagram: bytes) -> list[NetlinkMessage]:
    """Decode the messages of one datagram.  Ignore messages of other types.

    Raises BadNetlink if a message is invalid, and no other exception.
    """
    try:
        return [message for message in _decode(datagram) if message is not None]
    except (struct.error, IndexError) as problem:
        raise BadNetlink(str(problem)) from None


def _decode(datagram: bytes) -> Iterator[NetlinkMessage | None]:
    for message in messages(datagram):
        kind, flags, sequence, body = message
        if flags & INTERRUPTED and kind != DONE:
            yield DumpInterrupted(sequence)
        if kind in (DONE, ERROR):
            # an error ends a dump as well; its body starts with a negative errno, or 0 for an acknowledgement
            yield DumpDone(
                sequence, kind == DONE and not flags & INTERRUPTED and not find_dump_error(message)
            )
        elif kind in (_NEWLINK, _DELLINK):
            yield decode_link(kind, body)
        elif kind == _NEWADDR:
            yield decode_address(body)
        elif kind == _DELADDR and (gone := decode_address(body)) is not None:
            yield AddressGone(gone.index, gone.address, gone.prefix, gone.peer)
        elif kind in (NEWROUTE, DELROUTE, _NEWNETCONF):
            yield RouteChanged()


def decode_link(kind: int, body: bytes) -> NetlinkMessage | None:
    """Decode a message about an interface; None if it is about a bridge's port."""
    family, hardware, index, flags, _change = _LINK.unpack_from(body)
    if family != _AF_UNSPEC:
        return None  # they have the same message types
    if kind == _DELLINK:
        return LinkGone(index)
    values = dict(attributes(body, _LINK.size))
    master, lower = values.get(_IFLA_MASTER, b""), values.get(_IFLA_LINK, b"")
    info = dict(attributes(values.get(_IFLA_LINKINFO, b"")))
    link_kind = info.get(_IFLA_INFO_KIND, b"").rstrip(b"\0").decode("ascii", "replace")
    if link_kind == "vxlan":
        lower = dict(attributes(info.get(_IFLA_INFO_DATA, b""))).get(_IFLA_VXLAN_LINK, b"")
    return LinkSeen(
        index=index,
        name=values.get(_IFLA_IFNAME, b"").rstrip(b"\0").decode("utf-8", "surrogateescape"),
        hardware=hardware,
        flags=flags,
        mac=values.get(_IFLA_ADDRESS, b""),
        master=_U32.unpack(master)[0] if master else 0,
        kind=link_kind,
        lower=_U32.unpack(lower)[0] if lower and _IFLA_LINK_NETNSID not in values else 0,
        partial=_IFLA_MTU not in values,  # a complete message always has it
    )


def decode_route(body: bytes) -> RouteEntry | None:
    """Decode a message about a route; None if it is neither IPv4 nor IPv6.  Raises BadNetlink."""
    if len(body) < _ROUTE.size:
        raise BadNetlink(f"a route of {len(body)} bytes")
    family, prefix, _source_prefix, table, protocol, kind = _ROUTE.unpack_from(body)
    if family not in ADDRESS_SIZES:
        return None
    values, size = dict(attributes(body, _ROUTE.size)), ADDRESS_SIZES[family]
    destination = values.get(_RTA_DST, bytes(size))  # a default route has none
    if len(destination) != size or prefix > 8 * size:
        raise BadNetlink(f"a route to {len(destination)} bytes with {prefix} bits in family {family}")
    # The header has room only for table numbers up to 255.
    table = _read_number(values.get(_RTA_TABLE, b"")) or table
    only_hop = Hop(_read_number(values.get(_RTA_OIF, b"")), _read_gateway(values))
    hops = tuple(_decode_multipath(values.get(_RTA_MULTIPATH, b""))) or (only_hop,)
    return RouteEntry(destination, prefix, table, protocol, kind, hops)


def _decode_multipath(data: bytes) -> Iterator[Hop]:
    """Yield the hops of RTA_MULTIPATH.  Each is a `struct rtnexthop`, followed by its attributes."""
    while len(data) >= _NEXT_HOP.size:
        length, interface = _NEXT_HOP.unpack_from(data)
        if length < _NEXT_HOP.size:
            raise BadNetlink(f"a next hop of {length} bytes")
        yield Hop(interface, _read_gateway(dict(attributes(data[:length], _NEXT_HOP.size))))
        data = data[length:]


def _read_gateway(values: dict[int, bytes]) -> bytes:
    # RTA_VIA has a gateway of the other IP version, after two bytes for its family.
    gateway = values.get(_RTA_GATEWAY) or values.get(_RTA_VIA, b"")[2:]
    if len(gateway) not in (0, *ADDRESS_SIZES.values()):
        raise BadNetlink(f"a gateway of {len(gateway)} bytes")
    return gateway


def _read_number(value: bytes) -> int:
    return int.from_bytes(value, sys.byteorder)
