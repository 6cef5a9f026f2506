"""Lends packet sockets for short tests, so that a running speaker need not open any.

Intrusion detectors such as Falco alert on each packet socket that a container opens.  So a speaker opens some
*spares* at its start.  Without `keep_spares`, the other functions just open and close a socket.
"""

from __future__ import annotations

import socket
from collections import deque
from contextlib import suppress
from typing import Final

import trio

from crier.net import bpf

MAX_SPARES: Final = 12
"""A drain tests more moves at once, and opens further sockets.  Reusing a spare blocks for some 15 ms."""
_NO_FRAMES: Final = "lo", 0x88B6
"""A socket cannot be unbound.  With this interface and unused EtherType, it costs other packets nothing."""
_BUFFER_SIZE: Final = 106_496
"""The value of SO_RCVBUF that gives Linux's default size."""

_spares: deque[socket.socket] | None = None


def keep_spares() -> None:
    """Open the spares of this process, which must stay in its network namespace."""
    global _spares
    _spares = deque()
    with suppress(OSError):  # without the capability NET_RAW, each later attempt reports that
        _spares.extend(bpf.open_unbound_socket() for _ in range(MAX_SPARES))


def borrow(interface: str, protocol: int, program: bytes) -> socket.socket:
    """Return a socket like `bpf.open_socket`.  Pass it to `give_back` afterwards.  Raises OSError."""
    return bpf.open_socket(interface, protocol, program, _spares.pop() if _spares else None)


def give_back(sock: socket.socket) -> None:
    """Keep or close a socket in a thread, because the kernel waits some 15 ms for an RCU grace period."""
    trio.lowlevel.start_thread_soon(lambda: _keep_or_close(sock), lambda _: None)


def _keep_or_close(sock: socket.socket) -> None:
    if _spares is not None and len(_spares) < MAX_SPARES:
        with suppress(OSError):
            sock.bind(_NO_FRAMES)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _BUFFER_SIZE)
            with suppress(BlockingIOError):
                while sock.recv(1):  # the next user must get no old frames
                    pass
            _spares.append(sock)
            return
    sock.close()
