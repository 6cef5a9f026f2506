"""Tests whether a TCP port is open, or whether a host is up at all.

A *half-open* connection ends after the SYN-ACK, so the server's program never sees it.  Use no other on a
Service, unless the user asks for it: many servers ban an address that connects and does not log in.

The server can still see an empty connection if the sender lacks `CAP_NET_ADMIN`, its kernel demands that for
a filter on a TCP socket, and the process stalls for 0.2 s.
"""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

import trio

from crier.net import bpf
from crier.net.packets import SYN

LOOPBACK_ADDRESSES: Final = ("127.0.0.1", "::1")
"""Where the programs of a node have their health ports.  K3s with IPv6 has only the latter."""
_SO_MEMINFO: Final = 55
_MEMINFO_DROPS: Final = struct.Struct("32xI")
"""SK_MEMINFO_DROPS, the ninth counter of that option (linux/sock_diag.h)."""
_DROP_SYN_ACKS: Final = bpf.assemble(
    [(bpf.LOAD_BYTE, 13, None, None), (bpf.HAS_BIT, SYN, "drop", "take")], {}
)
"""A filter for a TCP socket.  It sees the TCP header, in which byte 13 has the flags."""
_SYN_SENT: Final = 2
_FIN_UNACKNOWLEDGED: Final = (4, 11)
"""The states FIN_WAIT1 and CLOSING (net/tcp_states.h)."""
_POLL_INTERVAL: Final = 0.02
_SHORTEST_POLL, _LONGEST_POLL = 0.001, 0.1
_START_INTERVAL: Final = 0.002
"""Seconds between the starts of two tests."""


async def run_paced[T](test: Callable[[T], Awaitable[None]], targets: Iterable[T]) -> None:
    """Run a test for each target concurrently, but start them one by one.

    Many ports can lead to one server, whose listen backlog a burst of connections would overflow.
    """
    began = trio.current_time()
    async with trio.open_nursery() as nursery:
        for number, target in enumerate(targets):
            await trio.sleep_until(began + number * _START_INTERVAL)
            nursery.start_soon(test, target)


def find_family(address: str) -> int:
    return trio.socket.AF_INET6 if ":" in address else trio.socket.AF_INET


def _count_drops(sock: socket.socket) -> int:
    return int(_MEMINFO_DROPS.unpack(sock.getsockopt(socket.SOL_SOCKET, _SO_MEMINFO, _MEMINFO_DROPS.size))[0])


def _detect_linux_tcp() -> bool:
    """Read a socket option of Linux.  An imitation, such as WSL 1, may let us set one, and ignore it."""
    if hasattr(socket, "TCP_DEFER_ACCEPT"):
        with suppress(OSError, struct.error), socket.socket() as sock:
            return _count_drops(sock) == 0
    return False


HAS_LINUX_TCP: Final = _detect_linux_tcp()
"""True if half-open connections and `is_fin_acknowledged` work on this system."""


def make_half_open(sock: socket.socket | trio.socket.SocketType) -> None:
    """Let a socket delay the ACK of its handshake by 0.2 s, and close with a reset (Linux)."""
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, 1)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


async def find_connect_error(
    address: str, port: int, timeout: float, *, half_open: bool = False
) -> OSError | None:
    """Return None if a TCP port accepts a connection within `timeout` seconds, otherwise the error.

    `half_open`: do not complete the handshake.  That needs `HAS_LINUX_TCP`.
    """
    try:
        if await (_connect_half_open if half_open else _connect)(address, port, timeout):
            return None
    except OSError as problem:
        return problem
    return TimeoutError(f"no answer within {timeout:g} s")


async def _connect(address: str, port: int, timeout: float) -> bool:
    with trio.move_on_after(timeout), trio.socket.socket(find_family(address)) as sock:
        await sock.connect((address, port))
        return True
    return False


async def _connect_half_open(address: str, port: int, timeout: float) -> bool:
    """Send a SYN through the kernel, and return whether a SYN-ACK arrives in time.  Raises OSError."""
    await trio.lowlevel.checkpoint()
    with _send_syn(address, port) as sock:
        is_accepted = await _wait_for_syn_ack(sock, timeout)
        source, has_dropped_syn_ack = sock.getsockname(), _count_drops(sock) > 0
    if has_dropped_syn_ack:
        # That socket has sent no reset, so it would occupy the server's backlog for a second.  A new SYN from
        # the same port makes the server discard it (RFC 9293 §3.5.1).
        with suppress(OSError), _send_syn(address, port, source):
            pass
    return is_accepted


@contextmanager
def _send_syn(address: str, port: int, source: tuple[str, int] | None = None) -> Iterator[socket.socket]:
    """Start a connection whose socket drops the SYN-ACK, so that even a stalled process sends no ACK.

    The newest kernels allow such a filter only with CAP_NET_ADMIN.  Without it, the ACK is only delayed.
    """
    with socket.socket(find_family(address), socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as sock:
        make_half_open(sock)
        with suppress(PermissionError):
            bpf.attach(sock, _DROP_SYN_ACKS)
        if source:
            sock.bind(source)
        socket.inet_pton(sock.family, address)  # `connect` would resolve a name, and block
        with suppress(BlockingIOError):
            sock.connect((address, port))
        yield sock


async def _wait_for_syn_ack(sock: socket.socket, timeout: float) -> bool:
    """Return whether the socket gets or drops a SYN-ACK.  Raises OSError after a reset or an ICMP error."""
    deadline, interval = trio.current_time() + timeout, _SHORTEST_POLL
    while True:
        is_overdue = trio.current_time() >= deadline
        has_reply = _count_drops(sock) > 0 or _read_state(sock) != _SYN_SENT
        if has_reply and (error := sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)):
            raise OSError(error, os.strerror(error))
        if has_reply or is_overdue:
            return has_reply
        with trio.move_on_at(min(trio.current_time() + interval, deadline)):  # a drop causes no event
            await trio.lowlevel.wait_writable(sock)
        interval = min(2 * interval, _LONGEST_POLL)


def _read_state(sock: socket.socket | trio.socket.SocketType) -> int:
    return sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)[0]


async def is_fin_acknowledged(address: str, port: int, timeout: float) -> bool | None:
    """Connect and close, and return whether the FIN is acknowledged within `timeout` seconds.

    Return None without a connection.  This tests the packets after the handshake without sending a request.
    """
    with suppress(OSError), trio.socket.socket(find_family(address)) as sock:
        with trio.move_on_after(timeout) as connecting:
            await sock.connect((address, port))
        if connecting.cancelled_caught:
            return None
        sock.shutdown(socket.SHUT_WR)
        with trio.move_on_after(timeout):
            # No event shows that a FIN was acknowledged, so poll.
            while _read_state(sock) in _FIN_UNACKNOWLEDGED:  # noqa: ASYNC110
                await trio.sleep(_POLL_INTERVAL)
            return True
        return False
    return None


def explain(problem: OSError | None) -> str:
    """Return the kernel's text for an error; "" for None."""
    if problem is None:
        return ""
    return os.strerror(problem.errno) if problem.errno else str(problem)  # trio adds the address
