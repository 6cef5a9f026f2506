"""Sends HTTP requests to the Kubernetes API. The calls block, so only worker threads may use them.

`client.py` and `watch.py` use it.  An `Access` has the API's address and the credentials.
"""

from __future__ import annotations

import contextlib
import os
import socket
import ssl
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager
from typing import Any, Final
from urllib.parse import urlencode

import urllib3
from urllib3.connection import HTTPSConnection
from urllib3.util import create_urllib3_context, resolve_cert_reqs

from crier.kube.access import (
    DEAD_CONNECTION_TIMEOUT,
    SERVICE_HOST,
    Access,
    NoCluster,
    NoCredentials,
    PodAccess,
    is_header_value,
    is_proxied,
)
from crier.kube.errors import TooLarge, api_error, unavailable

__all__ = ["NoCluster", "Stream", "Transport", "WrappedTransport", "find_access"]

MAX_RESPONSE: Final = 128 * 1024 * 1024
"""Limit for the size of one response, in bytes. `crier.kube.pages` requests lists in smaller pieces."""
MAX_LINE: Final = 16 * 1024 * 1024
"""Limit for the size of one watch event, in bytes."""
CONNECT_TIMEOUT: Final = 5.0
"""Longest time in seconds for a TCP connection, and for each step of the TLS handshake after it."""
_CHUNK: Final = 256 * 1024


def find_access(file: str = "") -> Access:
    """Find the address of the API and the credentials for it.

    Use the first of these that exists: the kubeconfig `file`, the one in the variable KUBECONFIG, the pod's
    service account, the user's own kubeconfig. Raises NoCluster if it is invalid or if there is none.
    """
    given = file or os.environ.get("KUBECONFIG")  # kubectl ignores an empty variable, too
    in_cluster = not given and bool(os.environ.get(SERVICE_HOST))
    if given:
        tried = f"--kubeconfig {given}" if file else f"KUBECONFIG={given}"
    else:
        tried = "the pod's service account" if in_cluster else "kubeconfig"
    try:
        if not in_cluster:
            from crier.kube.kubeconfig import from_kubeconfig  # pods save the memory of PyYAML

            return from_kubeconfig(given)
        if is_proxied(os.environ):
            from crier.kube.official_client import from_service_account

            return from_service_account()
        return PodAccess()
    except NoCluster as problem:
        raise NoCluster(f"no Kubernetes API from {tried}: {problem}") from problem


def _check(headers: urllib3.HTTPHeaderDict) -> None:
    """Raise NoCredentials if a header is invalid. A later error would contain its value, which may be
    secret."""
    for name, value in headers.items():
        if not is_header_value(value):
            raise NoCredentials(f"the value of the header {name} contains invalid characters")


class _Connection(HTTPSConnection):
    """A TLS connection to the API server."""

    def connect(self) -> None:
        """Accept the certificates that kubectl accepts.  Chain, dates and name are verified.

        `VERIFY_X509_STRICT`, the default from Python 3.13 on, refuses a CA without key usage, as MicroK8s
        made them.  The context is not shared, because urllib3 loads the current certificate files into it.
        """
        self.ssl_context = create_urllib3_context(cert_reqs=resolve_cert_reqs(self.cert_reqs))
        self.ssl_context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        if not self.ca_certs and not self.ca_cert_data:
            self.ssl_context.load_default_certs()
        super().connect()

    def _new_conn(self) -> socket.socket:
        """Give the TLS handshake all of `CONNECT_TIMEOUT`, even if the TCP connection got a shorter timeout.

        The host's kernel accepts the TCP connection at once.  The handshake needs the API server, which may
        be slow.  If the host dies meanwhile, TCP keepalives end the connection.
        """
        connected = super()._new_conn()
        connected.settimeout(CONNECT_TIMEOUT)
        return connected


class _ConnectionPool(urllib3.HTTPSConnectionPool):
    ConnectionCls = _Connection


class Transport:
    """Sends requests to one API server. Several threads can use it at the same time."""

    def __init__(self, access: Access, *, dead_timeout: float = DEAD_CONNECTION_TIMEOUT) -> None:
        """Open a pool.  TCP keepalives end a connection to a silent server after `dead_timeout` seconds."""
        self.host = access.host
        self._access = access
        self._pool = access.open_pool(dead_timeout)
        self._pool.pool_classes_by_scheme = {"http": urllib3.HTTPConnectionPool, "https": _ConnectionPool}
        # A client that must notice a dead server early must not wait long for a connection either.
        self._connect_timeout = min(CONNECT_TIMEOUT, dead_timeout / 2)

    def with_dead_timeout(self, dead_timeout: float) -> Transport:
        """Return a transport with connections of its own, which notices earlier that an API server died."""
        return Transport(self._access, dead_timeout=dead_timeout)

    def request(
        self,
        method: str,
        path: str,
        *,
        query: Mapping[str, str] | None = None,
        body: bytes | None = None,
        content_type: str = "application/json",
        timeout: float,
        max_size: int = 0,
        headers: Mapping[str, str] | None = None,
    ) -> bytes:
        """Send a request and return the body of the response.

        After `timeout` seconds without data, the request fails. Raises a subclass of ApiError: `TooLarge` if
        the body has more than `max_size` bytes (0: `MAX_RESPONSE`).

        `headers`: additional ones, which pods behind the API's proxy may need.
        """
        max_size = max_size or MAX_RESPONSE
        response = self._send(method, path, query, body, content_type, timeout, headers)
        try:
            data = response.read(max_size + 1)
        except urllib3.exceptions.HTTPError as problem:
            response.close()
            raise unavailable(f"{method} {path}: {problem}") from problem
        if len(data) > max_size:
            response.close()
            raise TooLarge(response.status, "TooLarge", f"{method} {path}: more than {max_size} bytes")
        response.release_conn()
        if response.status >= 300:
            raise api_error(response.status, data, response.headers.get("Retry-After"))
        return data

    def stream(self, path: str, *, query: Mapping[str, str], timeout: float) -> Stream:
        """Start a watch. It ends after `timeout` seconds without data. Raises a subclass of ApiError."""
        response = self._send("GET", path, query, None, "", timeout)
        if response.status >= 300:
            try:
                data = response.read(_CHUNK)
            except urllib3.exceptions.HTTPError:
                data = b""
            response.close()
            raise api_error(response.status, data, response.headers.get("Retry-After"))
        return Stream(response)

    def close(self) -> None:
        """Close all connections that are not in use.  Later requests open new ones."""
        self._pool.clear()

    def _send(
        self,
        method: str,
        path: str,
        query: Mapping[str, str] | None,
        body: bytes | None,
        content_type: str,
        timeout: float,
        extra: Mapping[str, str] | None = None,
    ) -> urllib3.response.BaseHTTPResponse:
        url = self.host + path + (f"?{urlencode(query)}" if query else "")
        try:
            headers = urllib3.HTTPHeaderDict({"User-Agent": "crier"})
            headers.extend(self._access.credentials())
            headers.extend(extra or {})
            headers.setdefault("Accept", "application/json")
            if body is not None:
                headers["Content-Type"] = content_type
            _check(headers)
            return self._pool.request(
                method,
                url,
                headers=headers,
                body=body,
                preload_content=False,
                retries=False,
                redirect=False,
                timeout=urllib3.Timeout(connect=min(self._connect_timeout, timeout), read=timeout),
            )
        except (urllib3.exceptions.HTTPError, OSError) as problem:
            raise unavailable(f"{method} {path}: {problem}") from problem
        except NoCredentials as problem:  # the token file is missing for a moment
            raise unavailable(f"{method} {path}: credentials: {problem}") from problem


class WrappedTransport(Transport):
    """Base class of transports that do something around each request, which another transport sends."""

    def __init__(self, inner: Transport) -> None:
        self.host = inner.host
        self._inner = inner

    def around(self, method: str, /) -> AbstractContextManager[None]:
        """Return the context in which a request is sent. `method`: such as `PUT`; `GET` also for a watch."""
        raise NotImplementedError

    def request(self, method: str, path: str, **options: Any) -> bytes:
        with self.around(method):
            return self._inner.request(method, path, **options)

    def stream(self, path: str, *, query: Mapping[str, str], timeout: float) -> Stream:
        with self.around("GET"):
            return self._inner.stream(path, query=query, timeout=timeout)

    def close(self) -> None:
        self._inner.close()


class Stream:
    """A running watch. The server sends a line for each event."""

    def __init__(self, response: urllib3.response.BaseHTTPResponse) -> None:
        self._response = response
        self._is_aborted = False

    def batches(self) -> Iterator[list[bytes]]:
        """Yield the lines that have arrived, until the server ends the watch or sends nothing for too long.

        Raises ApiError if the connection fails or a line is longer than `MAX_LINE`.
        """
        rest = bytearray()
        while True:
            try:
                chunk = self._response.read1(_CHUNK)
            except urllib3.exceptions.ReadTimeoutError:
                return
            except (urllib3.exceptions.HTTPError, OSError) as problem:
                raise unavailable(f"watch: {problem}") from problem
            if not chunk or self._is_aborted:  # after `shutdown`, a TLS socket returns the encrypted bytes
                return
            newline = chunk.rfind(b"\n")
            if newline < 0:
                rest += chunk
                if len(rest) > MAX_LINE:
                    raise unavailable(f"watch: an event of more than {MAX_LINE} bytes")
                continue
            lines = [line for line in bytes(rest + chunk[:newline]).split(b"\n") if line]
            rest = bytearray(chunk[newline + 1 :])
            if lines:
                yield lines

    def close(self) -> None:
        """Close the connection. Call this only in the thread that reads."""
        self._response.close()

    def abort(self) -> None:
        """End the watch from another thread. `batches` then returns in the thread that reads."""
        self._is_aborted = True
        with contextlib.suppress(ValueError, RuntimeError, OSError):  # the stream has just ended by itself
            self._response.shutdown()
