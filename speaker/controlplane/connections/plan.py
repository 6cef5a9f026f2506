"""Finds the nodes that get the flows of each VIP's ports.  Pure functions."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from typing import Final, NamedTuple

from crier.kube.model.annotations import BALANCE_ANNOTATION
from crier.kube.model.endpoints import Endpoint
from speaker.connections.sets import PROTOCOLS
from speaker.connections.shares import Port, Share, Shares, Weights, weigh
from speaker.controlplane.l2_plan import L2Plan, PlannedService
from speaker.ipc.messages import GroupedVip, GroupedVips

MAX_TEST_PORTS: Final = 8
"""Largest number of ports with which a node is tested."""


class Place(NamedTuple):
    """A Service on one node."""

    service: str
    node: str


def find_candidates(vip: GroupedVip, cluster: GroupedVips) -> frozenset[str]:
    """Return the nodes that may answer for a VIP."""
    nodes = frozenset[str]().union(*cluster.groups[vip.group].tiers)
    if vip.only_on is not None:
        nodes = nodes.intersection(vip.only_on)
    return nodes.difference(vip.not_on)


def count_endpoints(endpoints: Iterable[Endpoint]) -> dict[str, int]:
    """Return the number of endpoints on each node that can get new connections.

    As in kube-proxy, endpoints that terminate count only if no other is ready.
    """
    known = tuple(endpoints)
    ready = Counter(endpoint.node_name for endpoint in known if endpoint.ready)
    return ready or Counter(endpoint.node_name for endpoint in known if endpoint.serving)


@dataclass(frozen=True)
class _Planned:
    """The shares of one Service, and what they were made from."""

    service: PlannedService
    candidates: tuple[frozenset[str], ...]
    """For each VIP of the Service, the nodes that may answer for it."""
    shares: Shares
    local: frozenset[str]
    """The nodes with an endpoint, if only these serve the Service."""
    tests: tuple[tuple[Port, frozenset[str]], ...]
    """The ports that any host may connect to, each with the nodes that would serve it if they were able."""


class SharePlanner:
    """Plans the shares of all Services, and reads only those again that have changed."""

    def __init__(self, node: str) -> None:
        self._node = node
        self._able: AbstractSet[str] = frozenset()
        self._waiting: AbstractSet[Place] = frozenset()
        self._known: dict[str, _Planned] = {}
        self.shares: Shares = {}

    def plan(self, plan: L2Plan, able: AbstractSet[str], waiting: AbstractSet[Place]) -> None:
        """Plan the shares again.

        `able`: the nodes that can serve flows that others pass on.  `waiting`: places that get no new
        flows yet.
        """
        stale = {place.service for place in waiting ^ self._waiting}
        has_other_nodes = able != self._able
        self._able, self._waiting = able, waiting
        known: dict[str, _Planned] = {}
        for key, service in plan.services.items():
            is_wanted = service.service.annotations.get(BALANCE_ANNOTATION, "").strip().lower() != "false"
            if service.vips and service.objection is None and is_wanted:
                candidates = tuple(find_candidates(vip, plan.grouped) for vip in service.vips)
                before = self._known.get(key)
                if (
                    before is None
                    or has_other_nodes
                    or key in stale
                    or before.service is not service
                    or before.candidates != candidates
                ):
                    before = self._divide(key, service, candidates)
                known[key] = before
        self._known = known
        self.shares = {port: share for each in known.values() for port, share in each.shares.items()}

    def find_weights(self, service: str) -> Weights:
        """Return the nodes that get the connections of a Service, and their weights."""
        planned = self._known.get(service)
        return next(iter(planned.shares.values())).weights if planned and planned.shares else ()

    def find_nodes(self) -> set[str]:
        """Return the nodes that have a share."""
        return {node for weights in {share.weights for share in self.shares.values()} for node, _ in weights}

    def find_test_ports(
        self, versions: AbstractSet[bool], owners: Mapping[str, str | None]
    ) -> dict[str, list[Port]]:
        """Return for each node some ports to test it with.  `versions`: True for IPv6, False for IPv4.

        A switch may let only the owner of a VIP send from it.  So a node is never tested with a VIP of its
        own, and if possible only with those of this node, whose connections it would get.
        """
        groups: dict[tuple[frozenset[str], str | None], list[Port]] = {}
        for planned in self._known.values():
            for port, nodes in planned.tests:
                if (":" in port.address) in versions:
                    groups.setdefault((nodes, owners.get(port.address)), []).append(port)
        ours: dict[str, list[Port]] = {}
        others: dict[str, list[Port]] = {}
        for (nodes, owner), ports in groups.items():
            found = ours if owner == self._node else others
            for node in nodes:
                if node != owner and len(known := found.setdefault(node, [])) < MAX_TEST_PORTS:
                    known += ports[: MAX_TEST_PORTS - len(known)]
        return others | ours

    def find_places(self) -> dict[Place, int]:
        """Return the places with endpoints whose kube-proxy can be asked, and the port for this question."""
        return {
            Place(key, node): each.service.service.health_check_node_port
            for key, each in self._known.items()
            for node in each.local
            if each.service.service.health_check_node_port
        }

    def _divide(self, key: str, planned: PlannedService, candidates: tuple[frozenset[str], ...]) -> _Planned:
        service = planned.service
        endpoints = [endpoint for each in planned.slices for endpoint in each.endpoints]
        weights = count_endpoints(endpoints) if service.is_local or service.prefers_same_node else {}
        is_gone = service.is_local and not any(
            each.node_name == self._node and each.serving for each in endpoints
        )
        shares: dict[Port, Share] = {}
        tests: list[tuple[Port, frozenset[str]]] = []
        serving: frozenset[str] = frozenset()
        for vip, nodes in zip(planned.vips, candidates, strict=True):
            possible = nodes.intersection(weights) if service.is_local else nodes
            serving |= possible
            all_nodes = {node: weights.get(node, 0) for node in possible & self._able}
            if not any(all_nodes.values()):
                all_nodes = dict.fromkeys(all_nodes, 1)
            ready = {
                node: weight for node, weight in all_nodes.items() if Place(key, node) not in self._waiting
            }
            share = Share(weigh(ready) or weigh(all_nodes), service.session_affinity == "ClientIP", is_gone)
            ports = [
                Port(vip.address, each.protocol, each.port)
                for each in service.ports
                if each.protocol in PROTOCOLS
            ]
            shares |= dict.fromkeys(ports, share)
            if not service.has_source_ranges:
                tests += [(port, possible) for port in ports if port.protocol == "TCP"][:MAX_TEST_PORTS]
        return _Planned(
            planned, candidates, shares, serving if service.is_local else frozenset(), tuple(tests)
        )
