"""Lists the fields whose effect the preview predicts, and finds the changes of all others.  Does no I/O.

The preview predicts who has which address, and whether it is announced.  Each field that Crier reads is in
`JUDGED` or in `NOT_JUDGED`, which a test checks.  Any further field of a Service's spec is not judged.
A field is a path such as `spec.selector`, or an entry of a mapping such as
`metadata.annotations[crier.dev/node]`.
"""

from __future__ import annotations

import base64
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from crier.kube.model import annotations as names
from crier_cli.check.apply import Document, mapping_at


def _spec(fields: str) -> tuple[str, ...]:
    return tuple(f"spec.{field}" for field in fields.split())


def _annotations(*keys: str) -> tuple[str, ...]:
    return tuple(f"metadata.annotations[{key}]" for key in keys)


_OF_METALLB: Final = (names.ADDRESS_POOL, names.LOAD_BALANCER_IPS, names.ALLOW_SHARED_IP)
_SELECTION: Final = _spec("ipAddressPools ipAddressPoolSelectors nodeSelectors serviceSelectors")
_POD: Final = tuple(
    f"spec.template.spec.{field}"
    for field in ("containers", "hostNetwork", "nodeSelector", "affinity", "tolerations")
)
_ADDED: Final = (("apiVersion", "v1"), ("protocol", "TCP"), ("timeoutSeconds", 10800))
"""The API server adds these to each fieldRef, to each port, and to a session affinity."""
OF_EGRESS: Final = _annotations(*names.OF_EGRESS)

JUDGED: Final[Mapping[str, tuple[str, ...]]] = {
    "Service": (
        "metadata.labels",
        *_spec("type loadBalancerClass loadBalancerIP externalIPs externalTrafficPolicy"),
        *_spec("clusterIP clusterIPs ipFamilies ipFamilyPolicy healthCheckNodePort"),
        *_annotations(
            *(prefix + name for prefix in (names.PREFIX, names.OLD_PREFIX) for name in _OF_METALLB)
        ),
        *_annotations(names.SHARE_LOCAL_ANNOTATION),
    ),
    "Namespace": ("metadata.labels",),
    "IPAddressPool": (
        "metadata.labels",
        *_spec("addresses autoAssign avoidBuggyIPs serviceAllocation"),
        *_annotations(names.SHARE_ACROSS_NAMESPACES),
    ),
    "L2Advertisement": (*_SELECTION, "spec.interfaces"),
    "BGPAdvertisement": (*_SELECTION, "spec.peers"),
    "BGPPeer": _spec("nodeSelectors dualStackAddressFamily"),
}
NOT_JUDGED: Final[Mapping[str, tuple[str, ...]]] = {
    "Service": (
        *_spec("selector ports loadBalancerSourceRanges"),
        *_spec("sessionAffinity internalTrafficPolicy trafficDistribution"),
        "metadata.labels[service.kubernetes.io/service-proxy-name]",
        *_annotations("service.kubernetes.io/topology-mode", "service.kubernetes.io/topology-aware-hints"),
        *_annotations(names.NODE_ANNOTATION, names.BALANCE_ANNOTATION, names.PROXY_ANNOTATION),
        *_annotations(names.CHOSEN_NODE_ANNOTATION, names.AVOIDED_NODES_ANNOTATION, names.UNTRIED_ANNOTATION),
        *_annotations(names.ALLOCATED_FROM, names.OLD_ALLOCATED_FROM),
        *_annotations(names.FORMER_ADDRESSES, names.FROM_EXTERNAL_IPS, names.REQUESTED_POOL),
        *OF_EGRESS,
    ),
    "IPAddressPool": _annotations(
        names.GATEWAYS_ANNOTATION,
        names.MAX_LEASES_ANNOTATION,
        names.MAX_NAMESPACE_LEASES_ANNOTATION,
        names.ALERT_UNANNOUNCED,
    ),
    "L2Advertisement": _spec("preferredNodeSelectors"),
    "BGPAdvertisement": _spec("aggregationLength aggregationLengthV6 localPref asPathPrepend communities"),
    "BGPPeer": (
        *_spec("myASN peerASN dynamicASN localASN peerAddress interface sourceAddress peerPort routerID vrf"),
        *_spec("holdTime keepaliveTime connectTime password passwordSecret bfdProfile"),
        *_spec("enableGracefulRestart ebgpMultiHop"),
        *_annotations(names.GOSSIP_FAILOVER_ANNOTATION),
    ),
    "BFDProfile": _spec(
        "receiveInterval transmitInterval detectMultiplier echoInterval echoMode passiveMode minimumTtl"
    ),
    "Community": _spec("communities"),
    "Node": (
        "metadata.labels",
        *_spec("unschedulable taints podCIDRs"),
        *_annotations(names.DRAIN_ANNOTATION, names.CLOSE_ANNOTATION),
    ),
    "EndpointSlice": ("endpoints", "ports"),
    "DaemonSet": _POD,
    "Deployment": (*_POD, "spec.replicas"),
    "ConfigMap": ("data",),
    "Secret": ("data",),
}


def list_unjudged_changes(kind: str, before: Document, after: Document) -> list[str]:
    """Return the fields that differ between two versions of an object, and whose effect is not predicted."""
    fields = dict.fromkeys(NOT_JUDGED.get(kind, ()))
    if kind == "Service":
        given = sorted(mapping_at(before, "spec") | mapping_at(after, "spec"))
        fields |= dict.fromkeys(f"spec.{name}" for name in given if f"spec.{name}" not in JUDGED[kind])
    return [field for field in fields if _read(before, field) != _read(after, field)]


def _read(document: Document, field: str) -> object:
    """Return the value of a field without what the API server adds or drops; None if it is empty."""
    path, _, key = field.removesuffix("]").partition("[")
    *parents, name = (*path.split("."), key) if key else path.split(".")
    value = mapping_at(document, *parents).get(name)
    if name == "containers" and isinstance(value, list):
        value = list(_describe_containers(value))
    elif field == "spec.ports" and isinstance(value, list):
        value = sorted(map(_describe_port, map(mapping_at, value)), key=lambda port: str(port["port"]))
    elif name == "data":
        texts = mapping_at(document, "stringData").items()
        value = mapping_at(value) | {
            key: base64.b64encode(str(text).encode()).decode() for key, text in texts
        }
    elif field == "spec.replicas" and value is None:
        value = 1
    return _drop_empty(value)


def _describe_port(port: Document) -> Document:
    """Return a Service's port with its default target, and without the nodePort that the server chooses."""
    number = port.get("port")
    described = {
        "port": (number, port.get("protocol") or "TCP"),
        "targetPort": port.get("targetPort") or number,
    }
    return {**port, **described, "nodePort": None}


def _describe_containers(containers: Iterable[Any]) -> Iterator[Document]:
    for container in map(mapping_at, containers):
        yield {name: container.get(name) for name in ("name", "image", "command", "args", "env")}


def _drop_empty(value: object) -> object:
    if isinstance(value, dict):
        kept = {key: _drop_empty(item) for key, item in value.items() if (key, item) not in _ADDED}
        value = {key: item for key, item in kept.items() if item is not None}
    elif isinstance(value, list):
        value = list(map(_drop_empty, value))
    return None if value is False or value in ("", [], {}) else value
