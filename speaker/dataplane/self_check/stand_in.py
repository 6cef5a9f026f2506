"""Decides whether a stand-in's replies get lost, so that the away node must lose its VIPs.  Does no I/O.

A switch may drop these replies, because they have another node's MAC address.  If this speaker got replies
for the VIP before, their end proves that.  Otherwise a stale ARP cache may swallow its requests.  So it first
lets the stand-in query the VIP, which objects if the network answers with another host.
"""

from __future__ import annotations

from typing import Final

from crier.net.packets import ip_to_bytes
from speaker.dataplane.ownership import messages
from speaker.dataplane.ownership.all_vips import Ownership
from speaker.dataplane.ownership.effects import Effect, SendGossip
from speaker.dataplane.ownership.peer_protocol import PeerProtocol
from speaker.dataplane.ownership.timers import NEVER
from speaker.dataplane.self_check.monitor import VipMonitor

OBJECTION_TIME: Final = 3.0
"""Seconds in which the stand-in can object.  If it does not, the VIPs move."""


class StandInTest:
    """Has both sides of the test: the speaker that misses the replies, and the stand-in."""

    def __init__(self, ownership: Ownership, monitor: VipMonitor, peer_protocol: PeerProtocol) -> None:
        self._ownership, self._monitor, self._peer_protocol = ownership, monitor, peer_protocol
        self._suspicions: dict[str, tuple[str, float]] = {}
        """For each VIP without replies, its away owner and the deadline for an objection."""
        self._asked_at: dict[tuple[str, str], float] = {}
        """The time of each question to this stand-in, by VIP and peer."""

    @property
    def next_deadline(self) -> float:
        return min((deadline for _, deadline in self._suspicions.values()), default=NEVER)

    def handle_missing_reply(self, address: str, owner: str, now: float) -> list[Effect]:
        """Handle the finding that a VIP gets no reply.  It matters only if the owner is away."""
        if owner not in self._ownership.peers.away:
            return []
        if self._monitor.has_heard(address, owner):
            return self._peer_protocol.fail_away_node(owner)
        self._suspicions[address] = owner, now + OBJECTION_TIME
        question = messages.VipRepliesMissing(self._ownership.me, ip_to_bytes(address))
        return [SendGossip([self._ownership.record(address).speaker], messages.encode(question))]

    def handle_question(self, address: str, speaker: str, now: float) -> None:
        """Note that a peer gets no reply for a VIP.  The caller must query the VIP soon."""
        if (vip := self._ownership.vip_state(address)) is not None and vip.stand_in_for:
            self._asked_at[address, speaker] = now

    def handle_objection(self, address: str) -> None:
        self._suspicions.pop(address, None)

    def evaluate(self, now: float) -> list[Effect]:
        """Send this stand-in's objections, and fail the away nodes for which none has come."""
        effects: list[Effect] = []
        for (address, speaker), since in tuple(self._asked_at.items()):
            if now >= since + OBJECTION_TIME:
                del self._asked_at[address, speaker]
            elif self._monitor.got_reply(address, since) and not self._monitor.is_confirmed(address, since):
                objection = messages.VipCacheIsStale(ip_to_bytes(address))
                effects.append(SendGossip([speaker], messages.encode(objection)))
        for address, (owner, deadline) in tuple(self._suspicions.items()):
            if now >= deadline:
                del self._suspicions[address]
                effects += self._peer_protocol.fail_away_node(owner)
        return effects
