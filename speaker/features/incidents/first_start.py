"""Decides whether no speaker ran when this one started, as after a power cut.  Does no I/O.

That needs proof for each other node: its speaker has started later, or the node has stayed away for
minutes, and Kubernetes has given it up.  Silence alone is no proof, because a firewall may block gossip.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from crier.kube.model.incidents import Incident, Kind
from speaker.ipc.messages import MemberStatus

JOIN_TIME: Final = 5.0
"""Seconds after the join within which an older peer would have shown up."""
PROOF_TIME: Final = 120.0
"""Seconds for which this speaker waits for the others, whose switch ports may be late."""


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

    def take_outage(self, lease_created: float, is_ready: Mapping[str, bool], now: float) -> Incident | None:
        """Return the outage that this start has ended, once.  `is_ready`: each Node with a speaker."""
        if not (self.is_undecided and self._joined_at and now >= self._joined_at + JOIN_TIME):
            return None
        is_first_ever = not 0 < lease_created < self._starts.get(self._me, 0) - 1
        unseen, has_waited = is_ready.keys() - self._starts.keys(), now >= self._joined_at + PROOF_TIME
        has_proof = not unseen or (has_waited and not any(is_ready[name] for name in unseen))
        self.is_undecided = not (is_first_ever or has_proof or has_waited)
        if is_first_ever or not has_proof:
            return None
        return Incident(kind=Kind.CLUSTER, begin=lease_created, end=self._joined_at)
