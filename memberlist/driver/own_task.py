"""Holds a context open in an asyncio task of its own.

The tasks of a gossip member or of a BGP session are in a task group, which must be left by the task that has
entered it.  Many asyncio programs open something in one task and close it in another, such as fixtures of
tests, and objects with the methods `start` and `stop`.

`bgp_lite/driver/own_task.py` is a symbolic link to `memberlist/driver/own_task.py`.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager


@asynccontextmanager
async def in_own_task[T](context: AbstractAsyncContextManager[T]) -> AsyncIterator[T]:
    """Enter and leave `context` in a new task.  If it fails meanwhile, cancel the task that has opened it."""
    entered: asyncio.Future[T] = asyncio.get_running_loop().create_future()
    ended = asyncio.Event()
    opener = asyncio.current_task()
    assert opener is not None

    async def hold() -> None:
        async with context as value:
            entered.set_result(value)
            await ended.wait()

    def report(_: asyncio.Task[None]) -> None:
        # The holder has ended while the block still runs, so it has failed.  Interrupt the block.
        if entered.done() and not ended.is_set():
            opener.cancel()

    holder = asyncio.create_task(hold())
    holder.add_done_callback(report)
    try:
        await asyncio.wait((holder, entered), return_when=asyncio.FIRST_COMPLETED)
        if entered.done():
            yield entered.result()
    finally:
        has_failed = holder.done() and entered.done()
        ended.set()
        if has_failed:  # `report` has cancelled the opener; `await holder` raises the real error instead
            opener.uncancel()
        await holder
