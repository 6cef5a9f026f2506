"""Says for how long routers would send traffic to a dead node, and how to shorten that.

A router drops a dead node's routes after BGP's hold time, or sooner with BFD.  With *failover by gossip*,
which an annotation of the BGPPeer turns on, the speakers (Crier's pods on the nodes) notice the death
themselves.  The surviving ones then lower the MED of their routes, so that the router prefers them.

Only `crier doctor` and `crier why` call this: `crier status` should not remind users each time of an option
that they have left off.  A finding's grade is `seen` if it was observed, and `follows` if the configuration
proves it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping

from crier.diagnosis.bgp_routes import ESTABLISHED
from crier.diagnosis.finding import Finding, merge_findings
from crier.diagnosis.step_names import StepName
from crier.inspect.cluster import ClusterState
from crier.inspect.speaker_documents import SpeakerBgpSession
from crier.kube.model.annotations import GOSSIP_FAILOVER_ANNOTATION
from crier.kube.model.bgppeer import BgpPeer, read_bgp_peers
from crier.ops.remedies import Remedy, kubectl


def describe_bgp_failover(
    cluster: ClusterState, peers_of_node: Mapping[str, Collection[str]] | None = None
) -> Iterator[Finding]:
    """Yield a finding for each group of BGPPeers with the same outage.  The worst session counts for each.

    `peers_of_node`: the sessions that carry one Service; None for all sessions.
    """
    sessions = list(_list_established(cluster, peers_of_node))
    if len({node for node, _ in sessions}) < 2:
        return  # no other node could take the traffic
    annotated = {peer.name for peer in cluster.peers if peer.gossip_failover}
    peers = {peer.name: peer for peer in read_bgp_peers(cluster.peers, profiles={}, secrets=None).valid}
    findings: dict[str, Finding] = {}
    # A peer's first hint stays, and a later `ok` replaces an earlier one.  Sessions with failover by gossip
    # come first, so that the longer time of a session with only BFD is the one that remains.
    for _, session in sorted(sessions, key=lambda pair: not pair[1].med):
        has_hint = session.peer in findings and findings[session.peer].severity != "ok"
        if session.peer in peers and not has_hint:
            peer = peers[session.peer]
            findings[peer.name] = _describe(
                session, peer, cluster.namespace, is_annotated=peer.name in annotated
            )
    yield from merge_findings("BGPPeer", sorted(findings.items()))


def _list_established(
    cluster: ClusterState, peers_of_node: Mapping[str, Collection[str]] | None
) -> Iterator[tuple[str, SpeakerBgpSession]]:
    for node, document in cluster.speaker_reports.items():
        for session in document.bgp:
            is_wanted = peers_of_node is None or session.peer in peers_of_node.get(node, ())
            if is_wanted and session.state == ESTABLISHED:
                yield node, session


def _describe(session: SpeakerBgpSession, peer: BgpPeer, namespace: str, *, is_annotated: bool) -> Finding:
    outage = "a dead node would get its share of the traffic"
    # Only with failover by gossip do the routes have a MED.
    if session.med and not session.failover_problem:
        text = f"{outage} for less than a second (failover by gossip), if the router compares the MED"
        return Finding("ok", text, check=StepName.BGP_FAILOVER)
    if session.bfd == "Up" and session.bfd_time:
        return Finding("ok", f"{outage} for {session.bfd_time:g} s (BFD)", check=StepName.BGP_FAILOVER)
    if session.bfd == "Up":
        return Finding("ok", f"{outage} until BFD notices it", check=StepName.BGP_FAILOVER)
    text = f"{outage} for up to {peer.hold_time} s, the hold time" if peer.hold_time else f"{outage} for ever"
    if not is_annotated:
        command = kubectl(
            namespace, "annotate", "--overwrite", "bgppeer", peer.name, f"{GOSSIP_FAILOVER_ANNOTATION}=true"
        )
        remedy = Remedy(
            "use BFD, or turn on failover by gossip (docs/failover.md#bgp-without-bfd has its limits)",
            command,
        )
        text += f", without BFD or {GOSSIP_FAILOVER_ANNOTATION}"  # `crier why` prints no remedy for a hint
        return Finding("hint", text, remedy, grade="follows", check=StepName.BGP_FAILOVER)
    why = session.failover_problem or "a speaker is too old for it"
    remedy = Remedy("docs/failover.md#bgp-without-bfd says when it starts; otherwise use BFD")
    evidence = f"failover by gossip is not in effect: {why}"
    return Finding("hint", text, remedy, grade="seen", evidence=evidence, check=StepName.BGP_FAILOVER)
