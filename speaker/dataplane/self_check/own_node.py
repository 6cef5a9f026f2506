"""Finds out with other speakers on which LANs this node cannot serve.  Does no I/O.

It connects the queries of `monitor` with the tests in `unheard` and `cut_off`.
"""

from __future__ import annotations

from collections.abc import Collection
from collections.abc import Set as AbstractSet

from speaker.dataplane.l2.responder import pack
from speaker.dataplane.ownership import messages
from speaker.dataplane.ownership.core import Ownership
from speaker.dataplane.ownership.effects import Effect, ReportEvent, SendGossip
from speaker.dataplane.peers.metadata import MAX_UNHEARD
from speaker.dataplane.self_check import cut_off, unheard
from speaker.dataplane.self_check.cut_off import CutOffTest
from speaker.dataplane.self_check.monitor import VipMonitor
from speaker.dataplane.self_check.unheard import UnheardOwner


class OwnNodeTests:
    """Combines the tests for a node that is cut off, and for a node whose ARP replies get lost."""

    def __init__(self, ownership: Ownership, monitor: VipMonitor) -> None:
        self._ownership, self._monitor = ownership, monitor
        self._unheard = UnheardOwner(ownership, monitor)
        self._cut_off = CutOffTest(ownership, monitor)

    @property
    def cut_off(self) -> tuple[int, ...]:
        """See `MemberMetadata.cut_off`."""
        return self._cut_off.network_ids

    @property
    def unheard(self) -> tuple[int, ...]:
        """See `MemberMetadata.unheard`.  Older speakers read only this list."""
        return tuple(dict.fromkeys((*self.cut_off, *self._unheard.network_ids)))[:MAX_UNHEARD]

    @property
    def _speakers(self) -> AbstractSet[str]:
        return self._ownership.peers.reachable or frozenset()

    def evaluate(self, now: float) -> list[Effect]:
        """Handle the replies of a round of queries.  `cut_off` and `unheard` change only here."""
        effects: list[Effect] = []
        for query in self._monitor.unanswered:
            effects += self._report_unheard(self._speakers & {query.owner}, query.address)
            for address, asked in self._cut_off.handle_missing_reply(
                query.address, self._speakers, now
            ).items():
                effects += self._report_unheard(asked, address)
        for address, askers in self._cut_off.take_replies(now).items():
            effects.append(SendGossip(askers, messages.encode(messages.VipRepliesArrive(pack(address)))))
        return effects + self._decide(now)

    def _decide(self, now: float) -> list[Effect]:
        effects: list[Effect] = []
        given_up = self._ownership.peers.unheard
        if address := self._unheard.decide(self._speakers, given_up, now):
            effects.append(ReportEvent("unheard", address, unheard.ADVICE))
        for change in self._cut_off.decide(self._speakers, given_up, now):
            if change.is_cut_off:
                effects.append(ReportEvent("cut_off", change.address, cut_off.ADVICE))
            else:
                self._unheard.forget(change.network_id)  # it was unheard only because it was cut off
                effects.append(ReportEvent("connected", change.address, "this node is no longer cut off"))
        return effects

    def handle_unheard(self, address: str, speaker: str, now: float) -> list[Effect]:
        """Handle `messages.VipRepliesMissing`.  The caller must query the VIP soon."""
        if not self._ownership.owns(address):
            if speaker in self._speakers:
                self._cut_off.asked(address, speaker, now)
            return []
        self._cut_off.handle_peer_got_no_reply(address)
        return self._report_unheard(self._unheard.reported(address, speaker, self._speakers, now), address)

    def handle_heard(self, address: str) -> None:
        """Handle `messages.VipRepliesArrive`."""
        self._cut_off.handle_peer_got_reply(address)

    def _report_unheard(self, speakers: Collection[str], address: str) -> list[Effect]:
        message = messages.VipRepliesMissing(self._ownership.me, pack(address))
        return [SendGossip(speakers, messages.encode(message))] if speakers else []
