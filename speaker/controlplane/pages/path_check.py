"""Finds out which packets arrive between this node and another one, for `crier doctor`.

One connection shows only that a reply is missing.  These checks show the direction in which packets are
lost, and whether only large ones are.
"""

from __future__ import annotations

import errno
import socket
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

import trio

from crier.net import kernel_tables
from crier.net.tcp_check import find_connect_error

TIMEOUT: Final = 0.4
"""Longest time in seconds to wait for the reply to one datagram."""
ATTEMPTS: Final = 2
"""Number of large datagrams that must be lost, because single packets get lost in every network."""
CONNECT_TIMEOUT: Final = 1.0
CLOSED_PORT: Final = 33434
"""UDP port that no program uses.  It is the first one of traceroute, which relies on the same ICMP error."""
SMALL_SIZE: Final = 64
MAX_DATA: Final = 65507
"""The largest payload of a UDP datagram."""

# Socket options from ip(7) and ipv6(7).
_IP_MTU_DISCOVER, _IP_MTU, _IPV6_MTU_DISCOVER, _IPV6_MTU = 10, 14, 23, 24
_PROBE: Final = 3
"""Send datagrams of any size that the interface accepts, and let no router split them (IP_PMTUDISC_PROBE)."""


async def replies_to_tcp(address: str, port: int) -> bool:
    """Return whether a node accepts or refuses a TCP connection.  Both show that packets arrive.

    `find_connect_error` returns the error, or None after a success.
    """
    return isinstance(await find_connect_error(address, port, CONNECT_TIMEOUT), ConnectionRefusedError | None)


async def find_lost_packet_size(address: str) -> int:
    """Return the size in bytes of the largest packet that this node sends, if such packets get lost.

    Return 0 if they arrive.  A node replies to each datagram to a closed port with an ICMP error.  Return 0
    also if it replies to none.
    """
    version = ip_address(address).version
    family = socket.AF_INET6 if version == 6 else socket.AF_INET
    # The IP header and the UDP header, in bytes.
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
        if not await _gets_icmp_reply(sock, SMALL_SIZE):
            return 0
        for _ in range(ATTEMPTS):
            if await _gets_icmp_reply(sock, size - headers):
                return 0
        # If the small ones are lost now, too, the node has only stopped replying.
        return size if await _gets_icmp_reply(sock, SMALL_SIZE) else 0
    return 0


async def _gets_icmp_reply(sock: trio.socket.SocketType, size: int) -> bool:
    """Send a datagram of `size` bytes, and return whether an ICMP error arrives."""
    with trio.move_on_after(TIMEOUT):
        try:
            await sock.send(bytes(size))
            await sock.recv(1)
        except OSError as problem:
            # The ICMP error arrives as an error of the socket.  EMSGSIZE only says that the packet was too
            # large.
            return problem.errno != errno.EMSGSIZE
        return True
    return False


def list_half_open_clients(port: int) -> frozenset[str]:
    """Return the hosts that try to connect to a TCP port of this node, but do not receive its SYN-ACKs."""
    with suppress(OSError):
        return frozenset(map(str, kernel_tables.list_half_open(port)))
    return frozenset()


def neighbours() -> dict[str, str]:
    """Return the MAC addresses that the kernel knows of hosts on this node's networks, by IP address."""
    with suppress(OSError):
        return kernel_tables.list_neighbours()
    return {}


class SharedNeighbours:
    """Reads the kernel's neighbor table in a thread.  That is slow, so concurrent callers share a reading."""

    def __init__(self) -> None:
        self._lock = trio.Lock()
        self._readings = 0
        self.macs: dict[str, str] = {}
        """The result of the last reading."""

    async def read(self) -> dict[str, str]:
        """Return a reading that has begun after this call."""
        before = self._readings
        async with self._lock:
            # Otherwise another caller has begun and finished a reading while this one waited for the lock.
            if self._readings == before:
                self._readings += 1
                self.macs = await trio.to_thread.run_sync(neighbours, abandon_on_cancel=True)
        return self.macs
