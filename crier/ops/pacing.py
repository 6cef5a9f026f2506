"""Paces work: pauses after failures and after long work, limits for rates, and wake-ups."""

from __future__ import annotations

import math
import random
from collections.abc import Hashable
from typing import Final

import trio

from crier.ops.dicts import put_as_newest

FIRST: Final = 0.1
"""Longest wait after the first failure, in seconds."""
MAX: Final = 30.0
"""Longest wait after many failures, in seconds."""


def backoff_seconds(failures: int, rng: random.Random | None = None) -> float:
    """Return the seconds to wait after this many failures in a row (exponential backoff); 0 for none.

    The limit doubles with each failure, from `FIRST` to `MAX`.  The result is a random value between half of
    the limit and the limit, so that clients which have failed together do not retry together.
    """
    if not failures:
        return 0.0
    limit = min(MAX, FIRST * 2.0 ** min(failures - 1, 16))
    return limit * (0.5 + (random.random() if rng is None else rng.random()) / 2)


def next_tick(now: float, interval: float) -> float:
    """Return the next multiple of `interval`, which is at most one interval away.

    Timers that wait for such times share their wake-ups, which cost an idle process more than their work.
    Use multiples of 0.25 s as intervals: others rarely coincide, and have rounding errors.
    """
    return (now // interval + 1) * interval


async def sleep_until_tick(interval: float) -> None:
    await trio.sleep_until(next_tick(trio.current_time(), interval))


MAX_PAUSE: Final = 0.1
"""Longest pause of `sleep_as_long_as_worked`, in seconds."""


async def sleep_as_long_as_worked(started_at: float) -> None:
    """Pause for as long as the work since `started_at` (trio time) has taken.

    Other tasks run during the pause. So they get half of the time, even during a flood of packets.
    """
    await trio.sleep(min(trio.current_time() - started_at, MAX_PAUSE))


class RateLimit:
    """A token bucket for each key: it allows `burst` events at once, then one every `interval` seconds."""

    def __init__(self, burst: int, interval: float, max_keys: int) -> None:
        """Start with full buckets.

        Of more than `max_keys` keys, the least recently used one is forgotten.
        """
        self._burst = float(burst)
        self._interval = interval
        self._max_keys = max_keys
        self._left: dict[Hashable, tuple[float, float]] = {}
        """How many events each key has left, and the time for which this was computed. The key used last
        comes last."""

    def try_acquire(self, key: Hashable, now: float) -> bool:
        """Count an event for the key. Return False if it is not allowed now."""
        left, counted_at = self._left.get(key, (self._burst, now))
        left = min(self._burst, left + max(0.0, now - counted_at) / self._interval)
        allowed = left >= 1.0
        put_as_newest(self._left, key, (left - 1.0 if allowed else left, now), self._max_keys)
        return allowed

    def refund(self, key: Hashable) -> None:
        """Allow the key one more event, to undo a call of `try_acquire`."""
        if key in self._left:
            left, counted_at = self._left[key]
            self._left[key] = (left + 1.0, counted_at)


class Wakeup:
    """Wakes one task. Several calls of `set` while the task works wake it only once more."""

    def __init__(self) -> None:
        self._event = trio.Event()

    def set(self) -> None:
        self._event.set()

    @property
    def is_set(self) -> bool:
        return self._event.is_set()

    async def wait(self, until: float = math.inf) -> None:
        """Wait for a call of `set`, at most until the trio time `until`.

        If `set` was called since the last `wait`, return immediately.
        """
        with trio.move_on_at(until):
            await self._event.wait()
        self._event = trio.Event()
