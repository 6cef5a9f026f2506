"""Keeps the times at which the controller must look at a Service again, although nothing has changed."""

from __future__ import annotations

import heapq
from collections.abc import Iterator
from math import inf


class ServiceTimers:
    """A heap of timers.  None can be cancelled, so the caller checks whether an expired one still applies."""

    def __init__(self) -> None:
        self._heap: list[tuple[float, str]] = []

    @property
    def next_at(self) -> float:
        """Unix time at which the first timer expires; infinity if there is none."""
        return self._heap[0][0] if self._heap else inf

    def add(self, service: str, at: float) -> None:
        heapq.heappush(self._heap, (at, service))

    def take_expired(self, now: float) -> Iterator[str]:
        """Remove the expired timers, the earliest first, and yield their Services."""
        while self._heap and self._heap[0][0] <= now:
            yield heapq.heappop(self._heap)[1]
