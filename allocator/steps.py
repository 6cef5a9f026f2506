"""Runs a long computation in batches, so that the controller's other tasks do not wait for it.

With 10,000 Services, the allocator needs seconds of CPU time, and a busy node stretches them to a minute.
Meanwhile the controller must renew its Lease and respond to the kubelet's probes.  So such a computation is a
generator that yields after each *step*, usually one Service, and that does no I/O itself.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Final

import trio

type Steps[T] = Generator[None, None, T]
"""A computation that yields after each step, and returns a T.  Nothing happens until it is run."""

BATCH_SIZE: Final = 100
"""Number of steps after which other tasks run.  A step takes well under a millisecond."""


def run_at_once[T](steps: Steps[T]) -> T:
    """Run all steps without a pause, and return the result."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            result: T = end.value
            return result


async def run_in_batches[T](steps: Steps[T]) -> T:
    """Run all steps, and return the result.  Other tasks run after every `BATCH_SIZE` steps."""
    while True:
        try:
            for _ in range(BATCH_SIZE):
                next(steps)
        except StopIteration as end:
            result: T = end.value
            return result
        await trio.lowlevel.checkpoint()
