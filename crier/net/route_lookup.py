"""Looks up how the kernel would route a packet, as `ip route get` does.  No packet is sent.

A scan of conntrack may need thousands of lookups, for which pyroute2 is too slow.
"""

from __future__ import annotations

import socket
import struct
import sys
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final, NamedTuple, TypeAlias

from crier.net import netlink
from crier.net.rtnetlink import GETROUTE, NEWROUTE

_Address: TypeAlias = IPv4Address | IPv6Address

RTA_DST, RTA_SRC, RTA_IIF, RTA_OIF, RTA_GATEWAY = 1, 2, 3, 4, 5
RTN_UNICAST: Final = 1
_RTMSG: Final = struct.Struct("=BBB4xB4x")
"""The family, the prefix lengths of destination and source, and the type."""


class NextHop(NamedTuple):
    interface: str
    gateway: _Address | None
    """None if the destination is directly connected, or its gateway has the other IP version."""


def find_next_hop(destination: _Address, source: _Address | None = None) -> NextHop | None:
    """Return the next hop to a destination; None without a unicast route.  Raises OSError.

    `source` is the host for which this machine forwards the packet.  Policy routing may depend on it.
    """
    query = {RTA_DST: destination.packed}
    with netlink.open_socket(netlink.ROUTING) as kernel:
        # The kernel routes a forwarded packet only with an input interface.  Use that of the route back.
        if source is not None and (back := _get_route(kernel, {RTA_DST: source.packed})):
            query |= {RTA_SRC: source.packed, RTA_IIF: back[RTA_OIF]}
        route = _get_route(kernel, query)
    if route is None:
        return None
    interface = socket.if_indextoname(int.from_bytes(route[RTA_OIF], sys.byteorder))
    return NextHop(interface, ip_address(route[RTA_GATEWAY]) if RTA_GATEWAY in route else None)


def _get_route(kernel: socket.socket, query: dict[int, bytes]) -> dict[int, bytes] | None:
    """Return the attributes of the route for a query; None unless it is unicast with an interface."""
    family = socket.AF_INET if len(query[RTA_DST]) == 4 else socket.AF_INET6
    header = _RTMSG.pack(family, 8 * len(query[RTA_DST]), 8 * len(query.get(RTA_SRC, b"")), 0)
    attributes = b"".join(netlink.encode_attribute(*each) for each in query.items())
    kernel.send(netlink.encode(GETROUTE, 0, header + attributes))
    reply = next(netlink.messages(kernel.recv(netlink.MAX_DATAGRAM)))
    if reply.kind != NEWROUTE or _RTMSG.unpack_from(reply.body)[-1] != RTN_UNICAST:
        return None
    route = dict(netlink.attributes(reply.body, _RTMSG.size))
    return route if RTA_OIF in route else None
