"""Computes how long to wait before a failed operation is tried again."""

from __future__ import annotations

import random
from typing import Final

FIRST: Final = 0.1
"""Longest wait after the first failure, in seconds."""
MAX: Final = 30.0
"""Longest wait after many failures, in seconds."""


def backoff(failures: int, rng: random.Random | None = None) -> float:
    """Return the seconds to wait after so many failures in a row: none if there was no failure.

    The longest wait doubles with each failure, from `FIRST` to `MAX`.  The result is a random value between
    half of it and all of it.  So clients that have failed at the same time do not try again at the same time.
    """
    if not failures:
        return 0.0
    limit = min(MAX, FIRST * 2.0 ** min(failures - 1, 16))
    return limit * (0.5 + (random.random() if rng is None else rng.random()) / 2)
