"""The one way in which tests wait: they repeat their assertions until these pass.

    for attempt in eventually():        # in a coroutine: async for
        with attempt:
            assert owners() == ["iris1"]
            assert announced() == ["iris1"]

So a test cannot wait for one thing and assert another.  For a single condition there are short forms:

    owner = await until(find_owner)                     # in a coroutine
    wait_until(read_routes, lambda found: NET in found)  # elsewhere
"""

from __future__ import annotations

import inspect
import time
from collections.abc import Awaitable, Callable
from types import TracebackType
from typing import Final, Self, cast

import anyio

PATIENCE: Final = 60.0
"""Seconds until a test gives up.  Most waits take milliseconds, but a busy machine can pause for long."""
_LONGEST_STEP: Final = 15.0
"""Seconds of patience that one attempt can use up.  A virtual machine can be suspended for a minute."""
_FIRST_PAUSE: Final = 0.002
LONGEST_PAUSE = 0.05


class Attempts:
    """Repeats a `with` block until it raises no AssertionError.  `eventually` creates it."""

    def __init__(self, patience: float, tolerated: tuple[type[BaseException], ...]) -> None:
        self._patience = patience
        self._tolerated = (AssertionError, *tolerated)
        self._waited = 0.0
        self._began_at: float | None = None
        self._pause = 0.0
        self._is_last = False
        self._passed: bool | None = False
        """None until the block of the present attempt has ended."""

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Self:
        if self._has_passed():
            raise StopIteration
        time.sleep(self._pause)
        return self._begin(time.monotonic())

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Self:
        if self._has_passed():
            raise StopAsyncIteration
        await anyio.sleep(self._pause)
        return self._begin(anyio.current_time())

    def __enter__(self) -> None:
        """Begin the assertions."""

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        self._passed = error is None
        if not isinstance(error, self._tolerated):
            return False
        if self._is_last:
            error.add_note(f"This was the last attempt, after {self._patience:g} s.")
        return not self._is_last

    def _has_passed(self) -> bool:
        if self._passed is None:
            raise RuntimeError("the body of this loop must be `with attempt:`")
        return self._passed

    def _begin(self, now: float) -> Self:
        if self._began_at is not None:
            self._waited += min(now - self._began_at, _LONGEST_STEP)
        self._began_at = now
        # Only an attempt that begins after the deadline may fail: the machine can pause during an attempt.
        self._is_last = self._waited >= self._patience
        self._pause = min(max(2 * self._pause, _FIRST_PAUSE), LONGEST_PAUSE)
        self._passed = None
        return self


def eventually(*tolerated: type[BaseException], patience: float = PATIENCE) -> Attempts:
    """Return attempts for `for` or `async for`.  After `patience` seconds, the last one raises its failure.

    `tolerated`: other exceptions than AssertionError that mean "not yet".
    """
    return Attempts(patience, tolerated)


async def until[T](
    look: Callable[[], Awaitable[T]] | Callable[[], T],
    right: Callable[[T], object] = bool,
    *,
    patience: float = PATIENCE,
) -> T:
    """Call `look` until it raises no AssertionError and `right` accepts its result.  Return the result."""
    __tracebackhide__ = True
    async for attempt in eventually(patience=patience):
        with attempt:
            result = look()
            found = cast("T", await result if inspect.isawaitable(result) else result)
            assert right(found), f"the last result was {found!r}"
    return found


def wait_until[T](
    look: Callable[[], T], right: Callable[[T], object] = bool, *, patience: float = PATIENCE
) -> T:
    """Do the same as `until`, but block the thread."""
    __tracebackhide__ = True
    for attempt in eventually(patience=patience):
        with attempt:
            found = look()
            assert right(found), f"the last result was {found!r}"
    return found
