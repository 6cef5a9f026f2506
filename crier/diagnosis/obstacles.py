"""Explains why no node may announce a Service (an obstacle), and chooses the remedy.

Typical obstacles are a missing advertisement, no ready pod, or node selectors that exclude every node.  The
election (`crier.election`) finds the reason while it selects a Service's candidate nodes.  Each speaker,
Crier's pod on a node, words that reason with this module and reports it in `/status`.  The command `crier`
then adds a shell command for the Service in question.

In the election's decision, the `objection` is the reason that applies to the whole Service, and `excluded`
has the reason for each single node.  A VIP is an address of a Service.  A finding's `grade` says how sure its
cause is: `seen` (it was observed), `follows` (the configuration proves it) or `possible` (only a symptom was
observed).
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from enum import Enum
from itertools import chain
from typing import Final

from crier.diagnosis.finding import Finding, named
from crier.election.candidates import Exclusion, L2Objection, NodeExclusion, ServiceDecision, WithoutSpeaker
from crier.election.reasons import Limit, NotAnnounceable, ServedByNode, UsedByNode
from crier.election.subnets import OutsideSubnet
from crier.inspect.speaker_documents import HinderedServices
from crier.kube.model.endpoints import Endpoint, EndpointSlice
from crier.kube.model.node import EXCLUDE_LABEL, Node
from crier.kube.model.service import Service
from crier.ops.remedies import Remedy, describe_slices, edit, edit_service, kubectl, shell
from crier.ops.text import some
from crier.policy.node_addresses import NodeAddress


class Fix(Enum):
    """A remedy whose shell command depends on the Service, so that only the reader of a report can add it.

    Speakers report the member's name, and older speakers its value, so neither may change.
    """

    ADVERTISE = "create an L2Advertisement"
    ROUTE = "create a BGPAdvertisement"
    SELECT_NODES = "correct spec.nodeSelectors"
    START_PODS = "start pods that its selector matches, or repair those that are not ready"
    MOVE_PODS = "start its pods, or set externalTrafficPolicy to Cluster"
    ADD_TO_POOL = "add its addresses to an IPAddressPool"
    ROUTE_FROM_NODES = (
        "correct nodeSelectors or ipAddressPools of the BGPAdvertisement, or create another one"
    )
    ROUTE_TO_PEERS = "correct spec.peers of the BGPAdvertisement"
    PEER_WITH_NODES = "create a BGPPeer for these nodes, or correct spec.nodeSelectors of one"
    DEFINE_COMMUNITIES = "define them in a Community, or correct spec.communities"
    PEER_WITH_FAMILY = (
        "set spec.dualStackAddressFamily of the BGPPeer, or create a BGPPeer with an address of this family"
    )
    ASK = "read the reason of each node"
    """No speaker has named a cause, so the user must look at the details of `crier why`."""


BGP_FIXES: Final = frozenset(
    {
        Fix.ROUTE,
        Fix.ROUTE_FROM_NODES,
        Fix.ROUTE_TO_PEERS,
        Fix.PEER_WITH_NODES,
        Fix.PEER_WITH_FAMILY,
        Fix.DEFINE_COMMUNITIES,
    }
)
"""The fixes for a Service that BGP should announce, but does not."""

USE_NODE_SUBNET: Final = "use addresses of the nodes' subnet, or give a node an address in that of the VIP"
_ANOTHER_ADDRESS: Final = "remove it from the IPAddressPool, and give the Service another address"
_REMEDIES: Final[Mapping[object, Fix | Remedy]] = {
    NotAnnounceable.OTHER_CLASS: Remedy("set its loadBalancerClass to that of the speakers' --lb-class"),
    NotAnnounceable.NO_CONFIGURATION: Remedy("find the invalid object", shell("crier", "doctor")),
    NotAnnounceable.INVALID_ADDRESS: Remedy("find the program that writes its status"),
    NotAnnounceable.NOT_IN_POOL: Fix.ADD_TO_POOL,
    UsedByNode: Remedy(_ANOTHER_ADDRESS),
    Limit.TOO_MANY_VIPS: Remedy("delete some of the Services of this namespace"),
    L2Objection.NO_ADVERTISEMENT: Fix.ADVERTISE,
    L2Objection.NO_ENDPOINT: Fix.START_PODS,
    NodeExclusion.NOT_SELECTED: Fix.SELECT_NODES,
    NodeExclusion.NO_LOCAL_ENDPOINT: Fix.MOVE_PODS,
    OutsideSubnet: Remedy(USE_NODE_SUBNET),
}
"""The remedy for each reason of the election, by the reason's value or its class."""


def find_remedy(reason: object, node: str = "") -> Fix | Remedy:
    """Return the remedy for a reason why the election refuses a Service, or excludes the node `node`."""
    match reason:
        case Fix():
            return reason
        case UsedByNode(user=NodeAddress(node=user_node, is_main=False)):
            return Remedy(f"{_ANOTHER_ADDRESS}; or, if {user_node} does not need it, remove it there")
        case NodeExclusion.NETWORK_UNAVAILABLE:
            return Remedy(f"repair the pod network (CNI) on {node}")
        case NodeExclusion.EXCLUDED:
            return Remedy("remove the label", shell("kubectl", "label", "node", node, f"{EXCLUDE_LABEL}-"))
        case NodeExclusion.DRAINED:
            return Remedy("end the drain", shell("crier", "undrain", node))
        case WithoutSpeaker():
            words = "let the speakers' DaemonSet tolerate its taints and select it, or remove the taint"
            return Remedy(words, shell("kubectl", "edit", "node", node))
    return _REMEDIES.get(reason) or _REMEDIES.get(type(reason), Remedy())


def describe_obstacle(why: str, reason: object, node: str = "") -> HinderedServices:
    """Return an obstacle in the form in which a speaker reports it.  The caller adds the Services.

    `why` is its text.  `reason` and `node` select the remedy, as in `find_remedy`.
    """
    remedy = find_remedy(reason, node)
    if isinstance(remedy, Fix):
        return HinderedServices(why, remedy.value, command="", fix=remedy.name)
    labeled_node = node if reason is NodeExclusion.EXCLUDED else ""
    return HinderedServices(why, str(remedy), command=remedy.command, labeled_node=labeled_node)


def find_obstacle(decision: ServiceDecision, *, has_bgp: bool = False) -> HinderedServices | None:
    """Return why a Service has no candidate node in layer 2; None if it has one or needs none.

    If the cluster has BGP peers (`has_bgp`), a missing advertisement is probably a BGPAdvertisement.
    """
    objection = decision.objection
    # The Service has a node's own address, for which that node's kernel replies.
    if isinstance(objection, ServedByNode):
        return None
    if objection is L2Objection.NO_CANDIDATE and decision.excluded:
        return _explain_nodes(decision.excluded)
    if objection is L2Objection.NO_ADVERTISEMENT and has_bgp:
        return describe_obstacle(
            "no BGPAdvertisement or L2Advertisement selects its pool and its labels", Fix.ROUTE
        )
    return describe_obstacle(objection.text, objection) if objection else None


def _explain_nodes(excluded: Mapping[str, Exclusion]) -> HinderedServices:
    """Return why no node is a candidate.  The most frequent reason decides about the remedy.

    With externalTrafficPolicy Local, nodes without an endpoint are not counted: what matters is the reason
    that excludes the nodes with an endpoint.
    """
    nodes: dict[str, list[str]] = {}
    for node, exclusion in sorted(excluded.items()):
        nodes.setdefault(exclusion.text, []).append(node)
    with_endpoint = [
        names for names in nodes.values() if excluded[names[0]] is not NodeExclusion.NO_LOCAL_ENDPOINT
    ]
    # Take the first node of the largest group.
    first = max(with_endpoint or nodes.values(), key=len)[0]
    reasons = "; ".join(f"{some(names)}: {text}" for text, names in nodes.items())
    return describe_obstacle(f"no node may announce it ({reasons})", excluded[first], first)


def add_command(fix: Fix, service: str, pool: str, namespace: str) -> Remedy:
    """Return a fix with the shell command for this Service.  `pool` is the Service's pool, or ""."""
    if fix in (Fix.ADVERTISE, Fix.ROUTE):
        return Remedy(
            fix.value, _create_advertisement_command("BGP" if fix is Fix.ROUTE else "L2", pool, namespace)
        )
    # No general command starts pods, so START_PODS gets none.
    if fix in (Fix.START_PODS, Fix.MOVE_PODS):
        return Remedy(fix.value, edit_service(service) if fix is Fix.MOVE_PODS else "")
    if fix is Fix.ASK:
        return Remedy(fix.value, shell("crier", "why", service, "-o", "wide"))
    kinds = {
        Fix.PEER_WITH_FAMILY: "bgppeers",
        Fix.SELECT_NODES: "l2advertisements",
        Fix.ADD_TO_POOL: "ipaddresspools",
        Fix.PEER_WITH_NODES: "bgppeers",
    }
    return Remedy(fix.value, edit(kinds.get(fix, "bgpadvertisements"), namespace))


def _create_advertisement_command(protocol: str, pool: str, namespace: str) -> str:
    item = {
        "apiVersion": "metallb.io/v1beta1",
        "kind": f"{protocol}Advertisement",
        "metadata": {"generateName": f"{pool or 'all'}-"},
        "spec": {"ipAddressPools": [pool]} if pool else {},
    }
    return f"{shell('echo', json.dumps(item))} | {kubectl(namespace, 'create', '-f', '-')}"


def count_pods(endpoints: Iterable[Endpoint]) -> int:
    """Return the number of pods behind these endpoints.  A dual-stack pod is an endpoint in two
    EndpointSlices.
    """
    # Count the distinct endpoints of each IP family, and take the larger number.
    addresses = {each.addresses: ":" in "".join(each.addresses) for each in endpoints}
    return max(Counter(addresses.values()).values(), default=0)


def explain_endpoints(
    service: Service, slices: Iterable[EndpointSlice], nodes: Mapping[str, Node]
) -> Finding:
    """Return why a Service has no ready endpoint.  `nodes` has all nodes by name."""
    endpoints = [each for part in slices for each in part.endpoints]
    selector = ",".join(f"{key}={value}" for key, value in sorted(service.selector.items()))
    if not endpoints:
        return _explain_no_pod(service, selector, nodes.values())
    count = count_pods(endpoints)
    text = "its pod is not ready" if count == 1 else f"none of its {count} pods is ready"
    for name in sorted(nodes.keys() & {each.node_name for each in endpoints}):
        for fault in find_pressures(nodes[name]):
            return replace(fault, text=f"{text}, because {fault.text}")
        if not nodes[name].ready:
            next_step = Remedy(
                "check its power, network and kubelet", shell("kubectl", "describe", "node", name)
            )
            return Finding("error", f"{text}, because {name} is not ready", next_step, grade="seen")
    command = kubectl(service.namespace, "describe", "pods", "-l", selector)
    if not selector:
        command = describe_slices(service.namespace, service.name)
    return Finding("error", text, Remedy("find out why they are not ready", command), grade="seen")


def _explain_no_pod(service: Service, selector: str, nodes: Iterable[Node]) -> Finding:
    """Return why a Service has no endpoint at all, not even an unready one."""
    if not selector:
        remedy = Remedy("set its spec.selector, or create an EndpointSlice for it", edit_service(service.key))
        return Finding("error", "it has no selector and no endpoint", remedy, grade="follows")
    text = f"its selector {selector} matches no running pod"
    # an evicted pod is no endpoint any more
    if pressure := next(chain.from_iterable(map(find_pressures, nodes)), None):
        command = kubectl(service.namespace, "get", "pods", "-l", selector, "-o", "wide")
        causes = "a wrong selector", f"an eviction, because {pressure.text}"
        return Finding("error", text, Remedy("list its pods", command), grade="possible", causes=causes)
    remedy = Remedy("start its pods, or correct its spec.selector", edit_service(service.key))
    return Finding("error", text, remedy, grade="seen")


def find_pressures(node: Node) -> Iterator[Finding]:
    """Yield a finding for each pressure condition of a node (disk, memory, PIDs), under which pods are
    evicted.
    """
    name, prune = node.name, shell("crictl", "rmi", "--prune")
    for kind in node.pressures:
        what, remedy = {
            "DiskPressure": ("disk space", Remedy(f"delete old logs and unused images; on {name}", prune)),
            "MemoryPressure": ("memory", Remedy(f"give the pods on {name} memory limits, or move some away")),
            "PIDPressure": ("process ids", Remedy(f"find the pod on {name} that starts too many processes")),
        }[kind]
        text = f"{name} has no free {what} ({kind}): its kubelet evicts pods and starts no new ones"
        yield Finding("error", text, remedy, named("Node", name), grade="seen")
