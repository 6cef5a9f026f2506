"""Judges whether clients reach a Service whose address is a node's own, for `crier` and the status page.

A user without spare addresses can put a node's address into a pool: the entry 192.0.2.1/32, if node-1 has
192.0.2.1.  That is a *node entry*.  The node's kernel replies to ARP and NDP, and no speaker announces the
address.  So the only evidence is that the node runs, and that it has a ready pod to forward to.  `health.py`
then judges the node's kube-proxy, as for any other address.

The health is `conflict` if the address is unsafe to use, `unanswered` if the node is down, `unserved` if it
has no pod to forward to, and `unknown` without evidence.  A finding's `grade` says how sure its cause is:
`seen` (it was observed), `follows` (the configuration proves it) or `possible` (only a symptom was observed).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from crier.diagnosis.checks.vip.endpoints import explain_no_ready_pod
from crier.diagnosis.finding import Finding, Symptom, make_subjects
from crier.diagnosis.vip_health import VipHealth, symptom_finding, unhealthy
from crier.election.candidates import find_nodes_allowed_by_endpoints
from crier.inspect.cluster import ClusterState
from crier.kube.model.endpoints import EndpointSlice, has_usable_endpoint
from crier.kube.model.service import Service
from crier.ops.remedies import Remedy, edit_service, format_command, kubectl_edit_command
from crier.policy.node_entries import NodeEntry


def describe_node_entry(node: str) -> str:
    """Return what a user must know about a Service on a node's address."""
    return f"the own address of {node}, so there is no failover"


def judge_node_entry(
    cluster: ClusterState,
    entry: NodeEntry,
    services: Iterable[str],
    slices: Mapping[str, Sequence[EndpointSlice]],
) -> VipHealth:
    """Return whether packets for a node's address reach that node, and whether it has pods for them.

    `services`: the Services with the address, as `namespace/name`.  `slices`: the EndpointSlices by Service.
    """
    node = entry.node
    # `danger` says why no Service may have the address, for example because it is also a gateway's.
    if entry.danger:
        remedy = Remedy("remove it from the pool", kubectl_edit_command("ipaddresspools", cluster.namespace))
        return unhealthy("conflict", Finding("error", entry.describe(entry.danger), remedy, grade="seen"))
    inspect_node = Remedy(
        "check its power, network and speaker", format_command("kubectl", "describe", "node", node)
    )
    speaker_has_responded = node in cluster.speaker_reports
    if not speaker_has_responded and not cluster.nodes[node].ready:
        text = f"{node} is not ready, and no other node can take over its own address"
        return unhealthy("unanswered", symptom_finding(text, inspect_node, Symptom.NO_ARP_REPLY, node))
    # Without the EndpointSlices, nothing is known about the pods.
    if cluster.knows_slices:
        for key in services:
            if fault := _find_missing_pod(cluster, cluster.services[key], slices.get(key, ()), node):
                # This would also keep the speakers from announcing a normal VIP.
                return VipHealth("unserved", fault.text, fault, is_barred_from_announcing=True)
    if not speaker_has_responded:
        text = f"it is the own address of {node}, whose speaker did not respond"
        return unhealthy("unknown", symptom_finding(text, inspect_node, Symptom.NONE, node))
    # For example, the speaker has not reported yet which ports the node itself needs.
    if entry.missing_evidence:
        return unhealthy("unknown", symptom_finding(entry.describe(entry.missing_evidence), inspect_node))
    return VipHealth(
        "ok", describe_node_entry(node), evidence=f"{node} runs, and its kubelet reports the address"
    )


def _find_missing_pod(
    cluster: ClusterState, service: Service, slices: Sequence[EndpointSlice], node: str
) -> Finding | None:
    """Return why the node has no pod to which it can forward the Service's connections; else None."""
    if not has_usable_endpoint(slices):
        return explain_no_ready_pod(service, slices, cluster.nodes)
    # None means that every node can forward, as with externalTrafficPolicy Cluster.
    nodes_with_pods = find_nodes_allowed_by_endpoints(service, slices)
    may_be_placeholders = not (service.selector or nodes_with_pods or cluster.has_kube_proxy)
    if nodes_with_pods is None or node in nodes_with_pods or may_be_placeholders:
        return None
    return Finding(
        "error",
        f"{service.key} has externalTrafficPolicy Local, but no ready pod on {node}, whose address it has",
        Remedy(f"run a pod on {node}, or set externalTrafficPolicy to Cluster", edit_service(service.key)),
        make_subjects("Service", service.key),
        grade="follows",
        assumes_kube_proxy=True,
    )
