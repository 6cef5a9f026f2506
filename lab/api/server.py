"""The HTTP/1.1 front of the lab's small Kubernetes API server: streams watches, and injects a test's faults.

`handler.py` decides about responses and faults.  Each connection has one task.  During a watch it has a
second one that reads, because only reading shows that the client has closed the connection.
"""

from __future__ import annotations

import errno
import socket
import struct
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Final

import h11
import trio

from crier.ops.pacing import Wakeup
from lab.api import podproxy
from lab.api.body import MAX_BODY, too_large
from lab.api.calls import ApiRequest
from lab.api.errors import RefusedRequest, bad_request
from lab.api.faults import Faults
from lab.api.handler import ApiResponse, Handler, WatchResponse, refusal
from lab.api.podproxy import PodRequest
from lab.api.watches import Watch
from lab.host import netns

MAX_HEAD: Final = 64 * 1024
"""Largest request line with headers, in bytes."""

MAX_DISCARDED: Final = 64 * 1024 * 1024
"""Largest number of bytes of an oversized body that are read and discarded.

If the server closed the connection earlier, the client would get an error while it writes, and not read the
response.
"""

LINGER: Final = 1.0
"""Seconds for which the server keeps reading from a client after it has refused an incomplete request."""

MAX_CONNECTIONS: Final = 4096

RECEIVE: Final = 64 * 1024

Clock = Callable[[], float]


class _Reset(Exception):
    """Raised to end the task of a connection after the server has reset it."""


class _Broken(Exception):
    """Raised if the client has closed the connection."""


class HttpServer:
    """Serves the responses of a `Handler` on listening sockets."""

    def __init__(self, handler: Handler, faults: Faults, *, clock: Clock) -> None:
        self._handler = handler
        self._faults = faults
        self._clock = clock
        self._connections: set[_Connection] = set()
        self._watches: set[trio.CancelScope] = set()
        self.pod_network = ""
        """Name of the network namespace from which the server connects to pods; "" for its own."""
        faults.on_outage = self._reset_all
        faults.drop_watches = self._drop_watches
        faults.forget_history = handler.forget

    async def serve(self, sockets: Sequence[trio.socket.SocketType]) -> None:
        """Accept connections on all sockets until cancelled."""
        async with trio.open_nursery() as nursery:
            for listener in sockets:
                nursery.start_soon(self._accept, listener, nursery)

    async def _accept(self, listener: trio.socket.SocketType, nursery: trio.Nursery) -> None:
        while True:
            try:
                sock, _ = await listener.accept()
            except OSError as error:
                if error.errno in _ACCEPT_AGAIN:
                    continue
                if error.errno not in _ACCEPT_LATER:
                    raise
                await trio.sleep(0.1)  # out of file descriptors: wait until some are closed
                continue
            if len(self._connections) >= MAX_CONNECTIONS:
                sock.close()
                continue
            nursery.start_soon(self._connection, sock)

    async def _connection(self, sock: trio.socket.SocketType) -> None:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection = _Connection(sock)
        self._connections.add(connection)
        try:
            with connection.scope:
                while await self._exchange(connection):
                    pass
        except _Reset, _Broken:
            pass
        finally:
            self._connections.discard(connection)
            connection.close()

    async def _exchange(self, connection: _Connection) -> bool:
        """Read one request, and respond to it.  Return False if the connection must be closed."""
        try:
            request = await connection.receive()
        except RefusedRequest as error:
            await connection.send(refusal(error), close=True)
            await connection.linger()
            return False
        if request is None:
            return False
        plan = self._handler.plan(request)
        if self._faults.outage:
            connection.reset()
        faults = plan.faults
        if faults.latency:
            await trio.sleep(faults.latency)
        if faults.error is not None:
            if faults.applied and request.method != "GET":
                plan.run(self._clock())
            await connection.send(refusal(faults.error), head_only=request.method == "HEAD")
            return connection.reusable()
        response = plan.run(self._clock())
        if isinstance(response, PodRequest):
            response = await trio.to_thread.run_sync(self._proxy_to_pod, response, abandon_on_cancel=True)
        if isinstance(response, WatchResponse):
            await self._stream(connection, response)
            return connection.reusable()
        if self._faults.outage:
            connection.reset()
        await connection.send(response, head_only=request.method == "HEAD")
        return connection.reusable()

    def _proxy_to_pod(self, request: PodRequest) -> ApiResponse:
        """Send a request to a pod from `pod_network`, and return the response."""
        try:
            if self.pod_network:
                return ApiResponse(*netns.inside(self.pod_network, lambda: podproxy.call(request)))
            return ApiResponse(*podproxy.call(request))
        except RefusedRequest as error:
            return refusal(error)
        except OSError as problem:  # the network namespace is gone
            return refusal(RefusedRequest(503, f"error trying to reach service: {problem}"))

    async def _stream(self, connection: _Connection, response: WatchResponse) -> None:
        watch = response.watch
        wake = Wakeup()
        watch.listen(wake.set)
        scope = trio.CancelScope()
        self._watches.add(scope)
        broken = False
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(connection.read_until_gone, scope)
                with scope:
                    try:
                        await connection.start_stream(response.content_type)
                        await self._feed(connection, watch, wake)
                    except _Broken:  # a nursery would wrap it in a group
                        broken = True
                nursery.cancel_scope.cancel()
        finally:
            watch.close(wake.set)
            self._watches.discard(scope)
        if scope.cancelled_caught or broken:
            connection.reset()
        await connection.end_stream()

    async def _feed(self, connection: _Connection, watch: Watch, wake: Wakeup) -> None:
        while (data := watch.take(self._clock())) is not None:
            if data:
                await connection.send_chunk(data)
            if watch.has_more:
                await trio.lowlevel.checkpoint()
                continue
            await wake.wait(trio.current_time() + max(0.0, watch.wake_at - self._clock()))

    def _drop_watches(self) -> None:
        for scope in tuple(self._watches):
            scope.cancel()

    def _reset_all(self) -> None:
        for connection in tuple(self._connections):
            connection.abort()


_ACCEPT_AGAIN: Final = frozenset({errno.ECONNABORTED, errno.EPERM, errno.EPROTO})
_ACCEPT_LATER: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})


class _Connection:
    """One client's connection."""

    def __init__(self, sock: trio.socket.SocketType) -> None:
        self._sock = sock
        self._http = h11.Connection(h11.SERVER, max_incomplete_event_size=MAX_HEAD)
        self.scope = trio.CancelScope()

    def close(self) -> None:
        self._sock.close()

    async def linger(self) -> None:
        """Read and discard the rest of the request, so that the client gets the response."""
        with suppress(OSError):
            self._sock.shutdown(socket.SHUT_WR)
        with trio.move_on_after(LINGER):
            for _ in range(MAX_DISCARDED // RECEIVE):
                if not await self._read():
                    break

    def reset(self) -> None:
        """Close the connection with a TCP reset.

        Raises:
            _Reset: always, to end the connection's task.
        """
        self._make_close_reset()
        raise _Reset

    def abort(self) -> None:
        """Reset the connection.  Any task may call this."""
        self._make_close_reset()
        self.scope.cancel()

    def _make_close_reset(self) -> None:
        self._sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))

    async def receive(self) -> ApiRequest | None:
        """Return the next request, or None at the end of the connection.

        Raises:
            RefusedRequest: the request is malformed or too large; nothing more can be read.
        """
        head: h11.Request | None = None
        body = bytearray()
        size = 0
        while True:
            try:
                event = self._http.next_event()
            except h11.RemoteProtocolError as error:
                status = error.error_status_hint
                raise RefusedRequest(status, f"malformed request: {error}", reason="BadRequest") from None
            if event is h11.NEED_DATA:
                if self._http.they_are_waiting_for_100_continue:
                    await self._write(self._http.send(h11.InformationalResponse(status_code=100, headers=[])))
                data = await self._read()
                if not data and head is None and not self._http.trailing_data[0]:
                    return None
                self._http.receive_data(data)
            elif isinstance(event, h11.Request):
                head = event
            elif isinstance(event, h11.Data):
                size += len(event.data)
                if size <= MAX_BODY:
                    body += event.data
                elif size > MAX_DISCARDED:
                    raise too_large()
            elif isinstance(event, h11.EndOfMessage):
                assert head is not None, "h11 gives the head first"
                if size > MAX_BODY:
                    raise too_large()
                return _request(head, bytes(body))
            else:  # PAUSED is possible only after the response
                return None

    async def send(self, response: ApiResponse, *, close: bool = False, head_only: bool = False) -> None:
        headers = [
            ("Content-Type", response.content_type),
            ("Content-Length", str(len(response.body))),
            *response.headers,
        ]
        if close:
            headers.append(("Connection", "close"))
        head = h11.Response(status_code=response.status, headers=headers)
        try:
            data = self._http.send(head) or b""
        except h11.LocalProtocolError:
            raise _Broken from None  # the client has ended the request early, so it needs no response
        if not head_only:
            data += self._http.send(h11.Data(data=response.body)) or b""
        data += self._http.send(h11.EndOfMessage()) or b""
        await self._write(data)

    async def start_stream(self, content_type: str) -> None:
        headers = [
            ("Content-Type", content_type),
            ("Transfer-Encoding", "chunked"),
            ("Cache-Control", "no-cache"),
        ]
        await self._write(self._http.send(h11.Response(status_code=200, headers=headers)))

    async def send_chunk(self, data: bytes) -> None:
        await self._write(self._http.send(h11.Data(data=data)))

    async def end_stream(self) -> None:
        await self._write(self._http.send(h11.EndOfMessage()))

    async def read_until_gone(self, gone: trio.CancelScope) -> None:
        """Read what the client sends during a watch.

        Cancel the scope `gone` when the client closes the connection or sends too much.
        """
        while True:
            data = await self._read()
            if not data:
                gone.cancel()
                return
            self._http.receive_data(data)
            if len(self._http.trailing_data[0]) > MAX_HEAD:
                gone.cancel()
                return

    def reusable(self) -> bool:
        """Prepare the connection for the next request.  Return False if it must be closed."""
        if self._http.our_state is h11.MUST_CLOSE or self._http.their_state is not h11.DONE:
            return False
        if self._http.our_state is not h11.DONE:
            return False
        self._http.start_next_cycle()
        return True

    async def _read(self) -> bytes:
        try:
            return await self._sock.recv(RECEIVE)
        except OSError:
            return b""

    async def _write(self, data: bytes | None) -> None:
        rest = memoryview(data or b"")
        try:
            while rest:
                rest = rest[await self._sock.send(rest) :]
        except OSError:
            raise _Broken from None


def _request(head: h11.Request, body: bytes) -> ApiRequest:
    try:
        target = head.target.decode("ascii")
    except UnicodeDecodeError:
        raise bad_request("the request line is not ASCII") from None
    headers = {name.decode("latin-1"): value.decode("latin-1") for name, value in head.headers}
    return ApiRequest(head.method.decode("ascii"), target, headers, body)


@asynccontextmanager
async def serving(server: HttpServer, sockets: Sequence[trio.socket.SocketType]) -> AsyncIterator[None]:
    """Serve on the sockets until the end of the `with` block."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(server.serve, sockets)
        try:
            yield
        finally:
            nursery.cancel_scope.cancel()
