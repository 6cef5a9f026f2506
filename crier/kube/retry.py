"""Repeats requests to the API: while the server is busy, or until the response to a read can be trusted."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

import trio

from crier.kube.errors import ApiError, Forbidden, NotFound, TooManyRequests
from crier.ops import logs
from crier.ops.pacing import backoff_seconds

log = logs.get(__name__)


MAX_REFUSALS: Final = 6
"""Number of refusals in a row that show a missing permission.  With the backoff, they take about two seconds.
A single one proves nothing: a starting API server sends 403 until it has read the roles, and a replaced token
gets 401."""
MIN_PAUSE: Final = 0.1
"""Seconds between two attempts if the server demands less."""


async def repeat_while_busy[T](request: Callable[[], Awaitable[T]], timeout: float) -> T:
    """Return the result of `request`.  Like client-go, repeat it after the pause that a busy server demands.

    Raises TooManyRequests if the next attempt would begin later than `timeout` seconds after the first.
    """
    deadline = trio.current_time() + timeout
    while True:
        try:
            return await request()
        except TooManyRequests as problem:
            next_at = trio.current_time() + max(problem.retry_after, MIN_PAUSE)
            if next_at >= deadline:
                raise
        await trio.sleep_until(next_at)


async def read_with_retries[T](read: Callable[[], Awaitable[T]], failure_event: str) -> T:
    """Return the result of `read`.  Log each failure as `failure_event`, and try again.

    Raises NotFound at once, and Forbidden after `MAX_REFUSALS`.  The caller must then work without the
    result, and expect that the permission is granted later.
    """
    failures = refusals = 0
    while True:
        try:
            return await read()
        except ApiError as problem:
            failures += 1
            refusals = refusals + 1 if isinstance(problem, Forbidden) else 0
            if isinstance(problem, NotFound) or refusals == MAX_REFUSALS:
                raise
            report = log.debug if refusals else log.warning
            report(failure_event, error=problem, attempt=failures)
        await trio.sleep(backoff_seconds(failures))
