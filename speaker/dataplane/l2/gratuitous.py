"""Schedules the gratuitous ARP of each VIP, and the unsolicited neighbor advertisements for IPv6.

A *round* is one transmission for one VIP on one interface, and a `Series` says when its rounds are due.  The
first round of a move leaves at once.  All others wait for the speaker's `FrameBudget`, and a late round
replaces those that have become due meanwhile.
"""

from __future__ import annotations

import heapq
import itertools
from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Hashable
from enum import Enum
from typing import Final, Generic, TypeVar

from msgspec import Struct

from speaker.dataplane.l2.budget import WINDOW, FrameBudget, FrameKind

MIN_INTERVAL: Final = 0.025
"""Shortest time in seconds between two rounds of a VIP.  Ten peers that return together request ten rounds,
but one is enough.
"""

Key = TypeVar("Key", bound=Hashable)
"""Identifies one schedule.  The caller uses a VIP and an interface."""


class Series(Enum):
    """The reasons for gratuitous ARP.  A value has the seconds from the request until each round."""

    MOVE = (0.0, 0.05, 0.2, 1.1, 2.2, 4.4, 8.0, 16.0, 24.0, 32.0, 42.0, 52.0, 62.0)
    """Hosts send to another node.  The early rounds make up for a lost frame.  The late ones are for a port
    that the spanning tree blocks, which takes 30 to 50 s with the defaults of IEEE 802.1D.
    """
    REMINDER = (0.0, 2.2, 32.0, 62.0)
    """The VIP has not moved now, but a host may have missed an earlier move."""
    ONCE = (0.0,)


class _Run(Struct):
    """The remaining rounds of one key."""

    began_at: float
    offsets: tuple[float, ...] = ()
    """The seconds from `began_at` until each remaining round."""
    due_at: float = float("inf")
    ticket: int = -1
    """Identifies the key's valid entry in the queues.  Its entries with other tickets are ignored."""
    sent_at: float = -float("inf")
    is_overwritten: bool = False
    """True if another speaker has announced the VIP since the last round."""


class GratuitousSchedule(Generic[Key]):
    """The rounds of gratuitous ARP that are still to be sent."""

    def __init__(self, budget: FrameBudget, count_frames: Callable[[Key], int]) -> None:
        """`count_frames` returns the number of frames in a round of a key."""
        self._budget, self._count_frames = budget, count_frames
        self._runs: dict[Key, _Run] = {}
        self._urgent: deque[tuple[int, Key]] = deque()
        """Ticket and key of each round that does not wait for the budget."""
        self._paced: list[tuple[float, int, Key]] = []
        """A heap of time, ticket and key for all other rounds."""
        self._tickets = itertools.count()

    def __contains__(self, key: Key) -> bool:
        return key in self._runs

    def __len__(self) -> int:
        return len(self._runs)

    def start(self, key: Key, now: float, series: Series = Series.MOVE) -> None:
        """Make a round due now.  The rest of `series` follows, unless the key has more rounds left."""
        run = self._runs.setdefault(key, _Run(now))
        if len(offsets := series.value) > len(run.offsets):
            run.began_at, run.offsets = now, offsets
        # The end of a split brain causes several requests, and only the first may exceed the budget.
        if run.is_overwritten or (series is Series.MOVE and now >= run.sent_at + WINDOW):
            run.due_at, run.ticket = now, next(self._tickets)
            self._urgent.append((run.ticket, key))
        elif (earliest := max(now, run.sent_at + MIN_INTERVAL)) < run.due_at:
            self._plan(key, run, earliest)

    def note_overwritten(self, key: Key) -> None:
        """Let the next `start` count as a move.  A paced round could leave the hosts misled for seconds."""
        if (run := self._runs.get(key)) is not None:
            run.is_overwritten = True

    def stop(self, key: Key) -> None:
        self._runs.pop(key, None)

    def due(self, now: float, limit: int) -> list[Key]:
        """Return at most `limit` keys whose next round may leave.  The caller must send their frames."""
        keys: list[Key] = []
        while len(keys) < limit and self.next_deadline() <= now:
            key = self._urgent.popleft()[-1] if self._urgent else heapq.heappop(self._paced)[-1]
            keys.append(key)
            self._finish_round(key, now)
        return keys

    def _finish_round(self, key: Key, now: float) -> None:
        """Count a round's frames, and plan the next round."""
        self._budget.spend(FrameKind.ANNOUNCEMENT, now, self._count_frames(key))
        run = self._runs[key]
        run.sent_at, run.is_overwritten = now, False
        run.offsets = run.offsets[bisect_left(run.offsets, now + MIN_INTERVAL - run.began_at) :]
        if run.offsets:
            self._plan(key, run, run.began_at + run.offsets[0])
        else:
            del self._runs[key]

    def _plan(self, key: Key, run: _Run, at: float) -> None:
        run.due_at, run.ticket = at, next(self._tickets)
        heapq.heappush(self._paced, (at, run.ticket, key))

    def next_deadline(self) -> float:
        """Return the time of the next round, which may be in the past; infinity if there is none."""
        while self._urgent and not self._is_valid(*self._urgent[0]):
            self._urgent.popleft()
        if self._urgent:
            return -float("inf")
        while self._paced and not self._is_valid(*self._paced[0][1:]):
            heapq.heappop(self._paced)
        if not self._paced:
            return float("inf")
        return max(self._paced[0][0], self._budget.free_at(FrameKind.ANNOUNCEMENT))

    def _is_valid(self, ticket: int, key: Key) -> bool:
        run = self._runs.get(key)
        return run is not None and run.ticket == ticket
