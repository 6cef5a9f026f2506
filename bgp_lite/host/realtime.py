"""Avoids delays in a process that runs BFD.  A delay of 150 ms can end a BFD session."""

from __future__ import annotations

import gc
import os
from contextlib import suppress
from typing import Final

import anyio

PRIORITY: Final = 10
"""Real-time priority of the process: higher than all normal processes, lower than the kernel's own
threads."""
BEST_NICE: Final = -20
"""Nice value that gives a normal process most of the processor's time."""
COLLECT_INTERVAL: Final = 30.0
"""Seconds between runs of the garbage collector."""


def prioritize() -> None:
    """Turn off the automatic garbage collector, and give this process real-time priority."""
    gc.collect()
    gc.freeze()
    gc.disable()
    use_priority(PRIORITY)


def use_priority(priority: int) -> str:
    """Give this process real-time priority, but not its children.  Return why the system refuses, or "".

    Kernels with CONFIG_RT_GROUP_SCHED refuse it to containers.  Then the process gets the best nice value.
    Without CAP_SYS_NICE, the priority stays as it is.
    """
    try:
        os.sched_setscheduler(0, os.SCHED_FIFO | os.SCHED_RESET_ON_FORK, os.sched_param(priority))
    except OSError as problem:
        with suppress(OSError):
            os.sched_setscheduler(0, os.SCHED_OTHER | os.SCHED_RESET_ON_FORK, os.sched_param(0))
            os.setpriority(os.PRIO_PROCESS, 0, BEST_NICE)
        return problem.strerror or str(problem)
    return ""


async def collect_garbage_periodically() -> None:
    """Run the garbage collector every `COLLECT_INTERVAL` seconds until cancelled.

    Each run takes only a millisecond, because `prioritize` has excluded all objects that existed at the
    start.
    """
    while True:
        await anyio.sleep(COLLECT_INTERVAL)
        gc.collect()
