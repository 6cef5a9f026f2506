"""Schedules the gratuitous ARP of each VIP, and the unsolicited neighbor advertisements for IPv6.

A *round* is one transmission for one VIP on one interface, and a `Series` says when its rounds are due.  The
first round of a move leaves at once.  In case it is lost, another leaves exactly when the first stops
counting in the speaker's `FrameBudget`, so a switch never counts both.  All others wait for the budget, and a
late round replaces those that have become due meanwhile.
"""

from __future__ import annotations

import heapq
import itertools
from bisect import bisect_left
from collections.abc import Callable, Hashable
from enum import Enum
from math import inf
from typing import Final

from msgspec import Struct

from speaker.dataplane.l2.budget import WINDOW, FrameBudget, FrameKind

MIN_INTERVAL: Final = 0.025
"""Shortest time in seconds between two rounds of a VIP.  Ten peers that return together request ten rounds,
but one is enough.
"""
DEFEND_INTERVAL: Final = 10.0
"""Shortest time in seconds between two regular defences of a VIP (RFC 5227 section 1.1)."""


class Series(Enum):
    """The reasons for gratuitous ARP.  A value has the seconds from the request until each round."""

    MOVE = (0.0, 0.05, 0.2, 1.1, 2.2, 4.4, 8.0, 16.0, 24.0, 32.0, 42.0, 52.0, 62.0)
    """Hosts send to another node.  The early rounds make up for a lost frame.  The late ones are for a port
    that the spanning tree blocks, which takes 30 to 50 s with the defaults of IEEE 802.1D.
    """
    NEW = (0.0, 1.1, 2.2, 4.4, 8.0, 16.0, 24.0, 32.0, 42.0, 52.0, 62.0)
    """The VIP has just been probed.  No client has an outage, so even the first round obeys the budget."""
    REMINDER = (0.0, 2.2, 32.0, 62.0)
    """The VIP has not moved now, but a host may have missed an earlier move."""
    ONCE = (0.0,)


class _Run(Struct):
    """The remaining rounds of one key."""

    began_at: float
    offsets: tuple[float, ...] = ()
    """The seconds from `began_at` until each remaining round."""
    due_at: float = inf
    """-inf for the first round of a new VIP, which goes before all other paced rounds."""
    ticket: int = -1
    """Identifies the key's valid entry among the paced rounds.  Those with other tickets are ignored."""
    urgent_at: float = inf
    """The time at which a round leaves whatever the budget; -inf for the first round of a move."""
    sent_at: float = -inf
    is_overwritten: bool = False
    """True if another speaker has announced the VIP since the last round."""
    defended_at: float = -inf
    """When a round last exceeded the budget only because of such a frame, which may have been forged."""

    @property
    def kind(self) -> FrameKind:
        return FrameKind.NEW_VIP if self.due_at == -inf else FrameKind.ANNOUNCEMENT


class GratuitousSchedule[Key: Hashable]:
    """The rounds of gratuitous ARP that are still to be sent.  The caller's key is a VIP and an interface."""

    def __init__(self, budget: FrameBudget, count_frames: Callable[[Key], int]) -> None:
        """`count_frames` returns the number of frames in a round of a key."""
        self._budget, self._count_frames = budget, count_frames
        self._runs: dict[Key, _Run] = {}
        self._urgent: list[tuple[float, int, Key]] = []
        """A heap of time, ticket and key for each round that does not wait for the budget."""
        self._paced: list[tuple[float, int, Key]] = []
        """The same for all other rounds."""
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
        if series is Series.MOVE and (run.is_overwritten or now >= run.sent_at + WINDOW):
            self._plan_urgent(key, run, -inf)
        elif run.is_overwritten and now >= run.defended_at + DEFEND_INTERVAL:
            run.defended_at = now
            self._plan_urgent(key, run, -inf)
        elif (earliest := max(now, run.sent_at + MIN_INTERVAL)) < run.due_at:
            self._plan(key, run, -inf if series is Series.NEW else earliest)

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
            *_, key = heapq.heappop(self._urgent if self._next_urgent_at() <= now else self._paced)
            keys.append(key)
            self._finish_round(key, now)
        return keys

    def _finish_round(self, key: Key, now: float) -> None:
        """Count a round's frames, and plan the next round."""
        run = self._runs[key]
        self._budget.spend(run.kind, now, self._count_frames(key))
        run.sent_at, run.is_overwritten = now, False
        if run.urgent_at == -inf:
            self._plan_urgent(key, run, now + WINDOW)
        elif run.urgent_at < now + MIN_INTERVAL:
            run.urgent_at = inf
        run.offsets = run.offsets[bisect_left(run.offsets, now + MIN_INTERVAL - run.began_at) :]
        if run.offsets:
            self._plan(key, run, run.began_at + run.offsets[0])
        else:
            del self._runs[key]

    def _plan(self, key: Key, run: _Run, at: float) -> None:
        run.due_at, run.ticket = at, next(self._tickets)
        heapq.heappush(self._paced, (at, run.ticket, key))

    def _plan_urgent(self, key: Key, run: _Run, at: float) -> None:
        run.urgent_at = at
        heapq.heappush(self._urgent, (at, next(self._tickets), key))

    def next_deadline(self) -> float:
        """Return the time of the next round, which may be in the past; infinity if there is none."""
        return min(self._next_urgent_at(), self._next_paced_at())

    def _next_urgent_at(self) -> float:
        while self._urgent:
            at, _, key = self._urgent[0]
            if key in self._runs and self._runs[key].urgent_at == at:
                return at
            heapq.heappop(self._urgent)
        return inf

    def _next_paced_at(self) -> float:
        while self._paced:
            at, ticket, key = self._paced[0]
            if key in self._runs and self._runs[key].ticket == ticket:
                return max(at, self._budget.free_at(self._runs[key].kind))
            heapq.heappop(self._paced)
        return inf
