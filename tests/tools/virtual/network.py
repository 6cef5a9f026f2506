"""Replaces TCP by streams in memory, because the virtual clock does not wait for the kernel."""

from __future__ import annotations

import errno
import math
import os
from types import SimpleNamespace

import trio
import trio.testing


def _socket(port: int) -> SimpleNamespace:
    address = ("127.0.0.1", port)
    return SimpleNamespace(getsockname=lambda: address, getpeername=lambda: address)


def _error(number: int) -> OSError:
    return OSError(number, os.strerror(number))


class _Listener(trio.abc.Listener[trio.abc.Stream]):
    def __init__(self, port: int) -> None:
        self.socket = _socket(port)
        self.is_open = True
        self.backlog, self._waiting = trio.open_memory_channel[trio.abc.Stream](math.inf)

    async def accept(self) -> trio.abc.Stream:
        return await self._waiting.receive()

    async def aclose(self) -> None:
        self.is_open = False


class Network:
    """One host with all addresses.  Only the test's own programs listen there."""

    def __init__(self) -> None:
        self._listeners: dict[int, _Listener] = {}

    def _is_used(self, port: int) -> bool:
        return port in self._listeners and self._listeners[port].is_open

    async def listen(self, host: str, port: int) -> list[_Listener]:
        await trio.lowlevel.checkpoint()
        port = port or max(self._listeners, default=1024) + 1
        if self._is_used(port):
            raise _error(errno.EADDRINUSE)
        self._listeners[port] = _Listener(port)
        return [self._listeners[port]]

    async def connect(self, host: str, port: int, local_address: str | None = None) -> trio.abc.Stream:
        await trio.lowlevel.checkpoint()
        if not self._is_used(port):
            raise _error(errno.ECONNREFUSED)
        client, server = trio.testing.memory_stream_pair()
        vars(server).update(socket=_socket(0), setsockopt=lambda *_: None)
        self._listeners[port].backlog.send_nowait(server)
        return client
