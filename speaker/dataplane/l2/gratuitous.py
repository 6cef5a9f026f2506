"""Schedules the gratuitous ARP of each VIP, and the unsolicited neighbor advertisements for IPv6.

As in MetalLB, the first frame leaves at once and then one every 1.1 s, five in all.  Linux accepts one update
of a neighbor entry per second (`locktime`), so it accepts each of these frames.  Two more frames follow soon
after the first.  Otherwise, if the first was lost, traffic would go to a dead node for another second.

A request to repeat the gratuitous ARP takes effect at once.  While a VIP has rounds left, the request joins
them, and its frame leaves at least `MIN_INTERVAL` seconds after the last one.
"""

from __future__ import annotations

import heapq
import itertools
from collections import deque
from collections.abc import Hashable
from typing import Final, Generic, TypeVar

from msgspec import Struct

INTERVAL: Final = 1.1
GAPS: Final = (0.05, 0.15, 0.9, INTERVAL, INTERVAL, INTERVAL)
"""Seconds between the rounds of gratuitous ARP after a takeover."""
ROUNDS: Final = 1 + len(GAPS)
"""Number of these rounds."""
MIN_INTERVAL: Final = 0.05
"""Seconds after a round before which a request cannot bring the next round forward.  Ten peers that return
together request ten rounds, but one is enough.
"""

Key = TypeVar("Key", bound=Hashable)
"""Identifies one schedule.  The caller uses a VIP and an interface."""


class _Run(Struct):
    """The remaining rounds of one key.  A *round* is one transmission of its gratuitous ARP."""

    left: int
    """Number of rounds that are still to be sent."""
    due_at: float
    ticket: int
    """Identifies the key's valid entry in the queues.  Its entries with other tickets are ignored."""
    sent_at: float = -float("inf")


class GratuitousSchedule(Generic[Key]):
    """The rounds of gratuitous ARP that are still to be sent.  First rounds leave before repetitions."""

    def __init__(self) -> None:
        self._runs: dict[Key, _Run] = {}
        self._fresh: deque[tuple[int, Key]] = deque()
        """Ticket and key of each first round.  These are due at once."""
        self._repeats: list[tuple[float, int, Key]] = []
        """A heap of time, ticket and key for all later rounds."""
        self._tickets = itertools.count()

    def __contains__(self, key: Key) -> bool:
        return key in self._runs

    def __len__(self) -> int:
        return len(self._runs)

    def start(self, key: Key, now: float, rounds: int = ROUNDS) -> None:
        """Schedule `rounds` rounds for `key`, from 1 to `ROUNDS`.  The first is due now."""
        run = self._runs.get(key)
        if run is not None:
            # The key has rounds left: extend them, and bring the next one forward if `MIN_INTERVAL` allows.
            run.left = max(run.left, rounds)
            earliest = max(now, run.sent_at + MIN_INTERVAL)
            if earliest < run.due_at:
                run.due_at, run.ticket = earliest, next(self._tickets)
                heapq.heappush(self._repeats, (run.due_at, run.ticket, key))
            return
        run = self._runs[key] = _Run(rounds, now, next(self._tickets))
        self._fresh.append((run.ticket, key))

    def stop(self, key: Key) -> None:
        self._runs.pop(key, None)

    def due(self, now: float, limit: int) -> list[Key]:
        """Return at most `limit` keys whose next round is due.  The caller must send their frames."""
        keys: list[Key] = []
        while self._fresh and len(keys) < limit:
            ticket, key = self._fresh.popleft()
            self._take(key, ticket, now, keys)
        while self._repeats and self._repeats[0][0] <= now and len(keys) < limit:
            _, ticket, key = heapq.heappop(self._repeats)
            self._take(key, ticket, now, keys)
        return keys

    def _take(self, key: Key, ticket: int, now: float, keys: list[Key]) -> None:
        """Append the key of a valid queue entry to `keys`, and schedule its next round."""
        run = self._runs.get(key)
        if run is None or run.ticket != ticket:
            return  # stopped or rescheduled
        keys.append(key)
        run.sent_at = now
        run.left -= 1
        if run.left <= 0:
            del self._runs[key]
            return
        # Count from the planned time, so that delays do not add up, but keep half of the gap.
        # `GAPS` is indexed from its end, so a run with fewer than `ROUNDS` rounds skips the short gaps first.
        gap = GAPS[-run.left]
        run.due_at = max(run.due_at + gap, now + gap / 2)
        heapq.heappush(self._repeats, (run.due_at, ticket, key))

    def next_deadline(self) -> float:
        """Return the time of the next round, which may be in the past; infinity if there is none."""
        while self._fresh and not self._valid(*self._fresh[0]):
            self._fresh.popleft()
        if self._fresh:
            return -float("inf")
        while self._repeats and not self._valid(self._repeats[0][1], self._repeats[0][2]):
            heapq.heappop(self._repeats)
        return self._repeats[0][0] if self._repeats else float("inf")

    def _valid(self, ticket: int, key: Key) -> bool:
        run = self._runs.get(key)
        return run is not None and run.ticket == ticket
