"""Reads one entry of the kernel's neighbor table, which has the results of ARP and NDP.

That waits for the kernel's RTNL lock, so do it in a thread.
"""

from __future__ import annotations

import socket
import struct
from contextlib import suppress
from typing import Final

from crier.net import netlink

_NEWNEIGH, _GETNEIGH = 28, 30  # rtnetlink(7)
_NDA_DST: Final = 1
_NUD_INCOMPLETE: Final = 1
_NDMSG: Final = struct.Struct("=B3xiH2x")
"""Family, interface index and state."""


def is_resolving(interface: str, address: bytes) -> bool:
    """Return whether the kernel has sent a request, and has no reply yet.  False before Linux 5.0."""
    family = socket.AF_INET if len(address) == 4 else socket.AF_INET6
    with suppress(OSError, netlink.BadNetlink), netlink.open_socket(netlink.ROUTING) as kernel:
        head = _NDMSG.pack(family, socket.if_nametoindex(interface), 0)
        kernel.send(netlink.encode(_GETNEIGH, 0, head + netlink.encode_attribute(_NDA_DST, address)))
        for message in netlink.messages(kernel.recv(netlink.MAX_DATAGRAM)):
            if message.kind == _NEWNEIGH:
                _, _, state = _NDMSG.unpack_from(message.body)
                return bool(state == _NUD_INCOMPLETE)
    return False
