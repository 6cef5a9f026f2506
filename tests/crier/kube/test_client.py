"""Tests the client of the Kubernetes API: errors, requests, timeouts, credentials and TLS.

`open_api` starts the lab's API server in this process, whose `faults` delay or fail requests.  It has the
namespace `default`.  `Api.at` takes a URL and no credentials.  `Api.connect` gets both from `find_access`:
from a kubeconfig, or else from the pod's service account.
"""

from __future__ import annotations

import functools
import os
import select
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import msgspec
import pytest
import trio
import trio.testing
from hypothesis import given
from hypothesis import strategies as st

from crier.kube import access, connections, transport
from crier.kube.client import MAX_CONCURRENT, Api, PatchType, find_access
from crier.kube.errors import (
    AlreadyExists,
    ApiError,
    Conflict,
    Forbidden,
    Gone,
    Invalid,
    NotFound,
    TooManyRequests,
    Unavailable,
    api_error,
)
from crier.kube.resources import NAMESPACES, NODES, SERVICES, Resource
from crier.kube.transport import NoCluster, Transport
from crier.ops.http.server import Handler, serve
from crier.ops.http.server import Response as HttpResponse
from lab.api import FaultRule, open_api
from lab.kubeconfig import render_kubeconfig
from tests.crier.kube.credentials import authority_and_key, service_account
from tests.tools.virtual.steady import on_steady_clock
from tests.tools.waiting import PATIENCE

pytestmark = on_steady_clock  # real time, less the pauses of a busy machine


def status(reason: str, **more: Any) -> bytes:
    return msgspec.json.encode({"kind": "Status", "reason": reason, "message": "because", **more})


@pytest.mark.parametrize(
    ("code", "body", "kind"),
    [
        (400, status("BadRequest"), ApiError),
        (401, status("Unauthorized"), Forbidden),
        (403, status("Forbidden"), Forbidden),
        (404, status("NotFound"), NotFound),
        (404, b"404 page not found", NotFound),
        (409, status("AlreadyExists"), AlreadyExists),
        (409, status("Conflict"), Conflict),
        (409, b"", Conflict),
        (410, status("Expired"), Gone),
        (422, status("Invalid"), Invalid),
        (429, status("TooManyRequests"), TooManyRequests),
        (500, status("InternalError"), ApiError),
        (502, b"<html>", Unavailable),
        (503, b"", Unavailable),
        (503, status("x", details={"retryAfterSeconds": 2}), TooManyRequests),  # it asks for a pause
        (504, status("Timeout"), Unavailable),
    ],
)
def test_error_class_for_each_response(code: int, body: bytes, kind: type[ApiError]) -> None:
    error = api_error(code, body)
    assert type(error) is kind
    assert error.status == code


@pytest.mark.parametrize(
    ("header", "details", "expected"),
    [
        (None, None, 1.0),
        ("7", None, 7.0),
        (None, 3, 3.0),
        ("soon", 4, 4.0),
        ("99999", None, 300.0),
        ("-1", -5, 0.0),
    ],
)
def test_retry_after(header: str | None, details: int | None, expected: float) -> None:
    """The header wins over the body.  The wait is 1 s by default, and kept between 0 and 300 s."""
    body = status("x", **({} if details is None else {"details": {"retryAfterSeconds": details}}))
    error = api_error(429, body, header)
    assert isinstance(error, TooManyRequests)
    assert error.retry_after == expected


@given(st.integers(300, 599), st.binary(max_size=200), st.none() | st.text(max_size=8))
def test_any_response_gives_an_api_error(code: int, body: bytes, header: str | None) -> None:
    error = api_error(code, body, header)
    assert isinstance(error, ApiError)
    assert len(str(error)) < 10_000


@pytest.mark.parametrize(
    ("resource", "arguments", "expected"),
    [
        (NODES, (), "/api/v1/nodes"),
        (NODES, (None, "n1"), "/api/v1/nodes/n1"),
        (SERVICES, (), "/api/v1/services"),
        (SERVICES, ("shop",), "/api/v1/namespaces/shop/services"),
        (SERVICES, ("shop", "web", "status"), "/api/v1/namespaces/shop/services/web/status"),
        (Resource("metallb.io", "v1beta1", "ipaddresspools", "IPAddressPool"), ("m", "p"),
         "/apis/metallb.io/v1beta1/namespaces/m/ipaddresspools/p"),
        (SERVICES, ("..", "a/b?c"), "/api/v1/namespaces/../services/a%2Fb%3Fc"),
    ],
)  # fmt: skip
def test_paths_of_resources(resource: Resource, arguments: tuple[Any, ...], expected: str) -> None:
    assert resource.path(*arguments) == expected  # namespace, name, subresource


async def test_create_replace_patch_and_delete() -> None:
    async with open_api(seed=1) as lab:
        api = Api.at(lab.url, timeout=PATIENCE)
        body = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "x"}}
        await api.create(NAMESPACES, body)
        with pytest.raises(AlreadyExists):
            await api.create(NAMESPACES, body)
        found = msgspec.json.decode(await api.get(NAMESPACES, "x"))
        found["metadata"]["labels"] = {"a": "1"}
        first = msgspec.json.decode(await api.replace(NAMESPACES, "x", found))
        with pytest.raises(Conflict):
            await api.replace(NAMESPACES, "x", found)
        merged = await api.patch(NAMESPACES, "x", {"metadata": {"labels": {"b": "2"}}})
        patched = await api.patch(
            NAMESPACES, "x", [{"op": "remove", "path": "/metadata/labels/a"}], kind=PatchType.JSON
        )
        assert msgspec.json.decode(merged)["metadata"]["labels"].items() >= {"a": "1", "b": "2"}.items()
        assert "a" not in msgspec.json.decode(patched)["metadata"]["labels"]
        with pytest.raises(Conflict):
            await api.delete(NAMESPACES, "x", uid="another object")
        await api.delete(NAMESPACES, "x", uid=first["metadata"]["uid"])
        for _ in range(2):
            with pytest.raises(NotFound):
                await api.get(NAMESPACES, "x")
        api.close()


async def test_server_side_apply() -> None:
    async with open_api(seed=1) as lab:
        api = Api.at(lab.url, timeout=PATIENCE)

        def make(value: str) -> Any:
            metadata = {"name": "x", "labels": {"a": value}}
            return {"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}

        await api.apply(NAMESPACES, make("1"), field_manager="one")
        with pytest.raises(Conflict):
            await api.patch(NAMESPACES, "x", make("2"), kind=PatchType.APPLY, field_manager="two")
        answer = await api.apply(NAMESPACES, make("2"), field_manager="two")  # `apply` sets `force`
        assert msgspec.json.decode(answer)["metadata"]["labels"]["a"] == "2"
        api.close()


async def test_a_request_times_out() -> None:
    async with open_api(seed=1) as lab:
        api = Api.at(lab.url, timeout=0.1)
        lab.faults.set(FaultRule(verb="get", latency=10 * PATIENCE))
        with pytest.raises(Unavailable), trio.fail_after(PATIENCE):
            await api.get(NAMESPACES, "default")
        api.close()


async def test_a_request_can_be_cancelled() -> None:
    async with open_api(seed=1) as lab:
        api = Api.at(lab.url, timeout=PATIENCE)
        lab.faults.set(FaultRule(verb="get", latency=10 * PATIENCE))
        with trio.move_on_after(0.05) as scope:
            await api.get(NAMESPACES, "default")
        assert scope.cancelled_caught
        api.close()


async def test_a_closed_port_is_unavailable() -> None:
    with socket.socket() as sock:
        sock.bind(("127.0.0.1", 0))  # bound, so that the port stays free, but not listening
        api = Api.at(f"http://127.0.0.1:{sock.getsockname()[1]}")
        with pytest.raises(Unavailable) as problem:
            await api.get(NAMESPACES, "default")
        assert problem.value.status == 0  # there was no response
        api.close()


@contextmanager
def fixed_responses(*answers: bytes) -> Iterator[tuple[str, list[bytes]]]:
    """Run a server that sends these responses, one per connection. Yield its URL and the requests."""
    listener = socket.create_server(("127.0.0.1", 0))
    heads: list[bytes] = []

    def serve() -> None:
        for answer in answers:
            with suppress(OSError):
                conn, _ = listener.accept()
                with conn:
                    heads.append(conn.recv(65536))
                    conn.sendall(answer)

    thread = threading.Thread(target=serve, daemon=True)
    thread.start()
    try:
        yield f"http://127.0.0.1:{listener.getsockname()[1]}", heads
    finally:
        listener.close()
        thread.join(PATIENCE)


@pytest.mark.parametrize(
    "answer",
    [
        b"",
        b"nonsense\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\nshort",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n",
        b"HTTP/1.1 999999 ?\r\n\r\n",
    ],
)
async def test_malformed_responses(answer: bytes) -> None:
    with fixed_responses(answer) as (url, _):
        api = Api.at(url, timeout=PATIENCE)
        with pytest.raises(ApiError):
            await api.get(NAMESPACES, "default")
        api.close()


def test_an_aborted_watch_yields_nothing_that_is_still_on_its_way() -> None:
    """After the shutdown, a TLS socket would return such bytes still encrypted."""
    with fixed_responses(b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\nlate\n") as (url, _):
        api = Api.at(url, timeout=PATIENCE)
        stream = api.transport.stream("/api/v1/pods", query={}, timeout=PATIENCE)
        stream.abort()
        assert list(stream.batches()) == []
        stream.close()
        api.close()


async def test_redirects_are_not_followed() -> None:
    """Otherwise credentials could reach another server."""
    answer = b"HTTP/1.1 302 Found\r\nLocation: http://127.0.0.1:1/\r\nContent-Length: 0\r\n\r\n"
    with fixed_responses(answer) as (url, _):
        api = Api.at(url, timeout=PATIENCE)
        with pytest.raises(ApiError) as problem:
            await api.get(NAMESPACES, "default")
        assert problem.value.status == 302
        api.close()


async def test_the_size_of_a_response_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transport, "MAX_RESPONSE", 100)
    async with open_api(seed=1) as lab:
        api = Api.at(lab.url, timeout=PATIENCE)
        with pytest.raises(ApiError, match="more than 100 bytes"):
            await api.get(NAMESPACES, "default")
        api.close()


# ------------------------------------------------------------------------------- configuration


def test_a_missing_configuration_is_one_clear_error(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "gone"))
    with pytest.raises(NoCluster, match=r"no Kubernetes API from KUBECONFIG="):
        find_access()
    (tmp_path / "bad").write_text("clusters: 5\n")
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "bad"))
    with pytest.raises(NoCluster):
        find_access()
    with pytest.raises(NoCluster, match=r"no Kubernetes API from --kubeconfig .*/gone: no such file"):
        find_access(str(tmp_path / "gone"))
    monkeypatch.delenv("KUBECONFIG")
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "10.0.0.1")
    monkeypatch.setenv("KUBERNETES_SERVICE_PORT", "443")
    with pytest.raises(NoCluster, match="the pod's service account"):  # its files are missing
        find_access()


async def test_credentials_from_a_kubeconfig(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    async with open_api(seed=1, tokens={"letmein": "user"}) as lab:
        api = Api.at(lab.url, timeout=PATIENCE)
        with pytest.raises(Forbidden):
            await api.get(NAMESPACES, "default")
        api.close()
        path = tmp_path / "config"
        path.write_text(render_kubeconfig(lab.url, token="letmein"))
        monkeypatch.setenv("KUBECONFIG", str(path))
        api = Api.connect(timeout=PATIENCE)
        assert b"default" in await api.get(NAMESPACES, "default")
        api.close()


def test_a_refused_token_is_read_again_at_once(tmp_path: Path) -> None:
    (tmp_path / "token").write_text("first")
    (tmp_path / "ca.crt").write_bytes(authority_and_key()[0])
    found = access.PodAccess(
        {access.SERVICE_HOST: "fd00::1", access.SERVICE_PORT: "443"}, tmp_path, lambda: 0
    )
    assert not found.note_refusal()
    (tmp_path / "token").write_text("second")
    assert found.note_refusal()
    assert found.credentials() == {"authorization": "Bearer second"}


async def test_a_rotated_token_is_read_again(tmp_path: Path) -> None:
    """The kubelet replaces the pod's token file.  The client caches a token for `TOKEN_LIFETIME` seconds."""
    now = [1000.0]
    token = tmp_path / "token"
    token.write_text("first\n")
    authority, _ = authority_and_key()
    (tmp_path / "ca.crt").write_bytes(authority)
    answer = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\n{}"
    with fixed_responses(answer, answer, answer) as (url, heads):
        found = access.PodAccess(
            {access.SERVICE_HOST: "fd00::1", access.SERVICE_PORT: "443"}, tmp_path, lambda: now[0]
        )
        assert found.host == "https://[fd00::1]:443"
        found.host = url  # the fixed_responses server has no certificate
        api = Api(Transport(found), timeout=PATIENCE)
        await api.get(NAMESPACES, "default")
        token.write_text("second")
        await api.get(NAMESPACES, "default")
        now[0] += access.TOKEN_LIFETIME
        await api.get(NAMESPACES, "default")
        token.unlink()
        now[0] += access.TOKEN_LIFETIME
        with pytest.raises(Unavailable, match="credentials"):
            await api.get(NAMESPACES, "default")
        api.close()
    assert [b"authorization: bearer second" in head.lower() for head in heads] == [False, False, True]
    assert b"authorization: bearer first" in heads[0].lower()


async def test_a_slow_tls_handshake_ends_no_connection(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """The TCP handshake gets half of `dead_timeout`, here 1 s.  The TLS handshake gets `CONNECT_TIMEOUT`."""
    context = service_account(tmp_path)  # writes token and CA, and returns the server's TLS context
    monkeypatch.setattr(connections, "CONNECT_TIMEOUT", 60.0)

    def answer(listener: socket.socket) -> None:
        with listener.accept()[0] as accepted:
            given_up = select.poll()
            given_up.register(accepted, select.POLLRDHUP)
            # Delay the handshake for 1.5 s.  The client must not close the connection meanwhile.
            assert not given_up.poll(1500)
            accepted.settimeout(PATIENCE)
            with context.wrap_socket(accepted, server_side=True) as client:
                client.recv(65536)
                client.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\n{}")

    with socket.create_server(("127.0.0.1", 0)) as listener:
        environ = {access.SERVICE_HOST: "127.0.0.1", access.SERVICE_PORT: str(listener.getsockname()[1])}
        api = Api(Transport(access.PodAccess(environ, tmp_path), dead_timeout=2.0), timeout=PATIENCE)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.to_thread.run_sync, answer, listener)
            assert await api.get(NAMESPACES, "default") == b"{}"
        api.close()


async def test_a_pod_verifies_the_certificate_of_the_api(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.delenv("KUBECONFIG", raising=False)
    for name in ("HTTPS_PROXY", "https_proxy", "ALL_PROXY", "all_proxy"):
        monkeypatch.delenv(name, raising=False)
    context = service_account(tmp_path)
    routes: dict[str, Handler] = {
        "/api/v1/namespaces/default": lambda: HttpResponse.json({"kind": "Namespace"})
    }
    async with trio.open_nursery() as nursery:
        port = await nursery.start(functools.partial(serve, routes, "127.0.0.1", 0, tls=context))
        monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
        monkeypatch.setenv("KUBERNETES_SERVICE_PORT", str(port))
        # Let the service account's files be in `tmp_path`.
        monkeypatch.setattr(access.PodAccess.__init__, "__defaults__", (os.environ, tmp_path, time.monotonic))
        api = Api.connect(timeout=PATIENCE)
        assert b"Namespace" in await api.get(NAMESPACES, "default")
        api.close()
        other_authority, _ = authority_and_key()
        (tmp_path / "ca.crt").write_bytes(other_authority)
        api = Api.connect(timeout=PATIENCE)
        with pytest.raises(Unavailable, match=r"(?i)certificate"):
            await api.get(NAMESPACES, "default")
        api.close()
        nursery.cancel_scope.cancel()


def test_a_speaker_does_not_import_the_official_client() -> None:
    """Its import takes 0.2 s and 18 MiB."""
    program = "import sys, speaker.controlplane.main; sys.exit('kubernetes' in sys.modules)"
    done = subprocess.run([sys.executable, "-c", program], timeout=120, check=False)
    assert done.returncode == 0


async def test_a_batch_does_not_delay_other_requests() -> None:
    api, released = Api.at("http://127.0.0.1:1"), threading.Event()
    batch = api.for_batch()
    was_released: list[bool] = []
    async with trio.open_nursery() as nursery:
        for _ in range(MAX_CONCURRENT):
            nursery.start_soon(batch.in_thread, lambda: was_released.append(released.wait(PATIENCE)))
        await trio.testing.wait_all_tasks_blocked()
        await api.in_thread(released.set)
    assert was_released == [True] * MAX_CONCURRENT
