"""Decides when egress SNAT scans conntrack.  Does no I/O.

A scan counts the source ports in use, so that the node can claim more before they run out.  Scans are
expensive, so their share of the CPU is limited.  In a *burst* of new flows they come earlier.  Some scans are
followed by a *sweep*, which deletes UDP entries with an outdated SNAT.

Egress SNAT gives pods their Service's VIP as source.  All nodes share the VIP, so each *claims* its own
ports.
"""

from __future__ import annotations

import math
from typing import Final

MIN_INTERVAL, MAX_INTERVAL = 5.0, 30.0
"""Seconds from the end of a regular scan to the next one."""
CPU_SHARE: Final = 0.02
"""Between these limits, the scans take this part of a CPU."""
BURST_CPU_SHARE: Final = 0.1
"""The part of a CPU that the early scans of a burst may take."""
BURST_POLL_INTERVAL: Final = 0.25
"""Seconds between two reads of conntrack's size, on a node that can claim more ports."""
BURST_PART: Final = 1 / 8
"""It is a burst if conntrack has grown by this part of the node's ports since the last scan."""


class ScanSchedule:
    """Paces the conntrack scans by their CPU time and by the growth of the table."""

    def __init__(self) -> None:
        self._due_at = -math.inf
        self._next_burst_scan_at = -math.inf
        self._swept_at = -math.inf
        self._entries = 0
        """The size of conntrack before the last scan."""

    def note_scan(self, cpu_time: float, entries: int, now: float) -> None:
        """Schedule the next scan.  `entries`: the size of conntrack before the scan that has just ended."""
        self._due_at = now + min(max(MIN_INTERVAL, cpu_time / CPU_SHARE), MAX_INTERVAL)
        self._next_burst_scan_at, self._entries = now + cpu_time / BURST_CPU_SHARE, entries

    def begin_sweep_if_due(self, now: float) -> bool:
        """Return whether a sweep follows the present scan, and if so, record `now` as the last sweep's time.

        Call it once for each scan, before `note_scan`.  Each regular scan gets a sweep.  An early scan must
        stay cheap, and gets one only if the last sweep is `MAX_INTERVAL / 2` seconds old.
        """
        if now < min(self._due_at, self._swept_at + MAX_INTERVAL / 2):
            return False
        self._swept_at = now
        return True

    def is_due(self, entries: int, fewest_ports: int | None, now: float) -> bool:
        """Return whether to scan now.  `entries`: the present size of conntrack.

        `fewest_ports`: the source ports of the VIP that has the fewest; None if the node cannot claim more.
        """
        is_burst = fewest_ports is not None and entries - self._entries >= BURST_PART * fewest_ports
        return now >= self._due_at or (is_burst and now >= self._next_burst_scan_at)
