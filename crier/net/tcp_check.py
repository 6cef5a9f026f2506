"""Opens and closes a test TCP connection, to see whether a port is open, or whether a host is up at all."""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from typing import Final, TypeVar

import trio

CAN_TEST_CLOSING: Final = hasattr(socket, "AF_NETLINK")
"""True on Linux, whose TCP states `is_fin_acknowledged` reads."""
_FIN_UNACKNOWLEDGED: Final = (4, 11)
"""The states FIN_WAIT1 and CLOSING (net/tcp_states.h)."""
_POLL_INTERVAL: Final = 0.02
_START_INTERVAL: Final = 0.002
"""Seconds between the starts of two tests."""

T = TypeVar("T")


async def run_paced(test: Callable[[T], Awaitable[None]], targets: Iterable[T]) -> None:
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


def make_half_open(sock: socket.socket | trio.socket.SocketType) -> None:
    """Let a socket delay the ACK of its handshake by 0.2 s, and close with a reset (Linux)."""
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, 1)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


async def find_connect_error(
    address: str, port: int, timeout: float, *, half_open: bool = False
) -> OSError | None:
    """Return None if a TCP port accepts a connection within `timeout` seconds, otherwise the error.

    `half_open`: reply to the SYN-ACK with a reset, so that the server's program sees no connection (Linux).
    """
    with trio.move_on_after(timeout):
        try:
            with trio.socket.socket(find_family(address)) as sock:
                if half_open:
                    make_half_open(sock)
                await sock.connect((address, port))
        except OSError as problem:
            return problem
        return None
    return TimeoutError(f"no answer within {timeout:g} s")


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
            # No event shows that a FIN was acknowledged, so poll.  The first byte of TCP_INFO is the state.
            while sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)[0] in _FIN_UNACKNOWLEDGED:  # noqa: ASYNC110
                await trio.sleep(_POLL_INTERVAL)
            return True
        return False
    return None


def explain(problem: OSError | None) -> str:
    """Return the kernel's text for an error; "" for None."""
    if problem is None:
        return ""
    return os.strerror(problem.errno) if problem.errno else str(problem)  # trio adds the address
