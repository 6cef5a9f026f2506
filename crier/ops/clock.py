"""The clocks for Crier's code that talks to Kubernetes.  Unlike trio's clock, any thread can read them.

All readings go through `source`, so that tests can run this code on a virtual clock.
"""

from __future__ import annotations

import time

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
