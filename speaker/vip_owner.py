"""Finds the first candidate for a VIP that works.

The data plane decides with this and the records (`dataplane/vip_record.py`).  `crier simulate` and `crier
why` ask what it would do.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from typing import Final

from speaker.ipc.messages import Members

ALL_BUT: Final = (1 << 32) - 1
"""Among the values of `Vip.restriction` for which no interface of a node works, this number means: all values
but those in the list.  So the list is short if an interface with many VLANs fails."""


@dataclass(frozen=True, slots=True)
class Availability:
    """The nodes that can answer for VIPs at the moment."""

    reachable: AbstractSet[str] | None = None
    """Nodes whose speaker is reachable.  If None, gossip is disabled, and every candidate counts as
    reachable."""
    unable: Mapping[str, AbstractSet[int]] = field(default_factory=dict)
    """For each node with missing interfaces, the values of `Vip.restriction` for which no interface works.
    See `ALL_BUT`."""

    away: AbstractSet[str] = frozenset()
    """Nodes whose speaker is away: it does not run, but the node works and keeps its VIPs."""

    def find_owner(
        self, candidates: Sequence[str], restriction: int = 0, tiers: Sequence[int] = (), present: str = ""
    ) -> str | None:
        """Return the best candidate that can get packets for the VIP, with or without its speaker.

        `candidates`, `restriction`, `tiers`: see `Vip`.  `present`: the node that has the VIP.  It keeps it
        unless a node of a better tier works.
        """
        if tiers:
            candidates = [
                node for tier in split(candidates, tiers) for node in sorted(tier, key=present.__ne__)
            ]
        for node in candidates:
            if (node in self.away or self.is_reachable(node)) and self.has_interface(node, restriction):
                return node
        return None

    def is_reachable(self, node: str) -> bool:
        return self.reachable is None or node in self.reachable

    def has_interface(self, node: str, restriction: int) -> bool:
        """Return False if the node reports that it has no working interface for this `Vip.restriction`."""
        unable = self.unable.get(node, frozenset())
        return (restriction in unable) is (ALL_BUT in unable)

    @classmethod
    def of(cls, members: Members) -> Availability:
        """Create an `Availability` from the gossip members that the data plane reports."""
        available = [member for member in members.members if member.reachable or member.away]
        return cls(
            frozenset(member.name for member in available if member.reachable),
            {member.name: frozenset(member.unable) for member in available if member.unable},
            frozenset(member.name for member in available if member.away),
        )


def split(candidates: Sequence[str], tiers: Sequence[int]) -> Iterator[Sequence[str]]:
    """Yield the groups of equally preferred candidates.  See `Vip.tiers`."""
    start = 0
    for size in (*tiers, len(candidates)):
        if tier := candidates[start : start + size]:
            yield tier
        start += size
