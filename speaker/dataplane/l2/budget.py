"""Limits the ARP and NDP frames that a speaker starts.  Does no I/O.

A switch with ARP inspection disables a port that sends more than 15 ARP frames in a second.  A speaker with
up to nine VIPs starts at most six, which leaves room for its replies and for its kernel's frames.  With more
VIPs the budget grows, to a quarter of what MetalLB sends to announce them.  A user waits for a new VIP, so
its frames have a higher limit, and the others wait while they use it.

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
MIN_NEW_VIP_LIMIT: Final = 10
"""Number of frames of all kinds in a window at which those of new VIPs wait, for a speaker with few VIPs."""
FEW_VIPS: Final = 5
"""Each further new VIP of a burst allows two frames in a window, so a larger burst takes no longer."""
RETRY_TICK: Final = 0.125
"""Seconds between two attempts of the waiting probes.  A power of two has no rounding errors."""


class FrameKind(IntEnum):
    """The kinds of frames that share the budget."""

    ANNOUNCEMENT = auto()
    REQUEST = auto()
    """A self-check, or a request for a peer's MAC address."""
    NEW_VIP = auto()
    """A probe, or the first announcement after the probes."""


class FrameBudget:
    """Counts the frames of the last `WINDOW` seconds, and says when the next ones may leave."""

    def __init__(self) -> None:
        self._share, self._last_retry_at = MIN_SHARE, 0.0
        self._vips = self._responding = self._vips_before_burst = 0
        self._expiries: dict[FrameKind | None, deque[float]] = {kind: deque() for kind in (*FrameKind, None)}
        """The times at which the recent frames of each kind stop counting.  None has those of all kinds."""

    def resize(self, *, responding: int, probing: int) -> None:
        """Adapt the budget to the numbers of VIPs for which this speaker responds, and which it probes."""
        self._share = max(MIN_SHARE, responding // 2)
        self._vips, self._responding = responding + probing, responding
        self._vips_before_burst = min(self._vips_before_burst, responding)

    def free_at(self, kind: FrameKind) -> float:
        """Return the time from which a frame of this kind may leave.  It can be in the past."""
        limits = [(self._expiries[kind], self._share), (self._expiries[None], self._share + RESERVE)]
        if kind is FrameKind.NEW_VIP:  # a burst's finished VIPs count, or its last ones would get slower
            for_burst = 2 * (self._vips - self._vips_before_burst - FEW_VIPS) - 1  # rounds overshoot by 1
            limits = [(self._expiries[None], max(MIN_NEW_VIP_LIMIT, self._share + 2 * RESERVE, for_burst))]
        return max(times[-limit] if len(times) >= limit else -float("inf") for times, limit in limits)

    def spend(self, kind: FrameKind, now: float, frames: int = 1) -> None:
        """Count frames that leave now, even if there is no room for them."""
        for times in self._expiries.values():
            while times and times[0] <= now - WINDOW:  # kept longer, because a burst pauses for one window
                times.popleft()
        if not self._expiries[FrameKind.NEW_VIP]:
            self._vips_before_burst = self._responding
        for times in (self._expiries[kind], self._expiries[None]):
            times.extend([now + WINDOW] * frames)

    def take_request(self, now: float, frames: int = 1, kind: FrameKind = FrameKind.REQUEST) -> bool:
        """Count requests that must leave together, and return True, if there is room for the first."""
        if has_room := now >= self.free_at(kind):
            self.spend(kind, now, frames)
        return has_room

    def queue_probe(self, now: float) -> float:
        """Return when a refused probe tries again: just after those refused before it, so none starves."""
        self._last_retry_at = max((now // RETRY_TICK + 1) * RETRY_TICK, self._last_retry_at + 1e-6)
        return self._last_retry_at
