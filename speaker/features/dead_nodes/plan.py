"""Plans where new flows go while nodes are gone.  Does no I/O.

For each port of a VIP, the plan has the pods that this node's kube-proxy will use once the EndpointSlices
have dropped the pods of these nodes.  Whatever the plan omits is left to kube-proxy.
"""

from __future__ import annotations

import socket
from array import array
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from contextlib import suppress
from dataclasses import dataclass, field
from ipaddress import ip_network
from typing import Final, NamedTuple, TypeAlias

from crier.election.cluster_state import parse_status_addresses
from crier.kube.model.addresses import Address, Network
from crier.kube.model.endpoints import EndpointNodes
from crier.kube.model.pool import PoolIndex
from crier.kube.model.ready_pods import ReadyPod, ReadyPods
from crier.kube.model.service import Service

MAX_SIZE: Final = 50_000
"""Limit for the sum over all Services of ports times pods, plus source ranges.  The largest are left out."""
_PROTOCOLS: Final = {"TCP": socket.IPPROTO_TCP, "UDP": socket.IPPROTO_UDP, "SCTP": socket.IPPROTO_SCTP}

Backend: TypeAlias = tuple[bytes, int]
"""The address and the port of a pod."""


class Frontend(NamedTuple):
    """A port of a VIP."""

    address: bytes
    protocol: int
    port: int


class Detour(NamedTuple):
    """Says where the new flows of one frontend go."""

    backends: tuple[Backend, ...]
    avoided: frozenset[bytes]
    """The addresses of the pods that kube-proxy would choose, too."""
    sources: tuple[Network, ...] | None = None
    """The only clients for which the detour holds; None for all."""


@dataclass(slots=True)
class Plan:
    """The detours of all Services."""

    detours: dict[Frontend, Detour] = field(default_factory=dict)
    services: set[str] = field(default_factory=set)
    """The Services that have a detour, as `namespace/name`."""
    nodes: set[str] = field(default_factory=set)
    """The nodes whose pods are avoided."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Inputs:
    """All that a plan depends on."""

    node: str
    zone: str
    """This node, and its zone."""
    gone: Mapping[str, bool]
    """The nodes that are gone, each with True if it is silent."""
    services: Mapping[str, Service]
    slices: Collection[EndpointNodes]
    pools: PoolIndex
    lb_class: str = ""


def make_plan(inputs: Inputs) -> Plan:
    planner, room = _Planner(inputs), MAX_SIZE
    for size, key, slices in sorted(_find_affected(inputs), key=lambda each: each[:2]):
        room -= size
        if room < 0:
            break
        planner.add(inputs.services[key], [ReadyPods.unpack(each.ready_pods) for each in slices])
    return planner.plan


def _find_affected(inputs: Inputs) -> Iterator[tuple[int, str, list[EndpointNodes]]]:
    """Yield the Services with a ready pod on a node that is gone: size, key and slices."""
    by_service: dict[str, list[EndpointNodes]] = {}
    for each in inputs.slices:
        if each.service_key in inputs.services:
            by_service.setdefault(each.service_key, []).append(each)
    gone = set(map(hash, inputs.gone))
    for key, slices in by_service.items():
        service = inputs.services[key]
        nodes = array("q", b"".join(each.ready for each in slices))
        if not gone.isdisjoint(nodes) and service.is_served_by(inputs.lb_class) and _uses_any_pod(service):
            yield len(service.ports) * len(nodes) + len(service.source_ranges), key, slices


def _uses_any_pod(service: Service) -> bool:
    """Return whether kube-proxy chooses at random among the Service's pods, wherever they are."""
    return not (service.has_local_policy or service.session_affinity == "ClientIP" or service.has_other_proxy)


class _Planner:
    """Builds a plan, one Service at a time.  It knows nodes and zones by their hashes, as pods do."""

    def __init__(self, inputs: Inputs) -> None:
        self.plan = Plan()
        self._pools, self._node, self._zone = inputs.pools, hash(inputs.node), hash(inputs.zone)
        self._gone = {hash(name): name for name in inputs.gone}
        self._silent = {hash(name) for name, is_silent in inputs.gone.items() if is_silent}

    def add(self, service: Service, slices: Sequence[ReadyPods]) -> None:
        for vip in filter(self._pools.pool_containing, parse_status_addresses(service) or ()):
            sources = _list_sources(service, vip)
            if sources == ():
                continue
            for port, port_hash in zip(service.ports, array("q", service.port_hashes), strict=True):
                ready = _list_ready(slices, port_hash, vip)
                if port.protocol in _PROTOCOLS and (detour := self._find_detour(ready, sources)):
                    self.plan.detours[Frontend(vip.packed, _PROTOCOLS[port.protocol], port.port)] = detour
                    self.plan.services.add(service.key)

    def _find_detour(
        self, ready: Mapping[Backend, ReadyPod], sources: tuple[Network, ...] | None
    ) -> Detour | None:
        avoided_nodes: AbstractSet[int] = self._gone.keys()
        # The pods of a node that replies may work.  A false alarm must not overload the few others.
        if 2 * sum(pod.node in avoided_nodes for pod in ready.values()) > len(ready):
            avoided_nodes = self._silent
        avoided = [each for each in self._select_near(ready) if ready[each].node in avoided_nodes]
        remaining = {backend: pod for backend, pod in ready.items() if pod.node not in avoided_nodes}
        if not avoided or not remaining:
            return None
        self.plan.nodes.update(self._gone[ready[each].node] for each in avoided)
        backends = tuple(sorted(self._select_near(remaining)))
        return Detour(backends, frozenset(address for address, _ in avoided), sources)

    def _select_near(self, pods: Mapping[Backend, ReadyPod]) -> Iterable[Backend]:
        """Apply the topology hints as kube-proxy does: only if all pods have some, and one is for here."""
        for here, hints in (
            (self._node, {backend: pod.for_nodes for backend, pod in pods.items()}),
            (self._zone, {backend: pod.for_zones for backend, pod in pods.items()}),
        ):
            if all(hints.values()) and (near := [each for each, names in hints.items() if here in names]):
                return near
        return pods


def _list_ready(slices: Iterable[ReadyPods], port_hash: int, vip: Address) -> dict[Backend, ReadyPod]:
    """Return the ready pods for one port of a VIP.  A named targetPort can differ from slice to slice."""
    family, ready = socket.AF_INET if vip.version == 4 else socket.AF_INET6, {}
    for each in slices:
        for pod in each.pods if port_hash in each.ports else ():
            with suppress(OSError, ValueError):  # the other IP family, or a host name
                ready[socket.inet_pton(family, pod.address), each.ports[port_hash]] = pod
    return ready


def _list_sources(service: Service, vip: Address) -> tuple[Network, ...] | None:
    """Return the networks that loadBalancerSourceRanges surely admits to a VIP; None if it admits all."""
    if not service.has_source_ranges:
        return None
    networks = []
    for text in service.source_ranges:
        with suppress(ValueError):
            networks.append(ip_network(text, strict=False))
    return tuple(each for each in networks if each.version == vip.version)
