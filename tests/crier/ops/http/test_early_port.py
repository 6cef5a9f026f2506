"""Tests that the health port can be opened before a program's slow imports, and be taken by its server.

`listen` opens the socket, and notes it in an environment variable, from which `inherited_fds` lists it.
`take_socket(port)` hands it over once; `serve` calls that.
"""

from __future__ import annotations

import os

import pytest
import trio

from crier.ops.http import early_port
from crier.ops.http.server import Response, serve
from tests.tools.places import free_port


@pytest.fixture(autouse=True)
def clean(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv(early_port.VARIABLE, raising=False)


@pytest.mark.parametrize("host", ["127.0.0.1", ""])
async def test_a_request_from_before_the_start_of_the_server_is_answered(host: str) -> None:
    port = free_port()
    early_port.listen(host, port)
    assert early_port.inherited_fds(os.environ)
    stream = await trio.open_tcp_stream("127.0.0.1", port)
    await stream.send_all(b"GET /healthz HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
    async with stream, trio.open_nursery() as nursery:
        await nursery.start(serve, {"/healthz": lambda: Response.text("ok")}, host, port)
        assert (await stream.receive_some()).startswith(b"HTTP/1.1 200")
        assert early_port.inherited_fds(os.environ) == ()
        nursery.cancel_scope.cancel()


def test_a_port_in_use_is_left_to_the_server() -> None:
    port = free_port()
    with early_port.bind("127.0.0.1", port):
        early_port.listen("127.0.0.1", port)
        assert early_port.take_socket(port) is None


def test_other_servers_of_the_program_do_not_get_the_socket() -> None:
    port = free_port()
    early_port.listen("127.0.0.1", port)
    assert early_port.take_socket(port + 1) is None
    sock = early_port.take_socket(port)
    assert sock is not None
    sock.close()
    assert early_port.take_socket(port) is None
