"""Counts this speaker's own pauses and outages, so that its peers know why it was silent.  Does no I/O.

A pause shows as a late heartbeat.  If a hypervisor also stops the guest's clock, it does not.
"""

from __future__ import annotations

from math import inf
from typing import Final

from msgspec.structs import replace

from crier.ops.pacing import next_tick
from speaker.ipc.absences import HEARTBEAT, MAX_COUNT, Interruptions, OwnSide

MAX_LATENESS: Final = 0.5
"""Seconds by which a heartbeat may be late.  Each later one costs a broadcast in gossip."""


class InterruptionCounter:
    """Call `review` at `due_at`, and after each roll call."""

    def __init__(self) -> None:
        self.counted = Interruptions()
        self.due_at = self._cut_off_at = inf

    def review(self, side: OwnSide, now: float, *, has_peers: bool) -> bool:
        """Return whether `counted` has changed.  An outage counts at its end, when peers can hear that."""
        before = self.counted
        if now > self.due_at + MAX_LATENESS:
            paused = _count_milliseconds(now - self.due_at)
            self.counted = replace(self.counted, pauses=before.pauses + 1, pause_ms=paused)
        if side is not OwnSide.CUT_OFF and self._cut_off_at < inf:
            cut_off = _count_milliseconds(now - self._cut_off_at)
            self.counted = replace(self.counted, outages=before.outages + 1, outage_ms=cut_off)
        self._cut_off_at = min(self._cut_off_at, now) if side is OwnSide.CUT_OFF else inf
        self.due_at = next_tick(now, HEARTBEAT) if has_peers else inf
        return self.counted != before


def _count_milliseconds(seconds: float) -> int:
    return min(int(1000 * seconds), MAX_COUNT)
