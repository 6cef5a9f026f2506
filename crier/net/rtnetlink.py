"""Encodes requests and decodes messages of rtnetlink(7) about interfaces, addresses and routes.  No I/O.

Crier follows the node's interfaces with it: it dumps them once, and then reads the kernel's notifications.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final, TypeAlias

from msgspec import Struct

from bgp_lite.host.netlink import (
    DONE,
    DUMP,
    ERROR,
    INTERRUPTED,
    BadNetlink,
    attributes,
    encode,
    encode_attribute,
    messages,
)

RTMGRP_LINK: Final = 0x1
RTMGRP_IPV4_IFADDR: Final = 0x10
RTMGRP_IPV4_ROUTE: Final = 0x40
RTMGRP_IPV6_IFADDR: Final = 0x100
RTMGRP_IPV6_ROUTE: Final = 0x400

_NEWLINK, _DELLINK, _GETLINK = 16, 17, 18
_NEWADDR, _DELADDR, _GETADDR = 20, 21, 22
NEWROUTE, DELROUTE, GETROUTE = 24, 25, 26

_AF_UNSPEC: Final = 0
_ADDRESS_SIZES: Final = {2: 4, 10: 16}
"""Length of an address in bytes, for AF_INET and AF_INET6."""
_IFLA_ADDRESS, _IFLA_IFNAME, _IFLA_MTU, _IFLA_LINK, _IFLA_MASTER = 1, 3, 4, 5, 10
_IFLA_LINKINFO, _IFLA_EXT_MASK, _IFLA_LINK_NETNSID = 18, 29, 37
_IFLA_INFO_KIND, _IFLA_INFO_DATA = 1, 2
_IFLA_VXLAN_LINK: Final = 3
_SKIP_STATS: Final = 1 << 3
"""RTEXT_FILTER_SKIP_STATS."""
_IFA_ADDRESS, _IFA_LOCAL, _IFA_FLAGS = 1, 2, 8

# family, hardware type, index, flags, change
_LINK: Final = struct.Struct("=BxHiII")
# family, prefix length, flags, scope, index
_ADDRESS: Final = struct.Struct("=BBBBI")
_U32: Final = struct.Struct("=I")


class LinkSeen(Struct, frozen=True):
    """An interface exists, is new, or has changed (RTM_NEWLINK)."""

    index: int
    name: str
    hardware: int
    """Type of the hardware (ARPHRD_...)."""
    flags: int
    """Flags of the interface (IFF_...)."""
    mac: bytes
    master: int
    """Index of the bridge, bond or VRF that the interface belongs to; 0 if there is none."""
    kind: str = ""
    """`dummy`, `bridge` and so on; empty for hardware."""
    lower: int = 0
    """Index of the interface below a VLAN or a VXLAN, or of the peer of a veth; 0 if there is none in this
    network namespace."""
    partial: bool = False
    """True if the message has only some attributes, as after a Wi-Fi scan.  The missing ones have not
    changed.
    """


class LinkGone(Struct, frozen=True):
    """An interface was deleted (RTM_DELLINK)."""

    index: int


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


class AddressGone(Struct, frozen=True):
    """An interface has lost an address.  It may still have the same one with another netmask or other end."""

    index: int
    address: bytes
    prefix: int = 0
    peer: bytes = b""


class RouteChanged(Struct, frozen=True):
    """A route was added or removed.  The kernel removes many IPv4 routes without a message."""


class DumpDone(Struct, frozen=True):
    """The message that ends a dump."""

    sequence: int
    intact: bool
    """False if the kernel refused the request, or if this message says that the dump was interrupted."""


class DumpInterrupted(Struct, frozen=True):
    """An interface or address changed during a dump.  Then the request must be repeated."""

    sequence: int


NetlinkMessage: TypeAlias = (
    LinkSeen | LinkGone | AddressSeen | AddressGone | RouteChanged | DumpDone | DumpInterrupted
)


def encode_link_dump(sequence: int) -> bytes:
    """Return the request for all interfaces, without their statistics."""
    mask = encode_attribute(_IFLA_EXT_MASK, _U32.pack(_SKIP_STATS))
    return encode(_GETLINK, DUMP, _LINK.pack(_AF_UNSPEC, 0, 0, 0, 0) + mask, sequence)


def encode_address_dump(sequence: int) -> bytes:
    """Return the request for all IP addresses."""
    return encode(_GETADDR, DUMP, _ADDRESS.pack(_AF_UNSPEC, 0, 0, 0, 0), sequence)


def decode(datagram: bytes) -> list[NetlinkMessage]:
    """Decode the messages of one datagram.  Ignore messages of other types.

    Raises BadNetlink if a message is invalid, and no other exception.
    """
    try:
        return [message for message in _decode(datagram) if message is not None]
    except (struct.error, IndexError) as problem:
        raise BadNetlink(str(problem)) from None


def _decode(datagram: bytes) -> Iterator[NetlinkMessage | None]:
    for kind, flags, sequence, body in messages(datagram):
        if flags & INTERRUPTED and kind != DONE:
            yield DumpInterrupted(sequence)
        if kind in (DONE, ERROR):
            # an error ends a dump as well; its body starts with a negative errno, or 0 for an acknowledgement
            yield DumpDone(sequence, kind == DONE and not flags & INTERRUPTED)
        elif kind in (_NEWLINK, _DELLINK):
            yield _link(kind, body)
        elif kind in (_NEWADDR, _DELADDR):
            yield _address(kind, body)
        elif kind in (NEWROUTE, DELROUTE):
            yield RouteChanged()


def _link(kind: int, body: bytes) -> NetlinkMessage | None:
    family, hardware, index, flags, _change = _LINK.unpack_from(body)
    if family != _AF_UNSPEC:
        return None  # bridges report their ports with the same message types
    if kind == _DELLINK:
        return LinkGone(index)
    values = dict(attributes(body, _LINK.size))
    master, lower = values.get(_IFLA_MASTER, b""), values.get(_IFLA_LINK, b"")
    info = dict(attributes(values.get(_IFLA_LINKINFO, b"")))
    link_kind = info.get(_IFLA_INFO_KIND, b"").rstrip(b"\0").decode("ascii", "replace")
    if link_kind == "vxlan":
        lower = dict(attributes(info.get(_IFLA_INFO_DATA, b""))).get(_IFLA_VXLAN_LINK, b"")
    return LinkSeen(
        index=index,
        name=values.get(_IFLA_IFNAME, b"").rstrip(b"\0").decode("utf-8", "surrogateescape"),
        hardware=hardware,
        flags=flags,
        mac=values.get(_IFLA_ADDRESS, b""),
        master=_U32.unpack(master)[0] if master else 0,
        kind=link_kind,
        lower=_U32.unpack(lower)[0] if lower and _IFLA_LINK_NETNSID not in values else 0,
        partial=_IFLA_MTU not in values,  # a complete message always has it
    )


def _address(kind: int, body: bytes) -> NetlinkMessage | None:
    family, prefix, flags, _scope, index = _ADDRESS.unpack_from(body)
    if family not in _ADDRESS_SIZES:
        return None
    values = dict(attributes(body, _ADDRESS.size))
    # On a point-to-point link IFA_ADDRESS is the other end, and IFA_LOCAL the node's own address.
    address = values.get(_IFA_LOCAL) or values.get(_IFA_ADDRESS, b"")
    peer = values.get(_IFA_ADDRESS, address)
    if not len(address) == len(peer) == _ADDRESS_SIZES[family] or prefix > 8 * len(address):
        raise BadNetlink(f"an address of {len(address)} bytes with {prefix} bits in family {family}")
    peer = peer if peer != address else b""
    if kind == _DELADDR:
        return AddressGone(index, address, prefix, peer)
    # The header has only the lowest 8 flags, and this attribute all 32.
    wide = values.get(_IFA_FLAGS)
    return AddressSeen(index, address, _U32.unpack(wide)[0] if wide else flags, prefix, peer)
