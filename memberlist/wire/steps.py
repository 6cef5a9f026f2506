"""Divides long work into steps of about a millisecond, so that an event loop can reply to pings in between.

A thread would not do.  It holds Python's interpreter lock, also while the kernel lets other programs run.  So
on a busy machine it stops an event loop that has real-time priority.
"""

from __future__ import annotations

from collections.abc import Generator

type Steps[T] = Generator[bool, None, T]
"""A generator that yields True after each step, and returns the result."""


def finish[T](steps: Steps[T]) -> T:
    """Do all steps at once, and return the result."""
    try:
        while True:
            next(steps)
    except StopIteration as done:
        result: T = done.value
        return result
