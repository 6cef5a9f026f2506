"""Looks up how the kernel would route a packet, as `ip route get` does.  No packet is sent.

A scan of conntrack may need thousands of lookups, for which pyroute2 is too slow.
"""

from __future__ import annotations

import socket
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import NamedTuple, TypeAlias

from crier.net import netlink
from crier.net.rtnetlink import NEWROUTE, RTN_UNICAST, Hop, decode_route, encode_route_lookup

_Address: TypeAlias = IPv4Address | IPv6Address


class NextHop(NamedTuple):
    interface: str
    gateway: _Address | None
    """None if the destination is directly connected, or its gateway has the other IP version."""


def find_next_hop(destination: _Address, source: _Address | None = None) -> NextHop | None:
    """Return the next hop to a destination; None without a unicast route.  Raises OSError.

    `source` is the host for which this machine forwards the packet.  Policy routing may depend on it.
    """
    request = encode_route_lookup(destination.packed)
    with netlink.open_socket(netlink.ROUTING) as kernel:
        # The kernel routes a forwarded packet only with an input interface.  Use that of the route back.
        if source is not None and (back := _look_up(kernel, encode_route_lookup(source.packed))):
            request = encode_route_lookup(destination.packed, source.packed, arrives_on=back.interface)
        hop = _look_up(kernel, request)
    if hop is None:
        return None
    has_gateway = len(hop.gateway) == len(destination.packed)
    return NextHop(socket.if_indextoname(hop.interface), ip_address(hop.gateway) if has_gateway else None)


def _look_up(kernel: socket.socket, request: bytes) -> Hop | None:
    """Return the hop that the kernel chooses; None unless its route is unicast, with an interface."""
    kernel.send(request)
    reply = next(netlink.messages(kernel.recv(netlink.MAX_DATAGRAM)))
    route = decode_route(reply.body) if reply.kind == NEWROUTE else None
    if route is None or route.kind != RTN_UNICAST or not route.hops[0].interface:
        return None
    return route.hops[0]
