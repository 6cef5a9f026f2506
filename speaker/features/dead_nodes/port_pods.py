"""Sorts the pods of each port of a Service into those that get new flows, and those of gone nodes.  No I/O.

The result is also the planner's memory.  The next plan learns from it which pods a node had before it was
dead, and which of them their EndpointSlices have dropped.

A dropped pod *lingers* for a while, and is then forgotten.  That time begins only when its flows have been
ended or its node replies.  So the clients of a database's dead primary get their reset when a replica is
promoted, however late, and also if the primary's node has rebooted meanwhile.
"""

from __future__ import annotations

import socket
from array import array
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from contextlib import suppress
from math import inf
from typing import Final, NamedTuple, TypeAlias

from msgspec import Struct, field

from crier.kube.model.endpoints import EndpointNodes
from crier.kube.model.pool import PoolIndex
from crier.kube.model.ready_pods import ReadyPod, ReadyPods
from crier.kube.model.service import Service
from crier.net.packets import ip_to_bytes
from speaker.features.dead_nodes.timeline import Fate, Phase

MAX_SIZE: Final = 50_000
"""Limit for the sum over all Services of ports times pods, plus source ranges.  The largest are left out."""
BOOT_TIME: Final = 50.0
"""Seconds from a boot within which the kubelet has dropped the former pods, and the speaker runs.  A pod that
still waits for one of these begins to linger then."""
_PROTOCOLS: Final = {"TCP": socket.IPPROTO_TCP, "UDP": socket.IPPROTO_UDP, "SCTP": socket.IPPROTO_SCTP}

Backend: TypeAlias = tuple[bytes, int]
"""The address and the port of a pod."""


class PortKey(NamedTuple):
    """Names a port of a Service in one IP family."""

    service: str
    port_hash: int
    address_size: int


class GonePod(NamedTuple):
    """A pod of a gone node."""

    node: str
    fate: Fate
    has_identity: bool
    """True if a headless Service has listed it."""
    is_dropped: bool = False
    """True if it has stopped being ready in its EndpointSlice."""
    lingers_since: float = inf

    @property
    def is_lost(self) -> bool:
        return self.fate in (Fate.LOST, Fate.REUSED)


class PortPods(NamedTuple):
    """The pods of a port that has, or lately had, a ready pod on a gone node."""

    protocol: int
    port: int
    """The Service's port."""
    gone: Mapping[Backend, GonePod]
    remaining: tuple[Backend, ...]
    """The ready pods that are not avoided."""
    chosen: tuple[Backend, ...]
    """Those of them that this node's kube-proxy would use, by their topology hints."""
    avoided: tuple[Backend, ...]
    """The avoided pods that kube-proxy uses now, or may still have in its rules."""
    dead: frozenset[bytes]
    """The addresses of the pods that are given up."""
    confirmed: frozenset[bytes]
    """Those of them that Kubernetes has dropped, or whose node has rebooted."""


class Inputs(Struct, frozen=True, kw_only=True):
    """All that a plan depends on."""

    node: str
    zone: str
    addresses: Mapping[str, Collection[bytes]]
    """This node, its zone, and the own addresses of this node and the gone ones."""
    phases: Mapping[str, Phase]
    living: AbstractSet[bytes]
    """The addresses on gone nodes that have sent a packet."""
    services: Mapping[str, Service]
    slices: Collection[EndpointNodes]
    pools: PoolIndex
    earlier: Mapping[PortKey, PortPods]
    """The result of the last plan."""
    substitutes: Mapping[Backend, Backend]
    """The pods that the last plan redirected, or whose redirected connections it let finish."""
    finished: AbstractSet[Backend]
    """Those of the latter that have no such connection any more."""
    now: float
    forgetting_time: float
    """The pods that have lingered since before this time no longer count."""
    neighbors: Mapping[bytes, bytes] = field(default_factory=dict)
    """The MAC address of each of this node's neighbors, such as its pods.  Only redirects need them."""
    is_listening: bool = True
    """False if no silence is being measured, as without kube-proxy.  Then no decision will come."""
    is_current: bool = True
    """False while the watches are broken, so that the slices may be outdated."""
    lb_class: str = ""
    in_cluster: bool = True
    """`--avoid-dead-nodes-in-cluster`."""
    early_resets: bool = False
    """`--early-resets-in-cluster`."""
    is_ipvs: bool = False
    """True if that is kube-proxy's mode."""


def sort_pods(
    inputs: Inputs, slices: Mapping[str, Sequence[EndpointNodes]], *, has_proxies: bool
) -> dict[PortKey, PortPods]:
    """Return the pods of all ports that a gone node affects.  `slices`: those of each Service.

    Headless Services matter only on a node with proxies.
    """
    sorter, room = _Sorter(inputs, _list_identities(inputs, slices)), MAX_SIZE
    ports: dict[PortKey, PortPods] = {}
    for _, size, key in sorted(_find_affected(inputs, slices, has_proxies=has_proxies)):
        if size <= room:
            room -= size
            pods = [ReadyPods.unpack(each.ready_pods) for each in slices.get(key, ())]
            ports.update(sorter.sort(inputs.services[key], pods))
    return ports


def _list_identities(inputs: Inputs, slices: Mapping[str, Sequence[EndpointNodes]]) -> set[bytes]:
    """Return the addresses that headless Services list, with any port or none, in slices of gone nodes."""
    gone = set(map(hash, inputs.phases))
    return {
        address
        for key, service in inputs.services.items()
        if _is_headless(service)
        for each in slices.get(key, ())
        if not gone.isdisjoint(array("q", each.ready))
        for address, _ in pair_with_addresses(ReadyPods.unpack(each.ready_pods).pods)
    }


def _is_headless(service: Service) -> bool:
    return "None" in service.cluster_ips


def _find_affected(
    inputs: Inputs, slices: Mapping[str, Sequence[EndpointNodes]], *, has_proxies: bool
) -> Iterator[tuple[bool, int, str]]:
    """Yield for each Service that may need a detour: whether it lacks a VIP, its size, and its key."""
    gone, remembered = set(map(hash, inputs.phases)), {key.service for key in inputs.earlier}
    for key, service in inputs.services.items():
        nodes = array("q", b"".join(each.ready for each in slices.get(key, ())))
        if key in remembered or not gone.isdisjoint(nodes):
            is_served = service.is_served_by(inputs.lb_class)
            if is_served or has_proxies or (inputs.in_cluster and not _is_headless(service)):
                yield not is_served, len(service.ports) * len(nodes) + len(service.source_ranges), key


class _Sorter:
    """Sorts the pods of one Service at a time.  It knows nodes and zones by their hashes, as pods do."""

    def __init__(self, inputs: Inputs, identities: AbstractSet[bytes]) -> None:
        self._inputs, self._node, self._zone = inputs, hash(inputs.node), hash(inputs.zone)
        self._identities = identities
        self._gone_nodes = {hash(name): name for name in inputs.phases}

    def sort(self, service: Service, slices: Sequence[ReadyPods]) -> Iterator[tuple[PortKey, PortPods]]:
        for port, port_hash in zip(service.ports, array("q", service.port_hashes), strict=True):
            for address_size, ready in _list_ready(slices, port_hash).items():
                key = PortKey(service.key, port_hash, address_size)
                if port.protocol in _PROTOCOLS and (gone := self._list_gone(key, ready)):
                    yield key, self._choose(_PROTOCOLS[port.protocol], port.port, ready, gone)

    def _find_phase(self, pod: GonePod) -> Phase:
        return self._inputs.phases.get(pod.node, Phase.RETURNED)

    def _recall(self, key: PortKey) -> dict[Backend, GonePod]:
        """Return the pods of the last plan that are not to be forgotten yet."""
        inputs, pods = self._inputs, {}
        for backend, pod in inputs.earlier[key].gone.items() if key in inputs.earlier else ():
            if pod.is_lost and not pod.is_dropped and not inputs.is_current:  # it may be dropped by now
                pods[backend] = pod._replace(lingers_since=inputs.now + BOOT_TIME)
            elif pod.lingers_since >= inputs.forgetting_time:
                pods[backend] = pod
        return pods

    def _list_gone(self, key: PortKey, ready: Mapping[Backend, ReadyPod]) -> dict[Backend, GonePod]:
        earlier = self._recall(key)
        gone = {}
        for backend, listed in ready.items():
            if pod := self._describe_ready(backend, listed, earlier.get(backend)):
                gone[backend] = pod
        has_other_pod = len(self._select_avoided(gone)) < len(ready)
        for backend, pod in earlier.items():
            if backend not in ready:
                gone[backend] = self._describe_dropped(self._mark(backend, pod), has_other_pod=has_other_pod)
        return gone

    def _describe_ready(self, backend: Backend, listed: ReadyPod, pod: GonePod | None) -> GonePod | None:
        """Return what to remember of a ready pod, if anything.  `pod`: what the last plan has remembered."""
        if pod is None or pod.is_dropped or hash(pod.node) != listed.node:
            if (node := self._gone_nodes.get(listed.node)) is None:
                return None
            pod = GonePod(node, Fate.NEW, has_identity=False)
        pod = self._mark(backend, pod)._replace(
            has_identity=pod.has_identity or backend[0] in self._identities
        )
        may_be_lost = pod.fate is Fate.FORMER and pod.node in self._inputs.phases
        return pod if pod.is_lost or may_be_lost or self._find_phase(pod).steps.avoids else None

    def _mark(self, backend: Backend, pod: GonePod) -> GonePod:
        """Let a pod's fate follow its node's phase."""
        match pod.fate, self._find_phase(pod).steps.marks:
            case Fate.NEW, Fate.FORMER:
                pod = pod._replace(fate=Fate.FORMER)
            case Fate.FORMER, Fate.LOST:
                pod = pod._replace(fate=Fate.LOST, lingers_since=self._inputs.now + BOOT_TIME)
        is_reused = pod.fate is Fate.LOST and backend[0] in self._inputs.living
        return pod._replace(fate=Fate.REUSED) if is_reused else pod

    def _describe_dropped(self, pod: GonePod, *, has_other_pod: bool) -> GonePod:
        phase, now = self._find_phase(pod), self._inputs.now
        awaits_decision = phase is Phase.SILENT and self._inputs.is_listening and not pod.is_lost
        if awaits_decision or (self._is_given_up(pod) and not has_other_pod):
            return pod._replace(is_dropped=True, lingers_since=inf)
        lingers_since = now + BOOT_TIME if phase is Phase.BOOTING else now
        return pod._replace(is_dropped=True, lingers_since=min(pod.lingers_since, lingers_since))

    def _select_avoided(self, gone: Mapping[Backend, GonePod]) -> set[Backend]:
        """Return the ready pods that are to get no new flows."""
        ready = ((backend, pod) for backend, pod in gone.items() if not pod.is_dropped)
        return {backend for backend, pod in ready if pod.is_lost or self._find_phase(pod).steps.avoids}

    def _choose(
        self, protocol: int, port: int, ready: Mapping[Backend, ReadyPod], gone: Mapping[Backend, GonePod]
    ) -> PortPods:
        unwanted = self._select_avoided(gone)
        # The pods of a node that replies may work.  A false alarm must not overload the few others.
        if 2 * len(unwanted) > len(ready):
            unwanted = {each for each in unwanted if self._find_phase(gone[each]).steps.avoids_majority}
        remaining = {backend: pod for backend, pod in ready.items() if backend not in unwanted}
        avoided = unwanted.intersection(self._select_near(ready)) | (gone.keys() - ready.keys())
        chosen = tuple(sorted(self._select_near(remaining)))
        dead = {address: pod for (address, _), pod in gone.items() if self._is_dead(address, pod)}
        confirmed = frozenset(address for address, pod in dead.items() if pod.is_dropped or pod.is_lost)
        return PortPods(
            protocol,
            port,
            gone,
            tuple(sorted(remaining)),
            chosen,
            tuple(sorted(avoided)),
            frozenset(dead),
            confirmed,
        )

    def _is_dead(self, address: bytes, pod: GonePod) -> bool:
        return self._is_given_up(pod) and address not in self._inputs.living

    def _is_given_up(self, pod: GonePod) -> bool:
        return pod.fate is Fate.LOST or (pod.fate is not Fate.NEW and self._find_phase(pod).steps.gives_up)

    def _select_near(self, pods: Mapping[Backend, ReadyPod]) -> Iterable[Backend]:
        """Apply the topology hints as kube-proxy does: only if all pods have some, and one is for here."""
        if all(pod.for_nodes for pod in pods.values()) and (
            near := [backend for backend, pod in pods.items() if self._node in pod.for_nodes]
        ):
            return near
        if all(pod.for_zones for pod in pods.values()):
            return [backend for backend, pod in pods.items() if self._zone in pod.for_zones] or pods
        return pods


def pair_with_addresses(pods: Iterable[ReadyPod]) -> Iterator[tuple[bytes, ReadyPod]]:
    """Yield the pods with their addresses, except those that have a host name instead."""
    for pod in pods:
        with suppress(ValueError):
            yield ip_to_bytes(pod.address), pod


def _list_ready(slices: Iterable[ReadyPods], port_hash: int) -> dict[int, dict[Backend, ReadyPod]]:
    """Return a port's ready pods, by the size of their address.  Each slice can have another targetPort."""
    ready: dict[int, dict[Backend, ReadyPod]] = {4: {}, 16: {}}
    for each in slices:
        for address, pod in pair_with_addresses(each.pods if port_hash in each.ports else ()):
            ready[len(address)][address, each.ports[port_hash]] = pod
    return ready
