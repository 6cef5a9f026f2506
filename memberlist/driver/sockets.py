"""Helpers for non-blocking sockets that work in both trio and asyncio programs."""

from __future__ import annotations

import os
import socket
from contextlib import suppress
from typing import Final

import anyio

from memberlist.wire.messages import Address

CLASS_SELECTOR_6: Final = 0xC0
"""DSCP value CS6 in the TOS field, which marks network control traffic (RFC 4594)."""
PRIORITY: Final = 6
"""The highest priority for which a Linux process needs no capability (socket(7))."""


def prioritize(opened: socket.socket) -> None:
    """Let this host and the switches send the socket's packets before others.

    Otherwise, the replies of a member behind a busy link could be so late that the member seems to be dead.
    """
    if opened.family == socket.AF_INET6:
        opened.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_TCLASS, CLASS_SELECTOR_6)
    else:
        opened.setsockopt(socket.IPPROTO_IP, socket.IP_TOS, CLASS_SELECTOR_6)
    if hasattr(socket, "SO_PRIORITY"):  # IP_TOS has changed it
        opened.setsockopt(socket.SOL_SOCKET, socket.SO_PRIORITY, PRIORITY)


def tcp_socket(to: Address) -> socket.socket:
    """Return a socket that can connect to this address."""
    opened = socket.socket(socket.AF_INET6 if ":" in to[0] else socket.AF_INET, socket.SOCK_STREAM)
    opened.setblocking(False)
    prioritize(opened)
    return opened


async def connect(connection: socket.socket, to: Address) -> None:
    """Connect to an IP address.  Raises OSError."""
    with suppress(BlockingIOError):
        connection.connect(to)
    await anyio.wait_writable(connection)
    if failure := connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
        raise OSError(failure, os.strerror(failure))


async def accept(listening: socket.socket) -> tuple[socket.socket, Address]:
    """Return the next connection and the peer's address.  Raises OSError."""
    while True:
        await anyio.wait_readable(listening)
        with suppress(BlockingIOError):
            connection, peer = listening.accept()
            connection.setblocking(False)
            return connection, (peer[0], peer[1])


async def receive(connection: socket.socket, limit: int) -> bytes:
    """Return up to `limit` bytes, or b"" if the peer has closed the connection.  Raises OSError."""
    while True:
        await anyio.wait_readable(connection)
        with suppress(BlockingIOError):
            return connection.recv(limit)


async def send_all(connection: socket.socket, data: bytes) -> None:
    """Send all bytes.  Raises OSError."""
    rest = memoryview(data)
    while rest:
        await anyio.wait_writable(connection)
        with suppress(BlockingIOError):
            rest = rest[connection.send(rest) :]
