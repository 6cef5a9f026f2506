"""Limits the ARP and NDP frames that a speaker starts.  Does no I/O.

A switch with ARP inspection disables a port that sends more than 15 ARP frames in a second.  A speaker with
up to nine VIPs starts at most six, which leaves room for its replies and for its kernel's frames.  With more
VIPs the budget grows, to a quarter of what MetalLB sends to announce them.

Only a frame whose delay would be an outage does not wait, such as the first announcement of a move.  It still
counts, so all others wait longer.  The budget covers all interfaces, because VLANs share a switch port.
"""

from __future__ import annotations

from collections import deque
from enum import IntEnum, auto
from typing import Final

WINDOW: Final = 1.1
"""Seconds for which a frame counts.  A switch counts for one second, but may get a frame late."""
MIN_SHARE: Final = 4
"""Number of frames of one kind in a window, for a speaker with few VIPs."""
RESERVE: Final = 2
"""Number of further frames that each kind leaves to the other, so that neither starves."""


class FrameKind(IntEnum):
    """The two kinds of frames that share the budget."""

    ANNOUNCEMENT = auto()
    REQUEST = auto()
    """A probe, a self-check, or a request for a peer's MAC address."""


class FrameBudget:
    """Counts the frames of the last `WINDOW` seconds, and says when the next ones may leave."""

    def __init__(self) -> None:
        self._share = MIN_SHARE
        self._expiries: dict[FrameKind | None, deque[float]] = {kind: deque() for kind in (*FrameKind, None)}
        """The times at which the recent frames of each kind stop counting.  None has those of both kinds."""

    def resize(self, *, responding: int, probing: int) -> None:
        """Adapt the budget to the numbers of VIPs for which this speaker responds, and which it probes."""
        self._share = max(MIN_SHARE, responding // 2 + probing)

    def free_at(self, kind: FrameKind) -> float:
        """Return the time from which a frame of this kind may leave.  It can be in the past."""
        limits = (self._expiries[kind], self._share), (self._expiries[None], self._share + RESERVE)
        return max(times[-limit] if len(times) >= limit else -float("inf") for times, limit in limits)

    def spend(self, kind: FrameKind, now: float, frames: int = 1) -> None:
        """Count frames that leave now, even if there is no room for them."""
        for times in (self._expiries[kind], self._expiries[None]):
            while times and times[0] <= now:
                times.popleft()
            times.extend([now + WINDOW] * frames)

    def take_request(self, now: float, frames: int = 1) -> bool:
        """Count requests that must leave together, and return True, if there is room for the first."""
        if has_room := now >= self.free_at(FrameKind.REQUEST):
            self.spend(FrameKind.REQUEST, now, frames)
        return has_room
