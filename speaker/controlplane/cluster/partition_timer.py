"""Notices the end of a network partition, after which the watches' TCP connections may be dead."""

from __future__ import annotations

import math
from typing import Final

MIN_PARTITION_TIME: Final = 2.0
"""Seconds that a partition must last so that the watches are restarted afterwards."""


class PartitionTimer:
    """Measures how long this node is cut off from most other nodes."""

    def __init__(self) -> None:
        self._cut_off_since = math.inf

    def take_ended_duration(self, now: float, *, is_in_minority: bool) -> float | None:
        """Return the seconds that a partition has lasted, if it has just ended and was long enough."""
        if is_in_minority:
            self._cut_off_since = min(self._cut_off_since, now)
            return None
        seconds, self._cut_off_since = now - self._cut_off_since, math.inf
        return seconds if seconds >= MIN_PARTITION_TIME else None
