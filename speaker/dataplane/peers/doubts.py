"""Collects what speaks against whole nodes, for the ranking (`crier/election/ranking.py`).  Does no I/O.

A speaker sees for itself which other nodes flap.  But a node notices none of its own freezes, and a speaker
that has just started has seen nothing.  So peers tell these two, and the node then tells all.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice
from math import ceil, inf
from typing import Final

from crier.election.ranking import Doubt, Reason, find_worst
from crier.ops.hold_down import FlappingNodes

MAX_REPORTED: Final = 1024


class NodeDoubts:
    """The doubts about nodes that hold for all VIPs."""

    def __init__(self) -> None:
        self.cordoned: frozenset[str] = frozenset()
        self.failing: frozenset[str] = frozenset()
        """The nodes that fail all test SYNs of some VIP, although its pods work."""
        self.epoch = 0.0
        """The Unix time at which `now` was 0."""
        self._reported_until: dict[str, float] = {}
        """The nodes that flap, as peers say."""

    def handle_report(self, flapping: Iterable[tuple[str, int]], now: float) -> None:
        """Note the nodes that flap, each with the seconds until the end of its hold-down."""
        for name, seconds in flapping:
            if name in self._reported_until or len(self._reported_until) < MAX_REPORTED:
                self._reported_until[name] = max(now + seconds, self._reported_until.get(name, now))

    def make_report(self, seen: FlappingNodes, now: float) -> dict[str, int]:
        """Return the same for a peer.  A hold-down begins only when its node returns."""
        ends = self._list_hold_downs(seen).items()
        return dict(islice(((name, int(end - now)) for name, end in ends if now < end < inf), MAX_REPORTED))

    def count_seconds_left(self, name: str, now: float) -> int:
        """Return the rest of a reported hold-down, rounded up; 0 without one."""
        return ceil(max(self._reported_until.get(name, now) - now, 0))

    def next_deadline(self) -> float:
        """Return the time at which `list_doubts` has another result."""
        return min(self._reported_until.values(), default=inf)

    def list_doubts(self, seen: FlappingNodes, now: float) -> tuple[Doubt, ...]:
        """Return the worst doubt about each node."""
        self._reported_until = {name: until for name, until in self._reported_until.items() if now < until}
        doubts = [
            *(Doubt(name, Reason.CORDONED) for name in sorted(self.cordoned)),
            *(Doubt(name, Reason.FAILS_OTHER_VIP) for name in sorted(self.failing)),
            *(
                Doubt(name, Reason.FLAPPING, float(round(self.epoch + end)) if end < inf else 0.0)
                for name, end in sorted(self._list_hold_downs(seen).items())
            ),
        ]
        return tuple(find_worst(doubts).values())

    def _list_hold_downs(self, seen: FlappingNodes) -> dict[str, float]:
        return self._reported_until | {name: seen.find_end(name) for name in seen.names}
