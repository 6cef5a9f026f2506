"""Builds the table of nodes that `crier why -o wide` prints: what each node does for one Service.  No I/O.

In layer 2, the speakers elect one of the Service's candidate nodes as its owner, which responds to ARP and
NDP.  `crier` repeats that election, and its result for the Service is the `decision`: the `candidates`, best
first, and why each other node is `excluded`.  With BGP, each node sends routes to its peers.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from crier.diagnosis.bgp_routes import RouteReceivers, planned_peers
from crier.diagnosis.vips import VipLine
from crier.documents.speaker_documents import BgpPlacement, ServicePlacement
from crier.election.candidates import L2Objection, ServiceDecision
from crier.election.reasons import NotAnnounceable
from crier.inspect.cluster import ClusterState
from crier.kube.model.service import Service
from crier_cli.common.election import Election


@dataclass(frozen=True, slots=True)
class NodeRole:
    """The role of one node for the Service."""

    node: str
    """Name of the node."""
    rank: int
    """Place in the election, from 1; 0 if the node is not a candidate."""
    reachable: bool
    """True if most speakers reach its speaker by gossip."""
    answers: bool
    """True if the node's speaker responds to ARP or NDP for the address."""
    objection: str
    """Why the node is not a candidate; "" if it is one."""
    obstacle: str
    """Why the node cannot serve the address at the moment, although it is a candidate; "" if it can."""
    bgp_peers: tuple[str, ...]
    """The BGP peers that have received the node's routes."""
    bgp_objection: str
    """Why the node announces the address to no BGP peer, or why a peer has not received the route; "" if all
    have, or if the reason is unknown."""
    share: float
    """The part of the connections that the node serves, between 0 and 1; 0 without layer 2 balancing."""
    agrees: bool
    """False if the speaker on the node has a different list of candidates."""
    failover_rank: int = 0
    """Place among the nodes that would take the address over, from 1; 0 for the owner and if it would not."""
    reason: str = ""
    """The code of the reason for its place, such as `cordoned`; "" if it cannot get the address."""
    reason_until: float = 0.0
    """The Unix time at which that reason ends; 0 if that is not known."""


def find_roles(
    cluster: ClusterState, service: Service, election: Election, vips: Sequence[VipLine], owner: str
) -> Iterator[NodeRole]:
    """Yield the role of every node: first the candidates, in the order of the election."""
    decision = election.find_decision(service.key)
    answering = {node for vip in vips for node in vip.answering}
    reports = cluster.placements_by_speaker(service.key)
    bgp = _BgpRoles(cluster, service, reports)
    # With `--balance`, each speaker computes shares.  Show the owner's, because it spreads the connections.
    shares = reports[owner].shares if owner in reports else {}
    ranks = {node: rank for rank, node in enumerate(decision.candidates, 1)}
    ranked = {each.name: each for each in election.rank_for_failover(decision)}
    successors = {node: rank for rank, node in enumerate((each for each in ranked if each != owner), 1)}
    elected = [*decision.candidates, *sorted(decision.excluded)]
    remaining = sorted({*cluster.nodes, *answering, *bgp.planned_peers} - set(elected))
    may_differ = may_use_last_valid_config(election, decision)
    for node in (*elected, *remaining):
        bgp_peers, bgp_objection = bgp.find_receivers(node)
        yield NodeRole(
            node=node,
            rank=ranks.get(node, 0),
            reachable=election.speakers.is_reachable(node),
            answers=node in answering,
            objection=decision.excluded[node].text if node in decision.excluded else "",
            obstacle=election.why_cannot_serve(decision, node) if node in ranks else "",
            bgp_peers=bgp_peers,
            bgp_objection=bgp_objection,
            share=shares.get(node, 0.0),
            agrees=may_differ
            or node not in reports
            or _has_same_candidates(cluster, decision, reports[node]),
            failover_rank=successors.get(node, 0),
            reason=ranked[node].reason if node in ranked else "",
            reason_until=ranked[node].until if node in ranked else 0.0,
        )


def may_use_last_valid_config(election: Election, decision: ServiceDecision) -> bool:
    """Return whether speakers may announce a Service for which `crier` finds no pool or L2Advertisement.

    If a user makes such an object invalid, running speakers keep its last valid version.  `crier` sees only
    the invalid one, leaves it out, and lists its errors in `election.faults`.
    """
    reasons = (NotAnnounceable.NOT_IN_POOL, L2Objection.NO_ADVERTISEMENT)
    return bool(election.faults) and decision.objection in reasons


def _has_same_candidates(cluster: ClusterState, decision: ServiceDecision, report: ServicePlacement) -> bool:
    """Return whether a speaker reports the same candidates as `crier` has computed.

    Nodes without a speaker are ignored, because speakers exclude them only if they know why the pod is
    missing.
    """
    without_speaker = cluster.nodes.keys() - {speaker.node for speaker in cluster.speakers}
    reported = [node for node in report.candidates if node not in without_speaker]
    return reported == [node for node in decision.candidates if node not in without_speaker]


class _BgpRoles:
    """Finds out to which BGP peers each node has sent the routes of one Service."""

    def __init__(
        self, cluster: ClusterState, service: Service, reports: Mapping[str, ServicePlacement]
    ) -> None:
        self._cluster, self._reports = cluster, reports
        self._addresses = tuple(filter(None, service.ingress_ips))
        self._receivers = RouteReceivers(cluster)
        self.planned_peers = planned_peers(cluster.bgp_statuses).get(service.key, {})
        """For each node, the peers to which its ServiceBGPStatus says that it should announce the Service."""

    def find_receivers(self, node: str) -> tuple[tuple[str, ...], str]:
        """Return the peers that have got a route from a node, and why a route is missing."""
        reported = self._reports[node].bgp if node in self._reports else BgpPlacement()
        peers = self.planned_peers.get(node) or reported.peers
        routes = [self._receivers.judge_route(node, peers, address) for address in self._addresses]
        receivers = tuple(dict.fromkeys(peer for sent_to, _ in routes for peer in sent_to))
        if reported.objection and self._cluster.peers:  # without a BGPPeer, nobody expects routes
            return receivers, reported.objection
        return receivers, next((fault.text for _, faults in routes for fault in faults), "")
