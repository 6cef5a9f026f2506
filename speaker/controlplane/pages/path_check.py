"""Finds out which packets arrive between this node and another one, for `crier doctor`.

One connection shows only that an answer is missing.  These checks show the direction in which packets are
lost, and whether only large ones are.
"""

from __future__ import annotations

import errno
import socket
import struct
from contextlib import suppress
from ipaddress import IPv6Address, ip_address
from pathlib import Path
from typing import Final

import trio

from crier.net.netlink import BadNetlink, attributes, dump
from crier.net.tcp_check import connect
from speaker.controlplane.pages.kernel_routes import read_table

TIMEOUT: Final = 0.4
"""Longest time in seconds to wait for the answer to one datagram."""
ATTEMPTS: Final = 2
"""Number of large datagrams that must be lost, because single packets get lost in every network."""
CONNECT_TIMEOUT: Final = 1.0
CLOSED_PORT: Final = 33434
"""UDP port that no program uses.  It is the first one of traceroute, which relies on the same answer."""
SMALL: Final = 64
MAX_DATA: Final = 65507
MAX_LINES: Final = 65536

_IP_MTU_DISCOVER, _IP_MTU, _IPV6_MTU_DISCOVER, _IPV6_MTU = 10, 14, 23, 24
_PROBE: Final = 3
"""Send datagrams of any size that the interface accepts, and let no router split them (IP_PMTUDISC_PROBE)."""
_SYN_RECEIVED: Final = "03"
_GETNEIGH, _NEWNEIGH = 30, 28
_NEIGHBOUR: Final = struct.Struct("=BxxxiHBB")  # family, interface, state, flags, type
_KNOWN: Final = 0x02 | 0x04 | 0x08 | 0x10 | 0x80
"""States of a neighbour with a hardware address: all but INCOMPLETE, FAILED and NOARP."""
_NDA_DST, _NDA_LLADDR = 1, 2
_PROC_NET: Final = Path("/proc/self/net")


async def answers_at_all(address: str, port: int) -> bool:
    """Return whether a node accepts or refuses a TCP connection.  Both show that packets arrive."""
    return isinstance(await connect(address, port, CONNECT_TIMEOUT), ConnectionRefusedError | None)


async def find_lost_size(address: str) -> int:
    """Return the size in octets of the largest packet that this node sends, if such packets get lost.

    Return 0 if they arrive.  A node answers each datagram to a closed port with an ICMP error.  Return 0 also
    if it answers none.
    """
    version = ip_address(address).version
    family = socket.AF_INET6 if version == 6 else socket.AF_INET
    headers = 48 if version == 6 else 28
    with suppress(OSError), trio.socket.socket(family, socket.SOCK_DGRAM) as sock:
        level, discover, mtu = (
            (socket.IPPROTO_IPV6, _IPV6_MTU_DISCOVER, _IPV6_MTU)
            if version == 6
            else (socket.IPPROTO_IP, _IP_MTU_DISCOVER, _IP_MTU)
        )
        sock.setsockopt(level, discover, _PROBE)
        await sock.connect((address, CLOSED_PORT))
        size = min(sock.getsockopt(level, mtu), MAX_DATA + headers)
        if not await _is_answered(sock, SMALL):
            return 0
        for _ in range(ATTEMPTS):
            if await _is_answered(sock, size - headers):
                return 0
        # If the small ones are lost now, too, the node has only stopped to answer.
        return size if await _is_answered(sock, SMALL) else 0
    return 0


async def _is_answered(sock: trio.socket.SocketType, size: int) -> bool:
    """Send a datagram of `size` octets, and return whether an ICMP error arrives."""
    with trio.move_on_after(TIMEOUT):
        try:
            await sock.send(bytes(size))
            await sock.recv(1)
        except OSError as problem:
            return problem.errno != errno.EMSGSIZE
        return True
    return False


def half_open(port: int, proc_net: Path = _PROC_NET) -> frozenset[str]:
    """Return the hosts that try to connect to a TCP port of this node, but do not receive its answers."""
    found: set[str] = set()
    for name in ("tcp", "tcp6"):
        for fields in read_table(proc_net / name, MAX_LINES):
            with suppress(ValueError, IndexError):
                local, remote, state = fields[1:4]
                if state == _SYN_RECEIVED and int(local.rpartition(":")[2], 16) == port:
                    found.add(_decode(remote.rpartition(":")[0]))
    return frozenset(found)


def _decode(text: str) -> str:
    """Decode an address in /proc/net/tcp: 32-bit words in the byte order of this machine."""
    words = [int(text[start : start + 8], 16) for start in range(0, len(text), 8)]
    address = ip_address(struct.pack(f"={len(words)}I", *words))
    mapped = address.ipv4_mapped if isinstance(address, IPv6Address) else None
    return str(mapped or address)


def neighbours() -> dict[str, str]:
    """Return the MAC addresses that the kernel knows of hosts on this node's networks, by IP address."""
    found: dict[str, str] = {}
    with (
        suppress(OSError, BadNetlink, struct.error, ValueError),
        socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE) as sock,
    ):
        for message in dump(sock, _GETNEIGH, _NEIGHBOUR.pack(socket.AF_UNSPEC, 0, 0, 0, 0)):
            if message.kind == _NEWNEIGH:
                state = _NEIGHBOUR.unpack_from(message.body)[2]
                parts = dict(attributes(message.body, _NEIGHBOUR.size))
                if state & _KNOWN and _NDA_DST in parts:
                    found[str(ip_address(parts[_NDA_DST]))] = parts.get(_NDA_LLADDR, b"").hex(":")
    return found
