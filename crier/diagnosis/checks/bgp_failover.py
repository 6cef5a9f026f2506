"""Says for how long routers would send traffic to a dead node, and how to shorten that.

`bgp_outage.py` computes that time.  With *failover by gossip*, which an annotation of the BGPPeer turns on,
the speakers notice a death themselves.  The surviving ones then lower the MED of their routes, so that the
router prefers them.

Only `crier doctor` and `crier why` call this: `crier status` should not remind users each time of an option
that they have left off.  A finding's grade is `seen` if it was observed, and `follows` if the configuration
proves it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from typing import Final

from crier.diagnosis.bgp_outage import Outage, find_outage
from crier.diagnosis.bgp_routes import ESTABLISHED
from crier.diagnosis.checks.nodes import advise_checking_kubelet
from crier.diagnosis.checks.survey import Survey
from crier.diagnosis.finding import Finding, Symptom, make_subjects, merge_findings
from crier.diagnosis.step_names import StepName
from crier.documents.speaker_documents import SpeakerBgpSession, SpeakerDocument
from crier.inspect.cluster import ClusterState
from crier.kube.model.annotations import GOSSIP_FAILOVER_ANNOTATION
from crier.kube.model.bgppeer import BgpPeer, PeerAsn, read_bgp_peers
from crier.ops.remedies import Remedy, kubectl
from crier.ops.text import short_list

OUTAGE: Final = "a dead node would get its share of the traffic"


def describe_bgp_failover(
    cluster: ClusterState, peers_of_node: Mapping[str, Collection[str]] | None = None
) -> Iterator[Finding]:
    """Yield a finding for each group of BGPPeers with the same outage, and the risks of failover by gossip.

    The worst session counts for each BGPPeer.  `peers_of_node`: the sessions that carry one Service; None for
    all sessions.
    """
    peers = _Peers(cluster)
    sessions = [pair for pair in _list_established(cluster, peers_of_node) if pair[1].peer in peers.by_name]
    if len({node for node, _ in sessions}) < 2:
        return  # no other node could take the traffic
    # A router compares the MED only between routes from the same AS (RFC 4271 §9.1.2.2).
    comparable_nodes = defaultdict(set)
    for node, session in sessions:
        peer = peers.by_name[session.peer]
        comparable_nodes[peer.router, peer.asn].add(node)
    findings: dict[str, Finding] = {}
    longest: dict[str, float] = {}
    for _, session in sessions:
        peer = peers.by_name[session.peer]
        can_be_outbid = len(comparable_nodes[peer.router, peer.asn]) > 1
        outage = peers.find_outage(session, can_be_outbid=can_be_outbid)
        if outage.seconds > longest.get(peer.name, 0):
            longest[peer.name] = outage.seconds
            findings[peer.name] = _describe(session, outage, peers, can_be_outbid=can_be_outbid)
    yield from merge_findings("BGPPeer", sorted(findings.items()))
    yield from merge_findings("BGPPeer", _find_mixes(peers, findings))
    yield from _find_missing_persistence(
        cluster, {node for node, each in sessions if each.peer in peers.annotated}
    )


def explain_missing_speakers(
    survey: Survey, peers_of_node: Mapping[str, Collection[str]]
) -> Iterator[Finding]:
    """Yield the nodes that have announced a Service, and whose speaker no longer runs.

    Such a finding explains why the node serves no connections, better than a guess at its firewall.
    """
    peers = _Peers(survey.cluster)
    # The missing speaker's sessions were like those of the other nodes.
    sessions = {session.peer: session for _, session in _list_established(survey.cluster, peers_of_node)}
    for node in survey.nodes:
        names = peers.by_name.keys() & peers_of_node.get(node.name, ())
        if not names or node.responding or node.reachable_for or not node.asked:
            continue
        outage = max(
            peers.find_outage(sessions.get(name, SpeakerBgpSession(name)), can_be_outbid=True)
            for name in names
        )
        is_working = node.away and not node.hung  # as in an upgrade
        yield Finding(
            "note" if is_working else "warning",
            "its speaker does not run, so it cannot withdraw the node's routes",
            advise_checking_kubelet(node.name),
            make_subjects("Node", node.name),
            grade="seen",
            about=node.name,
            evidence=f"a dead node gets its share of the traffic {outage}",
            check=StepName.BGP,
            explains=Symptom.PORT_FAILS
            | (Symptom.NONE if is_working or outage.is_fast else Symptom.CLIENTS_FAIL),
        )


class _Peers:
    """The valid BGPPeers, grouped by AS."""

    def __init__(self, cluster: ClusterState) -> None:
        self._namespace = cluster.namespace
        self.annotated = {peer.name for peer in cluster.peers if peer.gossip_failover}
        self.by_name = {
            peer.name: peer for peer in read_bgp_peers(cluster.peers, profiles={}, secrets=None).valid
        }
        self._unannotated: dict[PeerAsn, list[str]] = defaultdict(list)
        for name in sorted(self.by_name.keys() - self.annotated):
            self._unannotated[_find_router_asn(self.by_name[name])].append(name)
        self._gossip_delay = max(map(_find_gossip_delay, cluster.speaker_reports.values()), default=0.0)

    def find_outage(self, session: SpeakerBgpSession, *, can_be_outbid: bool) -> Outage:
        peer = self.by_name[session.peer]
        # Only with failover by gossip do the routes have a MED.
        has_gossip_failover = can_be_outbid and session.med and not session.failover_problem
        return find_outage(
            hold_time=peer.hold_time,
            graceful_restart=peer.graceful_restart,
            bfd_time=session.bfd_time if session.bfd == "Up" else None,
            gossip_delay=self._gossip_delay if has_gossip_failover else None,
        )

    def list_unannotated_of_same_as(self, name: str) -> list[str]:
        """Return the BGPPeers without the annotation whose routers may be in the same AS as this one's."""
        peer = self.by_name[name]
        own = _find_router_asn(peer)
        return sorted(
            other
            for asn, others in self._unannotated.items()
            # With `dynamicASN: external`, a router can be in any AS but that of the nodes.
            if asn == own or ("external" in (asn, own) and peer.asn not in (asn, own))
            for other in others
        )

    def advise_annotating(self, name: str, words: str) -> Remedy:
        """Return the command that annotates all BGPPeers of an AS, because the MED crosses iBGP."""
        names, annotation = self.list_unannotated_of_same_as(name), f"{GOSSIP_FAILOVER_ANNOTATION}=true"
        return Remedy(
            words, kubectl(self._namespace, "annotate", "--overwrite", "bgppeer", *names, annotation)
        )


def _find_gossip_delay(document: SpeakerDocument) -> float:
    """Return the seconds for which a speaker waits before an outbid, because that would reset connections."""
    has_persistence = document.keeping.enabled and not document.keeping.problem
    return 0.0 if has_persistence and not document.dataplane.awaited_nodes else document.dataplane.hiccup_time


def _find_router_asn(peer: BgpPeer) -> PeerAsn:
    return peer.asn if peer.is_internal else peer.peer_asn


def _list_established(
    cluster: ClusterState, peers_of_node: Mapping[str, Collection[str]] | None
) -> Iterator[tuple[str, SpeakerBgpSession]]:
    for node, document in cluster.speaker_reports.items():
        for session in document.bgp:
            is_wanted = peers_of_node is None or session.peer in peers_of_node.get(node, ())
            if is_wanted and session.state == ESTABLISHED:
                yield node, session


def _describe(session: SpeakerBgpSession, outage: Outage, peers: _Peers, *, can_be_outbid: bool) -> Finding:
    peer, text = peers.by_name[session.peer], f"{OUTAGE} {outage}"
    if outage.is_fast:
        return Finding("ok", text, check=StepName.BGP_FAILOVER)
    if not can_be_outbid:
        evidence = (
            "failover by gossip cannot help: no other node has a session with this router from the same AS"
        )
        return Finding(
            "hint", text, Remedy("use BFD"), grade="follows", evidence=evidence, check=StepName.BGP_FAILOVER
        )
    if peer.name not in peers.annotated:
        words = "use BFD, or turn on failover by gossip (docs/guides/bgp.md#fail-over-without-bfd)"
        remedy = peers.advise_annotating(peer.name, words)
        text += f", without BFD or {GOSSIP_FAILOVER_ANNOTATION}"  # `crier why` prints no remedy for a hint
        return Finding("hint", text, remedy, grade="follows", check=StepName.BGP_FAILOVER)
    why = session.failover_problem or "the speaker gives no reason"
    remedy = Remedy("docs/guides/bgp.md#fail-over-without-bfd says when it starts; otherwise use BFD")
    evidence = f"failover by gossip is not in effect: {why}"
    return Finding("hint", text, remedy, grade="seen", evidence=evidence, check=StepName.BGP_FAILOVER)


def _find_mixes(peers: _Peers, in_use: Collection[str]) -> Iterator[tuple[str, Finding]]:
    """Yield each annotated BGPPeer whose AS also gets routes without a MED."""
    for name in sorted(peers.annotated.intersection(in_use)):
        if others := [each for each in peers.list_unannotated_of_same_as(name) if each in in_use]:
            text = (
                f"{GOSSIP_FAILOVER_ANNOTATION} is missing on {short_list(others)}; routers of one AS that "
                "exchange routes by iBGP then prefer one BGPPeer's routes, and lose ECMP and fast failover"
            )
            remedy = peers.advise_annotating(name, "annotate all BGPPeers of an AS, or none")
            yield name, Finding("hint", text, remedy, grade="follows", check=StepName.BGP_FAILOVER)


def _find_missing_persistence(cluster: ClusterState, nodes: Collection[str]) -> Iterator[Finding]:
    """Report those of the nodes with failover by gossip that would reset connections when the MED changes."""
    text = (
        "failover by gossip runs without connection persistence, so it waits for --hiccup-time, and can "
        "then reset the connections of healthy nodes"
    )
    remedy = Remedy("turn on connection persistence (docs/concepts/connections.md), or use BFD instead")
    hint = Finding("hint", text, remedy, grade="follows", check=StepName.BGP_FAILOVER)
    reports = cluster.speaker_reports
    states = ((node, reports[node].keeping) for node in sorted(nodes))
    return merge_findings(
        "Node", ((node, hint) for node, state in states if not state.enabled or state.problem)
    )
