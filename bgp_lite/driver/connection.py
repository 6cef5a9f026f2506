"""Sends and receives over a TCP connection, in trio as well as in asyncio programs."""

from __future__ import annotations

import os
import socket
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import anyio

if TYPE_CHECKING:
    import trio


class ConnectionLost(Exception):
    """A connection has failed.  `problem` is the kernel's error."""

    def __init__(self, problem: OSError) -> None:
        super().__init__(str(problem))
        self.problem = problem


class Connection:
    """An open TCP connection.  All methods that wait raise ConnectionLost if it fails."""

    def __init__(self, sock: socket.socket) -> None:
        sock.setblocking(False)
        self.socket = sock

    @classmethod
    def take(cls, stream: Connection | trio.SocketStream) -> Connection:
        """Return the connection itself, or take over that of a stream of trio."""
        if isinstance(stream, Connection):
            return stream
        return cls(socket.socket(fileno=stream.socket.detach()))

    async def receive(self, limit: int) -> bytes:
        """Return up to `limit` bytes; b"" if the peer has closed the connection."""
        while True:
            await anyio.wait_readable(self.socket)
            try:
                return self.socket.recv(limit)
            except BlockingIOError:
                pass
            except OSError as problem:
                raise ConnectionLost(problem) from None

    async def send(self, data: bytes) -> None:
        """Send all bytes."""
        rest = memoryview(data)
        while rest:
            await anyio.wait_writable(self.socket)
            try:
                rest = rest[self.socket.send(rest) :]
            except BlockingIOError:
                pass
            except OSError as problem:
                raise ConnectionLost(problem) from None

    async def send_last(self, data: bytes, timeout: float) -> None:
        """Send the last bytes, and wait until the peer has closed the connection.

        Give up after `timeout` seconds, or if the connection fails.
        """
        # Try to send at once, because a busy process could reach the timeout before its first attempt.
        with suppress(OSError):
            data = data[self.socket.send(data) :]
        with anyio.move_on_after(timeout):
            try:
                await self.send(data)
                self.socket.shutdown(socket.SHUT_WR)
                # Read until the end: closing with unread data sends RST, which can overtake the data.
                while await self.receive(65536):
                    pass
            except ConnectionLost, OSError:
                pass

    def close(self) -> None:
        self.socket.close()


async def connect(sock: socket.socket, address: tuple[Any, ...]) -> None:
    """Connect a socket that does not block.  Raises OSError."""
    try:
        sock.connect(address)
    except BlockingIOError:
        await anyio.wait_writable(sock)
        if failure := sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            raise OSError(failure, os.strerror(failure)) from None
