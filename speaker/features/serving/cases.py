"""Finds the VIPs that this speaker tests, and the nodes with which it compares their owners.  Does no I/O.

A node's *testers* are the two running speakers after it, in the ring of their names.  A tester compares two
other nodes, so that its own faults favor neither.  The *lead* decides.  The other tester decides some seconds
later if the lead has not, because the lead may be ill, or may itself be the only node that works.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable, Mapping
from itertools import chain, islice, zip_longest
from typing import Final, NamedTuple

from crier.election.sessions import has_affinity
from crier.inspect.move_tests import is_testable
from crier.kube.model.node import Node
from speaker.controlplane.l2.plan import L2Plan, PlannedService
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import MemberStatus, Vip
from speaker.ipc.sorted_vips import find_entries
from speaker.ipc.verdicts import NodeVerdict, Outcome

TESTERS: Final = 2
MAX_ALTERNATIVES: Final = 2
MAX_PORTS: Final = 4
"""Largest number of pairs of address and port that are tested for VIPs that move together."""
_ZONE_LABEL: Final = "topology.kubernetes.io/zone"


class Port(NamedTuple):
    """A TCP port of a VIP."""

    address: str
    number: int


class Case(NamedTuple):
    """The question whether a node serves some VIPs that move together."""

    node: str
    addresses: tuple[str, ...]
    ports: tuple[Port, ...]
    alternatives: tuple[str, ...]
    """The candidates with which to compare the node, best first."""
    has_same_pods: bool
    """True if all these nodes forward to the same pods."""
    is_owner: bool
    is_lead: bool
    failure: NodeVerdict | None
    """The present verdict, if it says that the node fails."""

    @property
    def key(self) -> tuple[str, str]:
        return self.node, self.addresses[0]


def list_sharers(plan: L2Plan, address: str) -> list[PlannedService]:
    """Return the announced Services that have a VIP, or share another address with one that has."""

    def find_services(addresses: Iterable[str]) -> list[PlannedService]:
        vips = (vip for each in addresses for vip in find_entries(plan.grouped.vips, each))
        return [plan.services[key] for key in sorted({key for vip in vips for key in vip.services})]

    return find_services({each for planned in find_services([address]) for each in planned.addresses})


class Cases:
    """The cases of this speaker in one state of the cluster."""

    def __init__(self, plan: L2Plan, nodes: Mapping[str, Node], dataplane: DataPlaneState) -> None:
        self._plan, self._nodes, self._me = plan, nodes, dataplane.hello.node
        self.availability = dataplane.availability
        self._owners = {each.address: each.owner for each in dataplane.vip_statuses}
        verdicts = [verdict for each in dataplane.vip_statuses for verdict in each.verdicts]
        self.failures = {
            (each.node, each.address): each for each in verdicts if each.outcome is Outcome.FAILS
        }
        self.failing_nodes = {node for node, _ in self.failures}
        self._rings = _list_rings(plan, [each for each in dataplane.member_statuses if each.name in nodes])
        self.addresses_by_node: dict[str, list[str]] = {}
        """The VIPs that this speaker tests on each node: the node's own, and those that have failed there."""
        self.testers: dict[str, set[str]] = defaultdict(set)
        """All testers of each node.  A node on several LANs may have more than two."""
        recovered = ((each.address, each.node) for each in verdicts if each.outcome is Outcome.RECOVERED)
        self._assign(dict.fromkeys(chain(self._owners.items(), recovered)))

    def _assign(self, vips_on_nodes: Iterable[tuple[str, str | None]]) -> None:
        groups = {vip.address: vip.group for vip in self._plan.grouped.vips}
        by_node_and_group: dict[tuple[str, int], list[str]] = defaultdict(list)
        for address, node in vips_on_nodes:
            if node and address in groups:
                by_node_and_group[node, groups[address]].append(address)
        for (node, group), addresses in by_node_and_group.items():
            testers = self._list_testers(node, group)
            self.testers[node].update(testers)
            if self._me in testers:
                self.addresses_by_node.setdefault(node, []).extend(addresses)

    def _list_testers(self, node: str, group: int) -> list[str]:
        ring = self._rings[group]
        start = bisect_right(ring, node)
        following = (ring[(start + step) % len(ring)] for step in range(min(TESTERS, len(ring))))
        return [name for name in following if name != node]

    def find(self, node: str, address: str) -> Case | None:
        """Return the case of a VIP on a node; None if it is another speaker's, or no test can decide it."""
        services = list_sharers(self._plan, address)
        testers = self._list_testers(node, services[0].vips[0].group) if services else []
        if self._me not in testers or not _list_ports(services):
            return None
        vip = next(self._plan.find_vips(address), None)
        if vip is None or not vip.tiers:  # without tiers, MetalLB's election applies
            return None
        case = self._build_case(node, vip, services, testers)
        is_decided_by_other = case.failure is not None and case.failure.author in {*testers} - {self._me}
        may_have_vip = case.is_owner or node in vip.candidates
        return case if case.alternatives and may_have_vip and not is_decided_by_other else None

    def _build_case(self, node: str, vip: Vip, services: list[PlannedService], testers: list[str]) -> Case:
        addresses = tuple(sorted({each for planned in services for each in planned.addresses}))
        ranked = self._rank_alternatives(vip, services, node)
        # A test through the own kernel takes another path, so it counts only as a last resort.
        tests_itself = len(testers) == 1 and node in self.availability.crashed
        alternatives = tuple(name for name in ranked if name != self._me or tests_itself)[:MAX_ALTERNATIVES]
        lead = next((name for name in testers if name not in ranked[:1]), self._me)
        return Case(
            node,
            addresses,
            _list_ports(services),
            alternatives,
            has_same_pods=not tests_itself and self._use_same_pods(services, (node, *alternatives)),
            is_owner=self._owners.get(vip.address) == node,
            is_lead=lead == self._me,
            failure=self.failures.get((node, addresses[0])),
        )

    def _rank_alternatives(self, vip: Vip, services: list[PlannedService], node: str) -> list[str]:
        """Return the first few other nodes that could take all these Services, best first."""
        peers = self.availability
        candidates = [self._plan.find_candidates(planned.vips[0]) for planned in services]
        doubtful = self.failing_nodes | peers.flapping | self._plan.cordoned
        able = (
            name
            for name in sorted(vip.candidates, key=doubtful.__contains__)
            if name != node and peers.can_take_over(name, vip.network_id)
            if all(name in each for each in candidates)
        )
        return list(islice(able, MAX_ALTERNATIVES + 1))

    def _use_same_pods(self, services: Iterable[PlannedService], nodes: Iterable[str]) -> bool:
        zones = {self._nodes[name].labels.get(_ZONE_LABEL) for name in nodes if name in self._nodes}
        is_local = any(each.service.has_local_policy or each.service.prefers_same_node for each in services)
        return not is_local and len(zones) == 1  # topology-aware routing keeps traffic in its zone


def _list_rings(plan: L2Plan, speakers: Iterable[MemberStatus]) -> list[list[str]]:
    """Return for each group of VIPs the speakers that test them; none while an older speaker runs."""
    running = [each for each in speakers if each.reachable]
    names = sorted(each.name for each in running) if all(each.obeys_verdicts for each in running) else []
    # The nodes that may own a group's VIPs are on their LAN.  If they are too few, any speaker may try.
    on_lans = (frozenset().union(*group.tiers) for group in plan.grouped.groups)
    return [sorted(lan.intersection(names)) if len(lan) > TESTERS else names for lan in on_lans]


def _list_ports(services: Iterable[PlannedService]) -> tuple[Port, ...]:
    """Return the ports to test, beginning with the first of each Service and address."""
    by_address = (
        [Port(address, number) for number in planned.service.tcp_ports[:MAX_PORTS]]
        for planned in services
        # With affinity, all SYNs through a node reach one pod, which may be the only broken one.
        if is_testable(planned.service) and not has_affinity(planned.service, planned.slices)
        for address in planned.addresses
    )
    return tuple(islice(filter(None, chain(*zip_longest(*by_address))), MAX_PORTS))
