"""Decides when to resolve a lost peer's MAC address ahead of the kernel.  Does no I/O.

In a long partition, the kernel's neighbor entries expire, and it repeats its ARP requests only once a second.
Until one gets through, gossip cannot end the split brain.  So the speaker sends further requests, and the
kernel learns from the replies.
"""

from __future__ import annotations

from typing import Final

from speaker.dataplane.l2.budget import FrameBudget, FrameKind

INTERVAL: Final = 0.4
"""Shortest time in seconds between two requests, for all peers together."""
MAX_REMEMBERED: Final = 4096


class NeighborRefresh:
    """Paces the requests for peers whose neighbor entries are unresolved."""

    def __init__(self, budget: FrameBudget) -> None:
        self._budget = budget
        self._next_at = -float("inf")
        self._missed_while_alone: set[bytes] = set()

    def take_request(self, address: bytes, now: float, *, is_alone: bool) -> bool:
        """Return whether to send a request for this address now.  `is_alone`: gossip reaches no peer."""
        if is_alone:
            if len(self._missed_while_alone) < MAX_REMEMBERED:
                self._missed_while_alone.add(address)
        elif address in self._missed_while_alone:
            # The link works again, so this request only replaces the kernel's next one.
            self._missed_while_alone.remove(address)
            self._budget.spend(FrameKind.REQUEST, now)
            return True
        if now < self._next_at or not self._budget.take_request(now):
            return False
        self._next_at = now + INTERVAL
        return True
