"""Tests how `crier` and the status page fetch a pod's documents: the token, the queue, and HTTPS.

`PodClient` gets a token from the API server that lasts `TOKEN_SECONDS`, and renews it at half that time.
After a failure, it waits for `TOKEN_RETRY`.  It reaches pods through the API server's proxy (`Api.fetch`), or
directly with `Via.NODE`.  `pod(node)` is a speaker's pod, and `SpeakerDocument` the type of its JSON status.
"""

from __future__ import annotations

import ssl
import threading
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, cast

import pytest
import trio
from trio.testing import MockClock

from crier.documents.speaker_documents import MAX_DOCUMENT, SpeakerDocument
from crier.inspect.pod_client import (
    MAX_AT_ONCE,
    NO_ACCESS,
    TOKEN_RETRY,
    TOKEN_SECONDS,
    PodClient,
    Unreachable,
    Via,
)
from crier.kube.client import MAX_CONCURRENT, Api
from crier.kube.errors import ApiError, Forbidden, unavailable
from crier.ops.http import selfsigned
from tests.crier_cli.builders import pod


class TokenApi:
    """An `Api` whose requests for a token (`create`) first raise the given errors, and then succeed."""

    def __init__(self, *answers: ApiError) -> None:
        self._answers = list(answers)
        self.requests = 0

    async def create(self, *_: Any, **__: Any) -> bytes:
        self.requests += 1
        if self._answers:
            raise self._answers.pop(0)
        return b'{"status": {"token": "t"}}'

    async def fetch(self, path: str, *, headers: Any, timeout: float) -> bytes:
        return b'{"node": "iris1"}'


async def test_a_failed_token_request_is_repeated(autojump_clock: MockClock) -> None:
    """The status page uses the same client as long as the controller runs, so the client must recover."""
    api = TokenApi(unavailable("connection refused"))
    client = PodClient(cast("Api", api), "metallb-system")
    for _ in range(2):
        with pytest.raises(Unreachable, match="cannot get a token"):
            await client.fetch(pod("iris1"), "/status", SpeakerDocument)
    assert api.requests == 1
    await trio.sleep(TOKEN_RETRY)
    assert (await client.fetch(pod("iris1"), "/status", SpeakerDocument)).node == "iris1"


async def test_requests_share_a_token_until_it_is_old(autojump_clock: MockClock) -> None:
    api = TokenApi()
    client = PodClient(cast("Api", api), "metallb-system")
    for _ in range(3):
        await client.fetch(pod("iris1"), "/status", SpeakerDocument)
    assert api.requests == 1
    await trio.sleep(TOKEN_SECONDS / 2)
    await client.fetch(pod("iris1"), "/status", SpeakerDocument)
    assert api.requests == 2


async def test_the_time_in_the_queue_does_not_count_for_the_timeout(autojump_clock: MockClock) -> None:
    """`Api` runs 16 requests at once.  Each takes half its timeout, so most of 100 wait longer than that."""

    class SlowApi(TokenApi):
        limiter = trio.CapacityLimiter(MAX_CONCURRENT)

        async def fetch(self, path: str, *, headers: Any, timeout: float) -> bytes:
            async with self.limiter:
                await trio.sleep(timeout / 2)
            return b'{"node": "iris1"}'

    client, found = PodClient(cast("Api", SlowApi()), "metallb-system"), []

    async def ask() -> None:
        found.append(await client.fetch(pod("iris1"), "/status", SpeakerDocument))

    async with trio.open_nursery() as nursery:
        for _ in range(100):
            nursery.start_soon(ask)
    assert len(found) == 100


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        status, body = {
            "/status": (200, b'{"node": "iris1"}'),
            "/host": (403, b"the token may not read this\n"),
            "/why": (200, b" " * (MAX_DOCUMENT + 2)),  # larger than the client accepts
        }[self.path]
        self.send_response(status)
        self.end_headers()
        with suppress(OSError):  # the client stops reading
            self.wfile.write(body)

    def log_message(self, *_: Any) -> None:
        pass


@pytest.fixture
def port(tmp_path: Path) -> Iterator[int]:
    """Run an HTTPS server on loopback as a pod does, and yield its port."""
    certificate = tmp_path / "tls.pem"
    certificate.write_bytes(selfsigned.make("pod", datetime.now(UTC)))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate)
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        yield server.server_port
        server.shutdown()
        thread.join()


async def test_a_direct_request_returns_the_document_or_names_the_error(port: int) -> None:
    client = PodClient(cast("Api", TokenApi()), "metallb-system", Via.NODE)
    speaker = replace(pod("iris1", arguments=[f"--port={port}"]), ip="127.0.0.1")
    assert (await client.fetch(speaker, "/status", SpeakerDocument)).node == "iris1"
    with pytest.raises(Unreachable, match="answers 403: the token may not read this"):
        await client.fetch(speaker, "/host", SpeakerDocument)
    with pytest.raises(Unreachable, match="the limit is"):
        await client.fetch(speaker, "/why", SpeakerDocument)
    client.close()


class ViewerApi(TokenApi):
    async def fetch(self, path: str, *, headers: Any, timeout: float) -> bytes:
        raise Forbidden(403, "Forbidden", 'User "viewer" cannot get resource "pods/proxy" in API group ""')


async def test_a_user_who_may_not_use_the_proxy_connects_directly(port: int) -> None:
    client = PodClient(cast("Api", ViewerApi()), "metallb-system")
    speaker = replace(pod("iris1", arguments=[f"--port={port}"]), ip="127.0.0.1")
    assert (await client.fetch(speaker, "/status", SpeakerDocument)).node == "iris1"
    for _ in range(2 * MAX_AT_ONCE):
        with pytest.raises(Unreachable, match=NO_ACCESS):
            await client.fetch(replace(speaker, ip="127.0.0.2"), "/status", SpeakerDocument)
    assert (await client.fetch(speaker, "/status", SpeakerDocument)).node == "iris1"
    client.close()


async def test_without_a_route_only_the_first_pods_are_tried(port: int) -> None:
    client = PodClient(cast("Api", ViewerApi()), "metallb-system")
    speaker = replace(pod("iris1", arguments=[f"--port={port}"]), ip="127.0.0.1")
    for each in (*[replace(speaker, ip="127.0.0.2")] * MAX_AT_ONCE, speaker):
        with pytest.raises(Unreachable, match=NO_ACCESS):
            await client.fetch(each, "/status", SpeakerDocument)
    client.close()
