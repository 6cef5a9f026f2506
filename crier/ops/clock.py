"""The clocks for Crier's code that talks to Kubernetes.  Unlike trio's clock, any thread can read them.

All readings go through `source`, so that tests can run this code on a virtual clock.
"""

from __future__ import annotations

import time
from typing import Final

import trio

from crier.ops import logs

log = logs.get(__name__)

MIN_STEP: Final = 5.0
"""Seconds by which the wall clock must jump to count as stepped.  A leap second does not count."""
STEP_CHECK_INTERVAL: Final = 2.0

source = time
"""Tests on a virtual clock replace this."""


def unix_time() -> float:
    """Return the seconds since 1970.  This time can jump."""
    return source.time()


def monotonic() -> float:
    """Return the seconds since some moment in the past."""
    return source.monotonic()


def uptime() -> float:
    """Return the seconds since the machine started, including the time that it was suspended."""
    return source.clock_gettime(time.CLOCK_BOOTTIME)


async def wait_for_clock_step() -> None:
    """Return when the wall clock has been stepped in either direction, as by NTP after a boot."""
    offset = unix_time() - monotonic()
    while abs(step := unix_time() - monotonic() - offset) < MIN_STEP:  # noqa: ASYNC110 - no event tells it
        await trio.sleep(STEP_CHECK_INTERVAL)
    log.warning("clock_stepped", seconds=round(step))
