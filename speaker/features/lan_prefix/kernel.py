"""Reads the IPv6 addresses and routes of an interface from the kernel, and sends router solicitations.

A pool such as `::200-::250` has only the host part of its VIPs, and takes the LAN's current /64 prefix.  From
the addresses and routes, `find_prefixes` tells the prefixes that a router has advertised from static ones.
"""

from __future__ import annotations

import socket
import struct
import time
from collections.abc import Iterator
from ipaddress import IPv6Network
from typing import Final

from crier.kube.model.address_ranges import PREFIX_LENGTH
from crier.net import netlink, rtnetlink
from crier.net.kernel_tables import dump_routes
from speaker.features.lan_prefix.evidence import (
    InterfaceAddress,
    InterfacePrefixes,
    OnLinkRoute,
    find_prefixes,
)
from speaker.ipc.messages import LanLink

MAX_ENTRIES: Final = 1024
"""Limit for the addresses and for the routes that are read.  Any host can forge router advertisements."""

_IFA_F_DADFAILED, _IFA_F_DEPRECATED, _IFA_F_PERMANENT = 0x08, 0x20, 0x80
_RTPROT_KERNEL, _RTPROT_RA = 2, 9
_ALL_ROUTERS: Final = "ff02::2"
_SOLICITATION: Final = struct.Struct("!B7xBB6s")
"""A router solicitation with the option "source link-layer address" (RFC 4861 section 4.1)."""
_ROUTER_SOLICITATION, _SOURCE_LINK_ADDRESS = 133, 1


class PrefixReader:
    """Reads the prefixes of one interface.  The kernel skips the entries of all others."""

    def __init__(self, index: int) -> None:
        self._index = index
        self._routes: dict[IPv6Network, OnLinkRoute] = {}

    def read(self) -> InterfacePrefixes:
        """Return the present prefixes.  Raises OSError and BadNetlink."""
        before, self._routes = self._routes, {}
        # An advertised prefix's route has the protocol `kernel`, or `ra` if a network manager has added it.
        for protocol in (_RTPROT_KERNEL, _RTPROT_RA):
            for prefix in self._read_routes(protocol):
                since = before[prefix].since if prefix in before else time.monotonic()  # first seen
                self._routes[prefix] = OnLinkRoute(protocol == _RTPROT_RA, since)
        return find_prefixes(self._read_addresses(), self._routes)

    def _read_addresses(self) -> Iterator[InterfaceAddress]:
        wanted = rtnetlink.encode_address_filter(socket.AF_INET6, self._index)
        for message in netlink.read_table(netlink.ROUTING, rtnetlink.GETADDR, wanted, _is_ipv6, MAX_ENTRIES):
            if (seen := rtnetlink.decode_address(message.body)) is not None:
                # On a point-to-point link, the connected prefix is that of the other end, `peer`.
                yield InterfaceAddress(
                    IPv6Network((seen.peer or seen.address, PREFIX_LENGTH), strict=False),
                    seen.prefix,
                    is_preferred=not seen.flags & (_IFA_F_DADFAILED | _IFA_F_DEPRECATED),
                    is_permanent=bool(seen.flags & _IFA_F_PERMANENT),
                    updated_at=seen.updated_at,
                )

    def _read_routes(self, protocol: int) -> Iterator[IPv6Network]:
        """Yield the on-link /64 routes of one protocol, from any table."""
        routes = dump_routes(
            socket.AF_INET6, MAX_ENTRIES, PREFIX_LENGTH, protocol=protocol, interface=self._index
        )
        for route in routes:
            if route.is_on_link:
                yield IPv6Network((route.destination, PREFIX_LENGTH))


def _is_ipv6(body: bytes) -> bool:
    return body[0] == socket.AF_INET6  # a kernel without IPv6 returns all other families


def solicit_routers(link: LanLink) -> None:
    """Ask the routers on an interface's LAN for their advertisements.  Raises OSError."""
    with socket.socket(
        socket.AF_INET6, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.IPPROTO_ICMPV6
    ) as sock:
        # Routers accept only the hop limit 255.  The 1 below is the option's length, in units of 8 bytes.
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
        message = _SOLICITATION.pack(_ROUTER_SOLICITATION, _SOURCE_LINK_ADDRESS, 1, link.mac)
        sock.sendto(message, (_ALL_ROUTERS, 0, 0, link.index))  # the kernel adds the checksum
