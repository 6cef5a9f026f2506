"""The TCP side of the protocol: each connection carries one request and at most one reply.

Members use TCP for push/pulls of the member list, for fallback pings and for reliable user messages.  After a
ping, the listener holds the connection open until the peer closes it, so that the peer notices at once when
this process ends (`keep_connection`).

A *form* is the number of a variant of the encryption key: MetalLB's versions derive different keys from one
secret.  A reply uses the form of its request, and a request that of the member's last message (`peer_forms`).
The codec is told which side has connected (`dialling`, `accepted`), because only that side sends the
cluster's label.
"""

from __future__ import annotations

import errno
import logging
import os
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from typing import Final

import anyio
import anyio.lowlevel

from memberlist.config import MAX_MEMBERS
from memberlist.driver.sockets import accept, connect, receive, send_all, tcp_socket
from memberlist.errors import CannotSendError, DecodeError
from memberlist.log_limit import LimitedLog
from memberlist.wire import stream
from memberlist.wire.keyring import NONCE_SIZE
from memberlist.wire.messages import Address, Error, Ping, StreamMessage
from memberlist.wire.packet import Wire
from memberlist.wire.steps import Steps

log = logging.getLogger(__name__)

MAX_INBOUND: Final = 128
"""Limit for inbound connections.  A further connection replaces the oldest one, because a normal one ends
within milliseconds.  So idle connections of a hostile host cannot keep other members out."""
MAX_HELD_OPEN: Final = 64
"""Limit for inbound connections that stay open after a ping.  Further ones are closed after the reply, so
that a hostile host cannot displace the connections of real members.
"""
KEEPALIVE: Final = 60
"""Seconds after which the kernel checks an idle connection, because firewalls forget it after some time."""
MAX_BUFFERED: Final = 32 * 1024 * 1024
"""Limit for the unfinished messages on all inbound connections together, in bytes."""
CLOSE_TIMEOUT: Final = 0.1
"""Seconds after the ack within which a peer closes the connection, if it does not hold connections open."""
CHUNK: Final = 65536
"""Bytes that are read at once."""

Serve = Callable[[StreamMessage], StreamMessage | None]


class Listener:
    """Serves inbound TCP connections.  `serve` returns the reply to a message, and must not block."""

    def __init__(self, listening: socket.socket, wire: Wire, *, timeout: float, serve: Serve) -> None:
        self._listening, self._wire, self._timeout, self._serve = listening, wire, timeout, serve
        self._connections: dict[anyio.CancelScope, None] = {}
        """The scopes of the inbound connections that are not held open, the oldest first."""
        self._held_open = 0
        """Number of connections that stay open after a ping."""
        self._buffered = 0
        self._large_message_lock = anyio.Lock()
        """Admits one large message at a time, because each takes a millisecond per turn of the event loop."""
        self._log = LimitedLog(log)

    async def run(self) -> None:
        backoff = 0.005
        async with anyio.create_task_group() as tasks:
            while True:
                try:
                    connection, peer = await accept(self._listening)
                except OSError as problem:
                    if problem.errno == errno.EBADF:
                        raise
                    # There are no free file descriptors, or the peer has closed already.  Try again later.
                    log.warning("accept_failed", extra={"why": str(problem)})
                    await anyio.sleep(backoff)
                    backoff = min(2 * backoff, 1.0)
                    continue
                backoff = 0.005
                scope = anyio.CancelScope()
                self._connections[scope] = None
                if len(self._connections) > MAX_INBOUND:
                    oldest = next(iter(self._connections))
                    del self._connections[oldest]
                    oldest.cancel()
                tasks.start_soon(self._handle, connection, peer, scope)

    async def _handle(self, connection: socket.socket, peer: Address, scope: anyio.CancelScope) -> None:
        with connection, scope:
            try:
                message, form = await self._read(connection)
                reply = None if message is None else self._serve(message)
                if reply is not None:
                    await self._send_reply(connection, reply, form)
                    if isinstance(message, Ping) and self._held_open < MAX_HELD_OPEN:
                        self._connections.pop(scope, None)
                        await self._hold_open(connection)
            except DecodeError as problem:
                self._report(logging.WARNING, "stream_dropped", peer, problem)
            except (OSError, CannotSendError) as problem:
                self._report(logging.INFO, "stream_broken", peer, problem)
            finally:
                self._connections.pop(scope, None)

    async def _hold_open(self, connection: socket.socket) -> None:
        """Keep the connection open until the peer closes it, or until the peer's host no longer replies."""
        self._held_open += 1
        try:
            _enable_keepalive(connection)
            await _wait_for_close(connection)
        finally:
            self._held_open -= 1

    def _report(self, level: int, event: str, peer: Address, problem: Exception) -> None:
        self._log.write(level, event, anyio.current_time(), peer=peer, why=str(problem))

    async def _read(self, connection: socket.socket) -> tuple[StreamMessage | None, int]:
        """Read the peer's message, or return None after a timeout.  Also return the form of its key.

        The form is -1 if the message was not encrypted.  Raises DecodeError and OSError.
        """
        buffered = 0
        reader = stream.Reader(self._wire, accepted=True, max_nodes=MAX_MEMBERS)
        try:
            with anyio.move_on_after(self._timeout):
                while data := await receive(connection, CHUNK):
                    buffered += len(data)
                    self._buffered += len(data)
                    if self._buffered > MAX_BUFFERED:
                        raise DecodeError("too much is waiting on all connections together")
                    message = await _run_steps(reader.feed_in_steps(data), self._large_message_lock)
                    if message is not None:
                        return message, reader.form
        except stream.Refused as problem:  # a DecodeError: the message cannot be decrypted or decompressed
            await self._send_reply(connection, Error(str(problem)))
            raise
        finally:
            self._buffered -= buffered
        return None, 0

    async def _send_reply(self, connection: socket.socket, reply: StreamMessage, form: int = 0) -> None:
        with anyio.move_on_after(self._timeout):
            data = await _encode(
                reply, self._wire, max(form, 0), dialling=False, lock=self._large_message_lock
            )
            await send_all(connection, data)


async def exchange(
    to: Address,
    message: StreamMessage | Callable[[], StreamMessage],
    wire: Wire,
    *,
    timeout: float,
    connect_timeout: float | None = None,
    expects_reply: bool = True,
) -> StreamMessage | None:
    """Connect to a member, send it a message, and return its reply, or None if `expects_reply` is False.

    `message` can be a function, which is called only if the member accepts the connection.
    Each of these three steps may take `timeout` seconds.  Raises OSError, such as TimeoutError, DecodeError
    for an invalid reply, and CannotSendError for a message that is too large.
    """
    has_several_forms = wire.keyring is not None and wire.keyring.forms > 1
    if has_several_forms and not expects_reply and not wire.peer_forms.knows(to):
        # Without a reply, this member would not notice that the other one cannot decrypt the message.
        # So first learn its form from the reply to a ping.  Any member replies to a ping without a name.
        await exchange(to, Ping(0, ""), wire, timeout=timeout, connect_timeout=connect_timeout)
    form = wire.peer_forms.last(to)
    reply = await _exchange(to, message, wire, form, timeout, connect_timeout, expects_reply=expects_reply)
    if has_several_forms and isinstance(reply, Error) and (peer_form := wire.peer_forms.last(to)) != form:
        # The member has refused the message in its own form of the key.
        reply = await _exchange(
            to, message, wire, peer_form, timeout, connect_timeout, expects_reply=expects_reply
        )
    return reply


async def _exchange(
    to: Address,
    message: StreamMessage | Callable[[], StreamMessage],
    wire: Wire,
    form: int,
    timeout: float,
    connect_timeout: float | None,
    *,
    expects_reply: bool,
) -> StreamMessage | None:
    """Do what `exchange` does, with one form of the key."""
    with tcp_socket(to) as connection:
        connect_timeout = connect_timeout or timeout
        with _deadline(connect_timeout, f"no connection in {connect_timeout:g} s"):
            await connect(connection, to)
        message = message() if callable(message) else message
        with _deadline(timeout, f"not taken in {timeout:g} s"):
            await send_all(connection, await _encode(message, wire, form, dialling=True))
        return await _read_reply(connection, to, wire, timeout) if expects_reply else None


async def keep_connection(
    to: Address, wire: Wire, changed: Callable[[bool], None], *, timeout: float
) -> bool:
    """Connect to a member, and wait until its side closes the connection.

    The kernel closes it at once when the member's process ends.  Call `changed` with True when the connection
    is open, and with False when it has ended.  Return False if the member does not keep connections open:
    hashicorp/memberlist closes them after the first reply.  Raises OSError and DecodeError if no connection
    was possible.
    """
    with tcp_socket(to) as connection:
        _enable_keepalive(connection)
        with _deadline(timeout, f"no answer in {timeout:g} s"):
            await connect(connection, to)
            form = wire.peer_forms.last(to)
            await send_all(connection, await _encode(Ping(0, ""), wire, form, dialling=True))
            reply = await _read_reply(connection, to, wire, timeout)
        if isinstance(reply, Error):
            raise DecodeError(reply.error)
        with anyio.move_on_after(CLOSE_TIMEOUT) as scope:
            await _wait_for_close(connection)
        # The member has closed the connection right after its ack.
        if not scope.cancelled_caught:
            return False
        changed(True)
        await _wait_for_close(connection)
        changed(False)
        return True


def _enable_keepalive(connection: socket.socket) -> None:
    """Let the kernel check an idle connection, and close it if the peer's host no longer replies."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, KEEPALIVE)


async def _wait_for_close(connection: socket.socket) -> None:
    """Wait until the peer closes the connection."""
    with suppress(OSError):
        await receive(connection, 1)


async def _read_reply(connection: socket.socket, to: Address, wire: Wire, timeout: float) -> StreamMessage:
    reader = stream.Reader(wire, accepted=False, max_nodes=MAX_MEMBERS)
    with _deadline(timeout, f"no answer in {timeout:g} s"):
        while data := await receive(connection, CHUNK):
            if (reply := await _run_steps(reader.feed_in_steps(data))) is not None:
                if reader.form >= 0:
                    wire.peer_forms.record(to, reader.form, anyio.current_time())
                return reply
    raise DecodeError("closed without an answer")


async def _run_steps[T](steps: Steps[T], lock: anyio.Lock | None = None) -> T:
    """Let other tasks run between the steps.  Work with only one step does not wait for the lock.

    `steps` is a generator that pauses during long work, such as compression, and returns the result.
    """
    try:
        next(steps)
        async with lock or nullcontext():
            while True:
                await anyio.lowlevel.checkpoint()
                next(steps)
    except StopIteration as done:
        result: T = done.value
        return result


async def _encode(
    message: StreamMessage, wire: Wire, form: int, *, dialling: bool, lock: anyio.Lock | None = None
) -> bytes:
    """Encode a message.  Raises CannotSendError if it is too large to send."""
    steps = stream.encode_in_steps(message, wire, dialling=dialling, nonce=os.urandom(NONCE_SIZE), form=form)
    try:
        return await _run_steps(steps, lock)
    except ValueError as problem:
        raise CannotSendError(str(problem)) from None


@contextmanager
def _deadline(seconds: float, what: str) -> Iterator[None]:
    """Limit the time of a `with` block.  Raises TimeoutError with the text `what` after `seconds`."""
    with anyio.move_on_after(seconds) as scope:
        yield
    if scope.cancelled_caught:
        raise TimeoutError(what)
