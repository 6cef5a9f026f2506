"""Lets worker threads take turns with trio's tasks, so that the kernel does not decide their order.

Only one thread runs at a time.  A worker gives up its turn when it waits, which it must do with `in_trio`.
"""

from __future__ import annotations

import threading
from collections.abc import Awaitable, Callable
from functools import partial
from queue import SimpleQueue
from typing import Any, Final, TypeAlias, cast

import outcome
import trio

_Result: TypeAlias = "outcome.Outcome[Any]"
_Step: TypeAlias = Callable[[], Awaitable[Any]]

_here: Final = threading.local()


class _Worker:
    def __init__(self, work: Callable[[], Any]) -> None:
        self._work = work
        self._to_trio: SimpleQueue[_Step | _Result] = SimpleQueue()
        self._to_worker: SimpleQueue[_Result] = SimpleQueue()

    async def run(self) -> _Result:
        """Run the work, and await for it what it needs.  trio's thread is blocked while the work runs."""
        trio.lowlevel.start_thread_soon(self._begin, self._to_trio.put)
        while not isinstance(step := self._to_trio.get(), outcome.Outcome):
            self._to_worker.put(await outcome.acapture(step))
        return step

    def wait(self, step: _Step) -> Any:
        self._to_trio.put(step)
        return self._to_worker.get().unwrap()

    def _begin(self) -> Any:
        _here.worker = self
        try:
            return self._work()
        finally:
            del _here.worker


def in_trio[T](step: Callable[..., Awaitable[T]], *arguments: Any) -> T:
    """Block this worker thread until trio has run a coroutine function.  Return its result."""
    return cast("T", _here.worker.wait(partial(step, *arguments)))


def from_thread[T](function: Callable[..., T], *arguments: Any) -> T:
    """Do the same as `trio.from_thread.run_sync`."""

    async def call() -> T:
        await trio.lowlevel.checkpoint()
        return function(*arguments)

    return in_trio(call)


async def to_thread[T](
    function: Callable[..., T],
    *arguments: Any,
    thread_name: str | None = None,
    abandon_on_cancel: bool = False,
    limiter: trio.CapacityLimiter | None = None,
) -> T:
    """Do the same as `trio.to_thread.run_sync`.  An abandoned thread goes on, as a real one does."""
    worker, done = _Worker(partial(function, *arguments)), trio.Event()
    limit = limiter or trio.to_thread.current_default_thread_limiter()
    results: list[_Result] = []

    async def work() -> None:
        results.append(await worker.run())
        limit.release_on_behalf_of(worker)
        done.set()

    await limit.acquire_on_behalf_of(worker)
    trio.lowlevel.spawn_system_task(work, name=thread_name)
    with trio.CancelScope(shield=not abandon_on_cancel):
        await done.wait()
    return cast("T", results.pop().unwrap())
