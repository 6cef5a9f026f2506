"""Keeps the results of work that was started before its caller needed them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable
from typing import Any, TypeVar

import trio

T = TypeVar("T")


class Prefetched:
    """Results by key.  Each is used only once, so that a repeated test is a new one."""

    def __init__(self) -> None:
        self._results: dict[Hashable, trio.MemoryReceiveChannel[Any]] = {}

    def start(self, nursery: trio.Nursery, key: Hashable, work: Callable[[], Awaitable[object]]) -> None:
        """Run `work` in the background.  It returns None if it leaves the work to `take`."""
        sender, self._results[key] = trio.open_memory_channel[object](1)

        async def run() -> None:
            sender.send_nowait(await work())

        nursery.start_soon(run)

    def put(self, key: Hashable, result: object) -> None:
        sender, self._results[key] = trio.open_memory_channel[object](1)
        sender.send_nowait(result)

    async def take(self, key: Hashable, work: Callable[[], Awaitable[T]]) -> T:
        """Wait for the result that was started for this key, or else run `work` now."""
        receiver = self._results.pop(key, None)
        result: T | None = await receiver.receive() if receiver else None
        return await work() if result is None else result

    def clear(self) -> None:
        self._results.clear()
