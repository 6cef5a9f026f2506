"""Computes outages from the replies to the probes of a test client.  No I/O.  Times are in seconds.

An *attempt* is one UDP probe, one connection, or one ARP request (NDP for IPv6).  It fails if no reply
arrives before its deadline.  An *outage* begins when the first failed attempt is sent, and ends with the
reply to the next successful attempt.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Final

from crier_cli.measuring.segment import Segment

MAX_ATTEMPTS: Final = 1 << 16
"""Number of attempts that a log keeps.  With a probe every 5 ms this is enough for 327 s."""
MAX_SEGMENTS: Final = 20_000


@dataclass(slots=True)
class Attempt:
    """One request, and the replies to it."""

    sent_at: float
    replied_at: float | None = None
    """Time of the first reply before the deadline."""
    responders: tuple[str, ...] = ()
    """The nodes that replied before the deadline, in the order of their replies."""


def count_moves(segments: Iterable[Segment], home: str) -> int:
    """Return how often a node other than `home` began to reply, after the first segment with a reply."""
    moves, before = 0, frozenset[str]()
    for segment in segments:
        if nodes := frozenset(segment.responders):
            moves += len(nodes - before - {home}) if before else 0
            before = nodes
    return moves


def join_by_node(segments: Iterable[Segment], gap: float) -> list[Segment]:
    """Return the periods in which each node replied at least every `gap` seconds.  They can overlap."""
    periods: dict[str, list[Segment]] = {}
    for segment in segments:
        for node in segment.responders:
            own = periods.setdefault(node, [])
            start = own.pop().start if own and segment.start - own[-1].end <= gap else segment.start
            own.append(Segment(start, segment.end, (node,)))
    return [period for own in periods.values() for period in own]


@dataclass(frozen=True, slots=True)
class Summary:
    """The results of all attempts in a period."""

    sent: int
    lost: int
    outage: float
    """The longest outage; 0 if nothing was lost."""
    outage_at: float | None
    """Start of the longest outage."""
    last_lost_at: float | None
    """Time at which the last failed attempt was sent."""
    recovered: bool
    """True if the last attempt was successful."""
    shared: float
    """The longest time for which several nodes replied to the same attempts."""
    responders: tuple[str, ...]
    """All nodes that replied, sorted."""
    first_lost_at: float | None = None
    """Time at which the first failed attempt was sent."""


def summarize(attempts: Iterable[Attempt], until: float) -> Summary:
    """Return the results of attempts, which must be in the order of sending.

    An outage that has not ended counts up to `until`.
    """
    sent = lost = 0
    outage = shared = 0.0
    outage_at: float | None = None
    first_lost_at: float | None = None
    last_lost_at: float | None = None
    down_since: float | None = None
    shared_since: float | None = None
    seen: set[str] = set()
    for attempt in attempts:
        sent += 1
        seen.update(attempt.responders)
        if attempt.replied_at is None:
            lost += 1
            first_lost_at = attempt.sent_at if first_lost_at is None else first_lost_at
            last_lost_at = attempt.sent_at
            down_since = attempt.sent_at if down_since is None else down_since
        elif down_since is not None:
            if attempt.replied_at - down_since > outage:
                outage, outage_at = attempt.replied_at - down_since, down_since
            down_since = None
        if len(attempt.responders) > 1:
            shared_since = attempt.sent_at if shared_since is None else shared_since
        elif shared_since is not None:
            shared, shared_since = max(shared, attempt.sent_at - shared_since), None
    if down_since is not None and until - down_since > outage:
        outage, outage_at = until - down_since, down_since
    if shared_since is not None:
        shared = max(shared, until - shared_since)
    return Summary(
        sent=sent,
        lost=lost,
        outage=outage,
        outage_at=outage_at,
        first_lost_at=first_lost_at,
        last_lost_at=last_lost_at,
        recovered=sent > 0 and down_since is None,
        shared=shared,
        responders=tuple(sorted(seen)),
    )


class AttemptLog:
    """All attempts of one kind for one address, numbered in the order of sending.

    An attempt is *decided* when its result is final: after a reply, or after its deadline.
    """

    def __init__(
        self, deadline: float, *, allows_several_replies: bool = False, capacity: int = MAX_ATTEMPTS
    ) -> None:
        self.deadline = deadline
        self._allows_several_replies = allows_several_replies  # then only the deadline decides an attempt
        self._attempts: deque[Attempt] = deque(maxlen=capacity)
        self._next = 0
        self._decided = 0  # number of the first undecided attempt
        self.segments: deque[Segment] = deque(maxlen=MAX_SEGMENTS)
        self.late = 0
        """Number of replies that arrived after the deadline."""
        self.good_since: float | None = None
        """Time since which every attempt was successful; None if the last one failed.

        Attempts that still wait for a reply do not count.
        """

    def send(self, at: float) -> int:
        """Record that an attempt was sent, and return its number."""
        self._attempts.append(Attempt(at))
        self._next += 1
        return self._next - 1

    def record_reply(self, number: int, at: float, node: str) -> bool:
        """Record the reply of a node.  Return False if it is too late or has an unknown number."""
        index = number - (self._next - len(self._attempts))
        if number >= self._next or index < 0:
            return False
        attempt = self._attempts[index]
        if at - attempt.sent_at > self.deadline:
            self.late += 1
            return False
        if attempt.replied_at is None:
            attempt.replied_at = at
        if node not in attempt.responders and (self._allows_several_replies or not attempt.responders):
            attempt.responders = (*attempt.responders, node)
        return True

    def newest(self, modulo: int, rest: int) -> int | None:
        """Return the newest attempt number for which `number % modulo == rest`; None if there is none."""
        number = self._next - 1 - (self._next - 1 - rest) % modulo
        return number if 0 <= number >= self._next - len(self._attempts) else None

    def decide(self, now: float) -> None:
        """Decide attempts in the order of sending, up to the first whose result is not final at `now`."""
        first = self._next - len(self._attempts)
        self._decided = max(self._decided, first)
        while self._decided < self._next:
            attempt = self._attempts[self._decided - first]
            if now - attempt.sent_at <= self.deadline and (
                self._allows_several_replies or attempt.replied_at is None
            ):
                return
            self._decided += 1
            self._extend(attempt)
            if attempt.replied_at is None:
                self.good_since = None
            elif self.good_since is None:
                self.good_since = attempt.sent_at

    def _extend(self, attempt: Attempt) -> None:
        """Add a decided attempt to `segments`: extend the last one, and begin a new one if other nodes
        replied.
        """
        nodes = tuple(sorted(attempt.responders))
        if self.segments:
            last = self.segments.pop()
            self.segments.append(Segment(last.start, attempt.sent_at, last.responders))
            if last.responders == nodes:
                return
        self.segments.append(Segment(attempt.sent_at, attempt.sent_at, nodes))

    def window(self, since: float, until: float) -> Iterator[Attempt]:
        """Return the decided attempts that were sent between `since` and `until`."""
        first = self._next - len(self._attempts)
        decided = islice(self._attempts, max(0, self._decided - first))
        return (attempt for attempt in decided if since <= attempt.sent_at <= until)

    def summary(self, since: float, until: float) -> Summary:
        return summarize(self.window(since, until), until)
