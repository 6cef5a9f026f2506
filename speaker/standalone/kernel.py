"""Makes this machine's kernel accept packets for VIPs, by netlink, for the speaker without Kubernetes.

kube-proxy does this for Services.  Without Kubernetes, the owner of a VIP puts the address on the loopback
interface.  The address has a lifetime of a few seconds, which the speaker extends every second.  So the
kernel removes it if the speaker is killed, is stopped or hangs.

The kernel must neither reply to ARP requests for the address nor use it in requests of its own, because it
would go on after the speaker has failed.  So `enable_strict_arp` sets two sysctls of the interface, as
kube-proxy does with `strictARP`.  IPv6 needs no such setting.

This module encodes netlink itself, because pyroute2 would take 12 MiB of memory.
"""

from __future__ import annotations

import errno
import socket
import struct
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path
from typing import Final, TypeAlias

from crier.net import netlink
from crier.net.netlink import encode_attribute

Address: TypeAlias = IPv4Address | IPv6Address

LIFETIME: Final = 3
"""Seconds after which the kernel removes an address that is not extended."""
LOOPBACK: Final = 1
"""Index of the interface `lo`, in every network namespace."""

# struct ifinfomsg and struct ifaddrmsg.
_LINK: Final = struct.Struct("=BxHiII")
_ADDRESS: Final = struct.Struct("=BBBBI")
_U32: Final = struct.Struct("=I")

# linux/rtnetlink.h, linux/if_addr.h, linux/if_link.h, linux/ip.h
_SETLINK, _NEWADDR, _DELADDR = 19, 20, 21
_REPLACE, _CREATE = 0x100, 0x400
_IFA_ADDRESS, _IFA_LOCAL, _IFA_CACHEINFO, _IFA_FLAGS = 1, 2, 6, 8
_IFA_F_NODAD: Final = 0x02
_SCOPE_HOST: Final = 254
_IFLA_AF_SPEC: Final = 26
_IFLA_INET_CONF: Final = 1
_ARP_SYSCTLS: Final = {"arp_announce": (18, 2), "arp_ignore": (19, 1)}
"""For each sysctl its number, and the value that keeps addresses of other interfaces out of ARP messages."""

# linux/inet_diag.h, linux/sock_diag.h
_DIAG_BY_FAMILY, _DIAG_DESTROY = 20, 21
_DIAG_REQUEST: Final = struct.Struct("=BBBxI48s")
"""struct inet_diag_req_v2: family, protocol, extensions, mask of TCP states, and the socket's identity."""
_DIAG_SOCKET: Final = struct.Struct("=BBxx48s")
"""The start of struct inet_diag_msg: family, state, and the socket's identity."""
_ALL_BUT_LISTENING: Final = 0xFFF & ~(1 << 10)
"""A mask with one bit for each TCP state.  TCP_LISTEN is 10."""


def add_to_loopback(address: Address) -> None:
    """Accept packets for this address for the next `LIFETIME` seconds.  Raises OSError if that fails."""
    # struct ifa_cacheinfo.  The preferred lifetime of 0 makes the address deprecated, so that it is never the
    # source address of a new connection.
    lifetime = struct.pack("=IIII", 0, LIFETIME, 0, 0)
    more = encode_attribute(_IFA_CACHEINFO, lifetime) + encode_attribute(_IFA_FLAGS, _U32.pack(_IFA_F_NODAD))
    netlink.change(_NEWADDR, _CREATE | _REPLACE, _on_loopback(address) + more)


def remove_from_loopback(address: Address) -> None:
    """Accept no more packets for this address.  Raises OSError if that fails."""
    try:
        netlink.change(_DELADDR, 0, _on_loopback(address))
    except OSError as problem:
        if problem.errno != errno.EADDRNOTAVAIL:  # otherwise its lifetime is over
            raise


def enable_strict_arp(interface: str) -> bool:
    """Let the kernel use only the interface's own addresses in ARP messages.

    Return False if this is set already.  Raises OSError if it cannot be set.
    """
    missing = {
        number: value for name, (number, value) in _ARP_SYSCTLS.items() if _read(name, interface) < value
    }
    if not missing:
        return False
    setting = b"".join(encode_attribute(number, _U32.pack(value)) for number, value in missing.items())
    # Nest the attributes, from the innermost to the outermost.
    for kind in (_IFLA_INET_CONF, socket.AF_INET, _IFLA_AF_SPEC):
        setting = encode_attribute(kind, setting)
    link = _LINK.pack(socket.AF_UNSPEC, 0, socket.if_nametoindex(interface), 0, 0)
    netlink.change(_SETLINK, 0, link + setting)
    return True


def close_connections(address: Address) -> int:
    """Reset all TCP connections of this machine that use the address.  Return their number.

    Otherwise the other ends would wait for data until a timeout.  Raises OSError if that fails.
    """
    wanted = {address.packed.ljust(16, b"\0"), _mapped(address)}

    def is_wanted(message: netlink.Message) -> bool:
        identity = _DIAG_SOCKET.unpack_from(message.body)[2]  # `struct inet_diag_sockid`
        # After the two ports come the source and the destination address, 16 bytes each.
        return identity[4:20] in wanted or identity[20:36] in wanted

    closed = 0
    with netlink.open_socket(netlink.SOCK_DIAG) as sock:
        for family in (socket.AF_INET, socket.AF_INET6):
            query = _DIAG_REQUEST.pack(family, socket.IPPROTO_TCP, 0, _ALL_BUT_LISTENING, bytes(48))
            connections = netlink.dump(sock, _DIAG_BY_FAMILY, query, is_wanted)  # a server may have very many
            if connections:
                add_to_loopback(address)  # the kernel sends the resets from it
            for message in connections:
                identity = _DIAG_SOCKET.unpack_from(message.body)[2]
                query = _DIAG_REQUEST.pack(family, socket.IPPROTO_TCP, 0, 0, identity)
                with suppress(OSError):  # it has just ended
                    netlink.confirm(sock, netlink.encode(_DIAG_DESTROY, netlink.ACK, query))
                    closed += 1
    return closed


def _mapped(address: Address) -> bytes:
    """Return the IPv6 form of an address, which servers that listen on `::` have for IPv4 clients."""
    return address.packed if address.version == 6 else b"\0" * 10 + b"\xff\xff" + address.packed


def _on_loopback(address: Address) -> bytes:
    family = socket.AF_INET if address.version == 4 else socket.AF_INET6
    head = _ADDRESS.pack(family, address.max_prefixlen, 0, _SCOPE_HOST, LOOPBACK)
    return head + b"".join(encode_attribute(kind, address.packed) for kind in (_IFA_LOCAL, _IFA_ADDRESS))


def _read(sysctl: str, interface: str) -> int:
    """Return the value in use, which is the greater one of the interface's and the general value."""
    files = (Path(f"/proc/sys/net/ipv4/conf/{scope}/{sysctl}") for scope in ("all", interface))
    return max(int(file.read_text(encoding="ascii")) for file in files)
