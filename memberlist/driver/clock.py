"""Finds the clock of the running event loop, trio or asyncio, for the library's synchronous code."""

from __future__ import annotations

import time
from collections.abc import Callable

import anyio.lowlevel


def in_asyncio() -> bool:
    return hasattr(anyio.lowlevel.current_token().native_token, "create_task")


def clock() -> Callable[[], float]:
    """Return the function that gives the time of the running event loop.  It also works in callbacks.

    In asyncio it is that of the standard loop.  uvloop's own clock stands still while code runs.
    """
    return time.monotonic if in_asyncio() else anyio.lowlevel.current_token().backend_class.current_time
