"""Estimates how healthy this member itself is (Lifeguard's local health multiplier).

It also limits how often a member that was late itself may extend the deadlines of its peers.
"""

from __future__ import annotations

from typing import Final


class Awareness:
    """The health score of this member: 0 is healthy, `limit - 1` is the worst.

    A member that is slow itself must give other members more time to reply.  So a high score makes its
    probe interval longer.
    """

    __slots__ = ("_limit", "score")

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self.score = 0

    def adjust(self, delta: int) -> None:
        """Change the score: up after a failed probe or when suspected, down after a successful probe."""
        self.score = min(max(self.score + delta, 0), self._limit - 1)

    def scale(self, interval: float) -> float:
        """Return the probe interval for the present score."""
        return interval * (self.score + 1)


MAX_EXTENSIONS: Final = 3
"""How often in quick succession a member that has run late may extend the timeouts of its peers."""
EXTENSION_INTERVAL: Final = 1.0
"""Seconds after which this member may extend the deadlines once more."""


class LatenessBudget:
    """Limits how often this member may extend the deadlines of other members because it ran late itself.

    It is a token bucket.  Without this limit, a process that is always late would never detect a failure.
    """

    def __init__(self, now: float) -> None:
        self._left, self._at = float(MAX_EXTENSIONS), now

    def take(self, now: float) -> bool:
        """Return True if an extension is allowed, and count it."""
        self._left = min(self._left + (now - self._at) / EXTENSION_INTERVAL, MAX_EXTENSIONS)
        self._at = now
        if self._left < 1:
            return False
        self._left -= 1
        return True
