"""Decides whether a takeover is provisional, because this node may itself be cut off.  Does no I/O.

For example, node-2's switch port is blocked for two seconds.  Its speaker sees node-1 fail, and takes over
node-1's VIP.  It cannot first wait for a sign that its own link works, because a quiet LAN sends nothing
before the gratuitous ARP.  But afterwards it reads its counter of received frames.  The counter stands still,
so no client has used node-2, and the takeover is *provisional*: the VIP goes back when node-1 is reachable
again.  Had node-1 really died, frames would have arrived, and the VIP would stay on node-2 for good.

The data plane calls `add` for each takeover, and then `handle_frame_count` at each `due_at`.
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
    """Return the seconds until the frame counter is read again, after `silence` seconds without a frame."""
    return min(max(silence / 8, INTERVAL), MAX_INTERVAL)


class ProvisionalTakeovers:
    """The set of VIPs whose takeover is provisional.  It follows the counter of received frames.

    All recent takeovers share one state:

        idle      `due_at` is infinity, and the set is empty.  `add` leads to "silent".
        silent    The counter is read again and again.  When it grows, "waiting" follows if there is doubt,
                  and otherwise "idle": the takeovers are final.
        waiting   `_has_received` is True.  The next reading, after `MIN_WAIT` to `MAX_WAIT`, leads to "idle".
                  `add` leads back to "silent".

    There is doubt (`_is_doubtful`) once a reading has shown no new frame, or was made without a majority.
    Only then do the takeovers count as provisional.
    """

    def __init__(self) -> None:
        self.due_at = float("inf")
        """The time at which to call `handle_frame_count`."""
        self._addresses: set[str] = set()
        self._since = 0.0
        """The time of the takeover that has started the state "silent"."""
        self._frames: int | None = None
        """The last reading of the counter; None before the first reading after a takeover."""
        self._is_doubtful = self._has_received = False

    def __contains__(self, address: str) -> bool:
        return self._is_doubtful and address in self._addresses

    def add(self, address: str, now: float) -> None:
        """Note a takeover, and start to watch the frame counter."""
        self._addresses.add(address)
        # If the readings of an earlier takeover still show silence, they count for this one, too.
        if self._frames is None or self._has_received:
            self.due_at, self._since, self._frames, self._has_received = now, now, None, False

    def handle_frame_count(self, frames: int, now: float, *, has_majority: bool) -> None:
        """Handle a reading of the number of frames that this node has received from the LAN.

        `has_majority`: True if this speaker reached more than half of the speakers when it lost the owner.
        Without a majority, it may be on the small side of a partition, even if frames arrive.
        """
        is_first_reading, is_unchanged = self._frames is None, frames == self._frames
        self._frames, silence = frames, now - self._since
        if is_unchanged or not has_majority:
            self._is_doubtful = True
        if not self._has_received and (is_first_reading or is_unchanged):
            # Still silent, or the first reading, which has nothing to compare with.
            self.due_at = now + find_reading_interval(silence)
        elif not self._has_received and self._is_doubtful:
            # The first frame after a doubt may be the end of a partition.  Give the owner time to return.
            self.due_at, self._has_received = now + min(max(silence, MIN_WAIT), MAX_WAIT), True
        else:
            # There was no doubt, or the wait is over: the takeovers are final.
            self._addresses.clear()
            self.due_at, self._frames, self._is_doubtful = float("inf"), None, False
