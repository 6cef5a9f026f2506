"""Decides whether no speaker ran when this one started, as after a power cut.  Does no I/O.

That is so if no peer has started earlier, although this node has had a speaker before.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from crier.kube.model.incidents import Incident, Kind
from speaker.ipc.messages import MemberStatus

JOIN_TIME: Final = 5.0
"""Seconds after the join within which an older peer would have shown up."""


class FirstStart:
    """Watches the first seconds of this speaker."""

    def __init__(self, me: str) -> None:
        self._me = me
        self.is_undecided = True
        self._joined_at = 0.0
        self._started_at = 0

    def handle_members(self, members: Iterable[MemberStatus], now: float) -> None:
        if self.is_undecided:
            starts = {each.name: each.started_at for each in members if each.reachable}
            self._joined_at, self._started_at = self._joined_at or now, starts.pop(self._me, 0)
            self.is_undecided = all(at >= self._started_at for at in starts.values())

    def take_outage(self, lease_created: float, now: float) -> Incident | None:
        """Return the outage that this start has ended, once.  The first speaker has created the Lease."""
        if not (self.is_undecided and self._joined_at and now >= self._joined_at + JOIN_TIME):
            return None
        self.is_undecided = False
        if not 0 < lease_created < self._started_at - 1:
            return None
        return Incident(kind=Kind.CLUSTER, begin=lease_created, end=self._joined_at)
