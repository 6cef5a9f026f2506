"""Tests the HTTPS server of the metrics: bearer tokens, which the API reviews, and the TLS settings.

`Reviewer.review` returns None if the request may pass, and otherwise the response that refuses it.  It caches
decisions for `DECISION_LIFETIME`.  After `MAX_REFUSALS` bad tokens, a client gets 429 without a request to
the API, and one more attempt every `REFUSAL_INTERVAL`.
"""

from __future__ import annotations

import datetime
import json
import os
import signal
import ssl
import subprocess
import sys
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
import trio

from crier.kube import metrics_server
from crier.kube.client import Api
from crier.kube.errors import unavailable
from crier.kube.metrics_server import Reviewer
from crier.kube.resources import TOKEN_REVIEWS, Resource
from crier.ops.http import selfsigned
from crier.ops.http.server import Request, Response
from crier.ops.http.tls import _SUITES, BadTls, Tls
from crier.ops.settings import flags
from crier.ops.settings.common import CommonSettings
from tests.tools.places import free_port
from tests.tools.virtual.steady import on_steady_clock
from tests.tools.waiting import eventually, until

pytestmark = on_steady_clock

ROUTES = {"/metrics": lambda: Response.text("a 1\n")}
EXTRA = {"scopes": ["metrics"]}


class FakeApi(Api):
    """An API that knows the tokens "good" and "unauthorized".  Only the first may read metrics."""

    def __init__(self) -> None:
        self.asked: list[str] = []
        self.away = False

    async def create(
        self,
        resource: Resource,
        body: Mapping[str, Any],
        *,
        namespace: str | None = None,
        name: str | None = None,
        subresource: str = "",
    ) -> bytes:
        await trio.lowlevel.checkpoint()
        self.asked.append(resource.kind)
        if self.away:
            raise unavailable("away")
        spec = body["spec"]
        if resource is TOKEN_REVIEWS:
            known = spec["token"] in ("good", "unauthorized")
            user = {"username": f"{spec['token']}-user", "groups": ["g"], "extra": EXTRA} if known else {}
            return json.dumps({"status": {"authenticated": known, "user": user}}).encode()
        assert json.dumps(spec["extra"]) == json.dumps(EXTRA)
        allowed = spec["user"] == "good-user" and spec["nonResourceAttributes"] == {
            "path": "/metrics",
            "verb": "get",
        }
        return json.dumps({"status": {"allowed": allowed}}).encode()


def request_with(token: str | None, client: str = "192.0.2.1") -> Request:
    return Request("GET", "/metrics", {} if token is None else {"authorization": token}, client=client)


@pytest.mark.parametrize(
    ("header", "status"),
    [
        (None, 401),
        ("", 401),
        ("Basic Zm9v", 401),
        ("Bearer ", 401),
        ("Bearer bad", 401),
        ("Bearer unauthorized", 403),
        ("Bearer good", None),
        ("bearer  good", None),
    ],
)
async def test_accepted_and_refused_tokens(header: str | None, status: int | None) -> None:
    answer = await Reviewer(FakeApi()).review(request_with(header))
    assert (answer.status if answer else None) == status


async def test_answers_of_the_api_are_cached(autojump_clock: trio.testing.MockClock) -> None:
    api = FakeApi()
    reviewer = Reviewer(api)
    for _ in range(5):
        assert await reviewer.review(request_with("Bearer good")) is None
    assert api.asked == ["TokenReview", "SubjectAccessReview"]
    await trio.sleep(metrics_server.DECISION_LIFETIME + 1)
    await reviewer.review(request_with("Bearer good"))
    assert len(api.asked) == 4


async def test_requests_are_refused_while_the_api_is_unavailable() -> None:
    api = FakeApi()
    api.away = True
    reviewer = Reviewer(api)
    answer = await reviewer.review(request_with("Bearer good"))
    assert answer is not None
    assert answer.status == 503
    api.away = False
    assert await reviewer.review(request_with("Bearer good")) is None


async def test_a_client_learns_only_the_kind_of_the_error_however_often_it_asks() -> None:
    api = FakeApi()
    api.create = AsyncMock(side_effect=unavailable("POST 10.96.0.1: [Errno 101] Network is unreachable"))
    reviewer = Reviewer(api)
    for _ in range(metrics_server.MAX_REFUSALS + 1):
        answer = await reviewer.review(request_with("Bearer good"))
        assert answer.body == b"the Kubernetes API could not be asked: Network is unreachable\n"


async def test_the_cache_is_limited() -> None:
    reviewer = Reviewer(FakeApi())
    # Each bad token comes from another client, so that none gets a 429, which is not cached.
    for number in range(metrics_server.MAX_REMEMBERED + 50):
        await reviewer.review(request_with(f"Bearer {number}", f"client {number}"))
    assert len(reviewer._decisions) == metrics_server.MAX_REMEMBERED


async def test_bad_tokens_cannot_flood_the_api(autojump_clock: trio.testing.MockClock) -> None:
    api = FakeApi()
    reviewer = Reviewer(api)

    async def guess(number: int) -> None:
        answer = await reviewer.review(request_with(f"Bearer {number}"))
        assert answer is not None
        assert answer.status in (401, 429)

    async with trio.open_nursery() as nursery:
        for number in range(2000):
            nursery.start_soon(guess, number)
    assert len(api.asked) == metrics_server.MAX_REFUSALS
    assert await reviewer.review(request_with("Bearer good", "192.0.2.2")) is None, "others are still served"
    await trio.sleep(metrics_server.REFUSAL_INTERVAL)
    assert await reviewer.review(request_with("Bearer good")) is None


async def test_good_tokens_have_no_limit() -> None:
    reviewer = Reviewer(FakeApi())
    for number in range(3 * metrics_server.MAX_REFUSALS):
        reviewer._decisions.clear()  # empties the cache, so that each request asks the API
        assert await reviewer.review(request_with("Bearer good")) is None, number


async def fetch(port: int, token: str, version: ssl.TLSVersion | None = None) -> tuple[bytes, bytes]:
    """Request the metrics. Return the response and the server's certificate in DER format."""
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    if version is not None:
        context.maximum_version = version
    raw = await trio.open_tcp_stream("127.0.0.1", port)
    async with raw:
        stream = trio.SSLStream(raw, context, https_compatible=True)
        await stream.do_handshake()
        certificate = stream.getpeercert(binary_form=True)
        assert certificate
        head = f"GET /metrics HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {token}\r\n"
        await stream.send_all(f"{head}Connection: close\r\n\r\n".encode())
        return b"".join([chunk async for chunk in stream]), certificate


async def test_serving_with_a_self_signed_certificate(nursery: trio.Nursery) -> None:
    start = partial(metrics_server.serve, ROUTES, 0, Tls(name="iris1"), FakeApi(), host="127.0.0.1")
    port: int = await nursery.start(start)
    assert (await fetch(port, "good"))[0].endswith(b"\r\n\r\na 1\n")
    assert b" 403 " in (await fetch(port, "unauthorized"))[0]
    # By default, the server requires TLS 1.3.
    with pytest.raises(trio.BrokenResourceError):
        await fetch(port, "good", ssl.TLSVersion.TLSv1_2)


def write_certificate(directory: Path, name: str) -> None:
    pem = selfsigned.make(name, datetime.datetime.now(datetime.UTC))  # the key, and then the certificate
    (directory / "tls.key").write_bytes(pem)
    (directory / "tls.crt").write_bytes(pem[pem.index(b"-----BEGIN CERT") :])


async def test_a_changed_certificate_is_loaded(
    nursery: trio.Nursery, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(metrics_server, "RELOAD_INTERVAL", 0.01)
    write_certificate(tmp_path, "one")
    tls = Tls(min_version="VersionTLS12", directory=str(tmp_path))
    port: int = await nursery.start(
        partial(metrics_server.serve, ROUTES, 0, tls, FakeApi(), host="127.0.0.1")
    )
    _, before = await fetch(port, "good", ssl.TLSVersion.TLSv1_2)
    (tmp_path / "tls.crt").write_text("half written")
    await until(lambda: "certificate_not_loaded" in caplog.text)
    assert (await fetch(port, "good"))[1] == before
    write_certificate(tmp_path, "two")
    await until(lambda: fetch(port, "good"), lambda answer: answer[1] != before)


async def test_a_self_signed_certificate_is_replaced_before_it_expires(nursery, monkeypatch) -> None:
    monkeypatch.setattr(metrics_server, "RELOAD_INTERVAL", 0.01)
    port = await nursery.start(partial(metrics_server.serve, ROUTES, 0, Tls(), FakeApi(), host="127.0.0.1"))
    _, before = await fetch(port, "good")
    later = datetime.datetime.now(datetime.UTC) + selfsigned.LIFETIME / 2
    monkeypatch.setattr("crier.ops.http.tls.unix_time", later.timestamp)
    await until(lambda: fetch(port, "good"), lambda answer: answer[1] != before)


async def test_the_plain_port_serves_only_metrics(nursery: trio.Nursery) -> None:
    port = free_port()
    argv = [f"--port={free_port()}", f"--plain-metrics-port={port}", "--pod-name=pod", "--namespace=system"]
    settings = flags.parse(CommonSettings, "program", argv, {})
    routes = {**ROUTES, "/status": lambda: Response.text("for clients with a token")}
    nursery.start_soon(metrics_server.serve_metrics, routes, settings, "node", FakeApi())

    async def get(path: str) -> bytes:
        async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
            await stream.send_all(f"GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n".encode())
            return b"".join([chunk async for chunk in stream])

    async for attempt in eventually(OSError):  # until it listens
        with attempt:
            assert (await get("/metrics")).endswith(b"\r\n\r\na 1\n")
    assert b" 404 " in await get("/status")


@pytest.mark.parametrize(
    ("tls", "message"),
    [
        (Tls(min_version="SSL3"), "--tls-min-version: 'SSL3' is neither"),
        (Tls(min_version="VersionTLS12", cipher_suites=("RC4",)), "--tls-cipher-suites: 'RC4' is unknown"),
        (Tls(directory="/nonexistent"), "--metrics-cert-dir: /nonexistent: "),
    ],
)
async def test_bad_tls_names_the_flag(tls: Tls, message: str) -> None:
    with pytest.raises(BadTls, match=message):
        await metrics_server.serve(ROUTES, 0, tls, FakeApi(), host="127.0.0.1")


def test_cipher_suites_as_operators_list_them() -> None:
    """The list has suites of TLS 1.3, which are always offered, and old ones, which are not."""
    suites = (
        "TLS_AES_128_GCM_SHA256",
        "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
        "TLS_RSA_WITH_AES_128_CBC_SHA",
    )
    found = Tls(min_version="VersionTLS12", cipher_suites=suites).context().get_ciphers()
    offered = [cipher["name"] for cipher in found if cipher["protocol"] == "TLSv1.2"]
    assert offered == ["ECDHE-RSA-AES128-GCM-SHA256"]


def test_gos_cipher_suites_are_known_to_openssl() -> None:
    """`_SUITES` maps Go's names, which MetalLB's flag takes, to OpenSSL's."""
    assert len(_SUITES) == 8
    for suite in _SUITES:
        found = Tls(min_version="VersionTLS12", cipher_suites=(suite,)).context().get_ciphers()
        assert _SUITES[suite] in {each["name"] for each in found}


@pytest.mark.parametrize(
    ("program", "task"),
    [
        (["crier.ops.http.selfsigned", "a"], b""),
        (["allocator.features.webhook.certificates"], b'{"names": ["a"], "data": {}}'),
    ],
)
def test_a_program_that_makes_certificates_ends_quietly_without_its_parent(
    program: list[str], task: bytes
) -> None:
    # Each helper writes its certificate to the parent's pipe.  Here that pipe has no reader any more.
    reading, writing = os.pipe()
    os.close(reading)
    with os.fdopen(writing, "wb") as closed:
        ended = subprocess.run(
            [sys.executable, "-m", *program], input=task, stdout=closed, stderr=subprocess.PIPE, check=False
        )
    assert (ended.returncode, ended.stderr) == (-signal.SIGPIPE, b"")
