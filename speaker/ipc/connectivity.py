"""Says on which side of a network partition this node is.  Does no I/O.

A node cannot tell whether its peers have failed, or whether it is cut off from them.  It can only count how
many peers it reaches.  All rules that depend on this count, such as a quorum, read `Connectivity.side`.

Whether a node can serve a VIP is a separate matter (`availability`).  Gossip may use another network than the
VIP, and a node that is alone may be the last working node.
"""

from __future__ import annotations

from collections.abc import Set as AbstractSet
from enum import Enum
from typing import Final

import msgspec

LARGE: Final = 50
"""In a cluster with more nodes than this, speakers skip work that would grow with the cluster."""


class Side(Enum):
    """The size of this node's side, if the speakers that it misses are behind a partition."""

    MAJORITY = "majority"
    """More than half of the speakers.  The only speaker of a cluster is a majority, too."""
    HALF = "half"
    """Exactly half of them, and at least two."""
    MINORITY = "minority"
    FEW = "few"
    """Less than a tenth of them."""
    ALONE = "alone"
    """This speaker has peers, and reaches none."""


class Connectivity(msgspec.Struct, frozen=True, gc=False):
    """Says how many of the speakers this speaker reaches."""

    reached: int = 1
    """Number of speakers that run, or whose node still works without them.  It includes this speaker."""
    known: int = 1
    """Number of all speakers."""

    @classmethod
    def count(cls, speakers: AbstractSet[str], working: AbstractSet[str]) -> Connectivity:
        """Count the `speakers` that are `working`.  Other gossip members, such as tools, do not count."""
        return cls(len(speakers & working), len(speakers))

    @property
    def side(self) -> Side:
        if self.reached >= find_majority(self.known):
            return Side.MAJORITY
        if self.reached == 1:
            return Side.ALONE
        if 2 * self.reached == self.known:
            return Side.HALF
        return Side.FEW if 10 * self.reached < self.known else Side.MINORITY

    @property
    def seems_cut_off(self) -> bool:
        """True if the fault is probably on this speaker's side.  Of two nodes, neither can tell."""
        return self.known > 2 and self.side is not Side.MAJORITY

    @property
    def is_large(self) -> bool:
        """True if the cluster has more than `LARGE` speakers."""
        return self.known > LARGE


def find_majority(speakers: int) -> int:
    """Return the smallest number that is more than half of `speakers`."""
    return speakers // 2 + 1
