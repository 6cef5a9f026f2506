"""Plans where flows go while nodes are gone.  Does no I/O.

For each port of a VIP or a ClusterIP, the plan has the pods that this node's kube-proxy will use once the
EndpointSlices have dropped the pods of these nodes.  Whatever the plan omits is left to kube-proxy.
"""

from __future__ import annotations

import socket
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from enum import Enum
from ipaddress import ip_address, ip_network
from math import inf
from typing import NamedTuple

from msgspec import Struct, field

from crier.election.cluster_state import parse_status_addresses
from crier.election.sessions import Sessions, find_sessions
from crier.kube.model.addresses import Address, Network
from crier.kube.model.endpoints import EndpointNodes
from crier.kube.model.service import Service
from crier.net.packets import ip_to_bytes
from crier.policy.authorities import Authority, Target, find_authority
from speaker.features.dead_nodes import redirects
from speaker.features.dead_nodes.port_pods import Backend, GonePod, Inputs, PortKey, PortPods, sort_pods


class Kind(Enum):
    """What a frontend's address is.  That decides who takes its detour, and who is masqueraded."""

    VIP = "vip"
    LOCAL_VIP = "local-vip"
    """With `externalTrafficPolicy: Local`, which kube-proxy ignores for pods and for its own node."""
    CLUSTER_IP = "cluster-ip"
    POD = "pod"
    """A dead pod, to which a proxy connects.  With a substitute, such a detour is a *redirect*."""


class Frontend(NamedTuple):
    """A port to which clients connect."""

    address: bytes
    protocol: int
    port: int


class Detour(NamedTuple):
    """Says where the flows of one frontend go."""

    kind: Kind
    backends: tuple[Backend, ...]
    """If there is none, the detour only ends open flows."""
    avoided: frozenset[bytes]
    """The addresses of the pods that would get new flows, too, without the detour."""
    dead: frozenset[bytes]
    """The addresses of the pods whose open flows end."""
    sources: tuple[Network, ...] | None = None
    """The only clients for which the detour holds; None for all."""

    def holds_for(self, source: bytes) -> bool:
        return self.sources is None or any(ip_address(source) in each for each in self.sources)


class Plan(Struct):
    """The detours of all Services."""

    detours: dict[Frontend, Detour] = field(default_factory=dict)
    owners: dict[Frontend, str] = field(default_factory=dict)
    """The Service of each detour."""
    watched: dict[bytes, str] = field(default_factory=dict)
    """The addresses from which a packet is a sign of life, each with its gone node."""
    services: set[str] = field(default_factory=set)
    """The Services whose detour avoids a ready pod, as `namespace/name`."""
    vip_services: set[str] = field(default_factory=set)
    """Those of them for which that is the detour of a VIP."""
    nodes: set[str] = field(default_factory=set)
    """The nodes of these pods."""
    ports: Mapping[PortKey, PortPods] = field(default_factory=dict)
    """For `Inputs.earlier` of the next plan."""
    lingers_since: float = inf
    """The earliest `GonePod.lingers_since` in `ports`."""
    substitutes: dict[Backend, Backend] = field(default_factory=dict)
    """The pods that have a redirect, and those whose redirected connections may finish."""

    @property
    def follows_slices(self) -> bool:
        """True if the change of any Service or EndpointSlice can change the next plan."""
        return bool(self.ports or self.substitutes)

    def list_nodes_with_pods(self) -> set[str]:
        return {pod.node for _, pod in _list_gone(self.ports.values())}

    def list_redirected(self) -> set[Frontend]:
        """Return the frontends that may have redirected connections."""
        return set(map(_make_frontend, self.substitutes))

    def list_finishing(self) -> set[Frontend]:
        """Return those of them that get no new ones."""
        return self.list_redirected() - self.detours.keys()


def _make_frontend(pod: Backend) -> Frontend:
    return Frontend(pod[0], socket.IPPROTO_TCP, pod[1])


def make_plan(inputs: Inputs) -> Plan:
    slices: dict[str, list[EndpointNodes]] = {}
    for each in inputs.slices:
        slices.setdefault(each.service_key, []).append(each)
    proxies = redirects.list_own_proxies(inputs, slices) if inputs.in_cluster else []
    plan = Plan(ports=sort_pods(inputs, slices, has_proxies=bool(proxies)))
    for key, pods in plan.ports.items():
        # A connection ends only if a new one could succeed, so a port without another pod gets no detour.
        if (pods.avoided or pods.dead) and pods.chosen:
            _add_detours(plan, inputs, key, pods)
    if proxies:
        _add_redirects(plan, inputs, proxies)
    if inputs.substitutes:
        dead = _list_dead(plan.ports.values())
        plan.substitutes |= redirects.select_finishing(inputs, plan.substitutes.keys(), dead)
    if plan.detours or _awaits_decision(plan, inputs, has_proxies=bool(proxies)):
        plan.watched = _list_watched(inputs, plan.ports.values())
    plan.lingers_since = min((pod.lingers_since for _, pod in _list_gone(plan.ports.values())), default=inf)
    return plan


def _awaits_decision(plan: Plan, inputs: Inputs, *, has_proxies: bool) -> bool:
    """Return whether signs of life matter for a later redirect, or for a Service's next pod."""
    may_be_reused = any(pod.is_lost and not pod.is_dropped for _, pod in _list_gone(plan.ports.values()))
    if not may_be_reused and not any(phase.awaits_decision for phase in inputs.phases.values()):
        return False
    return has_proxies or any(
        any(_list_addresses(inputs, inputs.services[key.service])) for key in plan.ports
    )


def _list_gone(ports: Iterable[PortPods]) -> Iterator[tuple[bytes, GonePod]]:
    return ((address, pod) for pods in ports for (address, _), pod in pods.gone.items())


def _list_watched(inputs: Inputs, ports: Iterable[PortPods]) -> dict[bytes, str]:
    watched = {
        address: pod.node for address, pod in _list_gone(ports) if pod.node in inputs.phases or pod.is_lost
    }
    for node in set(watched.values()):
        watched |= dict.fromkeys(inputs.addresses.get(node, ()), node)
    return watched


def _add_detours(plan: Plan, inputs: Inputs, key: PortKey, pods: PortPods) -> None:
    avoided = frozenset(address for address, _ in pods.avoided)
    nodes = {pod.node for pod in map(pods.gone.__getitem__, pods.avoided) if not pod.is_dropped}
    for kind, address, sources in _list_addresses(inputs, inputs.services[key.service]):
        if len(address) != key.address_size:
            continue
        frontend = Frontend(address, pods.protocol, pods.port)
        ending = _list_ending(inputs, Target.CLUSTER_IP if kind is Kind.CLUSTER_IP else Target.VIP, [pods])
        plan.detours[frontend] = Detour(kind, pods.chosen, avoided, ending, sources)
        plan.owners[frontend] = key.service
        if nodes:
            plan.nodes |= nodes
            plan.services.add(key.service)
            if kind is not Kind.CLUSTER_IP:
                plan.vip_services.add(key.service)


def _add_redirects(plan: Plan, inputs: Inputs, proxies: Sequence[bytes]) -> None:
    sources = {size: tuple(ip_network(each) for each in proxies if len(each) == size) for size in (4, 16)}
    owners = {pod: key.service for key, pods in plan.ports.items() for pod in pods.gone}
    for pod, substitute, users in redirects.find_redirects(inputs, plan.ports):
        frontend = _make_frontend(pod)
        if not (own := sources[len(frontend.address)]) or frontend in plan.detours:
            continue
        address, plan.owners[frontend] = frozenset({frontend.address}), owners.get(pod, "")
        if substitute is not None:
            ending = _list_ending(inputs, Target.BACKEND, users)
            plan.detours[frontend] = Detour(Kind.POD, (substitute,), address, ending, own)
            plan.substitutes[pod] = substitute
        elif address <= _list_ending(
            inputs, Target.UNIQUE_BACKEND, (each for each in users if each.remaining)
        ):
            plan.detours[frontend] = Detour(Kind.POD, (), frozenset(), address, own)


def _list_ending(inputs: Inputs, target: Target, ports: Iterable[PortPods]) -> frozenset[bytes]:
    """Return the addresses of the pods whose open flows end, if their clients have connected to this."""
    if find_authority(target, early_resets=inputs.early_resets) is Authority.CRIER:
        return _list_dead(ports)
    return frozenset(address for pods in ports for address in pods.confirmed)


def _list_dead(ports: Iterable[PortPods]) -> frozenset[bytes]:
    return frozenset(address for pods in ports for address in pods.dead)


def _list_addresses(
    inputs: Inputs, service: Service
) -> Iterator[tuple[Kind, bytes, tuple[Network, ...] | None]]:
    """Yield the addresses at which kube-proxy chooses at random among all pods, with their `sources`."""
    if Sessions.AFFINITY in find_sessions(service) or service.has_other_proxy:
        return
    if inputs.in_cluster and service.internal_traffic_policy != "Local":
        for text in service.cluster_ips:
            with suppress(ValueError):  # a headless Service
                yield Kind.CLUSTER_IP, ip_to_bytes(text), None
    # With IPVS, the policy `Local` also holds for the cluster's own clients.
    if not service.is_served_by(inputs.lb_class) or (service.has_local_policy and inputs.is_ipvs):
        return
    for vip in filter(inputs.pools.pool_containing, parse_status_addresses(service) or ()):
        if str(vip) not in service.proxied_ips and (sources := _list_sources(service, vip)) != ():
            yield Kind.LOCAL_VIP if service.has_local_policy else Kind.VIP, vip.packed, sources


def _list_sources(service: Service, vip: Address) -> tuple[Network, ...] | None:
    """Return the networks that loadBalancerSourceRanges surely admits to a VIP; None if it admits all."""
    if not service.has_source_ranges:
        return None
    networks = []
    for text in service.source_ranges:
        with suppress(ValueError):
            networks.append(ip_network(text, strict=False))
    return tuple(each for each in networks if each.version == vip.version)
