"""Does the I/O for one BGP session: its TCP connection and its timers.

The `Session` decides, and returns *effects*, which `Driver.perform` carries out.  Its `rib` has the routes.
An *unnumbered* peer is configured only by its interface, and found by its router advertisements.
"""

from __future__ import annotations

import errno
import math
import random
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import anyio
import anyio.lowlevel

from bgp_lite.adj_rib_out import Export
from bgp_lite.bfd.sockets import Guard, Peer
from bgp_lite.config import PeerConfig
from bgp_lite.diagnosis import connect_failed
from bgp_lite.driver.connection import Connection, ConnectionLost
from bgp_lite.driver.endpoints import (
    canonical,
    dial,
    is_distant,
    list_host_addresses,
    local_address,
    local_addresses,
    peer_address,
)
from bgp_lite.driver.router_finder import RouterFinder
from bgp_lite.errors import Cease, Explanation, Timeout, UsageError, check_callback, check_seconds, check_stop
from bgp_lite.fsm import State
from bgp_lite.host import addresses
from bgp_lite.host.address_watch import AddressWatch
from bgp_lite.prefix import Family, PrefixLike, parse_prefix
from bgp_lite.session import Adopt, Changed, Close, Connect, Effect, Flush, Session
from bgp_lite.wire.attributes import Path
from bgp_lite.wire.codec import Framer
from bgp_lite.wire.messages import Open

if TYPE_CHECKING:
    import trio

CONNECT_TIMEOUT: Final = 10.0
"""Longest time in seconds until a TCP connection is established."""
READ: Final = 65536
NOTIFICATION_TIMEOUT: Final = 0.2
"""Longest time in seconds for sending the last NOTIFICATION."""
ADDRESS_GONE: Final = 3.0
"""Seconds without the session's local address after which the connection is closed.  A restart of the network
service often removes an address only for a moment."""
FLUSH_TIMEOUT: Final = 1.0
"""Longest time in seconds for sending changed routes when a session is stopped gracefully."""


class Driver:
    """Runs one `Session`.  Call `send_changes` after a change of its routes.

    The driver calls `changed` when the state of the session changes, `synced` when all routes were sent, and
    `found` when it knows the address of an unnumbered peer and is about to connect.
    """

    def __init__(
        self,
        session: Session,
        changed: Callable[[Changed], None] = lambda _: None,
        synced: Callable[[], None] = lambda: None,
        found: Callable[[], None] = lambda: None,
    ) -> None:
        if not isinstance(session, Session):
            raise UsageError(f"{type(session).__name__} is not a Session")
        for name, function in (("changed", changed), ("synced", synced), ("found", found)):
            check_callback(name, function)
        self.session = session
        self._changed, self._synced, self._found = changed, synced, found
        self.peer_address: str | None = None
        """The peer's address in the newest attempt to connect, with the interface if it is link-local."""
        self._router_finder: RouterFinder | None = None
        if session.config.interface is not None:
            self._router_finder = RouterFinder(session.config.interface, rng=random.SystemRandom())
        self._stream: Connection | None = None
        self._adopted: Connection | None = None
        """A connection that the peer has opened, until the connection task makes it `_stream`."""
        self._connection_scope: anyio.CancelScope | None = None
        self._now: Callable[[], float] = anyio.current_time
        self._flush = anyio.Event()
        """Wakes the task that writes."""
        self._rearm = anyio.Event()
        """Makes the timer task read the session's deadline again."""
        self._connect = anyio.Event()
        """Wakes the task that opens or adopts a connection."""
        self._progress = anyio.Event()
        """Set, and replaced, after each step for which a method such as `wait_sent` may be waiting."""
        self._last_message = b""
        """The NOTIFICATION to send before the connection is closed; b"" for none."""
        self._writing = False
        """True while a message may be only partly sent."""
        self._local: Mapping[Family, bytes] = {}
        """The next hop of each family in the present connection."""
        self._bfd_guard: Guard | None = None
        """Listens for the router's BFD packets while the router refuses connections."""

    def announce(self, prefix: PrefixLike, path: Path = Path()) -> None:  # noqa: B008 - it is immutable
        """Announce a route, or change its path.  Raises UsageError for an invalid route."""
        self.session.rib.announce(parse_prefix(prefix), path)
        self.send_changes()

    def withdraw(self, prefix: PrefixLike) -> None:
        """Withdraw a route.  Do nothing if it was not announced.  Raises UsageError for an invalid prefix."""
        self.session.rib.withdraw(parse_prefix(prefix))
        self.send_changes()

    def send_changes(self) -> None:
        """Send the changes that were made in `session.rib`."""
        self._flush.set()

    def complete(self) -> None:
        """Send the changes, and let a router with graceful restart remove the routes of an earlier start."""
        self.session.rib.is_complete = True
        self.send_changes()

    async def wait_sent(self, timeout: float = 30.0) -> None:
        """Wait until all changes of the routes were sent to the router.

        Raises Timeout if this takes longer than `timeout` seconds.  The session goes on trying even then.
        """
        check_seconds("timeout", timeout)
        self.complete()
        with anyio.move_on_after(timeout):
            # `withheld` gives the reason if some routes cannot be sent, such as a missing next hop.
            while not self._is_settled or self.session.withheld():
                await self._progress.wait()
            return
        why = self.session.last_error or self.session.withheld() or "the router does not read its messages"
        raise Timeout(f"{self.session.config.name}: {why}")

    async def stop(self, cease: Cease | None, text: str = "", *, graceful: float = 0.0) -> None:
        """Stop the session, and wait until its connection is closed.

        `cease` and `text` make the NOTIFICATION.  With `cease` None, none is sent, so a router with graceful
        restart keeps the routes.  Otherwise the router is first asked to prefer other paths for `graceful`
        seconds (RFC 8326), and then all routes are withdrawn.  They stay in `session.rib.wanted`, which can
        be changed meanwhile.  A second call with a shorter time ends the first one earlier.
        """
        check_stop(cease, text)
        check_seconds("graceful", graceful)
        if graceful > 0 and cease is not None and self.session.state is State.ESTABLISHED:
            await self._drain(graceful)
        self.perform(self.session.stop(self._now(), cease, text))
        self.session.rib.export(Export.NORMAL)  # undo `_drain`, for the next start
        while self._stream is not None or self._adopted is not None:
            await self._progress.wait()

    async def _drain(self, seconds: float) -> None:
        """Ask the router to prefer other paths for `seconds` (RFC 8326), then withdraw all routes."""
        rib = self.session.rib
        try:
            rib.export(Export.LAST_RESORT)
            await self.flush()
            with anyio.move_on_after(seconds):
                while self.session.state is State.ESTABLISHED:
                    await self._progress.wait()
            rib.export(Export.WITHDRAWN)
            await self.flush()
        except anyio.get_cancelled_exc_class():
            rib.export(Export.NORMAL)
            self.send_changes()
            raise

    async def flush(self) -> None:
        """Wait until all changes are sent, the session ends, or `FLUSH_TIMEOUT` has passed."""
        self.send_changes()
        with anyio.move_on_after(FLUSH_TIMEOUT):
            while self.session.state is State.ESTABLISHED and not self._is_settled:
                await self._progress.wait()

    @property
    def _is_settled(self) -> bool:
        return self.session.synced and not self._writing

    def accept(self, stream: Connection | trio.SocketStream, framer: Framer, theirs: Open) -> None:
        """Switch to a connection that the peer has opened.  `framer` has the bytes after its OPEN."""
        self._adopted = Connection.take(stream)
        self._local = local_addresses(self._adopted)
        self.perform(self.session.accepted(self._now(), self._local, framer, theirs))

    def bfd_down(self) -> None:
        """Close the connection and try again, because BFD reports that the path to the router has failed."""
        self.perform(self.session.bfd_down(self._now()))

    async def run(self) -> None:
        """Run the session until cancelled.  Then close the connection without a NOTIFICATION.

        A router with graceful restart keeps the routes in this case.
        """
        # Unlike `anyio.current_time`, this also works in callbacks of asyncio.
        self._now = anyio.lowlevel.current_token().backend_class.current_time
        try:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(self._run_timers)
                tasks.start_soon(self._run_connections)
                if self._router_finder is not None:
                    tasks.start_soon(self._router_finder.run)
                self.perform(self.session.start(self._now()))
        finally:
            for stream in (self._stream, self._adopted):
                if stream is not None:
                    stream.close()
            self._stream = self._adopted = None
            self._notify_progress()
            self._stop_listening()

    def perform(self, effects: Iterable[Effect]) -> None:
        for effect in effects:
            match effect:
                case Connect() | Adopt():
                    self._connect.set()
                case Flush():
                    self._flush.set()
                case Close(last):
                    self._last_message = last
                    if self._connection_scope is not None:
                        self._connection_scope.cancel()
                case Changed():
                    self._notify_progress()
                    self._changed(effect)
        self._rearm.set()

    def _notify_progress(self) -> None:
        self._progress.set()
        self._progress = anyio.Event()

    async def _run_timers(self) -> None:
        while True:
            self._rearm = anyio.Event()
            with anyio.CancelScope(deadline=self.session.next_deadline()):
                await self._rearm.wait()
            self.perform(self.session.tick(self._now()))

    async def _run_connections(self) -> None:
        while True:
            await self._connect.wait()
            self._connect = anyio.Event()
            if self.session.state is State.IDLE:
                # The session was stopped before this task ran.
                self._stream, self._adopted = self._adopted, None
                await self._close_stream()
                continue
            if self._adopted is None and self.session.state is not State.CONNECT:
                continue
            self._last_message = b""
            with anyio.CancelScope() as self._connection_scope:
                await self._one_connection()
            await self._close_stream()

    async def _one_connection(self) -> None:
        """Connect, or use a connection that the peer has opened.  Send and receive until it ends."""
        if self._adopted is not None:
            self._stream, self._adopted = self._adopted, None
        else:
            outcome = await self._dial()
            if not isinstance(outcome, Connection):
                self.perform(self.session.failed(self._now(), outcome))
                return
            self._stream = outcome
            known = await _read_host_addresses()
            now, distant = self._now(), is_distant(outcome, known)
            self._local = addresses.next_hops(local_address(outcome), known)
            self.perform(self.session.connected(now, self._local, distant=distant))
        stream = self._stream
        self.peer_address = peer_address(stream)
        lost: OSError | None = None
        async with anyio.create_task_group() as tasks:
            # Runs one of the three tasks below.  When any of them ends, the connection is over.
            async def run_until_lost(task: Callable[[Connection], Awaitable[None]]) -> None:
                nonlocal lost
                try:
                    await task(stream)
                except ConnectionLost as failure:
                    lost = failure.problem
                tasks.cancel_scope.cancel()

            tasks.start_soon(run_until_lost, self._follow_addresses)
            tasks.start_soon(run_until_lost, self._read)
            tasks.start_soon(run_until_lost, self._write)
        bfd_awaited = self._hears_waiting_bfd()
        self.perform(self.session.lost(self._now(), lost, bfd_awaited=bfd_awaited))

    def _hears_waiting_bfd(self) -> bool:
        """Return True if the router seems to refuse BGP because it waits for BFD, as some versions of FRR do.

        The router refuses by closing the connection in the state OPEN_SENT.  The first refusal starts a
        listener for BFD packets, which needs CAP_NET_RAW.  Later calls read it.
        """
        if self.session.state is not State.OPEN_SENT or self.peer_address is None:
            self._stop_listening()
        elif self._bfd_guard is not None:
            return self._bfd_guard.sees_waiting_peer()
        else:
            config = self.session.config
            with suppress(OSError):
                self._bfd_guard = Guard(
                    Peer(self.peer_address, device=config.device, multihop=config.multihop)
                )
        return False

    def _stop_listening(self) -> None:
        if self._bfd_guard is not None:
            self._bfd_guard.sock.close()
            self._bfd_guard = None

    async def _dial(self) -> Connection | Explanation | str:
        """Return a new connection to the peer, or the reason why that has failed."""
        config = self.session.config
        peer = config.peer
        try:
            with anyio.fail_after(CONNECT_TIMEOUT):
                if self._router_finder is not None:
                    peer = await self._router_finder.wait()
                    self.peer_address = canonical(peer, config.interface)
                    self._found()
                return await dial(config, peer)
        except TimeoutError:
            # The time ran out while the unnumbered peer's address was still unknown.
            if not peer:
                assert self._router_finder is not None
                return self._router_finder.problem or f"no router advertisement heard at {config.interface}"
            if self._router_finder is not None:
                self._router_finder.lost()  # forget this address, and search again
            return connect_failed(config, _describe_peer(config, peer), None)
        except OSError as problem:
            if self._router_finder is not None and problem.errno == errno.EHOSTUNREACH:
                self._router_finder.lost()
            return connect_failed(config, _describe_peer(config, peer), problem)

    async def _follow_addresses(self, stream: Connection) -> None:
        """Tell the session about changes of this host's addresses.

        Raises ConnectionLost if the connection's own address has been gone for `ADDRESS_GONE` seconds.
        """
        local = local_address(stream)
        gone_at = math.inf
        try:
            watch = AddressWatch()
        except OSError:
            await anyio.sleep_forever()  # the next hops then stay as they are
        with watch:
            while True:
                host_addresses = await _read_host_addresses()
                interfaces = addresses.interfaces_with(local, host_addresses)
                # If the kernel lists no addresses at all, assume that the address is still there.
                if interfaces or not host_addresses:
                    gone_at = math.inf
                elif self._now() >= gone_at + ADDRESS_GONE:
                    why = f"this host has lost its address {local}"
                    raise ConnectionLost(OSError(errno.EADDRNOTAVAIL, why))
                else:
                    gone_at = min(gone_at, self._now())
                hops = addresses.next_hops(local, host_addresses, self._local)
                if interfaces and hops != self._local:
                    self._local = hops
                    self.perform(self.session.moved(hops))
                with anyio.CancelScope(deadline=gone_at + ADDRESS_GONE):
                    await watch.changed(interfaces or None)

    async def _read(self, stream: Connection) -> None:
        while data := await stream.receive(READ):
            self.perform(self.session.received(data, self._now()))

    async def _write(self, stream: Connection) -> None:
        # The number of sent UPDATEs at the last call of `synced`; -1 before the first call.
        reported = -1
        while True:
            data = self.session.next_octets(self._now())
            self._rearm.set()  # `next_octets` starts and stops the send hold timer
            if not data and self.session.synced and reported != self.session.counters.updates_sent:
                reported = self.session.counters.updates_sent
                self._synced()
            if not data:
                self._notify_progress()
                await self._flush.wait()
                self._flush = anyio.Event()
                continue
            self._writing = True
            await stream.send(data)
            self._writing = False

    async def _close_stream(self) -> None:
        stream, self._stream = self._stream, None
        if stream is None:
            return
        with anyio.CancelScope(shield=True):
            # If the last message was sent only in part, no other message can follow it.
            if self._last_message and not self._writing:
                await stream.send_last(self._last_message, NOTIFICATION_TIMEOUT)
        stream.close()
        self._writing = False
        self._notify_progress()


def _describe_peer(config: PeerConfig, peer: str) -> str:
    return peer if config.interface is None else f"{peer} at {config.interface}"


async def _read_host_addresses() -> list[addresses.AddressSeen]:
    """Return this host's addresses.  The kernel's RTNL lock can delay that for seconds."""
    return await anyio.to_thread.run_sync(list_host_addresses, abandon_on_cancel=True)
