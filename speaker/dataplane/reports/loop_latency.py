"""Measures how long events wait because the event loop is busy, which delays ARP replies and gossip."""

from __future__ import annotations

import time
from collections import deque
from typing import Final

import trio

PERIOD: Final = 0.1
"""The percentile is calculated from the longest delay in each period of this many seconds."""
WINDOW: Final = 60.0
"""Seconds for which a delay counts for the percentile."""


class LoopLatency(trio.abc.Instrument):
    """Measures each turn of the event loop.  It needs no timer of its own, so an idle speaker can sleep."""

    def __init__(self) -> None:
        now = time.perf_counter()
        self._recent: deque[tuple[float, float]] = deque()
        """Start and longest delay of each period with a turn, oldest first."""
        self._worst = 0.0
        self._turn_began = self._timer_at = now

    def before_io_wait(self, timeout: float) -> None:
        """Note the turn that ends now: an event that came at its start had to wait until now."""
        now = time.perf_counter()
        self._note_delay(now, now - self._turn_began)
        self._timer_at = now + timeout

    def after_io_wait(self, timeout: float) -> None:  # noqa: ARG002 - given by trio
        """Note the start of a turn.  If a timer has fired late, the turn should have started earlier."""
        self._turn_began = min(time.perf_counter(), self._timer_at)

    def take_worst(self) -> float:
        """Return the longest delay in seconds since the last call."""
        worst, self._worst = self._worst, 0.0
        return worst

    def p99(self) -> float:
        """Return the 99th percentile of the last minute in seconds.  Periods without an event count as 0."""
        oldest = time.perf_counter() - WINDOW
        delays = sorted((delay for began, delay in self._recent if began >= oldest), reverse=True)
        # One percent of all periods in the window may have longer delays.
        rank = round(WINDOW / PERIOD / 100)
        return delays[rank] if len(delays) > rank else 0.0

    def _note_delay(self, now: float, delay: float) -> None:
        """Note a delay: as the maximum of the running period, or in a new period."""
        self._worst = max(self._worst, delay)
        recent = self._recent
        if recent and now - recent[-1][0] < PERIOD:
            began, longest = recent[-1]
            if delay > longest:
                recent[-1] = began, delay
            return
        recent.append((now, delay))
        if now - recent[0][0] > WINDOW:
            recent.popleft()
