"""Reads this host's addresses from the kernel (rtnetlink(7)) and chooses next hops from them.

A session over IPv4 can also announce IPv6 routes.  Their next hop is an IPv6 address of the same interface
(RFC 4760 §3, RFC 2545 §3).  The same applies to IPv4 routes over IPv6.
"""

from __future__ import annotations

import ipaddress
import socket
import struct
import sys
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import Final, TypeAlias

from bgp_lite.host import netlink
from bgp_lite.prefix import Family

Ip: TypeAlias = ipaddress.IPv4Address | ipaddress.IPv6Address

_RTM_NEWADDR, _RTM_GETADDR = 20, 22
ADDRESS_SIZES: Final = {2: 4, 10: 16}
"""Length of an address in bytes, for Linux's AF_INET and AF_INET6."""
_IFA_ADDRESS, _IFA_LOCAL, _IFA_CACHEINFO, _IFA_FLAGS = 1, 2, 6, 8
_TSTAMP: Final = slice(12, 16)
"""The field of `struct ifa_cacheinfo` with the time of the last update, in hundredths of a second."""
_TEMPORARY, _DAD_FAILED, _DEPRECATED, _TENTATIVE, _PERMANENT = 0x01, 0x08, 0x20, 0x40, 0x80
_UNUSABLE: Final = _TEMPORARY | _DEPRECATED | _TENTATIVE
"""Flags of poor next hops.  Privacy addresses expire before the routes (RFC 8981).  The kernel does not use
an address until duplicate address detection has finished.  For IPv4, `_TEMPORARY` means only "secondary
address", which works as a next hop."""
IFADDRMSG: Final = struct.Struct("=BBBBI")  # family, prefix length, flags, scope, interface index
_GLOBAL_SCOPE: Final = 0


@dataclass(frozen=True, slots=True)
class AddressSeen:
    """An IPv4 or IPv6 address of an interface."""

    index: int
    address: bytes
    flags: int
    """Flags of the address (IFA_F_...)."""
    prefix: int = 0
    """Length of the subnet's prefix in bits."""
    peer: bytes = field(default=b"", compare=False)
    """On a point-to-point link, the address of the other end, whose subnet is connected; otherwise b""."""
    updated_at: float = field(default=0.0, compare=False)
    """When its lifetime was last set, in seconds since boot.  A renewed address still compares equal."""
    scope: int = field(default=_GLOBAL_SCOPE, compare=False)

    @property
    def ip(self) -> Ip:
        return ipaddress.ip_address(self.address)

    @property
    def universal(self) -> bool:
        """True if the address has global scope.  False for link-local and loopback addresses."""
        return self.scope == _GLOBAL_SCOPE

    @property
    def preferred(self) -> bool:
        """False if the address is temporary or deprecated, or duplicate address detection still runs."""
        return not self.flags & _UNUSABLE


def addresses() -> list[AddressSeen]:
    """Return all addresses of this network namespace, in the kernel's order.  Raises OSError."""
    with socket.socket(
        socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, socket.NETLINK_ROUTE
    ) as sock:
        sock.settimeout(1.0)
        body = IFADDRMSG.pack(socket.AF_UNSPEC, 0, 0, 0, 0)
        response = netlink.dump(sock, _RTM_GETADDR, body)
    listed = (decode_address(message.body) for message in response if message.kind == _RTM_NEWADDR)
    # With `_DAD_FAILED`, another host has the address.
    return [address for address in listed if address is not None and not address.flags & _DAD_FAILED]


def source_address(destination: str, port: int = 9, device: str = "") -> str:
    """Return the address from which the kernel would send packets to `destination`.  Sends no packet.

    `device`: interface or VRF device; "" for all.  Raises OSError if there is no route.
    """
    family = socket.AF_INET6 if ":" in destination else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        if device:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, device.encode() + b"\0")
        probe.connect((destination, port))
        return str(probe.getsockname()[0])


def next_hops(
    local: Ip, known: list[AddressSeen], present: Mapping[Family, bytes] = MappingProxyType({})
) -> dict[Family, bytes]:
    """Return the next hop of each address family for a session whose local address is `local`.

    For the session's own family this is `local`, for the other one an address of the same interface.
    `present` has the next hops in use.  Each of them stays as long as there is no better one.
    """
    version = local.version
    hops = {_family(local): local.packed}
    interfaces = interfaces_with(local, known)
    other_family = [
        address
        for address in known
        if address.index in interfaces and address.ip.version != version and address.universal
    ]
    used = set(present.values())
    # The best first: a preferred address, then one that is in use as a next hop, then a permanent one.
    other_family.sort(
        key=lambda each: (not each.preferred, each.address not in used, not each.flags & _PERMANENT)
    )
    if other_family:
        best = other_family[0]
        # Do not begin to use an IPv6 address that is tentative or expires soon: traffic to it would be lost.
        if best.preferred or best.ip.version == 4 or best.ip.packed in used:
            hops[_family(best.ip)] = best.ip.packed
    return hops


def interfaces_with(address: Ip, known: Iterable[AddressSeen]) -> set[int]:
    """Return the indexes of the interfaces that have this address."""
    return {owner.index for owner in known if owner.ip == address}


def on_link(address: Ip, known: Iterable[AddressSeen]) -> bool:
    """Return True if the address is on one of this host's networks.  `known` has this host's addresses."""
    return any(
        address in ipaddress.ip_network((own.ip, own.prefix), strict=False)
        for own in known
        if own.ip.version == address.version
    )


def _family(ip: Ip) -> Family:
    return Family.IPV4 if ip.version == 4 else Family.IPV6


def interface_index(payload: bytes) -> int:
    """Return the index of the interface to which a message about an address belongs; 0 if it is invalid."""
    return int(IFADDRMSG.unpack_from(payload)[4]) if len(payload) >= IFADDRMSG.size else 0


def decode_address(body: bytes) -> AddressSeen | None:
    """Decode a message about an address; None if it is neither IPv4 nor IPv6.  Raises BadNetlink."""
    family, prefix, flags, scope, index = IFADDRMSG.unpack_from(body)
    if family not in ADDRESS_SIZES:
        return None
    values = dict(netlink.attributes(body, IFADDRMSG.size))
    # On a point-to-point link IFA_ADDRESS is the other end, and IFA_LOCAL the node's own address.
    address = values.get(_IFA_LOCAL) or values.get(_IFA_ADDRESS, b"")
    peer = values.get(_IFA_ADDRESS, address)
    if not len(address) == len(peer) == ADDRESS_SIZES[family] or prefix > 8 * len(address):
        raise netlink.BadNetlink(f"an address of {len(address)} bytes with {prefix} bits in family {family}")
    # The header has only the lowest 8 flags, and this attribute all 32.
    if all_flags := values.get(_IFA_FLAGS):
        (flags,) = struct.unpack("=I", all_flags)
    updated_at = int.from_bytes(values.get(_IFA_CACHEINFO, b"")[_TSTAMP], sys.byteorder) / 100
    return AddressSeen(index, address, flags, prefix, b"" if peer == address else peer, updated_at, scope)
