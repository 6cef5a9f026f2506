"""Finds out, with the help of other speakers, on which LANs this node cannot respond for VIPs.  Does no I/O.

Speakers send ARP requests for each other's VIPs (`monitor.py`), and tell each other by gossip which replies
are missing.  Two tests use this evidence: `cut_off.py` finds that this node gets no replies on a LAN, and
`unheard.py` that its own replies get lost.  This node then publishes the LAN's network ID in its gossip
metadata, and other nodes take its VIPs.

A *network ID* is a hash of the interfaces and subnets that a VIP uses.  A *query* is one such ARP request.
The returned *effects* are gossip messages and events for the caller to send.
"""

from __future__ import annotations

from collections.abc import Collection
from collections.abc import Set as AbstractSet

from speaker.dataplane.l2.responder import pack
from speaker.dataplane.ownership import messages
from speaker.dataplane.ownership.all_vips import Ownership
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
        """The IDs of the networks on which this node gets no replies."""
        return self._cut_off.network_ids

    @property
    def unheard(self) -> tuple[int, ...]:
        """The IDs of the networks on which this node's replies get lost.  It includes `cut_off`, because
        older speakers read only this list.
        """
        return tuple(dict.fromkeys((*self.cut_off, *self._unheard.network_ids)))[:MAX_UNHEARD]

    @property
    def _speakers(self) -> AbstractSet[str]:
        return self._ownership.peers.reachable or frozenset()

    def evaluate(self, now: float) -> list[Effect]:
        """Handle the replies of a round of queries.  `cut_off` and `unheard` change only here."""
        effects: list[Effect] = []
        # For each VIP that got no reply twice: tell its owner, and ask some peers whether they get replies.
        for query in self._monitor.unanswered:
            effects += self._send_replies_missing(self._speakers & {query.owner}, query.address)
            for address, consulted in self._cut_off.handle_missing_reply(
                query.address, self._speakers, now
            ).items():
                effects += self._send_replies_missing(consulted, address)
        # Tell the peers that have asked for which VIPs this node does get replies.
        for address, requesters in self._cut_off.take_replies(now).items():
            effects.append(SendGossip(requesters, messages.encode(messages.VipRepliesArrive(pack(address)))))
        return effects + self._decide(now)

    def _decide(self, now: float) -> list[Effect]:
        effects: list[Effect] = []
        # Pairs of a node and a network ID in which the node has given up its VIPs.
        given_up = self._ownership.peers.unheard
        # The result is the VIP whose lost replies have just been proven, or "".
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
        """Handle a peer's report that it gets no reply for a VIP.  The caller must query the VIP soon."""
        # For another node's VIP, the report asks whether this node gets a reply.  For a VIP of this node, it
        # is evidence for both tests, and further peers are asked to confirm it.
        if not self._ownership.owns(address):
            if speaker in self._speakers:
                self._cut_off.handle_peer_request(address, speaker, now)
            return []
        self._cut_off.handle_peer_got_no_reply(address)
        return self._send_replies_missing(
            self._unheard.handle_missing_reply_report(address, speaker, self._speakers, now), address
        )

    def handle_heard(self, address: str) -> None:
        """Handle a peer's report that it gets a reply for a VIP."""
        self._cut_off.handle_peer_got_reply(address)

    def _send_replies_missing(self, speakers: Collection[str], address: str) -> list[Effect]:
        """Build the message that makes these speakers query a VIP themselves."""
        message = messages.VipRepliesMissing(self._ownership.me, pack(address))
        return [SendGossip(speakers, messages.encode(message))] if speakers else []
