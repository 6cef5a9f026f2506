"""Models the parts of Kubernetes that the speakers see: Nodes, pods, EndpointSlices and the placement."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from functools import cache
from ipaddress import IPv4Address
from math import inf
from typing import Final, NamedTuple

from crier.kube.model.annotations import GOSSIP_FAILOVER_ANNOTATION
from crier.kube.model.bgppeer import BgpPeerObject
from crier.kube.model.endpoints import EndpointNodes
from crier.kube.model.node import Node
from crier.kube.model.pool import PoolIndex, PoolObject, read_pools
from crier.kube.model.service import Service
from speaker.ipc.messages import Vip
from tests.speaker.cluster_simulation.site import Site
from tests.speaker.features.dead_nodes import builders

GRACE_TIME: Final = 45.0
"""Seconds without a heartbeat after which a Node is no longer ready."""
STATUS_DELAY: Final = 2.0
"""Seconds from the start of a kubelet until it reports that the pods from before the boot are gone."""
PORT: Final = 80
_POOL: Final = {"metadata": {"name": "lan", "namespace": "x"}, "spec": {"addresses": ["192.0.2.0/24"]}}
POOLS: Final = PoolIndex(read_pools([PoolObject.decode(json.dumps(_POOL).encode())])[0])
_BGP_PEER: Final = {
    "metadata": {"name": "tor", "namespace": "x", "annotations": {GOSSIP_FAILOVER_ANNOTATION: "true"}},
    "spec": {"myASN": 1, "peerASN": 2, "peerAddress": "192.0.2.254"},
}
BGP_PEER: Final = BgpPeerObject.decode(json.dumps(_BGP_PEER).encode())


@cache
def find_vip(service: int) -> IPv4Address:
    return IPv4Address("192.0.2.1") + service


@cache
def find_cluster_ip(service: int) -> IPv4Address:
    return IPv4Address("10.96.0.1") + service


@cache
def find_node_address(name: str) -> IPv4Address:
    return IPv4Address("172.16.0.1") + int(name[1:])


@dataclass(slots=True, eq=False)
class Pod:
    service: int
    node: str
    address: IPv4Address
    ready_at: float
    exists: bool = True
    is_reported_ready: bool = False
    dropped_at: float = inf
    """When its kubelet notices that it no longer exists."""


class View(NamedTuple):
    """What the watches of a speaker show.  It stays as it is while the speaker lacks the API server."""

    nodes: Mapping[str, Node]
    services: Mapping[str, Service]
    slices: tuple[EndpointNodes, ...]
    pods: tuple[Pod, ...]
    """The ready pods."""
    vips: tuple[Vip, ...]
    leaving: frozenset[str]
    """The nodes that are cordoned or not ready."""


class Kubernetes:
    """Has the objects of the API server."""

    def __init__(self, site: Site, orders: Iterable[tuple[str, ...]]) -> None:
        """`orders`: the candidates of each Service's VIP."""
        self._site, self._orders = site, list(orders)
        self._heartbeats = dict.fromkeys(site.names, 0.0)
        self.ready_since = dict.fromkeys(site.names, 0.0)
        """Lacks the Nodes that are not ready."""
        self.has_given_up_node = False
        self._reports: dict[int, str | None] = {}
        self.cordons: list[str] = []
        self.pods: list[Pod] = []
        self.pods_by_address: dict[bytes, Pod] = {}
        for service, nodes in enumerate(site.services):
            for node in nodes:
                self._create_pod(service, f"n{node}", 0.0).is_reported_ready = True
        self._services = {each.key: each for each in map(_make_service, range(len(site.services)))}
        self._state: object = None
        self._publish()

    def _create_pod(self, service: int, node: str, ready_at: float) -> Pod:
        pod = Pod(service, node, IPv4Address("10.244.0.1") + len(self.pods_by_address), ready_at)
        self.pods.append(pod)
        self.pods_by_address[pod.address.packed] = pod
        return pod

    def lose_pods(self, node: str) -> None:
        for pod in self.pods:
            pod.exists &= pod.node != node

    def start_kubelet(self, node: str, now: float) -> None:
        """Replace the pods from before a boot.  The new ones have new addresses."""
        for pod in [each for each in self.pods if each.node == node and each.dropped_at == inf]:
            pod.dropped_at = now + STATUS_DELAY
            self._create_pod(pod.service, node, now + self._site.pod_start)

    def evict(self, node: str, target: str, now: float) -> list[Pod]:
        """Replace the running pods of a node by pods on `target`.  Return the former."""
        evicted = [pod for pod in self.pods if pod.node == node and pod.exists]
        for pod in evicted:
            pod.exists, pod.dropped_at = False, now
            self._create_pod(pod.service, target, now + self._site.pod_start)
        return evicted

    def place(self, service: int, owner: str | None) -> None:
        """Do the controller's part: let the placement follow the node that has taken a VIP for good.

        A report needs some time to arrive, so it counts only if the next call repeats it.
        """
        before, self._reports[service] = self._reports.get(service), owner
        if owner is not None and owner == before and owner not in self.cordons:
            self._orders[service] = (owner, *(name for name in self._orders[service] if name != owner))

    def skip_outage(self, now: float) -> None:
        """Give all Nodes a new grace time, as the node controller does when it starts."""
        self._heartbeats = dict.fromkeys(self._heartbeats, now)

    def update(self, reporting: AbstractSet[str], now: float) -> None:
        """Bring `view` up to date.  `reporting`: the nodes whose kubelet reaches the API server."""
        for name, heartbeat in self._heartbeats.items():
            if name in reporting:
                self._heartbeats[name] = now
                self.ready_since.setdefault(name, now)
            elif now >= heartbeat + GRACE_TIME:
                self.ready_since.pop(name, None)
                self.has_given_up_node = True
        self.pods = [pod for pod in self.pods if now < pod.dropped_at or pod.node not in reporting]
        for pod in self.pods:
            pod.is_reported_ready |= pod.exists and now >= pod.ready_at and pod.node in reporting
            pod.is_reported_ready &= pod.node in self.ready_since
        self._publish()

    @property
    def is_at_rest(self) -> bool:
        are_pods_ready = all(pod.exists and pod.is_reported_ready for pod in self.pods)
        return are_pods_ready and not self.view.leaving

    def _publish(self) -> None:
        ready, cordoned = frozenset(self.ready_since), frozenset(self.cordons)
        pods = tuple(pod for pod in self.pods if pod.is_reported_ready)
        if (state := (ready, cordoned, pods, tuple(self._orders))) == self._state:
            return
        self._state, names = state, self._site.names
        leaving = cordoned | (frozenset(names) - ready)
        by_service = [[pod for pod in pods if pod.service == each] for each in range(len(self._orders))]
        self.view = View(
            nodes={name: _make_node(name, is_ready=name in ready) for name in names},
            services=self._services,
            slices=tuple(_make_slice(service, own) for service, own in enumerate(by_service)),
            pods=pods,
            vips=tuple(self._make_vip(service, own, leaving) for service, own in enumerate(by_service)),
            leaving=leaving,
        )

    def _make_vip(self, service: int, pods: list[Pod], leaving: AbstractSet[str]) -> Vip:
        order, pod_nodes = self._orders[service], {pod.node for pod in pods}
        tiers = [[name for name in order if (name in leaving) == is_last] for is_last in (False, True)]
        return Vip(
            str(find_vip(service)),
            (f"default/s{service}",),
            (*tiers[0], *tiers[1]),
            interfaces=("eth0",),
            tiers=tuple(len(tier) for tier in tiers if tier),
            in_subnet=True,
            only_pod_node=pod_nodes.pop() if len(pod_nodes) == 1 else "",
        )


@cache
def _make_service(service: int) -> Service:
    cluster_ips = [str(find_cluster_ip(service))]
    return builders.service(f"s{service}", (str(find_vip(service)),), clusterIPs=cluster_ips)


def _make_slice(service: int, pods: Iterable[Pod]) -> EndpointNodes:
    return builders.endpoint_slice([builders.pod(str(pod.address), pod.node) for pod in pods], f"s{service}")


@cache
def _make_node(name: str, *, is_ready: bool) -> Node:
    status = {
        "addresses": [{"type": "InternalIP", "address": str(find_node_address(name))}],
        "conditions": [{"type": "Ready", "status": "True" if is_ready else "Unknown"}],
    }
    return Node.decode(json.dumps({"metadata": {"name": name}, "status": status}).encode())
