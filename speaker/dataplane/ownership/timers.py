"""The timers and work queues of the failover logic.  Their keys are VIPs, of which there may be 10,000.

So the caller takes a limited amount of work at a time, and other tasks can run in between.  Nothing here
reads a clock or calls back: the caller waits for `next_deadline`, and then calls `pop_due`.
"""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Iterable, Iterator
from collections.abc import Set as AbstractSet
from typing import Final

LONG_AGO: Final = -float("inf")
"""The time of something in the past that has not happened: each waiting time since then is over."""
AT_ONCE: Final = -float("inf")
"""A deadline that is due, whatever the time is."""
NEVER: Final = float("inf")
"""A deadline that does not come."""


class TimerQueue:
    """Keeps one time for each key, in order of time and key."""

    def __init__(self) -> None:
        self._times: dict[str, float] = {}
        self._heap: list[tuple[float, str]] = []
        """Also has outdated entries, whose time differs from `_times`.  `next_deadline` drops them."""

    def __contains__(self, key: str) -> bool:
        return key in self._times

    def __len__(self) -> int:
        return len(self._times)

    def set(self, key: str, at: float) -> None:
        if self._times.get(key) != at:
            self._times[key] = at
            heapq.heappush(self._heap, (at, key))

    def drop(self, key: str) -> None:
        self._times.pop(key, None)

    def next_deadline(self) -> float:
        """Return the earliest time, or `NEVER` if the queue is empty."""
        while self._heap and self._times.get(self._heap[0][1]) != self._heap[0][0]:
            heapq.heappop(self._heap)
        return self._heap[0][0] if self._heap else NEVER

    def pop_due(self, now: float, limit: int) -> Iterator[str]:
        """Remove and yield at most `limit` keys whose time has come."""
        while limit > 0 and self.next_deadline() <= now:
            limit -= 1
            key = heapq.heappop(self._heap)[1]
            del self._times[key]
            yield key


class Timers[Value]:
    """Keeps timers that each carry a value, the *reason*, which `pop_due` returns at the timer's end.

    A key, such as a VIP, has at most one timer for each class of reason.  `kinds` lists these classes.
    """

    def __init__(self, kinds: Iterable[type[Value]]) -> None:
        self._queues = {kind: TimerQueue() for kind in kinds}
        self._reasons: dict[str, dict[type[Value], Value]] = {}

    def set(self, key: str, at: float, reason: Value) -> None:
        self._queues[type(reason)].set(key, at)
        self._reasons.setdefault(key, {})[type(reason)] = reason

    def replace(self, key: str, reason: Value) -> None:
        """Give a running timer another reason of the same class."""
        self._reasons[key][type(reason)] = reason

    def has(self, key: str, kind: type[Value]) -> bool:
        return key in self._queues[kind]

    def count(self, kind: type[Value]) -> int:
        return len(self._queues[kind])

    def drop(self, key: str) -> None:
        """Stop all timers of a key."""
        for kind in self._reasons.pop(key, ()):
            self._queues[kind].drop(key)

    def next_deadline(self) -> float:
        """Return the earliest time, or `NEVER` if no timer runs."""
        return min(map(TimerQueue.next_deadline, self._queues.values())) if self._reasons else NEVER

    def pop_due(self, now: float, limit: int) -> Iterator[tuple[str, Value]]:
        """Remove and yield the timers whose time has come, at most `limit` of each class."""
        for kind, queue in self._queues.items():
            for key in queue.pop_due(now, limit):
                reason = self._reasons[key].pop(kind)
                if not self._reasons[key]:
                    del self._reasons[key]
                yield key, reason


class WorkQueue[Value]:
    """Keeps one value for each key, in the order in which the keys were added."""

    def __init__(self) -> None:
        self._values: dict[str, Value] = {}
        self._order: deque[str] = deque()

    def __len__(self) -> int:
        return len(self._values)

    def keys(self) -> AbstractSet[str]:
        return self._values.keys()

    def get(self, key: str) -> Value | None:
        return self._values.get(key)

    def put(self, key: str, value: Value) -> None:
        if key not in self._values:
            self._order.append(key)
        self._values[key] = value

    def put_all(self, keys: Iterable[str], value: Value) -> None:
        """Add the same value for many keys, none of which may be in the queue."""
        fresh = dict.fromkeys(keys, value)
        self._values.update(fresh)
        self._order.extend(fresh)

    def pop(self, key: str) -> Value | None:
        """Remove a key and return its value.  The key may be at any position in the queue."""
        return self._values.pop(key, None)  # `take` skips its place in the order

    def take(self, limit: int) -> Iterator[tuple[str, Value]]:
        """Remove and yield at most `limit` keys and values, the oldest first."""
        while self._values and limit > 0:
            key = self._order.popleft()
            if key in self._values:
                limit -= 1
                yield key, self._values.pop(key)
        if not self._values:
            self._order.clear()
