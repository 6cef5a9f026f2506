"""Tests the HTTPS client for pods against Crier's own server, on loopback."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from datetime import UTC, datetime

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from crier.inspect import direct_client
from crier.inspect.direct_client import DirectClient, RequestFailed
from crier.ops.http import selfsigned, server, tls
from tests.tools.waiting import PATIENCE


class Pod:
    """An HTTPS server that counts its connections."""

    def __init__(self) -> None:
        self.connections = 0
        self.context = tls.Tls().context()
        tls.load_pem(self.context, selfsigned.make("pod", datetime.now(UTC)))
        self.context.sni_callback = self._count

    def _count(self, *_: object) -> None:
        self.connections += 1

    @asynccontextmanager
    async def serving(self) -> AsyncIterator[tuple[str, int]]:
        async def respond(request: server.Request) -> server.Response:
            if request.path == "/hangs":
                await trio.sleep_forever()
            return server.Response.text(request.path + request.headers.get("authorization", ""))

        async with trio.open_nursery() as nursery:
            listener = server.Server(respond, tls=self.context, timeout=PATIENCE)
            yield "127.0.0.1", await nursery.start(listener.serve, "127.0.0.1", 0)
            nursery.cancel_scope.cancel()


async def test_requests_to_a_pod_share_a_connection() -> None:
    pod = Pod()
    async with pod.serving() as address:
        with closing(DirectClient(100)) as client:
            for path in ("/status", "/host"):
                assert await client.get(address, path, {"Authorization": "t"}) == (200, f"{path}t".encode())
    assert pod.connections == 1


async def test_a_connection_that_the_pod_has_closed_is_replaced(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "MAX_REQUESTS_PER_CONNECTION", 1)
    monkeypatch.setattr(server, "LINGER", 0)
    pod = Pod()
    async with pod.serving() as address:
        with closing(DirectClient(100)) as client:
            for _ in range(3):
                assert await client.get(address, "/status", {}) == (200, b"/status")
    assert pod.connections == 3


async def test_a_cancelled_request_does_not_hold_up_the_next() -> None:
    async with Pod().serving() as address:
        with closing(DirectClient(100)) as client:
            await client.get(address, "/status", {})
            async with trio.open_nursery() as nursery:
                nursery.start_soon(client.get, address, "/hangs", {})
                await wait_all_tasks_blocked()
                nursery.cancel_scope.cancel()
            assert await client.get(address, "/host", {}) == (200, b"/host")


async def test_only_the_last_connections_stay_open(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(direct_client, "MAX_IDLE", 1)
    one, other = Pod(), Pod()
    async with one.serving() as first, other.serving() as second:
        with closing(DirectClient(100)) as client:
            for address in (first, second, second, first):
                await client.get(address, "/status", {})
    assert (one.connections, other.connections) == (2, 1)


async def test_a_closed_port_has_the_text_that_the_diagnosis_knows() -> None:
    with trio.socket.socket() as bound:
        await bound.bind(("127.0.0.1", 0))
        with pytest.raises(RequestFailed, match=r"^Connection refused$"):
            await DirectClient(100).get(bound.getsockname(), "/status", {})
