"""Sends GET requests directly to the HTTPS ports of pods, for `PodClient`.

One reading of a cluster visits each node.  With a worker thread for each request, the switches between the
threads would cost more than the requests, so this client runs on the event loop.
"""

from __future__ import annotations

import os
import socket
import ssl
from collections.abc import Mapping
from contextlib import suppress
from typing import Final, NamedTuple

import h11
import trio

MAX_IDLE: Final = 64
"""Number of connections that stay open for a later request."""


class RequestFailed(Exception):
    """There is no response.  The text has the reason."""


class _Connection(NamedTuple):
    socket: trio.socket.SocketType
    stream: trio.SSLStream[trio.SocketStream]
    http: h11.Connection


class DirectClient:
    """Accepts every certificate, because those of the pods are self-signed.  The caller sets the timeout."""

    def __init__(self, max_body: int) -> None:
        """`max_body`: a response is cut after one byte more than that."""
        self._max_body = max_body
        self._idle: dict[tuple[str, int], _Connection] = {}
        """The least recently used first."""
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._tls.check_hostname = False
        self._tls.verify_mode = ssl.CERT_NONE

    def close(self) -> None:
        while self._idle:
            self._idle.popitem()[1].socket.close()

    async def get(self, address: tuple[str, int], path: str, headers: Mapping[str, str]) -> tuple[int, bytes]:
        """Return the status and the body of the response.  Raises RequestFailed."""
        try:
            request = h11.Request(
                method="GET", target=path, headers=[("Host", format_address(*address)), *headers.items()]
            )
            if idle := self._idle.pop(address, None):
                with suppress(trio.BrokenResourceError, h11.RemoteProtocolError):  # the pod has closed it
                    return await self._exchange(idle, address, request)
            return await self._exchange(await self._connect(address), address, request)
        except (OSError, OverflowError, UnicodeError, trio.BrokenResourceError, h11.ProtocolError) as problem:
            raise RequestFailed(_describe_error(problem)) from None

    async def _connect(self, address: tuple[str, int]) -> _Connection:
        sock = trio.socket.socket(socket.AF_INET6 if ":" in address[0] else socket.AF_INET)
        try:
            await sock.connect(address)
            stream = trio.SSLStream(trio.SocketStream(sock), self._tls, https_compatible=True)
        except BaseException:
            sock.close()
            raise
        return _Connection(sock, stream, h11.Connection(h11.CLIENT))

    async def _exchange(
        self, connection: _Connection, address: tuple[str, int], request: h11.Request
    ) -> tuple[int, bytes]:
        """Send a request and read its response.  Then keep the connection, or close it."""
        _, stream, http = connection
        status, body = 0, bytearray()
        try:
            await stream.send_all((http.send(request) or b"") + (http.send(h11.EndOfMessage()) or b""))
            while len(body) <= self._max_body and not isinstance(
                event := http.next_event(), h11.EndOfMessage
            ):
                if isinstance(event, h11.Response):
                    status = event.status_code
                elif isinstance(event, h11.Data):
                    body += event.data
                elif event is h11.NEED_DATA:
                    http.receive_data(bytes(await stream.receive_some()))
            return status, bytes(body[: self._max_body + 1])
        finally:
            self._keep_or_close(connection, address)

    def _keep_or_close(self, connection: _Connection, address: tuple[str, int]) -> None:
        http = connection.http
        if address in self._idle or http.our_state is not h11.DONE or http.their_state is not h11.DONE:
            connection.socket.close()
            return
        http.start_next_cycle()
        self._idle[address] = connection
        if len(self._idle) > MAX_IDLE:
            self._idle.pop(next(iter(self._idle))).socket.close()


def format_address(ip: str, port: int) -> str:
    return f"[{ip}]:{port}" if ":" in ip else f"{ip}:{port}"


def _describe_error(problem: BaseException) -> str:
    cause = problem.__cause__ or problem
    if isinstance(cause, OSError) and cause.errno and not isinstance(cause, ssl.SSLError | socket.gaierror):
        return os.strerror(cause.errno)
    if isinstance(cause, h11.RemoteProtocolError):
        return "the response is incomplete or invalid"
    return str(cause).rpartition(": ")[2]
