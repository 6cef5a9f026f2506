"""Tests the long-lived connections on a path that drops some flows after their handshake."""

from unittest.mock import AsyncMock, Mock

import trio

from crier_cli.verify.connections import CONNECTION_COUNT, Connections


async def receive_nothing(_):
    await trio.sleep_forever()


async def test_a_stalled_connection_is_closed_and_replaced(monkeypatch, autojump_clock):
    stalled = Mock(receive_some=receive_nothing)
    working = [Mock(receive_some=AsyncMock(return_value=b"a")) for _ in range(CONNECTION_COUNT)]
    monkeypatch.setattr(trio, "open_tcp_stream", AsyncMock(side_effect=[stalled, *working]))
    connections = Connections("192.0.2.200", bytes.decode)
    await connections.open(nursery=Mock())
    assert connections.opened == CONNECTION_COUNT
    assert [each for each in (stalled, *working) if each.socket.close.called] == [stalled]
