"""Finds out whether the LAN still reaches this node after its speaker has lost all peers.  Does no I/O.

After a partition, a VIP has two owners, and usually the one whose side had more speakers keeps it.  But in a
cluster of node-1 and node-2, each was alone.  The counter of received frames decides then: if node-1's switch
port was blocked, its counter stood still until the partition ended, while that of node-2 grew.

The *rival* is the other owner.  The data plane calls `start` when it loses its last peer.
"""

from __future__ import annotations

from typing import Final

from speaker.dataplane.ownership.provisional import MAX_WAIT, find_reading_interval
from speaker.dataplane.ownership.timers import NEVER

MIN_LEAD: Final = 0.25
"""Shortest time in seconds by which the first frame must precede the rival's return.  A later frame may only
be the end of the partition.  Gossip takes longer to reconnect after a long silence, so the time grows to half
of the silence, up to `MAX_WAIT` (3 s).
"""


class LanActivity:
    """Watches the counter of received frames for proof that the LAN reaches this node during a partition."""

    def __init__(self) -> None:
        self.due_at = NEVER
        """The time at which to call `handle_frame_count`."""
        self.proven_at = NEVER
        """If the rival returns after this time, the LAN has reached this node during the partition."""
        self._since = 0.0
        """When this speaker lost its last peer."""
        self._frames: int | None = None
        """The last reading of the counter; None before the first."""

    def start(self, now: float) -> None:
        """Read the frame counter from now on, until it changes."""
        self.due_at, self.proven_at, self._since, self._frames = now, NEVER, now, None

    def handle_frame_count(self, frames: int, now: float) -> None:
        """Handle a reading of the number of frames that this node has received from the LAN."""
        has_grown = self._frames is not None and frames != self._frames
        self._frames, silence = frames, now - self._since
        if has_grown:
            lead = min(max(silence / 2, MIN_LEAD), MAX_WAIT)
            self.due_at, self.proven_at = NEVER, now + lead
        else:
            self.due_at = now + find_reading_interval(silence)  # 0.05 s, and up to 1 s in a long silence
