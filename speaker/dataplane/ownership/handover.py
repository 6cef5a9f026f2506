"""Hands VIPs over to another speaker without an interruption, while the present one still runs.

The present speaker asks the next one by gossip, and answers until that one confirms that it does.  It asks at
once, and then less and less often.  The next one may not agree for long: if the API server fails during a
change, only some speakers know the new order of the candidates.

There is a timeout if the next speaker never confirms, or if the present one is about to stop.  MetalLB's
speakers and the oldest ones of Crier never confirm (`Ability`).  If such a speaker announces
the VIP, the hand-over ends before the timeout.  It may have done so before gossip knew it, so this node also
asks the LAN once.  A forged frame has the same effect, but then the next speaker is only late, and this one
would have stopped within `RETURN_TIMEOUT` anyway.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

HANDOVER_TIMEOUT: Final = 1.0
"""Longest time in seconds until the next speaker confirms, if the hand-over has a timeout."""
NO_TIMEOUT: Final = float("inf")

OFFER_TIME: Final = 0.01
"""Seconds from a question until the next speaker begins to answer.  If it has just stood still, the next
message may say that the present one keeps the VIP."""

JOIN_TIMEOUT: Final = 3.0
"""Longest time in seconds that a new speaker process waits for another member before it answers for VIPs."""

RETURN_TIMEOUT: Final = JOIN_TIMEOUT + HANDOVER_TIMEOUT
"""Longest time in seconds to wait for a speaker that has just started.  Such a speaker is reachable by gossip
before it answers for VIPs."""

ASK_INTERVAL: Final = 0.05
"""Seconds between the first two questions about a VIP.  This time doubles up to `MAX_ASK_INTERVAL`."""
MAX_ASK_INTERVAL: Final = 1.0
MIN_ASK_INTERVAL: Final = 0.02
"""Shortest time in seconds between two questions about a VIP, even if many frames arrive."""


@dataclass(slots=True)
class Questions:
    """The questions to other speakers whether they answer for a VIP."""

    speakers: frozenset[str]
    until: float
    """The time at which this node gives up."""
    sent: int = 0

    def count(self, now: float) -> float:
        """Count a question that is sent now.  Return the time of the next one, or of the timeout."""
        self.sent += 1
        return min(now + min(ASK_INTERVAL * 2.0 ** min(self.sent - 1, 9), MAX_ASK_INTERVAL), self.until)
