"""Reads the kernel's routes, neighbors and TCP sockets, on a node or on the user's machine.

The readers raise OSError.  They may take a second, so call them in a thread.
"""

from __future__ import annotations

import socket
import struct
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import Final, NamedTuple

from bgp_lite.host.netlink import attributes
from crier.net.neighbors import FAILED, INCOMPLETE, NOARP, dump_neighbors
from crier.net.netlink import ROUTING, SOCK_DIAG, read_table
from crier.net.rtnetlink import (
    GETLINK,
    GETROUTE,
    RT_TABLE_MAIN,
    RTN_UNICAST,
    LinkSeen,
    RouteEntry,
    decode_link,
    decode_route,
    encode_route_filter,
)

MAX_ENTRIES: Final = 4000
"""Largest number of entries that are read from a table for each IP version.  A node may have all routes of
the Internet."""
RTPROT_CRIER: Final = 199
"""The `proto` of Crier's rules and routes.  Neither iproute2 nor FRR uses this number."""
_FAMILIES: Final = (socket.AF_INET, socket.AF_INET6)
_ALL_LINKS: Final = bytes(16)
"""An empty `struct ifinfomsg`."""
_HAS_MAC: Final = ~(INCOMPLETE | FAILED | NOARP)
_UNRESOLVED: Final = INCOMPLETE | FAILED
"""A dead neighbor alternates between both states while packets are sent to it."""
_CILIUM_PROXY_TABLE: Final = 2005
"""Its default route leads to the node itself."""
_SYN_RECEIVED: Final = 1 << 3
"""The bit of the state TCP_SYN_RECV."""
_SOCKETS_OF_FAMILY: Final = 20
"""The request SOCK_DIAG_BY_FAMILY."""
_WAITING: Final = 1 << 10 | 1 << 7
"""The bits of TCP_LISTEN, and of TCP_CLOSE, the state of a UDP socket that is not connected."""
_SOCKET_REQUEST: Final = struct.Struct("=BB2xI2s46x")
"""Family, protocol, states and local port in `inet_diag_req_v2` (linux/inet_diag.h)."""
_SOCKET: Final = struct.Struct("=24x16s28xI")
"""The peer's address and the inode in `inet_diag_msg`.  The attributes follow."""
_INET_DIAG_SKV6ONLY: Final = 11


class Route(NamedTuple):
    network: IPv4Network | IPv6Network
    interface: str
    gateway: str
    """The next hop; "" if the machine is attached to the network."""


def list_routes() -> list[Route]:
    """Return the unicast routes of the main table.  A route with several next hops has only its first one."""
    names = dict(socket.if_nameindex())
    routes = []
    for family in _FAMILIES:
        for route in dump_routes(family, MAX_ENTRIES, table=RT_TABLE_MAIN, kind=RTN_UNICAST):
            interface, gateway = route.hops[0]
            network = ip_network((route.destination, route.prefix))
            routes.append(
                Route(network, names.get(interface, ""), str(ip_address(gateway)) if gateway else "")
            )
    return routes


def dump_routes(
    family: int, most: int | None = None, prefix: int | None = None, **wanted: int
) -> list[RouteEntry]:
    """Return at most `most` routes, with this prefix length and these arguments of `encode_route_filter`."""

    def keep(route: bytes) -> bool:
        # `struct rtmsg` begins with these two.  A kernel without IPv6 returns all other families.
        return route[0] == family and prefix in (None, route[1])

    messages = read_table(ROUTING, GETROUTE, encode_route_filter(family, **wanted), keep, most)
    return [route for message in messages if (route := decode_route(message.body))]


def check_default_gateways(ignored_protocol: int | None = None) -> dict[str, bool]:
    """Return for `IPv4` and `IPv6` whether a default route exists whose gateway has not failed ARP or NDP.

    All tables count, because policy routing may use any.  A family whose routes cannot be read is left out.
    """
    results = {}
    with suppress(OSError):
        failed = {ip_address(each).packed for each in list_neighbours(_UNRESOLVED)}
        for name, family in zip(("IPv4", "IPv6"), _FAMILIES, strict=True):
            routes = dump_routes(family, MAX_ENTRIES, kind=RTN_UNICAST)
            # VPNs split the default route into two halves.
            defaults = (each for each in routes if each.prefix <= 1 and each.table != _CILIUM_PROXY_TABLE)
            hops = (hop for each in defaults if each.protocol != ignored_protocol for hop in each.hops)
            if len(routes) < MAX_ENTRIES:
                results[name] = any(hop.gateway not in failed for hop in hops)
    return results


def list_bridges() -> list[str]:
    """Return the names of the Linux bridges."""
    messages = read_table(ROUTING, GETLINK, _ALL_LINKS, lambda body: b"bridge" in body, MAX_ENTRIES)
    links = (decode_link(message.kind, message.body) for message in messages)
    return [link.name for link in links if isinstance(link, LinkSeen) and link.kind == "bridge"]


def list_neighbours(states: int = _HAS_MAC) -> dict[str, str]:
    """Return the MAC addresses that the kernel knows of hosts on this machine's networks, by IP address."""
    neighbors = (each for family in _FAMILIES for each in dump_neighbors(family, most=MAX_ENTRIES))
    return {str(ip_address(each.address)): each.mac.hex(":") for each in neighbors if each.state & states}


def list_half_open(port: int) -> set[IPv4Address | IPv6Address]:
    """Return the hosts whose SYN has arrived at a TCP port of this machine, but not their ACK."""
    hosts = set()
    for family in _FAMILIES:
        wanted = _SOCKET_REQUEST.pack(family, socket.IPPROTO_TCP, _SYN_RECEIVED, port.to_bytes(2))
        # `bool` as the filter keeps every entry.
        for message in read_table(SOCK_DIAG, _SOCKETS_OF_FAMILY, wanted, bool, MAX_ENTRIES):
            peer, _ = _SOCKET.unpack_from(message.body)
            hosts.add(_unmap(ip_address(peer[:4] if family == socket.AF_INET else peer)))
    return hosts


def list_ipv6_only_sockets(protocol: int) -> set[int]:
    """Return the inodes of the listening sockets that have IPV6_V6ONLY, which /proc does not show."""
    wanted = _SOCKET_REQUEST.pack(socket.AF_INET6, protocol, _WAITING, bytes(2))
    return {
        _SOCKET.unpack_from(message.body)[1]
        for message in read_table(SOCK_DIAG, _SOCKETS_OF_FAMILY, wanted, bool, MAX_ENTRIES)
        if (_INET_DIAG_SKV6ONLY, b"\x01") in attributes(message.body, _SOCKET.size)
    }


def _unmap(address: IPv4Address | IPv6Address) -> IPv4Address | IPv6Address:
    """Return the IPv4 address of a client that a server on `::` sees as `::ffff:a.b.c.d`."""
    return (address.ipv4_mapped or address) if isinstance(address, IPv6Address) else address
