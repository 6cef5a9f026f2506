"""Decides when a BGP session tries to connect again: the ConnectRetryTimer, with exponential backoff."""

from __future__ import annotations

import math
import random
from typing import Final

FIRST_RETRY: Final = 0.2
"""Seconds between the first and the second attempt to connect."""
RETRY_GROWTH: Final = 1.6
"""Factor by which the pause grows after each failed attempt."""
RETRY_EARLY_CAP: Final = 5.0
"""Longest pause between two attempts during the first `RETRY_EARLY` seconds, in seconds."""
RETRY_EARLY: Final = 60.0
RETRY_REJECTED: Final = 30.0
"""Shortest pause in seconds after the peer has rejected the session (RFC 4486 §4)."""


class RetryTimer:
    """Expires at the time `at`, which is infinite while the timer does not run."""

    def __init__(self, rng: random.Random) -> None:
        self.at = math.inf
        self._rng = rng
        self.reset_backoff()

    def reset_backoff(self) -> None:
        self._failures, self._first_failure_at = 0, math.inf

    def note_rejection(self, now: float) -> None:
        """Set a long pause, which `start` does not shorten."""
        self._failures = max(self._failures, 1)
        self.at = now + RETRY_REJECTED

    def start(self, now: float, max_pause: float) -> None:
        """Schedule the next attempt after a failure, with the jitter of RFC 4271 §10."""
        self._first_failure_at = min(self._first_failure_at, now)
        if now - self._first_failure_at < RETRY_EARLY:
            max_pause = min(RETRY_EARLY_CAP, max_pause)
        pause = min(max_pause, FIRST_RETRY * RETRY_GROWTH ** min(self._failures, 32))
        self._failures += 1
        at = now + pause * self._rng.uniform(0.75, 1.0)
        self.at = at if self.at == math.inf else max(at, self.at)
