"""Plans `--balance`: which nodes get the new flows of each Service port, and with which weights.

With `--balance`, the node that replies to ARP for a VIP, its *owner*, forwards new connections to other
nodes.  For example, a Service with the policy Local has one pod on node-1 and three on node-2.  Its port gets
the weights node-1: 1 and node-2: 3, and a node's part of the flows is its *share*.  A node has none

- if it is not *eligible*: the L2Advertisements or the Service's traffic policy exclude it;
- if it is not *serving*: it has not accepted a test SYN that was forwarded to it;
- while its endpoint is *waiting*: the pod is new, and the node's kube-proxy does not know it yet;
- if it is *hung*, and the Service has a ready pod elsewhere;
- if it is cordoned, and at least half of the ready pods get flows without it.  Its open connections continue.

The input is the `L2Plan`, the speaker's list of Services and VIPs.  Its `grouped.groups` are the sets of
nodes that L2Advertisements select, which many VIPs have in common.  Does no I/O.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from functools import cache
from itertools import islice
from typing import Final, NamedTuple

from crier.documents.port_clients import Port
from crier.election.candidate_list import Candidates
from crier.election.moves import find_nodes_to_avoid, find_ready_nodes
from crier.election.sessions import Sessions, find_sessions
from crier.kube.model.endpoints import count_endpoints
from speaker.controlplane.l2.plan import L2Plan, PlannedService
from speaker.features.persistence.kernel.keys import PROTOCOLS
from speaker.features.persistence.kernel.shares import Share, Shares, Weights, make_weights
from speaker.ipc.messages import GroupedVips

MAX_TEST_PORTS: Final = 8
"""Largest number of ports with which a node is tested."""


class ServiceOnNode(NamedTuple):
    """The endpoints of one Service on one node."""

    service: str
    node: str


class _VipClass(NamedTuple):
    """All that the shares of a VIP depend on, except the state of the nodes.  Most VIPs are in one class."""

    group: int
    """The index of the group of nodes that the VIP's L2Advertisements select."""
    only_on: tuple[str, ...] | None
    """The nodes with endpoints, if the traffic policy is Local; otherwise None."""
    not_on: tuple[str, ...]
    """The nodes from which `crier drain` has removed the Service."""
    endpoints: frozenset[tuple[str, int]]
    """The number of endpoints on each node, if they decide about the shares."""
    ready_nodes: frozenset[str]
    """The nodes in `endpoints` that have a ready pod."""
    is_local: bool


class _ServicePorts(NamedTuple):
    """The part of the plan for one Service that does not depend on the state of the nodes."""

    planned: PlannedService
    ports: tuple[tuple[Port, _VipClass], ...] = ()


class SharePlanner:
    """Plans the shares once for each class of VIPs, and rereads only the Services that have changed."""

    def __init__(self, node: str) -> None:
        self._node = node
        self._plan = L2Plan()
        self._services: dict[str, _ServicePorts] = {}
        """The ports of each Service, by `namespace/name`."""
        self._eligible: dict[_VipClass, frozenset[str]] = {}
        """The eligible nodes of each class."""
        self._weights: dict[Weights, Weights] = {}
        """Interns equal weights, so that they can be compared by identity and not node by node."""
        self.shares: Shares = {}

    def read_plan(self, plan: L2Plan) -> bool:
        """Read the Services that have changed.  Return whether that can change the shares."""
        has_changed = plan.grouped.groups != self._plan.grouped.groups or plan.cordoned != self._plan.cordoned
        for key, before, after in plan.list_changes(self._plan):
            known = self._services.get(key)
            if after is None:
                del self._services[key]
            else:
                self._services[key] = self._read(after)
            is_same_service = before is not None and after is not None and before.service == after.service
            has_changed |= not is_same_service or known is None or known.ports != self._services[key].ports
        self._plan = plan
        return has_changed

    def plan(
        self,
        plan: L2Plan,
        serving: AbstractSet[str],
        waiting: AbstractSet[ServiceOnNode],
        hung: AbstractSet[str] = frozenset(),
    ) -> None:
        """Compute `shares` again.

        `serving`: the nodes that accept forwarded flows.  `waiting`: new endpoints that get no flows yet.
        """
        self.read_plan(plan)
        vip_classes = {vip_class for each in self._services.values() for _, vip_class in each.ports}
        self._eligible = {vip_class: _find_eligible(vip_class, plan.grouped) for vip_class in vip_classes}
        earlier, self._weights = self._weights, {}

        @cache  # most ports have the same arguments
        def share(vip_class: _VipClass, waiting_nodes: frozenset[str], sticky: bool) -> Share:
            nodes = self._eligible[vip_class].intersection(serving)
            pod_nodes = {node for node, _ in vip_class.endpoints}  # empty if any node forwards to any pod
            if not pod_nodes or pod_nodes - hung:
                nodes = nodes - hung or nodes
            # A client with affinity loses its node, and so its pod, when that node loses its share.
            weights = _weigh_nodes(vip_class, nodes, waiting_nodes, frozenset() if sticky else plan.cordoned)
            return Share(self._weights.setdefault(weights, earlier.get(weights, weights)), sticky)

        waiting_nodes: dict[str, frozenset[str]] = defaultdict(frozenset)
        for endpoint in waiting:
            waiting_nodes[endpoint.service] |= {endpoint.node}
        self.shares = {
            port: share(
                vip_class, waiting_nodes[key], Sessions.AFFINITY in find_sessions(each.planned.service)
            )
            for key, each in self._services.items()
            for port, vip_class in each.ports
        }

    def find_weights(self, service: str) -> Weights:
        """Return the nodes that get the connections of a Service, and their weights."""
        planned = self._services.get(service)
        return self.shares[planned.ports[0][0]].weights if planned and planned.ports else Weights()

    def find_test_ports(
        self, versions: AbstractSet[int], owners: Mapping[str, str | None]
    ) -> dict[str, list[Port]]:
        """Return for each node some ports to which a test SYN may go.

        `versions`: the IP versions in which this node has an address.
        `owners`: the owner of each VIP.

        The SYN-ACK comes from the VIP, and a switch may let only the owner of a VIP send from it.  So a test
        with the peer's own VIP would prove nothing, and is never chosen.  If possible, the tests use this
        node's VIPs, whose connections the peer would get.
        """
        on_own_vips: dict[str, list[Port]] = {}
        on_other_vips: dict[str, list[Port]] = {}
        for nodes, ports_by_owner in self._group_testable_ports(versions, owners).items():
            # One owner more than the limit, because a node skips the VIPs that it owns.
            for owner in dict.fromkeys((self._node, *islice(ports_by_owner, MAX_TEST_PORTS + 1))):
                if ports := ports_by_owner.get(owner):
                    ports_by_node = on_own_vips if owner == self._node else on_other_vips
                    _add_test_ports(ports_by_node, (node for node in nodes if node != owner), ports)
        return on_other_vips | on_own_vips

    def _group_testable_ports(
        self, versions: AbstractSet[int], owners: Mapping[str, str | None]
    ) -> dict[frozenset[str], dict[str | None, list[Port]]]:
        """Return the TCP ports that any address may connect to, by eligible nodes and by the VIP's owner."""
        groups: dict[frozenset[str], dict[str | None, list[Port]]] = defaultdict(dict)
        for entry in self._services.values():
            if entry.planned.service.has_source_ranges:
                continue
            for port, vip_class in entry.ports:
                if port.protocol == "TCP" and (6 if ":" in port.address else 4) in versions:
                    groups[self._eligible[vip_class]].setdefault(owners.get(port.address), []).append(port)
        return groups

    def find_health_check_ports(self) -> dict[ServiceOnNode, int]:
        """Return the `healthCheckNodePort` for each node with endpoints of a Service with policy Local."""
        return {
            ServiceOnNode(key, node): port
            for key, each in self._services.items()
            if each.planned.service.has_local_policy and (port := each.planned.service.health_check_node_port)
            for vip_class in {vip_class for _, vip_class in each.ports}
            for node in self._eligible[vip_class]
        }

    def _read(self, planned: PlannedService) -> _ServicePorts:
        """Return a Service's ports, each with its class; none if its annotation turns balancing off."""
        service = planned.service
        if service.refuses_balance:
            return _ServicePorts(planned)
        endpoints = [endpoint for each in planned.slices for endpoint in each.endpoints]
        counts = count_endpoints(endpoints)
        # `prefers_same_node`: trafficDistribution is PreferSameNode, so a node uses its own pods.
        if not service.has_local_policy and not service.prefers_same_node:
            # Each node forwards to any pod, so the nodes get equal weights (no counts).  But a node with all
            # pods gets everything: another would only add a hop.
            counts = dict.fromkeys(counts, 1) if len(counts) == 1 else {}
        numbers = frozenset(counts.items())
        ready = find_ready_nodes(planned.slices).intersection(counts)
        supported = [port for port in service.ports if port.protocol in PROTOCOLS]
        ports: list[tuple[Port, _VipClass]] = []
        for vip in planned.vips:
            vip_class = _VipClass(
                vip.group, vip.only_on, vip.not_on, numbers, ready, service.has_local_policy
            )
            ports += ((Port(vip.address, each.protocol, each.port), vip_class) for each in supported)
        return _ServicePorts(planned, tuple(ports))


def _add_test_ports(ports_by_node: dict[str, list[Port]], nodes: Iterable[str], ports: list[Port]) -> None:
    """Give these ports to each of these nodes, up to `MAX_TEST_PORTS` in all."""
    for node in nodes:
        chosen = ports_by_node.setdefault(node, [])
        chosen += ports[: MAX_TEST_PORTS - len(chosen)]


def _find_eligible(vip_class: _VipClass, cluster: GroupedVips) -> frozenset[str]:
    """Return the nodes that may get flows of a class of VIPs."""
    selected = cluster.groups[vip_class.group].tiers  # sets of nodes by preference, which is ignored here
    tiers = Candidates(selected, "", "", only_on=vip_class.only_on, not_on=vip_class.not_on).tiers
    nodes = tiers[0] if len(tiers) == 1 else frozenset[str]().union(*tiers)
    return nodes.intersection(dict(vip_class.endpoints)) if vip_class.is_local else nodes


def _weigh_nodes(
    vip_class: _VipClass, nodes: frozenset[str], waiting: AbstractSet[str], cordoned: frozenset[str]
) -> Weights:
    """Return the weights of these nodes.  Waiting and cordoned ones get none, unless no other remains."""
    pod_counts = {node: count for node, count in vip_class.endpoints if node in vip_class.ready_nodes}
    # A class has counts only if nodes get flows for their own pods.
    staying = nodes - find_nodes_to_avoid(
        pod_counts, cordoned, is_local=vip_class.is_local or bool(pod_counts)
    )
    if staying - waiting:
        nodes = staying
    weights = {node: count for node, count in vip_class.endpoints if node in nodes}
    # Without counts, or if no node with endpoints serves, all serving nodes get the same weight.
    weights = weights or dict.fromkeys(nodes, 1)
    return make_weights({node: weight for node, weight in weights.items() if node not in waiting} or weights)
