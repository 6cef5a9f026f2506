"""Reads the kernel's neighbor table, which has the results of ARP and NDP.

That waits for the kernel's RTNL lock, so do it in a thread.
"""

from __future__ import annotations

import socket
import struct
from contextlib import suppress
from typing import Final, NamedTuple

from crier.net import netlink

INCOMPLETE, FAILED, NOARP = 0x01, 0x20, 0x40
"""States of an entry (NUD_...)."""
CONFIRMED: Final = 0x02 | NOARP | 0x80  # REACHABLE, NOARP and PERMANENT
UNCONFIRMED: Final = 0x04 | 0x08 | 0x10  # STALE, DELAY and PROBE
_NEWNEIGH, _GETNEIGH = 28, 30  # rtnetlink(7)
_NDA_DST, _NDA_LLADDR, _NDA_IFINDEX = 1, 2, 8
_NDMSG: Final = struct.Struct("=B3xiH2x")
"""Family, interface index and state."""


class Neighbor(NamedTuple):
    """What the kernel knows about an address on a LAN."""

    address: bytes
    mac: bytes
    state: int


def _decode(body: bytes) -> Neighbor:
    attributes = dict(netlink.attributes(body, _NDMSG.size))
    return Neighbor(attributes[_NDA_DST], attributes.get(_NDA_LLADDR, b""), _NDMSG.unpack_from(body)[2])


def dump_neighbors(
    family: int, interface: int = 0, address: bytes = b"", most: int | None = None
) -> list[Neighbor]:
    """Return at most `most` entries, of all interfaces and addresses by default.  Raises OSError."""
    wanted = _NDMSG.pack(family, 0, 0) + netlink.encode_attribute(_NDA_IFINDEX, struct.pack("=I", interface))
    # A kernel without IPv6 returns all other families.
    messages = netlink.read_table(
        netlink.ROUTING, _GETNEIGH, wanted, lambda body: body[0] == family and address in body, most
    )
    return [each for message in messages if (each := _decode(message.body)).address.startswith(address)]


def is_resolving(interface: str, address: bytes) -> bool:
    """Return whether the kernel has sent a request, and has no reply yet.  False before Linux 5.0."""
    family = socket.AF_INET if len(address) == 4 else socket.AF_INET6
    with suppress(OSError, netlink.BadNetlink), netlink.open_socket(netlink.ROUTING) as kernel:
        head = _NDMSG.pack(family, socket.if_nametoindex(interface), 0)
        kernel.send(netlink.encode(_GETNEIGH, 0, head + netlink.encode_attribute(_NDA_DST, address)))
        for message in netlink.messages(kernel.recv(netlink.MAX_DATAGRAM)):
            if message.kind == _NEWNEIGH:
                return _decode(message.body).state == INCOMPLETE
    return False
