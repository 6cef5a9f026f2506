"""Finds the nodes that get the flows of each VIP's ports.  Does no I/O."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from functools import cache
from itertools import islice
from typing import Final, NamedTuple

from crier.election.candidate_list import Candidates
from crier.kube.model.endpoints import Endpoint
from speaker.controlplane.l2.plan import L2Plan, PlannedService
from speaker.features.persistence.kernel.keys import PROTOCOLS
from speaker.features.persistence.kernel.shares import Port, Share, Shares, Weights, weigh
from speaker.ipc.messages import GroupedVips

MAX_TEST_PORTS: Final = 8
"""Largest number of ports with which a node is tested."""


class Place(NamedTuple):
    """A Service on one node."""

    service: str
    node: str


def count_endpoints(endpoints: Iterable[Endpoint]) -> dict[str, int]:
    """Return the number of endpoints on each node that can get new connections.

    As in kube-proxy, endpoints that terminate count only if no other is ready.
    """
    known = tuple(endpoints)
    ready = Counter(endpoint.node_name for endpoint in known if endpoint.ready)
    return ready or Counter(endpoint.node_name for endpoint in known if endpoint.serving)


class _Kind(NamedTuple):
    """All that the shares of a VIP depend on, except the state of the nodes.  Most VIPs are of one kind."""

    group: int
    only_on: tuple[str, ...] | None
    not_on: tuple[str, ...]
    """For these three, see `GroupedVip`."""
    endpoints: frozenset[tuple[str, int]]
    """The number of endpoints on each node, if they decide about the shares."""
    is_local: bool


class _Planned(NamedTuple):
    """The part of the plan for one Service that does not depend on the state of the nodes."""

    service: PlannedService
    ports: tuple[tuple[Port, _Kind], ...] = ()


class SharePlanner:
    """Plans the shares once for each kind of VIP, and reads only the Services again that have changed."""

    def __init__(self, node: str) -> None:
        self._node = node
        self._services: Mapping[str, PlannedService] = {}
        self._known: dict[str, _Planned] = {}
        self._possible: dict[_Kind, frozenset[str]] = {}
        """For each kind, the nodes that would serve it if they were able."""
        self._weights: dict[Weights, Weights] = {}
        """Equal weights stay the same object, because comparing others reads all nodes."""
        self.shares: Shares = {}

    def plan(self, plan: L2Plan, able: AbstractSet[str], waiting: AbstractSet[Place]) -> None:
        """Plan the shares again.

        `able`: the nodes that can serve flows that others pass on.  `waiting`: places that get no new
        flows yet.
        """
        if plan.services is not self._services:
            self._services, before = plan.services, self._known
            self._known = {
                key: before[key] if key in before and before[key].service is each else self._read(each)
                for key, each in plan.services.items()
            }
        kinds = {kind for each in self._known.values() for _, kind in each.ports}
        self._possible = {kind: _find_possible(kind, plan.grouped) for kind in kinds}
        earlier, self._weights = self._weights, {}

        @cache
        def share(kind: _Kind, new: frozenset[str], sticky: bool) -> Share:
            weights = _divide(self._possible[kind], able, dict(kind.endpoints), new)
            return Share(self._weights.setdefault(weights, earlier.get(weights, weights)), sticky)

        new: dict[str, frozenset[str]] = defaultdict(frozenset)
        for place in waiting:
            new[place.service] |= {place.node}
        self.shares = {
            port: share(kind, new[key], each.service.service.session_affinity == "ClientIP")
            for key, each in self._known.items()
            for port, kind in each.ports
        }

    def find_weights(self, service: str) -> Weights:
        """Return the nodes that get the connections of a Service, and their weights."""
        planned = self._known.get(service)
        return self.shares[planned.ports[0][0]].weights if planned and planned.ports else Weights()

    def find_test_ports(
        self, versions: AbstractSet[bool], owners: Mapping[str, str | None]
    ) -> dict[str, list[Port]]:
        """Return for each node some ports to test it with.  `versions`: True for IPv6, False for IPv4.

        A switch may let only the owner of a VIP send from it.  So a node is never tested with a VIP of its
        own, and if possible only with those of this node, whose connections it would get.
        """
        groups: dict[frozenset[str], dict[str | None, list[Port]]] = defaultdict(dict)
        for planned in self._known.values():
            for port, kind in () if planned.service.service.has_source_ranges else planned.ports:
                if port.protocol == "TCP" and (":" in port.address) in versions:
                    groups[self._possible[kind]].setdefault(owners.get(port.address), []).append(port)
        ours: dict[str, list[Port]] = {}
        others: dict[str, list[Port]] = {}
        for nodes, by_owner in groups.items():
            for owner in dict.fromkeys((self._node, *islice(by_owner, MAX_TEST_PORTS + 1))):
                found, ports = ours if owner == self._node else others, by_owner.get(owner, ())
                for node in nodes if ports else ():
                    if node != owner and len(known := found.setdefault(node, [])) < MAX_TEST_PORTS:
                        known += ports[: MAX_TEST_PORTS - len(known)]
        return others | ours

    def find_places(self) -> dict[Place, int]:
        """Return the places with endpoints whose kube-proxy can be asked, and the port for this question."""
        return {
            Place(key, node): port
            for key, each in self._known.items()
            if each.service.service.is_local and (port := each.service.service.health_check_node_port)
            for kind in {kind for _, kind in each.ports}
            for node in self._possible[kind]
        }

    def _read(self, planned: PlannedService) -> _Planned:
        service = planned.service
        if service.refuses_balance:
            return _Planned(planned)
        endpoints = [endpoint for each in planned.slices for endpoint in each.endpoints]
        counts = count_endpoints(endpoints)
        if not service.is_local and not service.prefers_same_node:
            # Each node would forward to any pod.  If all are on one node, another one only adds a hop.
            counts = dict.fromkeys(counts, 1) if len(counts) == 1 else {}
        numbers = frozenset(counts.items())
        ports = tuple(
            (Port(vip.address, each.protocol, each.port), kind)
            for vip in planned.vips
            for kind in [_Kind(vip.group, vip.only_on, vip.not_on, numbers, service.is_local)]
            for each in service.ports
            if each.protocol in PROTOCOLS
        )
        return _Planned(planned, ports)


def _find_possible(kind: _Kind, cluster: GroupedVips) -> frozenset[str]:
    tiers = Candidates(cluster.groups[kind.group].tiers, "", "", kind.only_on, kind.not_on).tiers
    nodes = tiers[0] if len(tiers) == 1 else frozenset[str]().union(*tiers)
    return nodes.intersection(dict(kind.endpoints)) if kind.is_local else nodes


def _divide(
    nodes: frozenset[str], able: AbstractSet[str], endpoints: Mapping[str, int], new: AbstractSet[str]
) -> Weights:
    """Return the weights of the nodes that are able.  `new` ones get none, unless there are no others."""
    weights = {node: count for node, count in endpoints.items() if node in nodes and node in able}
    weights = weights or dict.fromkeys(nodes.intersection(able), 1)
    return weigh({node: weight for node, weight in weights.items() if node not in new} or weights)
