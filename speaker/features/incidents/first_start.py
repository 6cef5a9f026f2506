"""Decides whether no speaker ran when this one started, as after a power cut.  Does no I/O.

That needs proof for each other node: its speaker has started later, or Kubernetes has given the node up.
Silence is no proof, because a firewall may block gossip.
"""

from __future__ import annotations

from collections.abc import Iterable
from collections.abc import Set as AbstractSet
from typing import Final

from crier.kube.model.incidents import Incident, Kind
from speaker.ipc.messages import MemberStatus

JOIN_TIME: Final = 5.0
"""Seconds after the join within which an older peer would have shown up."""
PROOF_TIME: Final = 300.0
"""Seconds after which this speaker stops waiting for the proof."""


class FirstStart:
    """Watches the first minutes of this speaker."""

    def __init__(self, me: str) -> None:
        self._me = me
        self.is_undecided = True
        self._joined_at = 0.0
        self._starts: dict[str, int] = {}

    def handle_members(self, members: Iterable[MemberStatus], now: float) -> None:
        if self.is_undecided:
            self._joined_at = self._joined_at or now
            self._starts |= {each.name: each.started_at for each in members if each.reachable}
            self.is_undecided = min(self._starts.values(), default=0) >= self._starts.get(self._me, 0)

    def take_outage(self, lease_created: float, ready: AbstractSet[str], now: float) -> Incident | None:
        """Return the outage that this start has ended, once.  `ready`: the ready Nodes with a speaker."""
        if not (self.is_undecided and self._joined_at and now >= self._joined_at + JOIN_TIME):
            return None
        is_first_ever = not 0 < lease_created < self._starts.get(self._me, 0) - 1
        has_proof = ready <= self._starts.keys()
        self.is_undecided = not (is_first_ever or has_proof or now >= self._joined_at + PROOF_TIME)
        if is_first_ever or not has_proof:
            return None
        return Incident(kind=Kind.CLUSTER, begin=lease_created, end=self._joined_at)
