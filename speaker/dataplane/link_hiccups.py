"""Holds back the news that an interface of this node has failed, while that may be a hiccup.  Does no I/O.

The news makes other nodes take this node's VIPs at once.  So it waits wherever they would wait for a silent
node (`peers/takeover_wait.py`).  A *network ID* identifies the LAN of a VIP.
"""

from __future__ import annotations

from collections.abc import Callable
from collections.abc import Set as AbstractSet
from math import inf


class LinkHiccups:
    """Remembers the networks in which this node has just lost its interface."""

    def __init__(self, find_wait: Callable[[], float]) -> None:
        """`find_wait` returns the seconds for which to hold back a failure that begins now."""
        self._find_wait = find_wait
        self._working: AbstractSet[int] = frozenset()
        self._report_at: dict[int, float] = {}

    @property
    def due_at(self) -> float:
        """The time at which `select_lasting` has a new result."""
        return min(self._report_at.values(), default=inf)

    def select_lasting(
        self, network_ids: AbstractSet[int], failed: AbstractSet[int], now: float
    ) -> AbstractSet[int]:
        """Return the `failed` networks to report.  One that has never worked gets no wait."""
        if newly_failed := failed & self._working:
            self._report_at |= dict.fromkeys(newly_failed, now + self._find_wait())
        self._report_at = {
            network: at for network, at in self._report_at.items() if network in failed and now < at
        }
        self._working = network_ids - failed
        return failed - self._report_at.keys()
