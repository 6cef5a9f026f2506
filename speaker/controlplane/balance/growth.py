"""Delays the growth of a node's share until the other speakers know the open connections.

A node that gets a larger share takes a part of the others'.  Open connections stay where they are, because
all speakers know them a moment after they were opened.  Without the delay, the youngest ones would end if the
node with the VIP died in the moment of the change.  A smaller share needs no delay, because it moves only
connections of this node.  Does no I/O.
"""

from __future__ import annotations

import math
from dataclasses import replace
from typing import Final

from speaker.balance.service_shares import Port, Share
from speaker.balance.shares import weigh
from speaker.controlplane.balance.plan import Shares

DELAY: Final = 1.0
"""Seconds."""


class Growth:
    """The ports for which a node waits for a larger share."""

    def __init__(self) -> None:
        self._since: dict[Port, float] = {}

    @property
    def ends_at(self) -> float:
        """The time at which the next node gets its share; infinity if none waits."""
        return min(self._since.values(), default=math.inf) + DELAY

    def limit(self, wanted: Shares, written: Shares | None, now: float) -> Shares:
        """Return the shares to write now.  `written`: those in the kernel, None if they are unknown."""
        since, self._since = self._since, {}
        limited = dict(wanted)
        for port, share in wanted.items():
            before = (written or {}).get(port, share)
            if before.weights == share.weights:
                continue
            begin, smaller = since.get(port, now), _find_smaller(share, before)
            if smaller.weights not in ((), share.weights) and now < begin + DELAY:
                self._since[port] = begin
                limited[port] = smaller
        return limited


def _find_smaller(share: Share, before: Share) -> Share:
    """Return a share in which no node has more than before."""
    known = dict(before.weights)
    smaller = {node: min(weight, known.get(node, 0)) for node, weight in share.weights}
    return replace(share, weights=weigh(smaller))
