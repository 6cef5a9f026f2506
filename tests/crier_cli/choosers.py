"""Asks `crier simulate fail` and `crier drain` which node gets a VIP, given facts about the nodes.

The only Service is default/web, with a pod on each node.  It is placed on its owner, and the time is `AT`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace

from crier.documents.speaker_documents import SpeakerDocument, SpeakerMember, SpeakerVip
from crier.election.ranking import Doubt, find_worst
from crier.inspect.cluster import ClusterState, Speaker
from crier.kube.model.annotations import AVOIDED_NODES_ANNOTATION
from crier.kube.model.avoided_nodes import AvoidedNode, format_avoided
from crier_cli.common.election import elect, elect_after_drain
from crier_cli.simulate import simulate
from tests.crier_cli.builders import AT, NODES, cluster, cordon, pod
from tests.speaker.controlplane.builders import ad_object, endpoint, node, on_node, service, slice_of

ADDRESS, KEY = "10.20.30.1", "default/web"


def cluster_with_facts(
    owner: str,
    *,
    nodes: Sequence[str] = NODES,
    preferred: Collection[str] = (),
    node_doubts: Iterable[Doubt] = (),
    vip_doubts: Iterable[Doubt] = (),
    cordoned: Collection[str] = (),
    avoided: Collection[str] = (),
    address: str = ADDRESS,
) -> ClusterState:
    """Return a cluster whose speakers report the doubts, and whose API has the cordoned and avoided nodes."""
    web = service("web", address, placed_on=owner)
    if avoided:
        text = format_avoided([AvoidedNode(name, until=AT + 600, failures=1) for name in avoided])
        web = replace(web, annotations={**web.annotations, AVOIDED_NODES_ANNOTATION: text})
    selectors = [{"weight": 1, "preference": each} for each in on_node(*preferred)]
    state = replace(
        cluster(l2_advertisements=(ad_object(preferredNodeSelectors=selectors),)),
        services={KEY: web},
        slices=(slice_of("web", *map(endpoint, nodes)),),
        nodes={name: node(name) for name in nodes},
        speakers=(),
    )
    decision, worst = elect(state).find_decision(KEY), find_worst(node_doubts)
    vip = SpeakerVip(address, (KEY,), decision.candidates, decision.tiers, owner, doubts=tuple(vip_doubts))
    members = tuple(
        SpeakerMember(each.name, state="alive", reachable=True, doubt=each.reason, doubt_until=each.until)
        for each in (worst.get(name, Doubt(name, "")) for name in nodes)
    )
    speakers = (Speaker(pod(name), SpeakerDocument(name, "1", True, members, (vip,))) for name in nodes)
    return cordon(replace(state, speakers=tuple(speakers)), *cordoned)


def choose_after_failure(owner: str, **facts) -> tuple[str, str]:
    """Return the node and the reason that `crier simulate fail OWNER` names.  See `cluster_with_facts`."""
    (shift,) = simulate(cluster_with_facts(owner, **facts), "fail", owner).shifts
    return shift.after, shift.reason


def choose_for_drain(owner: str, **facts) -> tuple[str, str]:
    """Return the first node of `crier drain OWNER`, and the reason.  An avoided one needs --force."""
    state = cluster_with_facts(owner, **facts)
    election = elect_after_drain(elect(state), owner)
    first = election.rank_drain_targets(election.find_decision(KEY), owner, Counter([owner]))[0]
    (shift,) = simulate(state, "drain", owner).shifts
    assert (shift.after, shift.reason) == (first.name, first.reason), "the drain and its simulation differ"
    return first.name, first.reason
