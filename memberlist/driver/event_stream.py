"""Passes the events of a member to a program that reads them at its own speed."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

import anyio
import anyio.lowlevel

from memberlist.events import Event, Lagged


class Events:
    """An async iterator over events.  It ends after `close`, or when the membership ends."""

    def __init__(self, capacity: int, on_close: Callable[[Events], None]) -> None:
        self._waiting: deque[Event] = deque()
        self._capacity, self._on_close = capacity, on_close
        self._lost = 0
        """Number of events that were dropped since the last `Lagged`, the event that reports such a gap."""
        self._closed = False
        self._changed = anyio.Event()

    def push(self, event: Event) -> None:
        """Queue an event, or drop it if the queue is full.  The next event that fits follows a `Lagged`."""
        if len(self._waiting) >= self._capacity:
            self._lost += 1
        else:
            if self._lost:
                self._waiting.append(Lagged(self._lost))
                self._lost = 0
            self._waiting.append(event)
        self._changed.set()

    def close(self) -> None:
        if not self._closed:
            self._closed = True
            self._on_close(self)
            self._changed.set()

    def __aiter__(self) -> Events:
        return self

    async def __anext__(self) -> Event:
        await anyio.lowlevel.checkpoint()
        while (event := self.take()) is None:
            if self._closed:
                raise StopAsyncIteration
            if self._changed.is_set():
                self._changed = anyio.Event()
            await self._changed.wait()
        return event

    def take(self) -> Event | None:
        """Return the next event, or None if there is none yet."""
        if self._waiting:
            return self._waiting.popleft()
        lost, self._lost = self._lost, 0
        return Lagged(lost) if lost else None
