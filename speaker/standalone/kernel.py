"""Makes this machine's kernel accept packets for VIPs, by netlink, for the speaker without Kubernetes.

kube-proxy does this for Services.  Without Kubernetes, the owner of a VIP puts the address on the loopback
interface.  The address has a lifetime of a few seconds, which the speaker extends every second.  So the
kernel removes it if the speaker is killed, is stopped or hangs.

Another program, such as keepalived, may have the same address on this machine.  That address and its
connections are left alone.

The kernel must neither reply to ARP requests for a VIP nor use it in requests of its own, on any interface,
because it would go on after the speaker has failed.  `silence_arp` sets two sysctls for that.  IPv6 needs no
such setting.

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

from crier.net import netlink, rtnetlink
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
_IFA_F_NODAD, _IFA_F_DEPRECATED, _IFA_F_PERMANENT = 0x02, 0x20, 0x80
_SCOPE_HOST: Final = 254
_ARP_ANNOUNCE, _ARP_IGNORE = 18, 19

_SYSCTLS: Final = Path("/proc/sys/net/ipv4/conf")
_ANNOUNCE_OWN_ADDRESS: Final = 2
"""The `arp_announce` with which the sender of a request is always an address of the interface."""
_IGNORE_HOST_SCOPE: Final = 3
"""The `arp_ignore` that hides only addresses with the scope `host`, as the VIPs have.  All other values but 0
hide more."""

# linux/inet_diag.h, linux/sock_diag.h
_DIAG_BY_FAMILY, _DIAG_DESTROY = 20, 21
_DIAG_REQUEST: Final = struct.Struct("=BBBxI48s")
"""struct inet_diag_req_v2: family, protocol, extensions, mask of TCP states, and the socket's identity."""
_DIAG_SOCKET: Final = struct.Struct("=BBxx48s")
"""The start of struct inet_diag_msg: family, state, and the socket's identity."""
_ALL_BUT_LISTENING: Final = 0xFFF & ~(1 << 10)
"""A mask with one bit for each TCP state.  TCP_LISTEN is 10."""


def check_permission() -> None:
    """Raise OSError without the capability NET_ADMIN.  The request changes nothing."""
    netlink.change(_SETLINK, 0, _LINK.pack(socket.AF_UNSPEC, 0, LOOPBACK, 0, 0))


def is_on_loopback(address: Address) -> bool:
    """Return whether a speaker has put the address on `lo`.  Raises OSError."""
    return any(map(_is_of_speaker, _find(address, LOOPBACK)))


def _find(address: Address, interface: int = 0) -> list[rtnetlink.AddressSeen]:
    """Return the kernel's entries of an address on the interface with this index; 0 means on all."""
    query = rtnetlink.encode_address_filter(_family(address), interface)
    messages = netlink.read_table(
        netlink.ROUTING, rtnetlink.GETADDR, query, lambda body: address.packed in body
    )
    entries = (rtnetlink.decode_address(message.body) for message in messages)
    return [entry for entry in entries if entry is not None and entry.address == address.packed]


def _is_of_speaker(entry: rtnetlink.AddressSeen) -> bool:
    """Return whether an address is on `lo`, deprecated, and has a lifetime, like a VIP."""
    flags = entry.flags & (_IFA_F_DEPRECATED | _IFA_F_PERMANENT)
    return entry.index == LOOPBACK and flags == _IFA_F_DEPRECATED


def add_to_loopback(address: Address) -> None:
    """Accept packets for this address for the next `LIFETIME` seconds.  Raises OSError if that fails."""
    if not all(map(_is_of_speaker, _find(address, LOOPBACK))):
        return  # the kernel accepts them already, and the lifetime would end another program's address
    # struct ifa_cacheinfo.  The preferred lifetime of 0 makes the address deprecated, so that it is never the
    # source address of a new connection.
    lifetime = struct.pack("=IIII", 0, LIFETIME, 0, 0)
    more = encode_attribute(_IFA_CACHEINFO, lifetime) + encode_attribute(_IFA_FLAGS, _U32.pack(_IFA_F_NODAD))
    netlink.change(_NEWADDR, _CREATE | _REPLACE, _on_loopback(address) + more)


def remove_from_loopback(address: Address) -> None:
    """Undo `add_to_loopback`.  Raises OSError if that fails."""
    try:
        if is_on_loopback(address):
            netlink.change(_DELADDR, 0, _on_loopback(address))
    except OSError as problem:
        if problem.errno != errno.EADDRNOTAVAIL:  # otherwise its lifetime is over
            raise


def silence_arp() -> list[str]:
    """Keep the VIPs out of the kernel's ARP messages on all interfaces.  Return those that were changed."""
    changed = []
    general = _read_arp_sysctls("all")
    for interface in sorted({entry.name for entry in _SYSCTLS.iterdir()} - {"all", "default", "lo"}):
        with suppress(OSError):  # it has just been deleted
            if changes := _choose_arp_sysctls(general, _read_arp_sysctls(interface)):
                netlink.write_ipv4_sysctls(interface, changes)
                changed.append(interface)
    return changed


def _choose_arp_sysctls(general: dict[int, int], own: dict[int, int]) -> dict[int, int]:
    """Return the sysctls to change on an interface.  The kernel uses the greater of the two values."""
    changes = {}
    if max(general[_ARP_ANNOUNCE], own[_ARP_ANNOUNCE]) < _ANNOUNCE_OWN_ADDRESS:
        changes[_ARP_ANNOUNCE] = _ANNOUNCE_OWN_ADDRESS
    # kube-proxy's `strictARP` may set the general value to 1 later.  A 3 would override that.
    wanted = 0 if general[_ARP_IGNORE] else _IGNORE_HOST_SCOPE
    if own[_ARP_IGNORE] in (0, _IGNORE_HOST_SCOPE) and own[_ARP_IGNORE] != wanted:
        changes[_ARP_IGNORE] = wanted
    return changes


def _read_arp_sysctls(interface: str) -> dict[int, int]:
    names = {_ARP_ANNOUNCE: "arp_announce", _ARP_IGNORE: "arp_ignore"}
    return {number: int((_SYSCTLS / interface / name).read_bytes()) for number, name in names.items()}


def close_connections(address: Address) -> int:
    """Reset the TCP connections that end at this address on this machine.  Return their number.

    Otherwise the other ends would wait for data until a timeout.  Raises OSError if that fails.
    """
    if not all(map(_is_of_speaker, _find(address))):
        return 0  # another program keeps the address here, so they go on working
    wanted = {(_family(address), address.packed.ljust(16, b"\0")), (socket.AF_INET6, _mapped(address))}

    def is_wanted(message: netlink.Message) -> bool:
        family, _, identity = _DIAG_SOCKET.unpack_from(message.body)
        # In `struct inet_diag_sockid`, the local address follows the two ports.  The remote address does not
        # count: this machine's programs may be clients of the VIP's new owner.
        return (family, identity[4:20]) in wanted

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


def _family(address: Address) -> int:
    return socket.AF_INET if address.version == 4 else socket.AF_INET6


def _on_loopback(address: Address) -> bytes:
    head = _ADDRESS.pack(_family(address), address.max_prefixlen, 0, _SCOPE_HOST, LOOPBACK)
    return head + b"".join(encode_attribute(kind, address.packed) for kind in (_IFA_LOCAL, _IFA_ADDRESS))
