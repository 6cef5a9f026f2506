"""Decides whether a takeover is provisional, because this node may itself be cut off.

A speaker that loses the owner of a VIP cannot tell whether the owner or its own link has failed.  It must
respond at once, because a quiet LAN sends nothing before the gratuitous ARP.  But if no frame arrives
afterwards, no client has used this node.  Then the VIP goes back to the first candidate when that candidate
returns.
"""

from __future__ import annotations

from typing import Final

INTERVAL: Final = 0.05
"""Seconds between two readings of the frame counter.  They grow to `MAX_INTERVAL` in a long silence."""
MAX_INTERVAL: Final = 1.0
MIN_WAIT: Final = 0.5
"""Shortest time in seconds from the first frame until a provisional takeover is final.  The frame may be the
end of a partition, and gossip must find the peers again.  The time is as long as the silence was.
"""
MAX_WAIT: Final = 3.0


def find_reading_interval(silence: float) -> float:
    """Return the seconds until the next reading of a frame counter that has not changed for `silence`
    seconds.
    """
    return min(max(silence / 8, INTERVAL), MAX_INTERVAL)


class ProvisionalTakeovers:
    """The set of VIPs whose takeover is provisional.  It follows the counter of received frames."""

    def __init__(self) -> None:
        self.due_at = float("inf")
        """The time at which to call `count`."""
        self._addresses: set[str] = set()
        self._since = 0.0
        """The time of the last takeover."""
        self._frames: int | None = None
        self._is_doubtful = self._has_received = False

    def __contains__(self, address: str) -> bool:
        return self._is_doubtful and address in self._addresses

    def add(self, address: str, now: float) -> None:
        """Note a takeover, and start to watch the frame counter."""
        self._addresses.add(address)
        if self._frames is None or self._has_received:
            self.due_at, self._since, self._frames, self._has_received = now, now, None, False

    def count(self, frames: int, now: float, *, has_majority: bool) -> None:
        """Handle a reading of the number of frames that this node has received from the LAN."""
        before, self._frames, silence = self._frames, frames, now - self._since
        self._is_doubtful |= frames == before or not has_majority
        if not self._has_received and before in (None, frames):
            self.due_at = now + find_reading_interval(silence)
        elif not self._has_received and self._is_doubtful:
            self.due_at, self._has_received = now + min(max(silence, MIN_WAIT), MAX_WAIT), True
        else:
            self._addresses.clear()
            self.due_at, self._frames, self._is_doubtful = float("inf"), None, False
