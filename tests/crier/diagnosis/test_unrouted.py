"""Tests that `crier status` and `crier why` pass on why no speaker announces a Service by BGP.

`peer` and `ad` build a BGPPeer and a BGPAdvertisement, and `plan_routes` runs a speaker's own planner.  The
speakers on iris1 to iris3 report its reasons as `unrouted`, and those of layer 2 as `unannounced`.  Each
reason is a `HinderedServices`, whose `Fix` names the kind of remedy.  A `Mistake(text, kind, name)` is an
object that the speakers refuse.  `overview` and `explain` are the results of the two commands.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from crier.diagnosis.overview import overview
from crier.documents.obstacles import Fix, describe_obstacle
from crier.documents.speaker_documents import HinderedServices, Mistake
from crier.inspect.cluster import ClusterState
from crier_cli.why.command import explain
from speaker.controlplane.bgp.reasons import find_unrouted
from tests.crier_cli.builders import NODES, change_documents, cluster
from tests.speaker.controlplane.bgp.builders import WEB4, WEB6, ad, bgp, cluster_view, peer, plan_routes
from tests.speaker.controlplane.builders import endpoint, node, service, slice_of

NOT_THIRD = {
    "matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "NotIn", "values": ["iris3"]}]
}
NOWHERE = [{"matchLabels": {"rack": "none"}}]


def unannounced(unrouted: Any) -> ClusterState:
    """Return a cluster in which no node announces `web`.  `unrouted` may be a function of the node."""
    layer2 = describe_obstacle("no BGPAdvertisement or L2Advertisement selects it", Fix.ROUTE)
    group = HinderedServices(layer2.why, layer2.remedy, services=("default/web",), fix=layer2.fix)
    state = cluster(l2_advertisements=(), bgp_advertisements=(ad(),), peers=(peer(),))
    return change_documents(state, unannounced=(group,), unrouted=unrouted)


@pytest.mark.parametrize(
    ("objects", "pods", "cause", "remedy"),
    [
        ((peer(), ad(nodeSelectors=NOWHERE)), (), "no endpoint is ready", "start pods"),
        ((peer(nodeSelectors=[NOT_THIRD]), ad()), ("iris3",), "(iris3: no BGPPeer selects", "edit bgppeers"),
        ((peer(), ad(nodeSelectors=NOWHERE)), NODES, "pool selects this node", "correct nodeSelectors"),
        ((peer(), ad(peers=["typo"])), NODES, "name no BGPPeer of this node", "correct spec.peers"),
        ((peer(), ad(serviceSelectors=NOWHERE)), NODES, "pool selects its labels", "create a BGP"),
    ],
)  # fmt: skip
def test_the_reason_is_that_of_the_speakers(
    objects: Any, pods: tuple[str, ...], cause: str, remedy: str
) -> None:
    # `pods` are the nodes with a pod.  With only one, the Service has the policy Local.
    web, ends = service("web", WEB4, local=len(pods) == 1), slice_of("web", *map(endpoint, pods))
    view = cluster_view(web, slices=[ends], nodes=[node(name) for name in NODES])

    def report(name: str) -> tuple[HinderedServices, ...]:
        return find_unrouted(plan_routes(bgp(*objects, on=node(name)), view, name).decisions.values(), name)

    state = unannounced(report)
    (problem,) = overview(state).problems
    explanation = explain(state, state.services["default/web"])
    for text, advice in ((problem.text, problem.remedy), (explanation.conclusion, explanation.remedy)):
        assert cause in text
        assert remedy in advice


def test_an_address_family_that_no_peer_exchanges() -> None:
    """The Service has an IPv6 address, and the peer an IPv4 address."""
    view = cluster_view(
        service("web", WEB6), slices=[slice_of("web", endpoint("iris1"))], nodes=[node("iris1")]
    )
    decisions = plan_routes(bgp(peer(), ad(), on=node("iris1")), view, "iris1").decisions.values()
    state = unannounced(find_unrouted(decisions, "iris1"))
    explanation = explain(state, state.services["default/web"])
    assert [step.step for step in explanation.steps if step.state == "fail"] == ["bgp"]
    assert explanation.remedy.startswith("set spec.dualStackAddressFamily")
    assert explanation.command.endswith("edit bgppeers")


def test_if_no_speaker_names_a_cause_there_is_no_fix() -> None:
    (problem,) = overview(unannounced(())).problems
    assert "no speaker names the cause" in problem.text
    assert "create" not in problem.remedy


@pytest.mark.parametrize(
    ("kind", "fix", "pools", "is_cause"),
    [
        ("BGPAdvertisement", Fix.ROUTE_FROM_NODES, [], True),
        ("BGPAdvertisement", Fix.ROUTE_FROM_NODES, ["default"], True),
        ("BGPAdvertisement", Fix.ROUTE_FROM_NODES, ["another"], False),
        ("BGPPeer", Fix.PEER_WITH_NODES, [], True),
        ("BGPPeer", Fix.START_PODS, [], False),
    ],
)
def test_a_refused_object_is_the_cause_of_what_it_leaves_out(
    kind: str, fix: Fix, pools: list[str], is_cause: bool
) -> None:
    """It must be of a kind that the fix says to create, and select the Service's pool `default`, or all."""
    state = unannounced((HinderedServices("nothing selects it", services=("default/web",), fix=fix.name),))
    state = replace(state, bgp_advertisements=(ad("wide", ipAddressPools=pools),))
    state = change_documents(state, mistakes=(Mistake("wide: spec.field: is wrong", kind, "wide"),))
    explanation = explain(state, state.services["default/web"])
    assert (f"Crier refuses {kind} wide: spec.field" in explanation.conclusion) == is_cause
    assert explanation.command.endswith(f"edit {kind.lower()} wide") == is_cause
    # `crier why` lists a refused object even if it is not the cause, unless it is only for other pools.
    assert ("configuration" in {step.step for step in explanation.steps}) == (pools != ["another"])
