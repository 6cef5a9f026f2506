"""Reads the kernel's routes, neighbors and TCP sockets with pyroute2.

All functions raise OSError.  They may take a second, so call them in a thread.  They import pyroute2 only
when they are called (`kernel_messages.py`).  Code that must not block uses `rtnetlink.py` instead.
"""

from __future__ import annotations

import socket
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import Any, Final, NamedTuple

from crier.net.netlink import ROUTING, SOCK_DIAG

MAX_ENTRIES: Final = 4000
"""Largest number of entries that are read from a table for each IP version.  A node may have all routes of
the Internet."""
_FAMILIES: Final = {socket.AF_INET: "0.0.0.0", socket.AF_INET6: "::"}
"""The network address of each family's default route."""
# linux/rtnetlink.h, linux/neighbor.h, net/tcp_states.h
_MAIN_TABLE: Final = 254
_UNICAST: Final = 1
_HAS_MAC: Final = 0x02 | 0x04 | 0x08 | 0x10 | 0x80
"""The states of a neighbor with a MAC address: all but INCOMPLETE, FAILED and NOARP."""
_SYN_RECEIVED: Final = 1 << 3
"""The bit of the state TCP_SYN_RECV."""
_SOCKETS_OF_FAMILY: Final = 20
"""The request SOCK_DIAG_BY_FAMILY."""


class Route(NamedTuple):
    network: IPv4Network | IPv6Network
    interface: str
    gateway: str
    """The next hop; "" if the machine is attached to the network."""


def list_routes() -> list[Route]:
    """Return the unicast routes of the main table.  A route with several next hops has only its first one."""
    from pyroute2.netlink.rtnl import RTM_GETROUTE
    from pyroute2.netlink.rtnl.rtmsg import rtmsg

    names = dict(socket.if_nameindex())
    routes = []
    for family, default_network in _FAMILIES.items():
        for message in _dump(RTM_GETROUTE, rtmsg, family=family, table=_MAIN_TABLE, type=_UNICAST):
            network = ip_network((message.get("dst") or default_network, message["dst_len"]))
            hop = (message.get("multipath") or [message])[0]
            gateway = hop.get("gateway") or hop.get(("via", "addr")) or ""
            routes.append(Route(network, names.get(hop.get("oif"), ""), gateway))
    return routes


def list_neighbours() -> dict[str, str]:
    """Return the MAC addresses that the kernel knows of hosts on this machine's networks, by IP address."""
    from pyroute2.netlink.rtnl import RTM_GETNEIGH
    from pyroute2.netlink.rtnl.ndmsg import ndmsg

    return {
        message.get("dst"): message.get("lladdr") or ""
        for family in _FAMILIES
        for message in _dump(RTM_GETNEIGH, ndmsg, family=family)
        if message["state"] & _HAS_MAC
    }


def list_half_open(port: int) -> set[IPv4Address | IPv6Address]:
    """Return the hosts whose SYN has arrived at a TCP port of this machine, but not their ACK."""
    from crier.net.kernel_messages import Socket, SocketsWanted, dump, encode

    hosts = set()
    for family in _FAMILIES:
        wanted = encode(
            SocketsWanted, family=family, protocol=socket.IPPROTO_TCP, states=_SYN_RECEIVED, port=port
        )
        # `bool` as the filter keeps every entry.
        for each in dump(SOCK_DIAG, _SOCKETS_OF_FAMILY, wanted, Socket, bool, MAX_ENTRIES):
            hosts.add(_unmap(ip_address(each["peer"][:4] if family == socket.AF_INET else each["peer"])))
    return hosts


def _unmap(address: IPv4Address | IPv6Address) -> IPv4Address | IPv6Address:
    """Return the IPv4 address of a client that a server on `::` sees as `::ffff:a.b.c.d`."""
    return (address.ipv4_mapped or address) if isinstance(address, IPv6Address) else address


def _dump(request: int, kind: Any, **wanted: int) -> list[Any]:
    """Return the first `MAX_ENTRIES` entries of a table.  The kernel selects by the `wanted` fields."""
    from crier.net.kernel_messages import dump, encode

    def has_family(body: bytes) -> bool:
        return body[0] == wanted["family"]  # a kernel without IPv6 returns all other families

    return dump(ROUTING, request, encode(kind, (), **wanted), kind, has_family, MAX_ENTRIES)
