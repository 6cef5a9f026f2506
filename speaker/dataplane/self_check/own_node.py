"""Finds out, with the help of other speakers, on which LANs this node cannot respond for VIPs.  Does no I/O.

Speakers regularly send *queries*, which are ARP requests for each other's VIPs.  After each round of queries,
the data plane calls `evaluate`.  It returns *effects*: gossip messages and events for the caller to send.

For example, this node gets no reply for node-2's VIP 192.0.2.20.  It sends `VipRepliesMissing` to node-2 and
to node-3, which then query that VIP themselves.  If node-3 gets a reply, it sends `VipRepliesArrive` back.
Two tests draw conclusions from such messages:

    CutOffTest        this node gets no replies on a LAN, although its peers do
    LostRepliesTest   its peers get no replies from it, although it gets theirs

If a test finds a fault, the data plane publishes the LAN's *network ID*, a hash of its interfaces and
subnets, in this speaker's gossip metadata.  Other nodes then take this node's VIPs on that LAN.
"""

from __future__ import annotations

from collections.abc import Collection
from collections.abc import Set as AbstractSet

from crier.net.packets import ip_to_bytes
from speaker.dataplane.ownership import messages
from speaker.dataplane.ownership.all_vips import Ownership
from speaker.dataplane.ownership.effects import Effect, ReportEvent, SendGossip
from speaker.dataplane.peers.metadata import MAX_FAULTY_NETWORKS
from speaker.dataplane.self_check import cut_off, lost_replies
from speaker.dataplane.self_check.cut_off import CutOffTest
from speaker.dataplane.self_check.lost_replies import LostRepliesTest
from speaker.dataplane.self_check.monitor import VipMonitor


class OwnNodeTests:
    """Combines the tests for a node that is cut off, and for a node whose ARP replies get lost."""

    def __init__(self, ownership: Ownership, monitor: VipMonitor) -> None:
        self._ownership, self._monitor = ownership, monitor
        self._lost_replies_test = LostRepliesTest(ownership, monitor)
        self._cut_off_test = CutOffTest(ownership, monitor)

    @property
    def cut_off_networks(self) -> tuple[int, ...]:
        """The IDs of the networks on which this node gets no replies."""
        return self._cut_off_test.network_ids

    @property
    def faulty_networks(self) -> tuple[int, ...]:
        """The IDs of the networks on which either test has found a fault."""
        network_ids = dict.fromkeys((*self.cut_off_networks, *self._lost_replies_test.network_ids))
        return tuple(network_ids)[:MAX_FAULTY_NETWORKS]

    @property
    def _running_speakers(self) -> AbstractSet[str]:
        return self._ownership.peers.reachable or frozenset()

    def evaluate(self, now: float) -> list[Effect]:
        """Handle the replies of a round of queries.  The two lists of networks change only here."""
        effects: list[Effect] = []
        running = self._running_speakers
        # For each VIP that got no reply twice: tell its owner, and ask some peers whether they get replies.
        for query in self._monitor.unanswered_queries:
            if query.owner in running:
                effects += self._send_replies_missing({query.owner}, query.address)
            # Peers may also have to query a VIP of this node, so the result has the peers for each VIP.
            peers_to_ask = self._cut_off_test.handle_missing_reply(query.address, running, now)
            for address, peers in peers_to_ask.items():
                effects += self._send_replies_missing(peers, address)
        for address, requesters in self._cut_off_test.take_answered_requests(now).items():
            message = messages.VipRepliesArrive(ip_to_bytes(address))
            effects.append(SendGossip(requesters, messages.encode(message)))
        return effects + self._decide(now)

    def _decide(self, now: float) -> list[Effect]:
        effects: list[Effect] = []
        # The `faulty_networks` of all nodes, as pairs of a node and a network ID.  If too many nodes have
        # given up their VIPs already, the tests let this node keep its own.
        given_up = self._ownership.peers.unheard
        unheard_before = set(self._lost_replies_test.network_ids)
        if vip_with_lost_replies := self._lost_replies_test.decide(self._running_speakers, given_up, now):
            effects.append(ReportEvent("unheard", vip_with_lost_replies, lost_replies.ADVICE))
        if not unheard_before.issubset(self._lost_replies_test.network_ids):
            effects.append(ReportEvent("connected", "", "its replies got lost, and it now tries again"))
        for change in self._cut_off_test.decide(self._running_speakers, given_up, now):
            if change.is_cut_off:
                effects.append(ReportEvent("cut_off", change.address, cut_off.ADVICE))
            else:
                effects.append(ReportEvent("connected", change.address, "this node is no longer cut off"))
        return effects

    def handle_peer_got_no_reply(self, address: str, speaker: str, now: float) -> list[Effect]:
        """Handle a peer's report that it gets no reply for a VIP.  The caller must query the VIP soon."""
        running = self._running_speakers
        if not self._ownership.owns(address):
            # The peer wants to know whether this node gets a reply for a third node's VIP.
            if speaker in running:
                self._cut_off_test.handle_peer_request(address, speaker, now)
            return []
        # It is this node's VIP.  That is evidence for both tests, and further peers must confirm it.
        self._cut_off_test.handle_peer_got_no_reply(address)
        peers_to_ask = self._lost_replies_test.handle_missing_reply_report(address, speaker, running, now)
        return self._send_replies_missing(peers_to_ask, address)

    def handle_peer_got_reply(self, address: str) -> None:
        self._cut_off_test.handle_peer_got_reply(address)

    def _send_replies_missing(self, speakers: Collection[str], address: str) -> list[Effect]:
        """Build the message that makes these speakers query a VIP themselves."""
        message = messages.VipRepliesMissing(self._ownership.me, ip_to_bytes(address))
        return [SendGossip(speakers, messages.encode(message))] if speakers else []
