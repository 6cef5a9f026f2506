"""Tunes Python's garbage collector, so that it does not stop a program for long, even in a large cluster.

The speaker needs this: during a collection it replies neither to ARP nor to the pings of other nodes, which
could take it for dead.
"""

from __future__ import annotations

import gc
import math
import time
from collections.abc import Callable
from typing import Final

import trio

from crier.ops.pacing import sleep_until_tick

SLOW_COLLECTION: Final = 0.005
"""A run of the garbage collector that takes longer counts as slow, in seconds of processor time. With 30,000
objects a run takes about this long."""
FROZEN_CHECK_INTERVAL: Final = 3600.0
"""Seconds between two counts of the frozen objects."""
MAX_FROZEN_GROWTH: Final = 1.25
"""Factor by which the frozen objects may multiply before one collection visits them all.  That takes long,
and copies the pages that the speaker's processes share, so it must be rare."""

Callback = Callable[[str, dict[str, int]], None]


def freeze_after_slow_collections(limit: float = SLOW_COLLECTION) -> Callback:
    """Make the garbage collector skip all existing objects after each run longer than `limit` seconds.

    `gc.freeze` does that.  Most of these objects are copies of API objects. They have no reference cycles, so
    Python frees them without the garbage collector. Returns the function that was added to `gc.callbacks`.
    """
    started_at = 0.0

    def measure(phase: str, info: dict[str, int]) -> None:
        nonlocal started_at
        if phase == "start":
            started_at = time.thread_time()  # no other thread runs Python code during a collection
        # Generation 2 is a full collection.
        elif info["generation"] == 2 and time.thread_time() - started_at > limit:
            gc.freeze()

    gc.callbacks.append(measure)
    return measure


def disable_collector() -> None:
    """Turn off the automatic garbage collector. After this call, only `collect_regularly` runs it.

    The garbage collector then skips all objects that existed at the time of the call.
    """
    gc.collect()
    gc.freeze()
    gc.disable()


async def collect_regularly(interval: float) -> None:
    """Run the garbage collector every `interval` seconds, until cancelled.

    Without this, Python waits until there are many new objects, and then needs long for them.  A cycle
    that was frozen while it was in use is freed, too, once the frozen objects have multiplied.
    """
    count_at, frozen_limit = trio.current_time() + FROZEN_CHECK_INTERVAL, math.inf
    while True:
        await sleep_until_tick(interval)
        # The count is 0 if the automatic collector has moved nothing into the oldest generation since the
        # last full collection.
        if gc.get_count()[2] or not gc.isenabled():
            gc.collect()
        if trio.current_time() >= count_at:
            count_at, frozen_limit = trio.current_time() + FROZEN_CHECK_INTERVAL, _limit_frozen(frozen_limit)


def _limit_frozen(limit: float) -> float:
    """Free the garbage among the frozen objects if there are more than `limit`.  Return the next limit."""
    if (frozen := gc.get_freeze_count()) <= limit:
        return min(limit, frozen * MAX_FROZEN_GROWTH)
    gc.unfreeze()
    gc.collect()
    gc.freeze()
    return gc.get_freeze_count() * MAX_FROZEN_GROWTH
