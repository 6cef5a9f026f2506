"""Dampens a health test whose result flaps, as routers dampen a route (RFC 2439).  Does no I/O.

A node that fails such a test hands its Service addresses over to other nodes.  Without dampening, they could
move back and forth.
"""

from __future__ import annotations

import math
from collections.abc import Container, Iterable
from typing import Final

FIRST_HOLD: Final = 60.0
"""The hold time after the second failure, in seconds: the test must succeed for this long to count as up
again. Each further failure doubles the hold time.
"""
MAX_HOLD: Final = 3600.0
"""Limit for the hold time.  After this long without a failure, earlier failures are forgotten."""


class HoldDown:
    """The dampened state of one test.  Call `record_failure` or `record_success` with each result, and read
    `is_down`.

    After the first failure, one success is enough, because an administrator has probably repaired the fault.
    """

    def __init__(self) -> None:
        self.is_down = False
        self.failed_at = -math.inf
        self._hold = 0.0
        """The present hold time in seconds; 0 after a first failure."""
        self._succeeds_since = math.inf
        """The time of the first success since the last failure; infinity if there is none."""
        self._recovered_at = -math.inf

    @property
    def is_flapping(self) -> bool:
        """True if the test is down, and one success is not enough."""
        return self.is_down and self._hold > 0

    @property
    def ends_at(self) -> float:
        """The time from which a further success ends the hold-down; infinity if no hold time runs."""
        return self._succeeds_since + self._hold if self.is_down else math.inf

    def record_failure(self, now: float) -> None:
        if not self.is_down:
            has_failed_lately = now - self._recovered_at < MAX_HOLD
            self._hold = min(max(2 * self._hold, FIRST_HOLD), MAX_HOLD) if has_failed_lately else 0.0
        self.is_down, self.failed_at = True, now
        self._succeeds_since = math.inf

    def record_success(self, now: float) -> None:
        self._succeeds_since = min(self._succeeds_since, now)
        if now >= self.ends_at:
            self.is_down = False
            self._recovered_at = now


class FlappingNodes:
    """Finds the other nodes that keep failing.  A node itself notices no freeze, and forgets a reboot."""

    def __init__(self) -> None:
        self.names: frozenset[str] = frozenset()
        self.due_at = math.inf
        """The time at which the next hold-down ends, if `update` is called."""
        self._hold_downs: dict[str, HoldDown] = {}

    def update(self, newly_failed: Iterable[str], running: Container[str], now: float) -> None:
        """Count the new failures, and end the hold-downs whose time is over."""
        for name in newly_failed:
            self._hold_downs.setdefault(name, HoldDown()).record_failure(now)
        for name, hold_down in tuple(self._hold_downs.items()):
            # A hold-down also ends on time if the node's speaker has stopped meanwhile.
            if name in running or now >= hold_down.ends_at:
                hold_down.record_success(now)
            if now > hold_down.failed_at + 2 * MAX_HOLD:  # the node may have been deleted
                del self._hold_downs[name]
        self.names = frozenset(name for name, each in self._hold_downs.items() if each.is_flapping)
        self.due_at = min(map(self.find_end, self.names), default=math.inf)

    def find_end(self, name: str) -> float:
        """Return when the hold-down of one of `names` ends; infinity while the node is down."""
        return self._hold_downs[name].ends_at
