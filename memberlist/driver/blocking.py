"""Runs a member in a thread of its own, for programs without an event loop.

The *delegate* has the application's hooks, and *observers* are its callbacks for events.  A `Member` is this
program's membership in a gossip cluster.  A *portal* is anyio's way to call into the event loop of another
thread.
"""

from __future__ import annotations

import random
import threading
from collections.abc import Awaitable, Callable, Iterable, Iterator
from concurrent.futures import CancelledError
from contextlib import contextmanager

from anyio.from_thread import BlockingPortal, start_blocking_portal

from memberlist.arguments import Seed
from memberlist.config import Config
from memberlist.delegate import Delegate
from memberlist.driver.event_stream import Events
from memberlist.driver.member import Member
from memberlist.driver.opening import open_member
from memberlist.errors import MemberlistError, UsageError
from memberlist.events import Event, Node
from memberlist.statistics import Statistics
from memberlist.wire.messages import Address


@contextmanager
def open_blocking_member(
    config: Config, *, delegate: Delegate | None = None, rng: random.Random | None = None
) -> Iterator[BlockingMember]:
    """Run a member in a thread of its own until the `with` block ends.  It is alone until `join`.

    Call `leave` before the end, or the other members report a crash.
    """
    with start_blocking_portal(name="memberlist") as portal:
        try:
            with portal.wrap_async_context_manager(open_member(config, delegate=delegate, rng=rng)) as member:
                yield BlockingMember(member, portal)
        finally:
            portal.call(portal.stop, True)  # ends the calls of other threads


class BlockingMember:
    """A `Member` whose methods block until they have their result.  All threads may call them.

    Observers and delegates run in the member's thread.  They may call only the methods that are synchronous
    in `Member`.
    """

    def __init__(self, member: Member, portal: BlockingPortal) -> None:
        self._member, self._portal = member, portal
        self._thread = portal.call(threading.get_ident)

    def _call[T](self, method: Callable[[], T]) -> T:
        """Call a method that does not wait.  An observer is in the member's thread already."""
        if self._member.ended or threading.get_ident() == self._thread:
            return method()
        return self._portal.call(method)

    def _wait[*Ts, T](self, method: Callable[[*Ts], Awaitable[T]], *arguments: *Ts) -> T:
        """Call a method that waits.  Raises MemberlistError if the member ends meanwhile."""
        if threading.get_ident() == self._thread:
            raise UsageError("observers and delegates must not wait; let another thread call this")
        try:
            if not self._member.ended:
                return self._portal.call(method, *arguments)
        except CancelledError:
            pass
        raise MemberlistError(f"{self.name}: the block of this member has ended")

    @property
    def name(self) -> str:
        return self._member.name

    @property
    def address(self) -> Address:
        """The address that other members send to."""
        return self._member.address

    @property
    def health(self) -> int:
        """Lifeguard's health score of this member: 0 is healthy."""
        return self._member.health

    @property
    def isolated(self) -> bool:
        """True if this member receives no packets from any other member."""
        return self._member.isolated

    def members(self) -> tuple[Node, ...]:
        """Return the members that are alive or suspect, including the local one."""
        return self._call(self._member.members)

    def nodes(self) -> tuple[Node, ...]:
        """Return all known members, also those that are dead or have left."""
        return self._call(self._member.nodes)

    def node(self, name: str) -> Node | None:
        """Return the member with this name, or None."""
        return self._call(lambda: self._member.node(name))

    def statistics(self) -> Statistics:
        """Return the counters and the state of this member."""
        return self._call(self._member.statistics)

    def join(self, addresses: Iterable[Seed]) -> int:
        """Join the cluster of the members at these addresses.  Return how many of them replied."""
        return self._wait(self._member.join, addresses)

    def keep_joined(self, addresses: Iterable[Seed]) -> None:
        """Join the members at these addresses in the background, and again after a partition."""
        self._call(lambda: self._member.keep_joined(addresses))

    def leave(self, timeout: float | None = None) -> None:
        """Announce that this member leaves, and wait until that was gossiped."""
        self._wait(self._member.leave, timeout)

    def update(self, timeout: float | None = None) -> None:
        """Announce the delegate's new metadata, and wait until it was gossiped."""
        self._wait(self._member.update, timeout)

    def ping(self, name: str, timeout: float | None = None) -> float:
        """Send one UDP ping, and return the seconds until its reply."""
        return self._wait(self._member.ping, name, timeout)

    def send(self, name: str, payload: bytes) -> None:
        """Send a user message in one datagram, which may get lost."""
        self._call(lambda: self._member.send(name, payload))

    def send_many(self, names: Iterable[str], payload: bytes) -> None:
        """Do the same as `send` for several members."""
        self._call(lambda: self._member.send_many(names, payload))

    def send_reliable(self, name: str, payload: bytes) -> None:
        """Send a user message over TCP."""
        self._wait(self._member.send_reliable, name, payload)

    def observe(self, callback: Callable[[Event], None]) -> Callable[[], None]:
        """Let the member's thread call `callback` with each event.  Return a function that stops this."""
        return self._member.observe(callback)

    def events(self, capacity: int = 1024) -> Iterator[Event]:
        """Return an iterator over all events from now on, which waits for the next one.

        Up to `capacity` events wait for a slow reader.  Further ones are dropped, and reported as `Lagged`.
        """
        return self._iterate(self._call(lambda: self._member.events(capacity)))

    def _iterate(self, events: Events) -> Iterator[Event]:
        while True:
            try:
                event = self._wait(events.__anext__)
            except UsageError:
                raise
            except StopAsyncIteration, MemberlistError:  # the member's `with` block has ended
                # Yield the events that were still waiting.
                rest = events.take()
                if rest is None:
                    return
                event = rest
            yield event
