"""Elects the owner of a VIP.  The speakers, `crier simulate` and `crier why` all use this election."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from typing import Final

from speaker.ipc.messages import MemberStatus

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
    without_kube_proxy: AbstractSet[str] = frozenset()
    """Nodes whose kube-proxy does not work, although that of another node does."""
    unheard: AbstractSet[tuple[str, int]] = frozenset()
    """Pairs of a node and a `Vip.restriction` for which other speakers get no answers from this node."""
    stopping: str = ""
    """A speaker that is reachable, but must not answer because it is about to stop."""

    def find_owner(
        self,
        candidates: Sequence[str],
        restriction: int = 0,
        tiers: Sequence[int] = (),
        present: str | None = None,
        *,
        moves: bool = False,
    ) -> str | None:
        """Return the node that should have a VIP; None if no candidate can.

        `candidates`, `restriction`, `tiers`: see `Vip`.  `present`: the node in the VIP's record, or None if
        there is no record.  It keeps the VIP, unless it has failed or a node of a better tier works.
        `moves`: True if the first candidate shall replace it, provided that both are in one tier.
        Nodes that are not fit count only if no other one works, and then the VIP moves only if it must.
        """

        def is_fit(node: str, *, has_it: bool = False) -> bool:
            return not tiers or self.is_fit(node, restriction, has_it=has_it)  # MetalLB knows no fitness

        stays = present is not None and self.works(present, restriction)
        # Without a record, a node may have the VIP although its speaker does not run.
        can_get = self.works if present is None else self.can_answer
        for tier in split(candidates, tiers) if tiers else ((name,) for name in candidates):
            if present and stays and present in tier and is_fit(present, has_it=True):
                first = candidates[0]
                replaces = moves and first == tier[0] and is_fit(first)
                return first if replaces and self.can_answer(first, restriction) else present
            if found := next((name for name in tier if can_get(name, restriction) and is_fit(name)), None):
                return found
        if stays and present in candidates:
            return present
        return next((name for name in candidates if self.can_answer(name, restriction)), None)

    def can_answer(self, node: str, restriction: int) -> bool:
        """Return whether the node's speaker runs, and an interface works for this `Vip.restriction`."""
        return self.is_reachable(node) and node != self.stopping and self.has_interface(node, restriction)

    def works(self, node: str, restriction: int) -> bool:
        """Return whether a node can get the packets for a VIP, with or without its speaker."""
        if node in self.away:
            return self.has_interface(node, restriction)
        return self.can_answer(node, restriction)

    def is_fit(self, node: str, restriction: int, *, has_it: bool = False) -> bool:
        """Return False if a node should get a VIP only if no other can, because it may not serve it.

        `has_it`: True for the node in the record.  It needs no kube-proxy, whose rules outlive it.
        """
        lacks = node in self.without_kube_proxy and not has_it
        return not lacks and (node, restriction) not in self.unheard

    def is_reachable(self, node: str) -> bool:
        return self.reachable is None or node in self.reachable

    def has_interface(self, node: str, restriction: int) -> bool:
        """Return False if the node reports that it has no working interface for this `Vip.restriction`."""
        unable = self.unable.get(node)
        return unable is None or (restriction in unable) is (ALL_BUT in unable)

    @classmethod
    def of(cls, members: Iterable[MemberStatus]) -> Availability:
        """Create an `Availability` from the gossip members that the data plane reports."""
        available = [member for member in members if member.reachable or member.away]
        return cls(
            frozenset(member.name for member in available if member.reachable),
            {member.name: frozenset(member.unable) for member in available if member.unable},
            frozenset(member.name for member in available if member.away),
            frozenset(member.name for member in available if member.lacks_kube_proxy),
            frozenset((member.name, each) for member in available for each in member.unheard),
        )


def split(candidates: Sequence[str], tiers: Sequence[int]) -> Iterator[Sequence[str]]:
    """Yield the groups of equally preferred candidates.  See `Vip.tiers`."""
    start = 0
    for size in (*tiers, len(candidates)):
        if tier := candidates[start : start + size]:
            yield tier
        start += size
