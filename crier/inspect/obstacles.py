"""Says why no node may announce a Service in layer 2, and what ends that.  Does no I/O."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from itertools import chain
from typing import Final, NamedTuple

from crier.election.candidates import Exclusion, L2Objection, NodeExclusion, ServiceDecision, WithoutSpeaker
from crier.election.reasons import Limit, NotAnnounceable, UsedByNode
from crier.election.subnets import OutsideSubnet
from crier.inspect.health import Cause
from crier.kube.model.endpoints import EndpointSlice
from crier.kube.model.node import EXCLUDE_LABEL, Node
from crier.kube.model.service import Service
from crier.ops.remedies import edit, edit_service

_SELECTOR: Final = re.compile(r"[\w./=,-]*", re.ASCII)
"""Selectors that a shell passes on unchanged.  The API server allows no others."""

_LACKS: Final[Mapping[str, tuple[str, str]]] = {
    "DiskPressure": ("disk space", "delete old logs and unused images; on {}: crictl rmi --prune"),
    "MemoryPressure": ("memory", "give the pods on {} memory limits, or move some to another node"),
    "PIDPressure": ("process ids", "find the pod on {} that starts too many processes"),
}

ADVERTISE: Final = "create an L2Advertisement"
ROUTE: Final = "create a BGPAdvertisement"
SELECT_NODES: Final = "correct spec.nodeSelectors"
START_PODS: Final = "start pods that its selector matches, or repair those that are not ready"
ADD_TO_POOL: Final = "add its addresses to an IPAddressPool"
REMEDIES: Final[Mapping[object, str]] = {
    NotAnnounceable.NOT_LOAD_BALANCER: "set its spec.type to LoadBalancer",
    NotAnnounceable.OTHER_CLASS: "set its loadBalancerClass to that of the speakers' --lb-class",
    NotAnnounceable.NO_CONFIGURATION: "find the object with a mistake: crier doctor",
    NotAnnounceable.NO_ADDRESS: "its events name the reason",
    NotAnnounceable.INVALID_ADDRESS: "find the program that writes its status (kubectl get service -o yaml)",
    NotAnnounceable.NOT_IN_POOL: ADD_TO_POOL,
    Limit.TOO_MANY_VIPS: "delete some of the Services of this namespace",
    L2Objection.NO_ADVERTISEMENT: ADVERTISE,
    L2Objection.NO_ENDPOINT: START_PODS,
}
NODE_REMEDIES: Final[Mapping[object, str]] = {
    NodeExclusion.NOT_SELECTED: SELECT_NODES,
    NodeExclusion.NETWORK_UNAVAILABLE: "repair the pod network (CNI) on {node}",
    NodeExclusion.EXCLUDED: f"remove the label: kubectl label node {{node}} {EXCLUDE_LABEL}-",
    NodeExclusion.DRAINED: "end the drain: crier undrain {node}",
    NodeExclusion.NO_LOCAL_ENDPOINT: "start its pods, or set externalTrafficPolicy to Cluster",
    WithoutSpeaker: "let the speakers' DaemonSet tolerate its taints and select it, or remove the taint: "
    "kubectl edit node {node}",
    OutsideSubnet: "use addresses of the nodes' subnet, or give a node an address in that of the VIP",
}


def find_cause(decision: ServiceDecision, *, has_bgp: bool = False) -> Cause | None:
    """Return why a Service has no candidate; None if it has one.

    `has_bgp`: True if the cluster has BGP peers.  Then a BGPAdvertisement is probably missing.
    """
    objection = decision.objection
    if objection is None:
        return None
    if isinstance(objection, UsedByNode):
        remedy = f"remove {objection.address} from the IPAddressPool, and give the Service another address"
        return Cause("", objection.text, remedy)
    if objection is L2Objection.NO_CANDIDATE and decision.excluded:
        return _explain_nodes(decision.excluded)
    if objection is L2Objection.NO_ADVERTISEMENT and has_bgp:
        return Cause("", "no BGPAdvertisement or L2Advertisement selects its pool and its labels", ROUTE)
    return Cause("", objection.text, REMEDIES.get(objection, ""))


def add_command(
    cause: Cause,
    service: Service,
    slices: Iterable[EndpointSlice] | None,
    nodes: Mapping[str, Node],
    *,
    pool: str,
    namespace: str,
) -> Cause:
    """Add the command for this Service to the remedy.  Speakers do not know it.

    Args:
        cause: why no node may announce the Service, as `find_cause` returns it.
        service: the Service.
        slices: its EndpointSlices; None if they were not read.
        nodes: all nodes by name.
        pool: the name of its pool; "" if it has none.
        namespace: that of the pools and advertisements.
    """
    commands: dict[str, Callable[[], str]] = {
        ADVERTISE: lambda: advertise("L2Advertisement", pool, namespace),
        ROUTE: lambda: advertise("BGPAdvertisement", pool, namespace),
        SELECT_NODES: lambda: edit("l2advertisements", namespace),
        ADD_TO_POOL: lambda: edit("ipaddresspools", namespace),
        REMEDIES[NotAnnounceable.NOT_LOAD_BALANCER]: lambda: edit_service(service.key),
        NODE_REMEDIES[NodeExclusion.NO_LOCAL_ENDPOINT]: lambda: edit_service(service.key),
    }
    if cause.remedy == START_PODS and slices is not None and service.selector:
        detail, remedy = explain_endpoints(service, slices, nodes)
        return replace(cause, detail=detail, remedy=remedy)
    if command := commands.get(cause.remedy):
        return replace(cause, remedy=f"{cause.remedy}: {command()}")
    return cause


def advertise(kind: str, pool: str, namespace: str) -> str:
    """Return the command that creates an advertisement for a pool, or for all pools if `pool` is ""."""
    item = {
        "apiVersion": "metallb.io/v1beta1",
        "kind": kind,
        "metadata": {"generateName": f"{pool or 'all'}-"},
        "spec": {"ipAddressPools": [pool]} if pool else {},
    }
    return f"echo '{json.dumps(item)}' | kubectl -n {namespace} create -f -"


def explain_endpoints(
    service: Service, slices: Iterable[EndpointSlice], nodes: Mapping[str, Node]
) -> tuple[str, str]:
    """Return why no pod of a Service serves it, and the remedy.  `nodes`: all nodes by name."""
    pods = {each.addresses: each.node_name for part in slices for each in part.endpoints}
    selector = ",".join(f"{key}={value}" for key, value in sorted(service.selector.items()))
    if not pods:
        text = f"its selector {selector} matches no running pod"
        # an evicted pod is no endpoint any more
        if fault := next(chain.from_iterable(map(find_pressures, nodes.values())), None):
            return f"{text}, perhaps because {fault.text}", fault.remedy
        return text, f"start its pods, or correct its spec.selector: {edit_service(service.key)}"
    text = "its pod is not ready" if len(pods) == 1 else f"none of its {len(pods)} pods is ready"
    if fault := find_fault(nodes[name] for name in sorted({*pods.values()}) if name in nodes):
        return f"{text}, because {fault.text}", fault.remedy
    which = f"-l '{selector}'" if _SELECTOR.fullmatch(selector) else ""
    remedy = f"find out why they are not ready: kubectl -n {service.namespace} describe pods {which}"
    return text, remedy.rstrip()


def _explain_nodes(excluded: Mapping[str, Exclusion]) -> Cause:
    """Return why none of the nodes is a candidate.  The reason of most nodes decides about the remedy.

    With externalTrafficPolicy Local, nodes without an endpoint do not count: another reason excludes those
    that have one.
    """
    nodes: dict[str, list[str]] = {}
    for node, exclusion in sorted(excluded.items()):
        nodes.setdefault(exclusion.text, []).append(node)
    local = NodeExclusion.NO_LOCAL_ENDPOINT
    able = [names for names in nodes.values() if excluded[names[0]] is not local]
    most = max(able or nodes.values(), key=len)
    exclusion = excluded[most[0]]
    remedy = NODE_REMEDIES.get(exclusion) or NODE_REMEDIES.get(type(exclusion), "")
    reasons = "; ".join(f"{_some(names)}: {text}" for text, names in nodes.items())
    return Cause("", f"no node may announce it ({reasons})", remedy.format(node=most[0]))


def _some(names: Iterable[str]) -> str:
    first, *others = names
    return f"{first} and {len(others)} more" if len(others) > 1 else " and ".join((first, *others))


class NodeFault(NamedTuple):
    text: str
    remedy: str


def find_pressures(node: Node) -> Iterable[NodeFault]:
    """Yield what the node lacks, so that its kubelet ends pods."""
    for kind in node.pressures:
        what, remedy = _LACKS[kind]
        text = f"{node.name} has no free {what} ({kind}): its kubelet ends pods and starts no new ones"
        yield NodeFault(text, remedy.format(node.name))


def find_fault(nodes: Iterable[Node]) -> NodeFault | None:
    """Return the first fault of these nodes for which their pods are not ready."""
    for node in nodes:
        for fault in find_pressures(node):
            return fault
        if not node.ready:
            remedy = f"check its power, network and kubelet: kubectl describe node {node.name}"
            return NodeFault(f"{node.name} is not ready", remedy)
    return None
