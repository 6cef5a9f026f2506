"""A clock for tests that need real sockets or processes: it leaves out the pauses of the machine.

So the program's timeouts do not expire only because the test did not get the processor.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from typing import Any, Final

import pytest
import trio

LONGEST_WAIT: Final = 0.01
"""Seconds after which trio looks at the clock again.  No pause counts for more."""
TURN: Final = 0.00001
"""Seconds that a turn of the event loop counts, however long the tasks work."""

on_steady_clock: Final = pytest.mark.usefixtures("steady_clock")
"""Runs a test on this clock, unless it has another one."""


class SteadyClock(trio.abc.Clock, trio.abc.Instrument):
    """Counts only the time that trio has chosen to wait."""

    def __init__(self) -> None:
        self._now = self._waits_since = 0.0

    def start_clock(self) -> None:
        """Do nothing."""

    def current_time(self) -> float:
        return self._now

    def deadline_to_sleep_time(self, deadline: float) -> float:
        return min(deadline - self._now, LONGEST_WAIT)

    def before_io_wait(self, timeout: float) -> None:
        self._waits_since = time.monotonic()

    def after_io_wait(self, timeout: float) -> None:
        self._now += TURN + min(time.monotonic() - self._waits_since, timeout)


def run(test: Callable[[], Awaitable[Any]], *, clock: trio.abc.Clock | None = None, **_: object) -> Any:
    steady = SteadyClock()
    return trio.run(test, clock=clock or steady, instruments=[steady])


@pytest.fixture
def steady_clock(request: pytest.FixtureRequest) -> None:
    if request.node.get_closest_marker("trio") and "virtual_clock" not in request.fixturenames:
        request.node.add_marker(pytest.mark.trio(run=run), append=False)
