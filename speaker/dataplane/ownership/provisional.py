"""Decides whether a takeover is provisional, because this node may itself be cut off.  Does no I/O.

For example, node-2's switch port is blocked for two seconds.  Its speaker sees node-1 fail, and takes over
node-1's VIP.  It cannot first wait for a sign that its own link works, because a quiet LAN sends nothing
before the gratuitous ARP.  But afterwards it reads its counter of received frames.  The counter stands still,
so no client has used node-2, and the takeover is *provisional*: the VIP goes back when node-1 is reachable
again.  Had node-1 really died, frames would have arrived, and the VIP would stay on node-2 for good.

Meanwhile node-2 *mutes* the VIP: it repeats the gratuitous ARP only once the takeover is final.  A repetition
that left just as the port opens would draw the clients away from node-1.

The data plane calls `add` for each takeover, and then `handle_frame_count` at each `due_at`.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final

INTERVAL: Final = 0.05
"""Seconds between two readings of the frame counter.  They grow to `MAX_INTERVAL` in a long silence."""
MAX_INTERVAL: Final = 1.0
MIN_WAIT: Final = 0.5
"""Shortest time in seconds from the first frame until a provisional takeover is final.  The frame may be the
end of a partition, and gossip must find the peers again.  The time is as long as the silence was.
"""
MAX_WAIT: Final = 3.0
MUTE_AFTER: Final = 0.12
"""Seconds without a frame after a takeover.  Two rounds of gratuitous ARP can leave until then."""


def find_reading_interval(silence: float) -> float:
    """Return the seconds until the frame counter is read again, after `silence` seconds without a frame."""
    return min(max(silence / 8, INTERVAL), MAX_INTERVAL)


class _State(Enum):
    IDLE = auto()
    AWAITING_FRAME = auto()
    """The counter is read again and again, until it grows."""
    AWAITING_OWNER = auto()
    """The first frame may have been the end of a partition, so the former owner gets time to return."""


class ProvisionalTakeovers:
    """The set of VIPs whose takeover is provisional.  All recent takeovers share one `_State`."""

    def __init__(self) -> None:
        self.due_at = float("inf")
        """The time at which to call `handle_frame_count`."""
        self._addresses: set[str] = set()
        self.muted: set[str] = set()
        self._state = _State.IDLE
        self._silent_since = 0.0
        self._frames: int | None = None
        """The last reading of the counter; None before the first reading after a takeover."""
        self._may_be_cut_off = False
        self.was_lan_silent = False
        """True if the counter has stood still, which is better evidence than the lack of a majority."""

    def __contains__(self, address: str) -> bool:
        return self._may_be_cut_off and address in self._addresses

    def add(self, address: str, now: float) -> None:
        """Note a takeover, and start to watch the frame counter."""
        self._addresses.add(address)
        self.muted.discard(address)
        # If the readings of an earlier takeover still show silence, they count for this one, too.
        if self._state is not _State.AWAITING_FRAME or self._frames is None:
            self._state, self._frames = _State.AWAITING_FRAME, None
            self.due_at = self._silent_since = now

    def handle_frame_count(self, frames: int, now: float, *, has_majority: bool) -> None:
        """Handle a reading of the number of frames that this node has received from the LAN.

        `has_majority`: True if this speaker reached more than half of the speakers when it lost the owner.
        Without a majority, it may be on the small side of a partition, even if frames arrive.
        """
        is_first_reading, is_unchanged = self._frames is None, frames == self._frames
        self._frames, silence = frames, now - self._silent_since
        self.was_lan_silent |= is_unchanged
        self._may_be_cut_off |= is_unchanged or not has_majority
        if self._state is _State.AWAITING_FRAME and (is_first_reading or is_unchanged):
            self.due_at = now + find_reading_interval(silence)
            if is_unchanged and silence >= MUTE_AFTER and not has_majority:
                self.muted = set(self._addresses)
        elif self._state is _State.AWAITING_FRAME and self._may_be_cut_off:
            self._state, self.due_at = _State.AWAITING_OWNER, now + min(max(silence, MIN_WAIT), MAX_WAIT)
        else:  # the takeovers are final
            self._addresses, self.muted = set(), set()
            self._state, self.due_at = _State.IDLE, float("inf")
            self._may_be_cut_off = self.was_lan_silent = False
