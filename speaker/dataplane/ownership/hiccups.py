"""Delays the takeovers of a node that has been cut off lately.  Does no I/O.

A node that loses all peers takes all VIPs, because it may be the last working node.  But if only its switch
has lost the uplink, the switch believes the announcements, and an EVPN fabric counts two moves of each VIP.
After five moves in 180 s, it marks the address as a duplicate (RFC 7432 section 15.1).

So a node that had to give such a VIP back waits when it loses all peers at once again.  The failure of a
single node is never delayed, so the last two nodes do not wait.
"""

from __future__ import annotations

from typing import Final

from speaker.dataplane.ownership.partitions import CONVERGENCE_TIME
from speaker.dataplane.ownership.timers import LONG_AGO

HICCUP_WAIT: Final = 4.0
"""Seconds for which such a node takes no VIP.  MetalLB needs about as long to notice a failure."""
MEMORY: Final = 600.0
"""Seconds after its last isolation for which a node distrusts its own link."""


class Hiccups:
    """Remembers that this node has wrongly taken VIPs, and says how long it must wait now."""

    def __init__(self) -> None:
        self.wait_until = LONG_AGO
        self._distrust_until = LONG_AGO

    def note_wrong_takeover(self, now: float) -> None:
        self._distrust_until = now + MEMORY

    def handle_isolation(self, now: float) -> None:
        """Handle the loss of the last peer."""
        if now < self._distrust_until:
            self.wait_until, self._distrust_until = now + HICCUP_WAIT, now + MEMORY

    def handle_return(self, now: float) -> None:
        """Handle the first peer's return.  The others get a moment to follow."""
        if now < self.wait_until:
            self.wait_until = now + CONVERGENCE_TIME
