"""Reads the IPv6 prefixes of this node's interfaces from the kernel, and sends router solicitations.

`feature.py` polls them for pools of IPv6 suffixes, whose VIPs follow the LAN's prefix.
"""

from __future__ import annotations

import socket
import struct
from collections import defaultdict
from dataclasses import dataclass, field
from ipaddress import IPv6Network
from typing import Final

from crier.kube.model.dynamic_pools import is_global, is_lan_prefix
from crier.net import netlink
from speaker.ipc.messages import LanLink

_RTM_GETADDR: Final = 22
_IFA_ADDRESS, _IFA_CACHEINFO = 1, 6
_IFA_F_DADFAILED, _IFA_F_DEPRECATED, _IFA_F_PERMANENT = 0x08, 0x20, 0x80
_IFADDRMSG: Final = struct.Struct("=BBBxI")
"""The family, the length of the prefix, the flags, and the interface's index."""
_UPDATED_AT: Final = struct.Struct("=12xI")
"""The field `tstamp` of struct ifa_cacheinfo, in hundredths of a second since boot."""
_ALL_ROUTERS: Final = "ff02::2"
_SOLICITATION: Final = struct.Struct("!B7xBB6s")
"""A router solicitation with the option "source link-layer address" (RFC 4861 section 4.1)."""
_ROUTER_SOLICITATION, _SOURCE_LINK_ADDRESS = 133, 1


@dataclass(slots=True)
class InterfacePrefixes:
    """The /64 prefixes in which one interface has an address that is not deprecated."""

    refreshed: dict[IPv6Network, float] = field(default_factory=dict)
    """The prefixes from router advertisements, and the last refresh of each, in seconds since boot."""
    static: set[IPv6Network] = field(default_factory=set)
    """The global prefixes of addresses without a lifetime."""


def read_prefixes() -> defaultdict[int, InterfacePrefixes]:
    """Return the prefixes of all interfaces, by index.  Raises OSError and BadNetlink."""
    with netlink.open_socket(netlink.ROUTING) as kernel:
        messages = netlink.dump(
            kernel, _RTM_GETADDR, _IFADDRMSG.pack(socket.AF_INET6, 0, 0, 0), _is_preferred
        )
    found = defaultdict[int, InterfacePrefixes](InterfacePrefixes)
    for message in messages:
        _, length, flags, index = _IFADDRMSG.unpack_from(message.body)
        attributes = dict(netlink.attributes(message.body, _IFADDRMSG.size))
        prefix = IPv6Network((attributes[_IFA_ADDRESS], length), strict=False)
        if not is_lan_prefix(prefix):
            continue
        if not flags & _IFA_F_PERMANENT:
            (updated_at,) = _UPDATED_AT.unpack(attributes[_IFA_CACHEINFO])
            refreshed = found[index].refreshed
            refreshed[prefix] = max(updated_at / 100, refreshed.get(prefix, 0.0))
        elif is_global(prefix):
            found[index].static.add(prefix)
    return found


def _is_preferred(message: netlink.Message) -> bool:
    """Return True for a usable address in a /64.  kube-proxy's IPVS mode adds thousands of /128."""
    family, length, flags, _ = _IFADDRMSG.unpack_from(message.body)
    return (family, length) == (socket.AF_INET6, 64) and not flags & (_IFA_F_DADFAILED | _IFA_F_DEPRECATED)


def solicit_routers(link: LanLink) -> None:
    """Ask the routers on an interface's LAN for their advertisements.  Raises OSError."""
    with socket.socket(
        socket.AF_INET6, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.IPPROTO_ICMPV6
    ) as sock:
        # Routers accept only the hop limit 255.  The 1 below is the option's length, in units of 8 bytes.
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
        message = _SOLICITATION.pack(_ROUTER_SOLICITATION, _SOURCE_LINK_ADDRESS, 1, link.mac)
        sock.sendto(message, (_ALL_ROUTERS, 0, 0, link.index))  # the kernel adds the checksum
