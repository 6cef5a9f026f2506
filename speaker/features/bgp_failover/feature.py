"""Attaches BGP failover by gossip (`crier.dev/gossip-failover` on a BGPPeer) to the control plane.

`Bidder` decides on the MED, from the *bids* (gossip metadata) of the speakers that have sessions with these
BGPPeers (`Participants`).  `Publisher` delays this speaker's own bid in a large cluster.

A new MED goes straight to the BGP backend, because planning the routes again would be slow.
"""

from __future__ import annotations

import math
import time
from collections.abc import Mapping
from typing import Final

import trio
from msgspec.structs import replace

from crier.documents.speaker_documents import SpeakerDocument
from crier.election.cluster_state import ClusterView
from crier.kube.events import Reference
from crier.kube.model.annotations import GOSSIP_FAILOVER_ANNOTATION
from crier.kube.model.bgppeer import BgpPeerObject
from crier.kube.resources import BGP_PEERS
from crier.ops import logs
from crier.ops.pacing import Wakeup
from crier.ops.text import short_list
from speaker.controlplane.feature import Context, Feature
from speaker.controlplane.l2.plan import L2Plan
from speaker.controlplane.status import events
from speaker.features.bgp_failover.bidder import HIGHEST_MED, Bidder, find_first_med
from speaker.features.bgp_failover.participants import NO_PEERS, Participants, PeerNames, Speaker, hash_names
from speaker.features.bgp_failover.publisher import Publisher
from speaker.ipc.messages import MAX_WATCHED, MedBid, PublishBid

log = logs.get(__name__)

GOSSIP_TIMEOUT: Final = 3.0
"""Seconds for which the first routes wait for gossip to start.  An ordinary restart must change no MED."""


class BgpFailover(Feature):
    """Sets the MED of this node's routes, and publishes it by gossip."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._me = context.settings.node_name
        self._participants = Participants()
        self._bidder: Bidder | None = None  # None until the other speakers are known
        self._publisher = Publisher(self._me, context.dataplane.own_med_bid)
        self._has_plan = False
        self._awaits_gossip_until = math.inf
        self._is_last_resort = False
        """True once routes are announced without gossip."""
        self._unsupported = ""
        """Why this speaker cannot take part; "" if it can."""
        self._meds: dict[str, int] = {}
        self._warned: set[tuple[str, str]] = set()
        """The UIDs of the BGPPeers on which the annotation has no effect, each with the reason."""
        self._deadline_changed = Wakeup()

    async def start(self, nursery: trio.Nursery) -> None:
        nursery.start_soon(self._run_timer)

    async def _run_timer(self) -> None:
        while True:
            deadline = min(self._bidder.next_deadline if self._bidder else math.inf, self._publisher.due_at)
            if self._bidder is None and trio.current_time() < self._awaits_gossip_until:
                deadline = min(deadline, self._awaits_gossip_until)
            await self._deadline_changed.wait(deadline)
            if trio.current_time() >= deadline:
                self._update()

    def handle_plan(self, plan: L2Plan, view: ClusterView) -> None:  # noqa: ARG002
        context = self._context
        if not context.cluster.bgp_peers.synced:
            return
        objects = context.cluster.bgp_peers.objects.values()
        self._participants.set_peers(objects)
        has_gossip = context.dataplane.hello.membership
        self._unsupported = context.bgp.explain_no_med() if has_gossip else "gossip is disabled"
        if not self._has_plan:
            self._has_plan, self._awaits_gossip_until = True, trio.current_time() + GOSSIP_TIMEOUT
            self._deadline_changed.set()
        self._update()
        why = self._unsupported
        warnings = {(peer.uid, why): peer for peer in objects if why and peer.gossip_failover}
        for key in warnings.keys() - self._warned:
            self._warn(warnings[key], why)
        self._warned = set(warnings)

    def handle_members(self) -> None:
        self._update()

    def may_announce_routes(self) -> bool:
        """Hold the first routes back until the MED is known."""
        return self._bidder is not None or self._is_last_resort

    def add_status(self, document: SpeakerDocument) -> SpeakerDocument:
        problem = self._unsupported
        if self._bidder is not None and self._bidder.blocking_nodes:
            problem = f"the routes of {short_list(self._bidder.blocking_nodes)} may have no MED"
        is_held_down = self._bidder is not None and self._bidder.bid.is_held_down
        sessions = []
        for session in document.bgp:
            if med := self._meds.get(session.peer):
                sessions.append(replace(session, med=med, held_down=is_held_down))
            else:
                is_annotated = session.peer in self._participants.names
                sessions.append(replace(session, failover_problem=problem if is_annotated else ""))
        return replace(document, bgp=tuple(sessions))

    def _update(self) -> None:
        if not self._has_plan:
            return
        context, participants, now = self._context, self._participants, trio.current_time()
        dataplane, nodes = context.dataplane, context.cluster.nodes.objects
        peers = NO_PEERS if self._unsupported else participants.names
        is_first = self._bidder is None  # the routes may still have the MEDs from after a failure
        if self._bidder is None:
            if not dataplane.knows_members:  # the MED depends on the bids of all other speakers
                self._publish_first_bid(hash_names(peers), now)
                self._announce_as_last_resort(peers, now)
                return
            # The last bid survives a control plane's restart.
            self._bidder = Bidder(self._me, dataplane.own_med_bid, find_first_med(time.time()), now)
            context.replan()  # `may_announce_routes` is True now
        speakers = participants.list_speakers(
            dataplane.member_statuses, context.cluster.speaker_nodes() | {self._me}, nodes
        )
        has_bgp_peers = speakers.pop(self._me).has_bgp_peers
        self._bidder.update(
            peers,
            speakers,
            participants.stale_route_time,
            now,
            has_bgp_peers=has_bgp_peers,
            would_reset=self._would_reset(speakers),
        )
        context.bgp.set_outbidding(is_outbidding=self._bidder.is_outbidding)
        if is_first or self._bidder.meds != self._meds:
            self._meds = self._bidder.meds
            context.bgp.set_meds(self._meds)
            med = max(self._meds.values(), default=None)
            log.info("bgp_med_changed", med=med, waits_for=short_list(self._bidder.blocking_nodes) or None)
        if self._publisher.publish_if_due(self._bidder.bid, speakers, now):
            context.send(PublishBid(self._publisher.published))
        self._deadline_changed.set()

    def _would_reset(self, speakers: Mapping[str, Speaker]) -> bool:
        """Return whether connection persistence fails between this node and any other with sessions.

        The path to the silent node is not enough: all speakers follow an outbid, and the router then sends
        that node's connections to each of them.
        """
        health = self._context.dataplane.health
        awaited = health.failover_time.awaited_nodes if health else ()
        is_truncated = len(awaited) >= MAX_WATCHED
        return is_truncated or any(speakers[name].has_bgp_peers for name in awaited if name in speakers)

    def _announce_as_last_resort(self, peers: PeerNames, now: float) -> None:
        """Release the routes with the worst MED if gossip cannot start, as behind a blocked port.

        Routers then use them only for the Services that no other node announces.
        """
        members = self._context.dataplane.members
        if now < self._awaits_gossip_until or members is None or not members.problem:
            return
        meds = dict.fromkeys(peers, HIGHEST_MED)
        if not self._is_last_resort or meds != self._meds:
            self._is_last_resort, self._meds = True, meds
            self._context.bgp.set_meds(meds)
            self._context.replan()

    def _publish_first_bid(self, peers_hash: int, now: float) -> None:
        """Say that this speaker is ready while it still joins gossip, or the others would drop their MED."""
        dataplane = self._context.dataplane
        has_dataplane_reported = dataplane.members is not None  # before that, its last bid is unknown
        if has_dataplane_reported and self._publisher.published.peers != peers_hash:
            first_bid = MedBid(peers_hash, dataplane.own_med_bid.med or HIGHEST_MED)
            self._publisher.publish_if_due(first_bid, speakers={}, now=now)  # no speaker to wait for
            self._context.send(PublishBid(self._publisher.published))

    def _warn(self, peer: BgpPeerObject, why: str) -> None:
        log.warning("bgp_failover_not_supported", peer=peer.name, why=why)
        about = Reference(BGP_PEERS.api_version, BGP_PEERS.kind, peer.namespace, peer.name, peer.uid)
        text = f"{peer.name}: {GOSSIP_FAILOVER_ANNOTATION} has no effect: {why}"
        self._context.record_event(events.not_supported(about, text))
