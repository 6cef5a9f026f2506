"""Tests the long-lived TCP connections of the lab's client against a server on loopback.

`send(now)` never blocks: it sends a few bytes, or goes on opening the connection.  `at(time)` returns the
lifetime of the connection that was open then.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterator

import pytest

from lab.client.connections import Connection, Lifetime

RESET = struct.pack("ii", 1, 0)
"""SO_LINGER: close() sends RST."""
ENOUGH = 1_000_000
"""More sends than it takes to fill the buffer of a server that does not read."""


@pytest.fixture
def server() -> Iterator[socket.socket]:
    with socket.socket() as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1)
        listener.bind(("127.0.0.1", 0))
        listener.listen()
        yield listener


def _send_until(connection: Connection, *, is_open: bool, at: float) -> None:
    while connection.open is not is_open:
        connection.send(at)


def _open(server: socket.socket, at: float) -> Connection:
    connection = Connection(*server.getsockname())
    _send_until(connection, is_open=True, at=at)
    return connection


def test_a_reset_connection_has_ended_and_is_opened_again(server: socket.socket) -> None:
    connection = _open(server, 1.0)
    accepted, _ = server.accept()
    accepted.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET)
    accepted.close()
    _send_until(connection, is_open=False, at=2.0)
    _send_until(connection, is_open=True, at=3.0)
    assert connection.at(0.5) is None
    assert connection.at(1.5) == Lifetime(1.0, 2.0)  # opened at 1.0, ended at 2.0
    assert connection.at(2.5) is None
    assert connection.at(3.5) == Lifetime(3.0, float("inf"))
    connection.end(4.0)


def test_a_connection_whose_server_does_not_read_is_stalled_but_open(server: socket.socket) -> None:
    connection = _open(server, 1.0)
    assert not connection.is_stalled()
    for _ in range(ENOUGH):
        connection.send(2.0)
        if connection.is_stalled():
            break
    assert connection.is_stalled()
    assert connection.open
    connection.end(3.0)
