"""Sends HTTP requests to the Kubernetes API. The calls block, so only worker threads may use them.

`client.py` and `watch.py` use it.  An `Access` has the API's address and the credentials.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager
from typing import Any, Final
from urllib.parse import urlencode

import urllib3

from crier.kube.access import (
    DEAD_CONNECTION_TIMEOUT,
    Access,
    NoCluster,
    NoCredentials,
    is_header_value,
)
from crier.kube.connections import CONNECT_TIMEOUT
from crier.kube.errors import LoginFailed, TooLarge, api_error, unavailable

__all__ = ["NoCluster", "Stream", "Transport", "WrappedTransport"]

MAX_RESPONSE: Final = 128 * 1024 * 1024
"""Limit for the size of one response, in bytes. `crier.kube.pages` requests lists in smaller pieces."""
MAX_LINE: Final = 16 * 1024 * 1024
"""Limit for the size of one watch event, in bytes."""
_CHUNK: Final = 256 * 1024


def _check(headers: urllib3.HTTPHeaderDict) -> None:
    """Raise NoCredentials if a header is invalid. A later error would contain its value, which may be
    secret."""
    for name, value in headers.items():
        if not is_header_value(value):
            raise NoCredentials(f"the value of the header {name} contains invalid characters")


class Transport:
    """Sends requests to one API server. Several threads can use it at the same time."""

    def __init__(self, access: Access, *, dead_timeout: float = DEAD_CONNECTION_TIMEOUT) -> None:
        """Open a pool.  TCP keepalives end a connection to a silent server after `dead_timeout` seconds."""
        self.host = access.host
        self._access = access
        self._pool = access.open_pool(dead_timeout)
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

        def attempt() -> urllib3.response.BaseHTTPResponse:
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

        try:
            response = attempt()
            if response.status == 401 and self._access.note_refusal():
                response.close()
                response = attempt()
        except (urllib3.exceptions.HTTPError, OSError, ValueError) as problem:  # ValueError: an invalid name
            raise unavailable(f"{method} {path}: {problem}") from problem
        except NoCredentials as problem:
            raise LoginFailed(0, "Unavailable", f"no credentials: {problem}") from problem
        return response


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
                chunk = self._response.read1(_CHUNK, decode_content=False)  # we accept no compression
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
