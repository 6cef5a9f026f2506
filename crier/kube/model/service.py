"""Decodes a Service: the addresses that it requests and has, and what decides how they are announced.

Users can write more than a MiB into one Service, and Crier's controller and its speaker on every node each
have a copy of all Services.  So `decode_for_speaker` and `decode_for_controller` keep only what these
programs use.

The `...Wire` structs mirror the API's JSON, with only the fields that are needed.  The controller allocates
the addresses, and the speakers announce them.  Egress is the SNAT of a Service's pods to its address; only
for that does a speaker need the selector.  Of the annotations, `keep_declared` keeps those that Crier reads.
`keep_declared_and_ineffective` adds the names of some that have no effect, such as misspelled ones.
"""

from __future__ import annotations

import sys
from array import array
from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import Final, NamedTuple

import msgspec

from crier.kube.model import annotations as known_annotations
from crier.kube.model import move_history, wire
from crier.kube.model.addresses import Address, parse_valid_addresses
from crier.kube.model.annotations import read_value
from crier.kube.model.avoided_nodes import AvoidedNode, parse_avoided
from crier.kube.model.errors import DecodeError
from crier.kube.model.field_managers import is_pinned_by_user, list_managers
from crier.kube.model.proxies import is_proxy
from crier.kube.model.ready_pods import hash_port
from crier.kube.model.wire import NO_LABELS, Namespaced, select_labels

_NULL: Final = msgspec.Raw(b"null")


class _PortWire(msgspec.Struct, frozen=True, gc=False, rename="camel"):
    port: int = 0
    protocol: str | None = None
    name: str | None = None
    node_port: int | None = None
    target_port: int | str | None = None


class _SpecWire(msgspec.Struct, frozen=True, rename="camel"):
    type: str | None = None
    load_balancer_class: str | None = None
    external_traffic_policy: str | None = None
    internal_traffic_policy: str | None = None
    load_balancer_ip: str | None = msgspec.field(default=None, name="loadBalancerIP")
    cluster_ip: str | None = msgspec.field(default=None, name="clusterIP")
    cluster_ips: tuple[str, ...] | None = msgspec.field(default=None, name="clusterIPs")
    ip_families: tuple[str, ...] | None = None
    ip_family_policy: str | None = None
    external_ips: tuple[str, ...] | None = msgspec.field(default=None, name="externalIPs")
    session_affinity: str | None = None
    health_check_node_port: int | None = None
    traffic_distribution: str | None = None
    load_balancer_source_ranges: msgspec.Raw = _NULL
    selector: dict[str, str] | None = None
    ports: msgspec.Raw = _NULL
    """The JSON of the ports.  There can be many thousands, so they are decoded only if they are needed."""


class _IngressWire(msgspec.Struct, frozen=True, gc=False, rename="camel"):
    ip: str | None = None
    ip_mode: str | None = None


class _ProxyLabelWire(msgspec.Struct, frozen=True, gc=False):
    proxy: str | None = msgspec.field(default=None, name="service.kubernetes.io/service-proxy-name")


class _LoadBalancerWire(msgspec.Struct, frozen=True):
    ingress: tuple[_IngressWire, ...] | None = None


class _StatusWire(msgspec.Struct, frozen=True, rename="camel"):
    load_balancer: _LoadBalancerWire | None = None


class _MetaWire(msgspec.Struct, frozen=True, rename="camel"):
    name: str = ""
    namespace: str = ""
    uid: str = ""
    resource_version: str = ""
    creation_timestamp: str = ""
    labels: msgspec.Raw = _NULL
    """The JSON of the labels.  There can be many thousands, so they are decoded only if they are needed."""
    annotations: dict[str, str] | None = None
    managed_fields: msgspec.Raw = _NULL


class _ServiceWire(msgspec.Struct, frozen=True):
    metadata: _MetaWire
    spec: _SpecWire | None = None
    status: _StatusWire | None = None


_DECODER: Final = msgspec.json.Decoder(_ServiceWire)
_LABELS: Final = msgspec.json.Decoder(dict[str, str] | None)
_PROXY_LABEL: Final = msgspec.json.Decoder(_ProxyLabelWire | None)
_PORTS: Final = msgspec.json.Decoder(tuple[_PortWire, ...] | None)
_RANGES: Final = msgspec.json.Decoder(tuple[str, ...] | None)
MAX_SHARED_PORTS: Final = 2000
"""Largest number of ports of a Service that shares its address.  The controller compares them."""
_MAX_KEPT_JSON: Final = 4096
"""Longest JSON of a Service that is kept, in bytes."""
_MAX_SELECTOR: Final = 16
"""Largest number of labels in a selector that is kept as it is."""
_MAX_RANGES, _MAX_RANGE = 64, 50
"""Largest number of source ranges of a Service that a speaker keeps, and the longest text of one."""
_TOPOLOGY_ANNOTATIONS: Final = (
    "service.kubernetes.io/topology-mode",
    "service.kubernetes.io/topology-aware-hints",
)
_MAX_TCP_PORTS: Final = 16
_FTP_CONTROL_PORT: Final = 21
_FIRST_UNPRIVILEGED_PORT: Final = 1024
_MIN_PORT_RANGE: Final = 3
"""Number of consecutive ports that count as a range.  Two are usually unrelated, such as 8080 and 8081."""
_MAX_EXTERNAL_IPS: Final = 64
"""Limit for the external addresses of a Service that are read."""


class ServicePort(NamedTuple):
    """A port of a Service.  A named tuple is hashed and compared several times faster than a dataclass."""

    protocol: str
    """TCP, UDP or SCTP."""
    port: int
    name: str = ""
    node_port: int = 0
    target: int | str = 0
    """The targetPort: a number, or the name of a port of the pods."""

    def __str__(self) -> str:
        return f"{self.protocol}/{self.port}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Service(Namespaced):
    """The fields of a Service that Crier uses."""

    namespace: str
    name: str
    uid: str = ""
    type: str = "ClusterIP"
    load_balancer_class: str | None = None
    load_balancer_ip: str = ""
    cluster_ips: tuple[str, ...] = ()
    """The cluster IPs. A headless Service has the text "None" instead."""
    ip_families: tuple[str, ...] = ()
    """`IPv4`, `IPv6` or both. The first one is the primary family."""
    ip_family_policy: str = "SingleStack"
    external_traffic_policy: str = "Cluster"
    internal_traffic_policy: str = "Cluster"
    external_ips: tuple[str, ...] = ()
    """Further addresses of the Service. Some programs request the address of the load balancer here."""
    session_affinity: str = "None"
    """`None`, or `ClientIP` if all connections of a client must reach the same pod."""
    health_check_node_port: int = 0
    """The port on which kube-proxy says whether a node has an endpoint. 0 unless externalTrafficPolicy is
    Local."""
    prefers_same_node: bool = False
    """True if a node sends connections to its own pods, unless it has none (trafficDistribution)."""
    prefers_same_zone: bool = False
    """True if a node may send connections only to the pods in its zone (topology-aware routing)."""
    has_source_ranges: bool = False
    """True if only some clients may connect (loadBalancerSourceRanges)."""
    source_ranges: tuple[str, ...] = ()
    """Their networks.  Speakers have only the first ones, and the controller has none."""
    selector: Mapping[str, str] = field(default=NO_LABELS)
    ports: tuple[ServicePort, ...] = ()
    port_hashes: bytes = b""
    """For speakers: `hash_port` of each of the `ports` in 64 bits, which takes less memory than its name."""
    has_other_proxy: bool = False
    """For speakers: True if a label tells kube-proxy to ignore the Service."""
    is_proxy: bool = False
    """True for the LoadBalancer Service of an ingress controller or a Gateway.  Not for the controller."""
    unshared_ports: tuple[ServicePort, ...] = ()
    """`decode_for_controller` puts the ports here instead if the Service does not share its address.  Then
    they only decide whether the Service may have a node's own address."""
    tcp_ports: tuple[int, ...] = ()
    """Its first TCP ports.  With the API server's port, it fronts that server, and may have its address."""
    labels: Mapping[str, str] = field(default=NO_LABELS)
    annotations: known_annotations.Annotations = field(default=NO_LABELS)
    ingress_ips: tuple[str, ...] = ()
    """The addresses in status.loadBalancer.ingress. An entry with a host name instead of an address is ""."""
    proxied_ips: tuple[str, ...] = ()
    """Those of them with `ipMode: Proxy`, for which kube-proxy makes no rule."""
    is_pinned_by_user: bool = False
    """True if a user, and not Crier, has set the annotation `crier.dev/node`."""
    removed_node: str = ""
    """The last value of that annotation, if a client has removed it.  See `remember_placement`."""
    managers: tuple[str, ...] = ()
    """The clients that maintain it, the main one first.  Only `decode` sets them."""
    history: str = ""
    """The annotation with its last moves.  Speakers do not keep it."""
    resource_version: str = ""
    created: str = ""
    """Time of creation as text (RFC 3339, UTC). The texts of several Services sort by their age."""
    document: bytes = field(default=b"", compare=False, repr=False)
    """The JSON of the object, or b"".  Only `decode_for_controller` sets it."""

    @property
    def is_load_balancer(self) -> bool:
        return self.type == "LoadBalancer"

    def is_served_by(self, lb_class: str) -> bool:
        """Return whether the load balancer of this class gives the Service its addresses."""
        return self.is_load_balancer and (self.load_balancer_class or "") == lb_class

    @property
    def has_local_policy(self) -> bool:
        """True with externalTrafficPolicy Local: only nodes with an endpoint may announce the Service."""
        return self.external_traffic_policy == "Local"

    @property
    def allocated_from(self) -> str:
        """The pool that has given the Service its addresses; "" if its annotation does not say."""
        return self.annotations.get(known_annotations.ALLOCATED_FROM, "")

    @property
    def placed_on(self) -> str:
        """The node that the annotation `crier.dev/node` names, or named until its removal; "" if unknown."""
        return self.annotations.get(known_annotations.NODE_ANNOTATION) or self.removed_node

    @property
    def range_ports(self) -> frozenset[tuple[str, int]]:
        """The protocol and number of each port in a range.  FTP, TURN and RTP servers open them on demand."""
        if len(self.ports) < _MIN_PORT_RANGE and _FTP_CONTROL_PORT not in self.tcp_ports:
            return frozenset()  # most Services
        ports = {(each.protocol, each.port) for each in self.ports}
        runs = ({(protocol, first + step) for step in range(_MIN_PORT_RANGE)} for protocol, first in ports)
        in_runs = frozenset(port for run in runs if run <= ports for port in run)
        if _FTP_CONTROL_PORT not in self.tcp_ports:
            return in_runs
        # FTP's passive range may be a single port.
        return in_runs | {("TCP", port) for port in self.tcp_ports if port >= _FIRST_UNPRIVILEGED_PORT}

    @property
    def refuses_balance(self) -> bool:
        """True if the Service opts out of `--balance`, which spreads its connections over all nodes."""
        return not read_value(self.annotations, known_annotations.BALANCE_ANNOTATION, default=True)

    @property
    def shares_local(self) -> bool:
        """True if `crier.dev/share-local` lets it share its address although policies or selectors differ."""
        return read_value(self.annotations, known_annotations.SHARE_LOCAL_ANNOTATION, default=False)

    @property
    def untried_addresses(self) -> tuple[Address, ...]:
        """The new addresses that the controller still replaces if an ARP probe finds another host there."""
        text = self.annotations.get(known_annotations.UNTRIED_ANNOTATION)
        # A Service has at most one address of each IP family.
        return tuple(parse_valid_addresses(text.split(",")[:2])) if text else ()

    @property
    def avoided_nodes(self) -> tuple[AvoidedNode, ...]:
        """The nodes on which the Service has failed after a move, including those that it may try again."""
        return parse_avoided(self.annotations.get(known_annotations.AVOIDED_NODES_ANNOTATION, ""))

    @property
    def past_moves(self) -> tuple[move_history.PastMove, ...]:
        """Its last moves, the newest first."""
        return move_history.parse_history(self.history, self.uid)

    def remember_placement(self, earlier: Service) -> Service:
        """Return this version of the Service with the placement that a client has removed since `earlier`.

        Call it for each event of a watch: an operator removes annotations within milliseconds, so a program
        that reads only the newest version would miss a move.
        """
        if self.uid != earlier.uid or set(self.ingress_ips).isdisjoint(earlier.ingress_ips):
            return self
        service = self
        if earlier.placed_on and not self.placed_on:
            service = replace(service, removed_node=earlier.placed_on)
        # A user who removes only the avoided nodes wants another try.  A tool removes the chosen node, too.
        avoided = known_annotations.AVOIDED_NODES_ANNOTATION
        is_stripped = known_annotations.CHOSEN_NODE_ANNOTATION not in self.annotations
        if avoided in earlier.annotations and is_stripped and not self.is_pinned_by_user:
            service = replace(
                service, annotations={avoided: earlier.annotations[avoided], **self.annotations}
            )
        return service

    def format_history_with(self, move: move_history.PastMove) -> str:
        return move_history.format_history((move, *self.past_moves), self.uid)

    def list_avoided_nodes(self, now: float) -> tuple[str, ...]:
        """Return the nodes to which Crier does not move the Service at this Unix time."""
        return tuple(each.name for each in self.avoided_nodes if now < each.until)

    def metallb_annotation(self, name: str) -> str:
        """Return the value of one of MetalLB's annotations, or "" if it is not set. `name` has no prefix."""
        return known_annotations.read_with_either_prefix(self.annotations, name)

    @classmethod
    def decode(cls, data: bytes) -> Service:
        """Decode the JSON of a Service. Raises DecodeError if it is invalid."""
        meta, spec, status = _decode(data)
        source_ranges = wire.decode(_RANGES, spec.load_balancer_source_ranges)
        labels = wire.decode(_LABELS, meta.labels)
        return replace(
            _decode_bounded_fields(meta, spec, status),
            load_balancer_ip=spec.load_balancer_ip or "",
            managers=list_managers(meta.managed_fields),
            external_ips=spec.external_ips or (),
            source_ranges=source_ranges or (),
            selector=spec.selector or NO_LABELS,
            ports=tuple(
                ServicePort(
                    port.protocol or "TCP",
                    port.port,
                    port.name or "",
                    port.node_port or 0,
                    port.target_port or 0,
                )
                for port in _decode_ports(spec)
            ),
            tcp_ports=_list_tcp_ports(spec),
            is_proxy=spec.type == "LoadBalancer" and is_proxy(meta.labels, meta.annotations or {}),
            labels=labels or NO_LABELS,
            annotations=known_annotations.keep_declared_and_ineffective(meta.annotations) or NO_LABELS,
        )

    @classmethod
    def decode_for_speaker(
        cls, data: bytes, labels: AbstractSet[str], *, with_ports: bool = False, with_history: bool = False
    ) -> Service:
        """Decode only what speakers use, and of the labels only these.  Raises DecodeError.

        A change of any other field, such as the resourceVersion, gives an equal result and causes no work.

        `with_ports` also keeps the ports, the cluster IPs and the source ranges.  Speakers need them only to
        keep connections open when an address moves, and to avoid the pods of dead nodes.
        `with_history` keeps the last moves, for the status page.
        """
        meta, spec, status = _decode(data)
        if spec.type != "LoadBalancer":
            service = cls(
                namespace=sys.intern(meta.namespace),
                name=meta.name,
                type=sys.intern(spec.type or "ClusterIP"),
            )
            return _add_frontends(service, meta, spec) if with_ports else service
        has_egress = known_annotations.EGRESS_ANNOTATION in (meta.annotations or ())
        service = replace(_decode_bounded_fields(meta, spec, status), cluster_ips=())
        return replace(
            _add_frontends(service, meta, spec) if with_ports else service,
            selector=_limit_selector(spec.selector or NO_LABELS) if has_egress else NO_LABELS,
            history=service.history if with_history else "",
            resource_version="",
            is_proxy=is_proxy(meta.labels, meta.annotations or {}),
            source_ranges=_limit_ranges(spec) if with_ports else (),
            tcp_ports=_list_tcp_ports(spec),
            labels=_select(meta, labels),
            annotations=known_annotations.keep_declared(meta.annotations) or NO_LABELS,
        )

    @classmethod
    def decode_for_controller(cls, data: bytes, labels: AbstractSet[str]) -> Service:
        """Decode what the controller uses, and of the labels only these.  Raises DecodeError.

        The JSON of a Service that waits for an address is kept, too, if it is short.  Then the controller
        need not read the Service again to write the address.
        """
        meta, spec, status = _decode(data)
        service = _decode_bounded_fields(meta, spec, status)
        annotations = known_annotations.keep_declared_and_ineffective(meta.annotations)
        external_ips = (spec.external_ips or ())[:_MAX_EXTERNAL_IPS]
        if not service.is_load_balancer:
            return replace(service, external_ips=external_ips, annotations=annotations or NO_LABELS)
        # One port more than the limit is kept, to show that the limit is exceeded.
        ports = _intern_ports(_decode_ports(spec))[: MAX_SHARED_PORTS + 1]
        may_share = bool(
            known_annotations.read_with_either_prefix(annotations, known_annotations.ALLOW_SHARED_IP)
        )
        return replace(
            service,
            load_balancer_ip=known_annotations.shorten_with_hash(spec.load_balancer_ip or ""),
            external_ips=external_ips,
            selector=_limit_selector(spec.selector or NO_LABELS),
            # Ports can conflict only between Services that share an address.
            ports=ports if may_share else (),
            unshared_ports=() if may_share else ports,
            tcp_ports=_list_tcp_ports(spec),
            labels=_select(meta, labels),
            annotations=annotations or NO_LABELS,
            document=data if not service.ingress_ips and len(data) <= _MAX_KEPT_JSON else b"",
        )


def _decode(data: bytes) -> tuple[_MetaWire, _SpecWire, _StatusWire]:
    decoded = wire.decode(_DECODER, data)
    if not decoded.metadata.name or not decoded.metadata.namespace:
        raise DecodeError("metadata.name or metadata.namespace is missing")
    return decoded.metadata, decoded.spec or _SpecWire(), decoded.status or _StatusWire()


def _list_cluster_ips(spec: _SpecWire) -> tuple[str, ...]:
    """Return `clusterIPs`, or the older field `clusterIP` if the list is empty."""
    listed = tuple(ip for ip in spec.cluster_ips or () if ip)
    return (spec.cluster_ip,) if not listed and spec.cluster_ip else listed


def _decode_bounded_fields(meta: _MetaWire, spec: _SpecWire, status: _StatusWire) -> Service:
    """Return the Service with the fields whose size the API server limits."""
    return Service(
        namespace=meta.namespace,
        name=meta.name,
        uid=meta.uid,
        type=sys.intern(spec.type or "ClusterIP"),
        load_balancer_class=spec.load_balancer_class,
        cluster_ips=_list_cluster_ips(spec),
        ip_families=spec.ip_families or (),
        ip_family_policy=sys.intern(spec.ip_family_policy or "SingleStack"),
        external_traffic_policy=sys.intern(spec.external_traffic_policy or "Cluster"),
        session_affinity=sys.intern(spec.session_affinity or "None"),
        health_check_node_port=spec.health_check_node_port or 0,
        prefers_same_node=spec.traffic_distribution == "PreferSameNode",
        prefers_same_zone=bool(spec.traffic_distribution) or _has_topology_annotation(meta),
        # A quote near the start shows that the JSON list is not empty, without decoding a long list.
        has_source_ranges=b'"' in memoryview(spec.load_balancer_source_ranges)[:64].tobytes(),
        ingress_ips=tuple(entry.ip or "" for entry in _list_ingress(status)),
        proxied_ips=tuple(entry.ip or "" for entry in _list_ingress(status) if entry.ip_mode == "Proxy"),
        is_pinned_by_user=is_pinned_by_user(meta.annotations or {}, meta.managed_fields),
        history=(meta.annotations or {}).get(move_history.MOVES_ANNOTATION, "")[: move_history.MAX_LENGTH],
        resource_version=meta.resource_version,
        created=meta.creation_timestamp,
    )


def _add_frontends(service: Service, meta: _MetaWire, spec: _SpecWire) -> Service:
    """Return a Service with the fields from which kube-proxy makes the rules for its cluster IPs."""
    ports = _decode_ports(spec)
    return replace(
        service,
        cluster_ips=_list_cluster_ips(spec),
        internal_traffic_policy=sys.intern(spec.internal_traffic_policy or "Cluster"),
        session_affinity=sys.intern(spec.session_affinity or "None"),
        ports=_intern_ports(ports),
        port_hashes=array("q", (hash_port(port.name, port.protocol) for port in ports)).tobytes(),
        has_other_proxy=_has_proxy_label(meta),
    )


def _has_topology_annotation(meta: _MetaWire) -> bool:
    return any((meta.annotations or {}).get(key, "").lower() == "auto" for key in _TOPOLOGY_ANNOTATIONS)


def _has_proxy_label(meta: _MetaWire) -> bool:
    return (wire.decode(_PROXY_LABEL, meta.labels) or _ProxyLabelWire()).proxy is not None


def _list_ingress(status: _StatusWire) -> tuple[_IngressWire, ...]:
    return (status.load_balancer.ingress if status.load_balancer else None) or ()


def _select(meta: _MetaWire, keys: AbstractSet[str]) -> Mapping[str, str]:
    return select_labels(wire.decode(_LABELS, meta.labels), keys) if keys else NO_LABELS


def _limit_ranges(spec: _SpecWire) -> tuple[str, ...]:
    ranges = wire.decode(_RANGES, spec.load_balancer_source_ranges) or ()
    return tuple(each.strip()[:_MAX_RANGE] for each in ranges[:_MAX_RANGES])


def _decode_ports(spec: _SpecWire) -> tuple[_PortWire, ...]:
    return wire.decode(_PORTS, spec.ports) or ()


def _intern_ports(ports: Iterable[_PortWire]) -> tuple[ServicePort, ...]:
    """Return the ports with only protocol and number, interned to save memory."""
    return tuple(intern_port(port.protocol or "TCP", port.port) for port in ports)


def _list_tcp_ports(spec: _SpecWire) -> tuple[int, ...]:
    ports = _decode_ports(spec)[:_MAX_TCP_PORTS]
    return tuple(port.port for port in ports if (port.protocol or "TCP") == "TCP")


@lru_cache(maxsize=65536)
def intern_port(protocol: str, port: int) -> ServicePort:
    """Return the same object for the same port, because Services can have thousands of them."""
    return ServicePort(protocol, port)


def _limit_selector(selector: Mapping[str, str]) -> Mapping[str, str]:
    """Return a short selector.  If two long selectors are equal, the short ones are equal, too.

    A long selector becomes one entry with the key "", which no real label has.  It can be compared, but
    matches no pod.
    """
    if len(selector) <= _MAX_SELECTOR:
        return selector
    return {
        "": known_annotations.shorten_with_hash(
            ",".join(f"{key}={selector[key]}" for key in sorted(selector))
        )
    }
