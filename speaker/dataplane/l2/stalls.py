"""Notices that this process has stood still, so that it keeps quiet for a moment afterwards.  Does no I/O.

Other nodes may have taken its VIPs meanwhile.  Their messages wait in a socket, beside ARP requests that they
have answered long ago.  A late reply or an overdue gratuitous ARP would draw the clients back to this node.
"""

from __future__ import annotations

from math import inf
from typing import Final

from crier.ops.pacing import next_tick

HEARTBEAT_INTERVAL: Final = 0.25
"""Longest sleep in seconds of a speaker with VIPs.  A shorter stall can go unnoticed."""
MIN_STALL: Final = 0.1
"""Seconds by which a wake-up must be late."""
QUIET_TIME: Final = 0.15
"""Seconds in which the peers' messages are read first."""


class Stalls:
    """Compares the time with that of the next planned wake-up."""

    def __init__(self) -> None:
        self._wakeup_at = inf
        self._quiet_until = -inf

    def plan_wakeup(self, now: float, *, has_vips: bool) -> float:
        """Return the time at which to call `find_quiet_time`, and then this method again."""
        self._wakeup_at = next_tick(now, HEARTBEAT_INTERVAL) if has_vips else inf
        return self._wakeup_at

    def find_quiet_time(self, now: float) -> float:
        """Return the seconds for which replies and announcements must still wait; normally 0."""
        if now > self._wakeup_at + MIN_STALL:
            self._wakeup_at = self._quiet_until = now + QUIET_TIME
        return max(self._quiet_until - now, 0.0)
