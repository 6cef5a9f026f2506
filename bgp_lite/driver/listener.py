"""Accepts connections from routers.  Only routers that do not accept connections themselves need it.

A `Driver` runs the BGP session with one peer.  The listener sends its OPEN on a new connection, waits for the
peer's OPEN, and only then hands the connection to the driver.  So a stray connection disturbs no session.
"""

from __future__ import annotations

import errno
import socket
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import anyio
from anyio.abc import TaskGroup, TaskStatus

from bgp_lite.arguments import AddressLike
from bgp_lite.driver.connection import Connection, ConnectionLost
from bgp_lite.driver.endpoints import canonical
from bgp_lite.driver.peer import READ, Driver
from bgp_lite.errors import Code, PeerError, UsageError
from bgp_lite.host import socket_options as options
from bgp_lite.session import OPEN_HOLD
from bgp_lite.wire.codec import Framer, decode, encode
from bgp_lite.wire.messages import Notification

if TYPE_CHECKING:
    import trio

BACKLOG: Final = 128
NOTIFICATION_TIMEOUT: Final = 0.2
"""Longest time in seconds for sending a refusal."""
RETRY: Final = 0.1
"""Seconds until the next attempt if the process has no free file descriptor."""


class Listener:
    """Accepts connections from the peers of the added drivers.  Closes connections from other hosts."""

    def __init__(self, *, port: int = 179, address: AddressLike | None = None) -> None:
        """Listen on `address` or, if it is None, on all IPv4 and IPv6 addresses.

        Raises OSError if the kernel refuses this, and UsageError for an invalid port.
        """
        if not isinstance(port, int) or not 0 <= port <= 65535:
            raise UsageError(f"port: {port!r} is not in 0..65535")
        self._drivers: dict[str, Driver] = {}
        """By the peer's address in `canonical` form, in which a link-local one ends with `%interface`."""
        self._pending: dict[str, anyio.CancelScope] = {}
        """The scope of each peer's newest connection.  It ends when the peer's OPEN has arrived."""
        self._sockets: list[socket.socket] = []
        wanted = [str(address)] if address is not None else ["0.0.0.0", "::"]
        try:
            for listened in wanted:
                self._sockets.append(_listen(listened, port))
        except BaseException:
            self.close()
            raise

    @property
    def ports(self) -> list[int]:
        return [int(sock.getsockname()[1]) for sock in self._sockets]

    def add(self, driver: Driver) -> None:
        """Accept connections from the peer of this driver.

        Raises UsageError for an unnumbered peer, and OSError if the kernel refuses the peer's MD5 key.
        """
        config = driver.session.config
        if config.interface is not None:
            raise UsageError(f"the unnumbered peer at {config.interface} has no address to accept from")
        if config.password is not None:
            self._set_key(config.peer, config.password)
        self._drivers[canonical(config.peer, config.scope)] = driver

    def close(self) -> None:
        for sock in self._sockets:
            with suppress(anyio.NoEventLoopError):
                anyio.notify_closing(sock)
            sock.close()

    async def run(
        self, *, task_status: TaskStatus[None] | trio.TaskStatus[None] = anyio.TASK_STATUS_IGNORED
    ) -> None:
        """Accept connections until cancelled."""
        try:
            async with anyio.create_task_group() as tasks:
                for sock in self._sockets:
                    tasks.start_soon(self._accept, sock, tasks)
                task_status.started()
        finally:
            self.close()

    def _set_key(self, peer: str, key: bytes) -> None:
        for sock in self._sockets:
            if sock.family is options.family_of(peer):
                options.set_key(sock, peer, key)

    async def _accept(self, sock: socket.socket, tasks: TaskGroup) -> None:
        while True:
            try:
                await anyio.wait_readable(sock)
                accepted, source = sock.accept()
            except OSError as problem:
                if problem.errno in (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM):
                    await anyio.sleep(RETRY)
                continue  # the peer may have closed the connection already
            peer = canonical(source[0], None)
            driver = self._drivers.get(peer)
            if driver is None:
                accepted.close()
                continue
            if (older := self._pending.get(peer)) is not None:
                older.cancel()
            self._pending[peer] = anyio.CancelScope()
            tasks.start_soon(self._handle, driver, self._pending[peer], Connection(accepted))

    async def _handle(self, driver: Driver, scope: anyio.CancelScope, stream: Connection) -> None:
        adopted = False
        try:
            with scope, suppress(ConnectionLost, OSError):
                adopted = await _receive_open(driver, stream)
        finally:
            if not adopted:
                stream.close()


async def _receive_open(driver: Driver, stream: Connection) -> bool:
    """Wait for the peer's OPEN.  Return False if the connection must be closed."""
    config = driver.session.config
    options.tune(stream.socket, config)  # TCP timeouts, keepalives, TTL and priority
    # This NOTIFICATION is sent if no OPEN comes in time.
    refusal, framer = Notification(Code.HOLD_TIMER, 0), Framer()
    try:
        with anyio.move_on_after(OPEN_HOLD):
            await stream.send(driver.session.greet())
            while data := await stream.receive(READ):
                framer.feed(data)
                if (frame := framer.next_frame()) is not None:
                    # `choose` raises PeerError if the OPEN is wrong, or the present connection wins.
                    driver.accept(stream, framer, driver.session.choose(decode(*frame)))
                    return True
            return False
    except PeerError as problem:
        refusal = Notification(problem.code, problem.subcode, problem.data)
    await stream.send_last(encode(refusal), NOTIFICATION_TIMEOUT)
    return False


def _listen(address: str, port: int) -> socket.socket:
    family = options.family_of(address)
    with options.open_socket(family, socket.SOCK_STREAM) as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family is socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        options.set_ttl(sock)  # 255, or a peer with TTL security would drop the SYN-ACK
        sock.bind((address, port))
        sock.listen(BACKLOG)
        return sock
