"""Wakes the data plane's timer task on time, also for deadlines that are less than a millisecond away.

trio waits with epoll, which rounds each timeout up to whole milliseconds.  With `--failover-time=10ms`, a
takeover waits for three pings 0.5 ms apart, so the rounding would delay it by up to 3 ms.

A `Wakeup` is an event that one task waits for, with a deadline.
"""

from __future__ import annotations

import math
from contextlib import closing
from typing import Final

import trio

from crier.ops.pacing import Wakeup
from memberlist.driver.poller import KernelTimer, has_kernel_timers

NEAR: Final = 0.002
"""Seconds.  Only a nearer deadline gets the kernel timer, which costs two system calls."""


class PreciseWakeup(Wakeup):
    """A `Wakeup` that uses a kernel timer for near deadlines, while its task `run` runs."""

    def __init__(self) -> None:
        super().__init__()
        self._timer: KernelTimer | None = None

    async def run(self) -> None:
        """Call `set` whenever the kernel timer expires, until cancelled."""
        if not has_kernel_timers():
            return
        try:
            with closing(KernelTimer()) as self._timer:
                while True:
                    await trio.lowlevel.wait_readable(self._timer.fd)
                    # Disarm the timer, or its descriptor would stay readable.
                    self._timer.set(math.inf)
                    self.set()
        finally:
            self._timer = None

    async def wait(self, until: float = math.inf) -> None:
        if self._timer is not None and 0 < until - trio.current_time() < NEAR:
            self._timer.set(until)
        await super().wait(until)
