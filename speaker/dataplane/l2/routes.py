"""Reads which subnets the kernel reaches without a gateway, and which gateways it uses.

An address alone shows no subnet.  With DHCPv6, for example, it has a prefix of 128 bits, and a router
advertisement says which subnet is on the link (RFC 4861 section 6.3.4).
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterator, Mapping
from collections.abc import Set as AbstractSet
from contextlib import suppress
from ipaddress import ip_address
from itertools import product
from typing import Final, NamedTuple

from crier.net import bpf
from crier.net.netlink import ROUTING, BadNetlink, Message, attributes, dump, open_socket
from crier.net.rtnetlink import DELROUTE, GETROUTE, NEWROUTE
from speaker.dataplane.l2.links import Subnet

_PROTOCOLS: Final = (2, 3, 4, 9, 16)
"""The origins of routes that can be on-link: the kernel, `ip route`, static routes, router advertisements and
DHCP.  A node may have a million routes of a routing daemon.  They all have a gateway, and the kernel leaves
them out."""
_ALL_TABLES: Final = 0
"""RT_TABLE_UNSPEC.  The next two are RT_TABLE_MAIN and RTN_UNICAST; see rtnetlink(7)."""
_MAIN_TABLE: Final = 254
_UNICAST: Final = 1
_RTA_DST, _RTA_OIF, _RTA_GATEWAY, _RTA_MULTIPATH, _RTA_VIA = 1, 4, 5, 9, 18
# family, length of the destination's prefix, length of the source's, TOS, table, protocol, scope, type, flags
_ROUTE: Final = struct.Struct("=BBBBBBBBI")
_INDEX: Final = struct.Struct("=I")
_NEXT_HOP: Final = struct.Struct("=HBBI")  # length, flags, weight, interface
_SOL_NETLINK, _STRICT_CHECK = 270, 12
"""With the option NETLINK_GET_STRICT_CHK, the kernel applies the type and the protocol in a request."""

EVENTS: Final = bpf.route_events(NEWROUTE, DELROUTE, _UNICAST, _PROTOCOLS)
"""Filter for a netlink socket that drops events about other routes."""


class Gateway(NamedTuple):
    address: str
    is_default: bool
    """True for the gateway of a default route."""


class KernelRoutes(NamedTuple):
    on_link: Mapping[int, AbstractSet[Subnet]]
    """The subnets that are reached without a gateway, by the index of the interface."""
    gateways: frozenset[Gateway]
    """Those of all tables: a node with several networks often has a table for each."""


class _Route(NamedTuple):
    family: int
    prefix: int
    table: int
    values: Mapping[int, bytes]
    """The route's netlink attributes, by their type (`_RTA_...`)."""


def read_routes() -> KernelRoutes:
    """Return the subnets and the gateways.  Return those that are known if netlink fails."""
    on_link: dict[int, set[Subnet]] = {}
    gateways: set[Gateway] = set()
    with (
        suppress(OSError, BadNetlink),
        open_socket(ROUTING) as sock,
    ):
        sock.setsockopt(_SOL_NETLINK, _STRICT_CHECK, 1)  # Linux 4.20
        for family, protocol in product((socket.AF_INET, socket.AF_INET6), _PROTOCOLS):
            request = _ROUTE.pack(family, 0, 0, 0, _ALL_TABLES, protocol, 0, _UNICAST, 0)
            for route in _decode(dump(sock, GETROUTE, request)):
                gateways.update(_find_gateways(route))
                if (connected := _find_connected(route)) is not None:
                    on_link.setdefault(connected[0], set()).add(connected[1])
    return KernelRoutes(on_link, frozenset(gateways))


def _decode(answer: list[Message]) -> Iterator[_Route]:
    for message in answer:
        if message.kind == NEWROUTE and len(message.body) >= _ROUTE.size:
            family, prefix, _, _, table, *_ = _ROUTE.unpack_from(message.body)
            yield _Route(family, prefix, table, dict(attributes(message.body, _ROUTE.size)))


def _find_connected(route: _Route) -> tuple[int, Subnet] | None:
    """Return the interface and the subnet of a route of the main table that has no gateway."""
    values = route.values
    if route.table != _MAIN_TABLE or values.keys() & {_RTA_GATEWAY, _RTA_MULTIPATH, _RTA_VIA}:
        return None
    destination, size = values.get(_RTA_DST, b""), 4 if route.family == socket.AF_INET else 16
    if len(values.get(_RTA_OIF, b"")) != _INDEX.size or len(destination) != size or route.prefix > 8 * size:
        return None
    return _INDEX.unpack(values[_RTA_OIF])[0], Subnet.of(destination, route.prefix)


def _find_gateways(route: _Route) -> Iterator[Gateway]:
    """Yield the gateways of a route, except link-local ones, which no Service gets."""
    for values in (route.values, *_list_next_hops(route.values.get(_RTA_MULTIPATH, b""))):
        packed = values.get(_RTA_GATEWAY) or values.get(_RTA_VIA, b"")[2:]  # the family comes first
        if len(packed) in (4, 16) and not (address := ip_address(packed)).is_link_local:
            yield Gateway(str(address), is_default=route.prefix == 0)


def _list_next_hops(data: bytes) -> Iterator[Mapping[int, bytes]]:
    """Yield the attributes of each next hop of a route with several."""
    while len(data) >= _NEXT_HOP.size and (length := _NEXT_HOP.unpack_from(data)[0]) >= _NEXT_HOP.size:
        yield dict(attributes(data[:length], _NEXT_HOP.size))
        data = data[length:]
