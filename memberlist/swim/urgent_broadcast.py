"""Decides when an urgent message goes directly to all members, because gossip would take too long.

Urgent are this member's messages about itself: that it has joined, leaves, has new metadata, or is alive
although another member suspects it.
"""

from __future__ import annotations

from typing import Final

from memberlist.swim.timing import LONG_AGO, NEVER

REPEAT_AFTER: Final = (0.1, 0.25)
"""Seconds after which the message is repeated, because a packet may get lost."""
MIN_INTERVAL: Final = 0.2
"""Shortest time between two urgent messages, in seconds.  A hostile member that suspects the local member
again and again cannot cause more."""


class UrgentBroadcast:
    """The current urgent message, and the times at which it is sent."""

    def __init__(self) -> None:
        self._message = b""
        self._due_at: list[float] = []
        """The remaining times to send.  While it is longer than `REPEAT_AFTER`, the first send is still to
        come.
        """
        self._started_at = LONG_AGO

    def start(self, message: bytes, now: float) -> None:
        """Send this message soon.  It replaces the current one."""
        self._message = message
        # If the previous message has not left yet, the new one takes over its schedule.
        is_starting = len(self._due_at) > len(REPEAT_AFTER)
        if not is_starting:
            first = max(now, self._started_at + MIN_INTERVAL)
            self._due_at = [first, *(first + delay for delay in REPEAT_AFTER)]

    def next_deadline(self) -> float:
        return self._due_at[0] if self._due_at else NEVER

    def tick(self, now: float) -> bytes | None:
        """Return the message if it must be sent to all members now."""
        if now < self.next_deadline():
            return None
        if len(self._due_at) > len(REPEAT_AFTER):
            self._started_at = now
        del self._due_at[0]
        return self._message
