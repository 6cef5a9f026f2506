"""Tests the remedy for a Service that no node may announce.

A speaker turns its decision into an obstacle (`explain_no_candidate`), and `crier` adds what it knows about
the cluster (`explain_obstacle`).  A decision has an `objection` to the Service, and for each `excluded` node
the reason: `WithoutSpeaker`, as with a taint, or `NOT_SELECTED` by an advertisement.  `has_bgp`: the cluster
has BGP peers.  `slice_of` builds an EndpointSlice.
"""

from __future__ import annotations

import json
import shlex
from dataclasses import replace
from typing import Any

from crier.diagnosis.checks.vip.unannounced import explain_obstacle
from crier.diagnosis.finding import Finding
from crier.documents.obstacles import explain_no_candidate
from crier.election.candidates import L2Objection, NodeExclusion, ServiceDecision, WithoutSpeaker
from crier.inspect.cluster import ClusterState
from crier.kube.model.endpoints import Endpoint, EndpointSlice
from tests.speaker.controlplane.builders import node, service, slice_of


def test_the_remedy_is_for_the_node_with_the_pods() -> None:
    """With the policy Local, the nodes that are excluded for another reason than a missing pod matter."""
    local = NodeExclusion.NO_LOCAL_ENDPOINT
    for nodes, words in (
        ({"a": local, "b": WithoutSpeaker(), "c": local}, "kubectl edit node b"),
        ({"a": local, "b": NodeExclusion.NOT_SELECTED, "c": NodeExclusion.NOT_SELECTED}, "nodeSelectors"),
        ({"a": local, "b": local}, "externalTrafficPolicy"),
    ):
        decision = ServiceDecision("default/web", objection=L2Objection.NO_CANDIDATE, excluded=nodes)
        cause = explain_no_candidate(decision)
        assert cause
        assert words in cause.remedy


def explain_objection(
    objection: L2Objection, *slices: EndpointSlice, has_bgp: bool = False, **condition: Any
) -> Finding:
    """Return the finding for `web` of the pool `lan`.  `condition` has fields of the only node, n."""
    web = replace(service("web", "192.0.2.1"), selector={"app": "web", "tier": "front"})
    cause = explain_no_candidate(ServiceDecision(web.key, objection=objection), has_bgp=has_bgp)
    assert cause
    state = ClusterState(
        namespace="lb", read_at=0, services={web.key: web}, nodes={"n": replace(node("n"), **condition)}
    )
    return explain_obstacle(state, cause, web.key, "lan", slices)


def test_a_missing_advertisement_can_be_created_with_the_command() -> None:
    """It selects only this pool, so that nothing else is announced."""
    for has_bgp, kind in ((False, "L2Advertisement"), (True, "BGPAdvertisement")):
        cause = explain_objection(L2Objection.NO_ADVERTISEMENT, has_bgp=has_bgp)
        words = shlex.split(cause.remedy.command)
        created = json.loads(words[1])
        assert (created["kind"], created["spec"]) == (kind, {"ipAddressPools": ["lan"]})
        assert words[2:] == ["|", "kubectl", "-n", "lb", "create", "-f", "-"]


def test_pods_that_do_not_exist_are_not_taken_for_unready_ones() -> None:
    missing = explain_objection(L2Objection.NO_ENDPOINT, slice_of("web"))
    assert missing.text == "its selector app=web,tier=front matches no running pod"
    assert str(missing.remedy).endswith("spec.selector: kubectl -n default edit service web")
    unready = explain_objection(
        L2Objection.NO_ENDPOINT, slice_of("web", Endpoint(("10.1.1.1",), "n", ready=False))
    )
    assert unready.text == "its pod is not ready"
    assert unready.remedy.command == "kubectl -n default describe pods -l app=web,tier=front"
    for condition, words in (({"pressures": ("DiskPressure",)}, "crictl rmi"), ({"ready": False}, "kubelet")):
        evicted = explain_objection(
            L2Objection.NO_ENDPOINT, slice_of("web", Endpoint(("10.1.1.1",), "n", ready=False)), **condition
        )
        assert evicted.text.startswith("its pod is not ready, because n ")
        assert words in str(evicted.remedy)
