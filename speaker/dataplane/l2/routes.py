"""Reads which subnets the kernel reaches without a gateway.

An address alone does not show this.  With DHCPv6, for example, it has a prefix of 128 bits, and a router
advertisement says which subnet is on the link (RFC 4861 section 6.3.4).
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterator, Mapping
from collections.abc import Set as AbstractSet
from contextlib import suppress
from typing import Final

from crier.net import bpf
from crier.net.netlink import BadNetlink, Message, attributes, dump
from crier.net.rtnetlink import DELROUTE, GETROUTE, NEWROUTE
from speaker.dataplane.l2.links import Subnet

_PROTOCOLS: Final = (2, 3, 4, 9, 16)
"""The origins of routes that can be on-link: the kernel, `ip route`, static routes, router advertisements and
DHCP.  A node may have a million routes of a routing daemon.  They all have a gateway, and the kernel leaves
them out."""
_MAIN_TABLE: Final = 254
_UNICAST: Final = 1
_RTA_DST, _RTA_OIF, _RTA_GATEWAY, _RTA_MULTIPATH, _RTA_VIA = 1, 4, 5, 9, 18
# family, length of the destination's prefix, length of the source's, TOS, table, protocol, scope, type, flags
_ROUTE: Final = struct.Struct("=BBBBBBBBI")
_INDEX: Final = struct.Struct("=I")
_SOL_NETLINK, _STRICT_CHECK = 270, 12
"""With the option NETLINK_GET_STRICT_CHK, the kernel applies the table and the protocol in a request."""

EVENTS: Final = bpf.route_events(NEWROUTE, DELROUTE, _UNICAST, _PROTOCOLS)
"""Filter for a netlink socket that drops events about other routes."""


def read_routes() -> Mapping[int, AbstractSet[Subnet]]:
    """Return the subnets that are reached without a gateway, by the index of the interface.

    Return those that are known if netlink fails.
    """
    found: dict[int, set[Subnet]] = {}
    with (
        suppress(OSError, BadNetlink),
        socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE) as sock,
    ):
        sock.setsockopt(_SOL_NETLINK, _STRICT_CHECK, 1)  # Linux 4.20
        for family in (socket.AF_INET, socket.AF_INET6):
            for protocol in _PROTOCOLS:
                request = _ROUTE.pack(family, 0, 0, 0, _MAIN_TABLE, protocol, 0, _UNICAST, 0)
                for index, subnet in _find_connected(dump(sock, GETROUTE, request)):
                    found.setdefault(index, set()).add(subnet)
    return found


def _find_connected(answer: list[Message]) -> Iterator[tuple[int, Subnet]]:
    """Yield the interface and the subnet of each route without a gateway."""
    for message in answer:
        if message.kind != NEWROUTE or len(message.body) < _ROUTE.size:
            continue
        family, prefix, *_ = _ROUTE.unpack_from(message.body)
        values = dict(attributes(message.body, _ROUTE.size))
        if values.keys() & {_RTA_GATEWAY, _RTA_MULTIPATH, _RTA_VIA} or len(values.get(_RTA_OIF, b"")) != 4:
            continue
        destination = values.get(_RTA_DST, b"")
        if len(destination) == (4 if family == socket.AF_INET else 16) and prefix <= 8 * len(destination):
            yield _INDEX.unpack(values[_RTA_OIF])[0], Subnet.of(destination, prefix)
