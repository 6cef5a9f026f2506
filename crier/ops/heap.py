"""Tunes glibc's malloc, so that a program holds less memory.  With another C library, nothing happens."""

from __future__ import annotations

import ctypes
from contextlib import suppress
from typing import Final

_M_MMAP_THRESHOLD, _M_ARENA_MAX = -3, -8  # mallopt(3)
LARGE_BLOCK: Final = 128 * 1024
"""Bytes from which a block has a mapping of its own, which goes back to the kernel when it is freed."""


def limit_growth() -> None:
    """Use one heap for all threads, and keep large blocks out of it.  Call this before a thread starts.

    By default, each thread, such as one for each watch of the Kubernetes API, gets a heap of its own, and
    glibc raises the threshold for large blocks after the first long API response.
    """
    with suppress(AttributeError):
        mallopt = ctypes.CDLL(None).mallopt
        mallopt(_M_ARENA_MAX, 1)
        mallopt(_M_MMAP_THRESHOLD, LARGE_BLOCK)


def release_free_pages() -> None:
    """Give the heap's free pages back to the kernel, such as those that the imports have left."""
    with suppress(AttributeError):
        ctypes.CDLL(None).malloc_trim(0)
