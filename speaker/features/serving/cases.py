"""Finds the VIPs that this speaker tests, and the nodes with which it compares their owners.  Does no I/O.

A node's *testers* are the two running speakers after it, in the ring of their names.  A tester compares two
other nodes, so that its own faults favor neither.  The *lead* decides.  The other tester decides some seconds
later if the lead has not, because the lead may be ill, or may itself be the only node that works.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable, Mapping
from functools import cached_property
from itertools import islice
from typing import Final, NamedTuple

from crier.election.ranking import Doubt, Reason, rank_nodes
from crier.election.sessions import Sessions, find_sessions
from crier.kube.model.node import Node
from speaker.controlplane.l2.plan import L2Plan, PlannedService
from speaker.controlplane.node_tests.compare import Pods, count_pods, find_zone
from speaker.controlplane.node_tests.ports import choose_ports, is_testable
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import MemberStatus, TcpPort, Vip
from speaker.ipc.sorted_vips import find_entries
from speaker.ipc.verdicts import NodeVerdict, VerdictKind

TESTERS: Final = 2
MAX_ALTERNATIVES: Final = 2
MAX_PORTS: Final = 4
"""Largest number of pairs of address and port that are tested for VIPs that move together."""


class MoveLimits(NamedTuple):
    """Where failed tests may move a VIP now."""

    failed_on: frozenset[str] = frozenset()
    may_move: bool = True

    def select(self, nodes: Iterable[str]) -> tuple[str, ...]:
        """Return those of the nodes to which the VIP may move."""
        return tuple(name for name in nodes if self.may_move and name not in self.failed_on)


class Case(NamedTuple):
    """The question whether a node serves some VIPs that move together."""

    node: str
    addresses: tuple[str, ...]
    ports: Mapping[TcpPort, Pods]
    alternatives: tuple[str, ...]
    """The candidates with which to compare the node, best first."""
    successors: tuple[str, ...]
    """The alternatives to which the VIPs may move."""
    has_same_pods: bool
    """True if all these nodes forward to the same pods."""
    is_owner: bool
    is_lead: bool
    failure: NodeVerdict | None
    """The present verdict, if it says that the node fails."""

    @property
    def key(self) -> tuple[str, str]:
        return self.node, self.addresses[0]

    @property
    def needs_successor(self) -> bool:
        """True if the node has kept its VIPs although they fail, and they may now move."""
        is_stuck = (
            self.is_owner and self.failure is not None and self.failure.successor not in self.successors
        )
        return is_stuck and bool(self.successors)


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
        self.availability, self._list_doubts = dataplane.availability, dataplane.list_doubts
        self._owners = {each.address: each.owner for each in dataplane.vip_statuses}
        verdicts = [verdict for each in dataplane.vip_statuses for verdict in each.verdicts]
        self.failures = {
            (each.node, each.address): each for each in verdicts if each.kind is VerdictKind.FAILS
        }
        self.failing_nodes = {node for node, _ in self.failures}
        self._rings = _list_rings(plan, [each for each in dataplane.member_statuses if each.name in nodes])
        self.addresses_by_node: dict[str, list[str]] = {}
        """The VIPs of each node that this speaker tests."""
        self._assign()

    def _assign(self) -> None:
        groups = {vip.address: vip.group for vip in self._plan.grouped.vips}
        by_node_and_group: dict[tuple[str, int], list[str]] = defaultdict(list)
        for address, node in self._owners.items():
            if node and address in groups:
                by_node_and_group[node, groups[address]].append(address)
        for (node, group), addresses in by_node_and_group.items():
            if self._me in self._list_testers(node, group):
                self.addresses_by_node.setdefault(node, []).extend(addresses)

    def list_speakers_to_ask(self, address: str) -> tuple[str, ...]:
        """Return who tests a VIP on this node: its testers, or the owner that passes its connections on."""
        if (owner := self._owners.get(address)) != self._me:
            return (owner,) if owner else ()
        vips = find_entries(self._plan.grouped.vips, address)
        return tuple(self._list_testers(self._me, vips[0].group)) if vips else ()

    @cached_property
    def all_ports(self) -> list[TcpPort]:
        """The ports whose failing clients start a test."""
        return [
            TcpPort(address, number)
            for planned in self._plan.services.values()
            if planned.vips and is_testable(planned.service)
            for address in planned.addresses
            for number in planned.service.tcp_ports[:MAX_PORTS]
        ]

    @cached_property
    def own_ports(self) -> list[TcpPort]:
        return [port for port in self.all_ports if self._owners.get(port.address) == self._me]

    def _list_testers(self, node: str, group: int) -> list[str]:
        ring = self._rings[group]
        start = bisect_right(ring, node)
        following = (ring[(start + step) % len(ring)] for step in range(min(TESTERS, len(ring))))
        return [name for name in following if name != node]

    def find(self, node: str, address: str, limits: MoveLimits) -> Case | None:
        """Return the case of a VIP on a node; None if it is another speaker's, or no test can decide it."""
        services = list_sharers(self._plan, address)
        testers = self._list_testers(node, services[0].vips[0].group) if services else []
        vip = next(self._plan.find_vips(address), None) if self._me in testers else None
        if vip is None or not vip.tiers:  # without tiers, MetalLB's election applies
            return None
        # A firewall may be the user's reason for this node.  After a crash, only a test lets it keep the VIP.
        if self._is_users_choice(node, services) and node not in self.availability.crashed:
            return None
        case = self._build_case(node, vip, services, testers, limits)
        if case.failure is None:
            is_open = case.is_owner
        else:
            is_decided_by_other = case.failure.author in {*testers} - {self._me} and not case.needs_successor
            is_open = (case.is_owner or node in vip.candidates) and not is_decided_by_other
        return case if is_open and case.ports else None

    def _is_users_choice(self, node: str, services: Iterable[PlannedService]) -> bool:
        """Return whether a user has pinned one of the Services to the node, or prefers it to another."""
        groups = self._plan.grouped.groups
        return any(
            (planned.service.is_pinned_by_user and planned.placed_on == node)
            or any(node in tier for tier in groups[planned.vips[0].group].tiers[:-1])
            for planned in services
        )

    def _build_case(
        self, node: str, vip: Vip, services: list[PlannedService], testers: list[str], limits: MoveLimits
    ) -> Case:
        addresses = tuple(sorted({each for planned in services for each in planned.addresses}))
        ranked = self._rank_alternatives(vip, services, node, limits.failed_on)
        # A test through the own kernel takes another path, so it counts only as a last resort.
        tests_itself = len(testers) == 1 and node in self.availability.crashed
        alternatives = tuple(name for name in ranked if name != self._me or tests_itself)[:MAX_ALTERNATIVES]
        failure = self.failures.get((node, addresses[0]))
        return Case(
            node,
            addresses,
            # A failing node is retested even without an alternative, or its verdict would expire.
            self._list_ports(services) if failure else self._select_ports(services, node, alternatives),
            alternatives,
            successors=limits.select(alternatives),
            has_same_pods=not tests_itself and self._use_same_pods(services, (node, *alternatives)),
            is_owner=self._owners.get(vip.address) == node,
            is_lead=self._is_lead(testers, ranked),
            failure=failure,
        )

    def _is_lead(self, testers: Iterable[str], ranked: list[str]) -> bool:
        """Return whether this speaker decides: it is the first tester that is not the best alternative."""
        return next((name for name in testers if name not in ranked[:1]), self._me) == self._me

    def _select_ports(
        self, services: Iterable[PlannedService], node: str, alternatives: tuple[str, ...]
    ) -> dict[TcpPort, Pods]:
        """Return the ports whose failure the node's own pods could not explain."""
        return {
            port: pods
            for port, pods in self._list_ports(services).items()
            if any(pods.find_excused_share(node, name) < 1 for name in alternatives)
        }

    def _rank_alternatives(
        self, vip: Vip, services: list[PlannedService], node: str, failed_on: frozenset[str]
    ) -> list[str]:
        """Return the first few other nodes that could take all these Services, best first."""
        candidates = [self._plan.find_candidates(planned.vips[0]) for planned in services]
        facts = self.availability.list_facts(vip.network_id)
        doubts = (*self._list_doubts([vip.address]), *(Doubt(name, Reason.FAILS_TESTS) for name in failed_on))
        ranked = (each.name for each in rank_nodes(vip.facts._replace(doubts=doubts), facts))
        able = (name for name in ranked if name != node and all(name in each for each in candidates))
        return list(islice(able, MAX_ALTERNATIVES + 1))

    def _list_ports(self, services: Iterable[PlannedService]) -> dict[TcpPort, Pods]:
        # With affinity, all SYNs through a node reach one pod, which may be the only broken one.
        testable = (each for each in services if Sessions.AFFINITY not in find_sessions(each.service))
        ports = choose_ports(testable, MAX_PORTS)
        return {port: count_pods(planned, self._nodes) for port, planned in ports.items()}

    def _use_same_pods(self, services: Iterable[PlannedService], nodes: Iterable[str]) -> bool:
        has_one_zone = len({find_zone(node, self._nodes) for node in nodes}) == 1
        return not any(
            service.has_local_policy
            or service.prefers_same_node
            or (service.prefers_same_zone and not has_one_zone)
            for service in (each.service for each in services)
        )


def _list_rings(plan: L2Plan, speakers: Iterable[MemberStatus]) -> list[list[str]]:
    """Return for each group of VIPs the speakers that test them."""
    names = sorted(each.name for each in speakers if each.reachable)
    # The nodes that may own a group's VIPs are on their LAN.  If they are too few, any speaker may try.
    on_lans = (frozenset().union(*group.tiers) for group in plan.grouped.groups)
    return [sorted(lan.intersection(names)) if len(lan) > TESTERS else names for lan in on_lans]
