"""Finds the VIPs that should leave this node, and chooses the node that gets each.  Does no I/O.

A VIP should leave if this node is cordoned, or if it needs a local pod and that terminates (`find_move`).
The controller moves such a VIP only if its speaker reports the *handover* as *safe*.  That takes two things.
The target must have done no worse than this node in a test.  And the move must reset no connection:

- The target's BPF program would forward the open connections back to this node (connection persistence).
  That is not enough for a Service with a port range.
- Or the VIPs are *idle*: they have no connections.  That can change at any moment, so the controller acts
  only on a new report.  `update_idle_times` renews the report's time, less often as the idle period gets
  longer.

A group without a test of its own is judged by its *substitutes*, the other Services of the same move.

On a node that is going, every VIP also gets a *successor*, which takes it if the speaker stops.  Services
that share an address form a *group*, and move together.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import chain
from math import inf
from typing import Final, NamedTuple, TypeAlias

from msgspec.structs import replace

from crier.documents.move_tests import MAX_TESTED_NODES, Verdict
from crier.election.move_causes import PLANNED_CAUSES, MoveCause
from crier.election.moves import (
    GroupMember,
    Move,
    find_move,
    find_preferred_nodes,
    find_ready_nodes,
    list_avoided,
    loses_vips_with_speaker,
)
from crier.election.ranking import ClusterFacts, Doubt, RankedNode, Reason
from crier.election.shared_addresses import SharedAddresses
from crier.kube.model.node import Node
from crier.kube.model.timestamps import format_time
from speaker.controlplane.l2.plan import L2Plan, PlannedService, ServiceChange
from speaker.controlplane.node_tests.ports import is_testable
from speaker.ipc.availability import Availability

RENEWAL_SHARE: Final = 0.25
"""A report of idle VIPs is renewed after this share of the time for which they have been idle."""
MAX_RENEWAL_INTERVAL: Final = 60.0
RETEST_INTERVAL: Final = 10.0
"""Seconds for which a passed test counts, and the longest time until any other is repeated."""
FIRST_RETRY: Final = 0.05
"""Seconds until a test that has not passed is repeated; this doubles each time.  kube-proxy may be late."""
FAILURES_TO_SKIP: Final = 2
"""Number of failed tests in a row after which the next target is tried."""
FAILURES_TO_REPORT: Final = 6
"""Number of failed tests in a row after which users learn of them.  These take about three seconds."""

Group: TypeAlias = tuple[str, ...]
"""Services that share addresses, sorted by `namespace/name`."""


class Handover(NamedTuple):
    """The move of a group's VIPs to another node."""

    services: Group
    addresses: tuple[str, ...]
    target: str


class Review(NamedTuple):
    """The state of all handovers that should happen."""

    passed: dict[Handover, MoveCause]
    """For each group that should move now, the best target that has passed its test, and the reason."""
    to_test: list[Handover]
    """The targets whose test is due, the longest overdue first."""
    failed: list[Handover]
    """The targets that keep failing their tests."""
    successors: dict[str, str]
    """For each VIP, the node that gets it if this speaker stops now, safely or not."""
    needs_idle: list[Handover]
    """Those of `passed` that are safe only while their VIPs are idle."""


class _WaitingGroup(NamedTuple):
    announced: list[PlannedService]
    """Those of its Services that this node announces.  One without endpoints has no ServiceL2Status."""
    addresses: tuple[str, ...]
    move: Move
    is_pinned: bool

    @property
    def services(self) -> Group:
        return tuple(each.service.key for each in self.announced)

    def list_handovers(self, ranked: Iterable[RankedNode]) -> list[Handover]:
        """Return a handover to each of the ranked nodes to which the group may move."""
        targets = (each.name for each in ranked if each.name in self.move.targets)
        return [Handover(self.services, self.addresses, target) for target in targets]

    def needs_idle(self, handover: Handover, persistent_peers: Container[str]) -> bool:
        """Return whether a handover would end connections or sessions, unless the VIPs are idle."""
        return self.move.needs_idle_vip or handover.target not in persistent_peers


class _TestResult(NamedTuple):
    verdict: Verdict | None = None
    failures: int = 0
    """The number of failed tests in a row."""
    next_at: float = -inf
    ready_nodes: frozenset[str] = frozenset()
    """The nodes with ready pods at the time.  With other pods, only a passed test still counts."""
    retry_pause: float = FIRST_RETRY

    @property
    def keeps_failing(self) -> bool:
        return self.failures >= FAILURES_TO_REPORT

    @property
    def is_excused(self) -> bool:
        return self.keeps_failing and self.verdict is Verdict.EXCUSED

    def for_pods_on(self, ready_nodes: frozenset[str]) -> _TestResult:
        """Return what remains of the result now that the ready pods are on these nodes."""
        if ready_nodes == self.ready_nodes or self.verdict is Verdict.PASSED:
            return self._replace(ready_nodes=ready_nodes)
        return _TestResult(failures=self.failures if self.keeps_failing else 0, ready_nodes=ready_nodes)


class _IdlePeriod(NamedTuple):
    since: float
    reported_at: float


def can_take_over(plan: L2Plan, planned: PlannedService, node: str, availability: Availability) -> bool:
    """Return whether a node could take a Service's VIPs now, by what gossip says about it."""
    return availability.can_take_over(node, _find_network_id(plan, planned))


def _find_network_id(plan: L2Plan, planned: PlannedService) -> int:
    return plan.grouped.groups[planned.vips[0].group].network_id


def can_take_back(
    plan: L2Plan, planned: PlannedService, node: str, availability: Availability, now: float
) -> bool:
    """Return whether an undo could return a Service to a former owner.  `now`: the Unix time."""
    if not planned.vips or node in planned.service.list_avoided_nodes(now):
        return False
    # Ignore `not_on`, the mark of a running `crier drain`.  The command removes it after an undo.
    tiers = plan.find_candidates(replace(planned.vips[0], not_on=())).tiers
    return bool(tiers) and node in tiers[0] and can_take_over(plan, planned, node, availability)


def _index_targets(handovers: Iterable[Handover]) -> defaultdict[Group, set[str]]:
    targets: defaultdict[Group, set[str]] = defaultdict(set)
    for handover in handovers:
        targets[handover.services].add(handover.target)
    return targets


class SafeHandovers:
    """Tracks the Services that should leave this node, and the tests of their targets."""

    def __init__(
        self,
        node: str,
        *,
        planned_moves: bool = True,
        list_doubts: Callable[[Iterable[str]], list[Doubt]] = lambda _: [],
    ) -> None:
        self._planned_moves, self._list_doubts = planned_moves, list_doubts
        self._availability = Availability()
        self.plan = L2Plan()
        self.services_to_move: set[str] = set()
        """The Services that should leave this node, now or when its speaker stops."""
        self._node = node
        self._nodes: Mapping[str, Node] = {}
        self._placed_here: set[str] = set()
        self._evicted: set[str] = set()
        """Those of them whose last ready pod on this node has gone since the cordon."""
        self._departed: dict[str, None] = {}
        """The Services that have moved from here to another node, the last one last."""
        self._shared = SharedAddresses()
        """The addresses of the Services that are placed here."""
        self._results: dict[Handover, _TestResult] = {}
        self._idle: dict[Handover, _IdlePeriod] = {}

    def update_plan(self, plan: L2Plan, nodes: Mapping[str, Node], changes: Iterable[ServiceChange]) -> None:
        """Read the Services that have changed since the last plan; all of them if this node has changed."""
        has_node_changed = nodes.get(self._node) != self._nodes.get(self._node)
        self.plan, self._nodes = plan, nodes
        touched: set[str] = set()
        for key, before, after in changes:
            touched.update(self._shared.addresses(key))
            self.services_to_move.discard(key)
            if after is None or after.placed_on == self._node:
                self._departed.pop(key, None)
            elif key in self._placed_here:
                self._departed[key] = None
            # `placed_on` is the controller's choice.  It is empty while the speakers elect the owner as
            # MetalLB does, and then they would ignore a move.
            if after is not None and after.placed_on == self._node:
                self._placed_here.add(key)
                self._shared.put(key, after.addresses)
                touched.update(after.addresses)
                self._note_eviction(key, before or after, after)
            else:
                self._evicted.discard(key)
                self._placed_here.discard(key)
                self._shared.put(key, ())
        if self._node not in plan.cordoned:
            self._evicted.clear()
        if has_node_changed:
            touched.update(address for key in self._placed_here for address in self._shared.addresses(key))
        for group in self._shared.groups(touched):
            # Any `now` will do: the time affects only the choice of targets, not whether to move.
            if self._find_move(group, now=inf) is None:
                self.services_to_move -= group
            else:
                self.services_to_move |= group

    def _note_eviction(self, key: str, before: PlannedService, after: PlannedService) -> None:
        if self._node in find_ready_nodes(after.slices):
            self._evicted.discard(key)
        elif any(
            pod.serving and pod.node_name == self._node for each in before.slices for pod in each.endpoints
        ):
            self._evicted.add(key)

    @property
    def _needs_successors(self) -> bool:
        node = self._nodes.get(self._node)
        return node is not None and loses_vips_with_speaker(node, planned_moves=self._planned_moves)

    def _find_move(self, group: Iterable[str], now: float) -> Move | None:
        """Return a group's planned move.  If it can make none, return the one that a stop would force."""
        planned = [self.plan.services[key] for key in group]

        def find(*, is_forced: bool) -> Move | None:
            members = [
                GroupMember(
                    each.service,
                    each.slices,
                    self._find_preferred_nodes(each, now, is_forced=is_forced),
                    is_evicted=each.service.key in self._evicted,
                )
                for each in planned
            ]
            return find_move(self._node, members, self._nodes, now, is_forced=is_forced)

        move = find(is_forced=False) if self._planned_moves else None
        return find(is_forced=True) if self._needs_successors and not (move and move.targets) else move

    def _find_preferred_nodes(
        self, planned: PlannedService, now: float, *, is_forced: bool
    ) -> frozenset[str] | None:
        if not planned.vips:
            return None
        tiers = self.plan.find_candidates(planned.vips[0]).tiers
        doubts = (*self._list_doubts(planned.addresses), *list_avoided([planned.service], now))
        others = ClusterFacts(
            self._availability.find_doubts(_find_network_id(self.plan, planned)),
            can_take=lambda node: (
                node != self._node and can_take_over(self.plan, planned, node, self._availability)
            ),
        )
        return find_preferred_nodes(tiers, others, doubts, owner="" if is_forced else self._node)

    def review(
        self,
        announced: Container[str],
        availability: Availability,
        persistent_peers: Container[str],
        now: float,
    ) -> Review:
        """Choose a target for each waiting group, and list the tests that are due.  `now`: the Unix time.

        `announced`: the Services that this node announces.  `availability`: the faults of all nodes.
        `persistent_peers`: the nodes that would forward open connections back to this node.
        """
        review = Review(passed={}, to_test=[], failed=[], successors={}, needs_idle=[])
        earlier, self._results = self._results, {}
        self._availability = availability
        vips = self.plan.grouped.vips if self.services_to_move else ()
        vip_counts = Counter(vip.placed_on for vip in vips)
        tested_nodes = _index_targets(earlier)
        for group in self._list_waiting(announced, now):
            facts = self._list_facts(group)._replace(vip_counts=vip_counts, persistent_nodes=persistent_peers)
            doubts = self._list_doubts(group.addresses)
            rank = partial(group.move.rank, facts, tested_nodes=tested_nodes[group.services])
            ranked = rank(doubts)
            options = group.list_handovers(ranked)
            # The controller never moves a Service whose node a user has chosen, so that needs no test.
            if not group.is_pinned:
                self._add_tests(review, options[:MAX_TESTED_NODES], earlier, group.move, now)
            review.needs_idle.extend(
                each for each in options if each in review.passed and group.needs_idle(each, persistent_peers)
            )
            if failed := self._list_failed_targets(options):
                ranked = rank(doubts + failed)
            if ranked and (options or self._needs_successors):
                successor = ranked[0].name
                vip_counts[successor] += len(group.addresses)  # so that the next group takes another node
                if self._needs_successors:
                    review.successors.update(dict.fromkeys(group.addresses, successor))
        review.to_test.sort(key=lambda each: (self._results[each].next_at, not self._has_own_test(each)))
        return review

    def _has_own_test(self, handover: Handover) -> bool:
        return any(is_testable(self.plan.services[key].service) for key in handover.services)

    def list_substitutes(self, target: str, *, is_for_user: bool = False) -> list[PlannedService]:
        """Return the Services that should work through a target, first those that have failed there.

        A cordon, a drain and a rebalance move one VIP after the other, so those that have left count, too.
        """
        failed = (each for each, result in self._results.items() if each.target == target and result.failures)
        keys = chain(
            (key for each in failed for key in each.services),
            reversed(self._departed) if is_for_user or self._node in self.plan.cordoned else (),
            sorted(self._placed_here if is_for_user else self.services_to_move),
        )
        return [
            planned
            for planned in filter(None, map(self.plan.services.get, dict.fromkeys(keys)))
            if planned.vips
            if not planned.service.has_local_policy or target in find_ready_nodes(planned.slices)
        ]

    def _list_facts(self, group: _WaitingGroup) -> ClusterFacts:
        def can_take(node: str) -> bool:
            return all(can_take_over(self.plan, each, node, self._availability) for each in group.announced)

        return ClusterFacts(
            self._availability.find_doubts(_find_network_id(self.plan, group.announced[0])), can_take
        )

    def _list_waiting(self, announced: Container[str], now: float) -> Iterator[_WaitingGroup]:
        """Yield the groups that should leave this node, and of which it announces a Service."""
        addresses = (
            address for key in sorted(self.services_to_move) for address in self._shared.addresses(key)
        )
        for group in self._shared.groups(addresses):
            members = [self.plan.services[key] for key in sorted(group)]
            served = [each for each in members if each.vips and each.service.key in announced]
            if served and (move := self._find_move(group, now)):
                vips = tuple(dict.fromkeys(address for each in members for address in each.addresses))
                is_pinned = any(each.service.is_pinned_by_user for each in members)
                yield _WaitingGroup(served, vips, move, is_pinned)

    def _add_tests(
        self,
        review: Review,
        options: Sequence[Handover],
        earlier: Mapping[Handover, _TestResult],
        move: Move,
        now: float,
    ) -> None:
        """Add a group's targets to the review, up to the first that has not failed too often in a row."""
        for handover in options:
            result = self._results[handover] = earlier.get(handover, _TestResult()).for_pods_on(
                move.ready_nodes
            )
            clock_was_set_back = now < result.next_at - RETEST_INTERVAL
            if now >= result.next_at or clock_was_set_back:
                review.to_test.append(handover)
            if result.keeps_failing:
                review.failed.append(handover)
            elif move.reason in PLANNED_CAUSES and result.verdict in (Verdict.PASSED, Verdict.UNTESTED):
                review.passed[handover] = move.reason
            if not self._is_skipped(handover):
                return
        # No target has passed.  If a NetworkPolicy is the reason, none ever will.
        excused = (each for each in options if self._results[each].is_excused)
        if move.reason in PLANNED_CAUSES and (last_resort := next(excused, None)):
            review.failed.remove(last_resort)
            review.passed[last_resort] = move.reason

    def _list_failed_targets(self, options: Iterable[Handover]) -> list[Doubt]:
        return [Doubt(each.target, Reason.FAILS_TESTS) for each in options if self._is_skipped(each)]

    def _is_skipped(self, handover: Handover) -> bool:
        return handover in self._results and self._results[handover].failures >= FAILURES_TO_SKIP

    def note_test(self, handover: Handover, now: float, verdict: Verdict) -> None:
        """Record the result of a test that the last review has asked for."""
        before = self._results[handover]
        if verdict is Verdict.UNTESTED and before.keeps_failing:
            verdict = Verdict.FAILED  # pods that stop do not clear a node
        has_passed = verdict is Verdict.PASSED
        self._results[handover] = before._replace(
            verdict=verdict,
            failures=before.failures + 1 if verdict in (Verdict.FAILED, Verdict.EXCUSED) else 0,
            next_at=now + (RETEST_INTERVAL if has_passed else before.retry_pause),
            retry_pause=FIRST_RETRY if has_passed else min(2 * before.retry_pause, RETEST_INTERVAL),
        )

    @property
    def next_test_at(self) -> float:
        """The Unix time at which the next test is due."""
        return min((result.next_at for result in self._results.values()), default=inf)

    def update_idle_times(self, idle: Iterable[Handover], now: float) -> dict[Handover, str]:
        """Return the time to report for each of these handovers, whose VIPs are idle."""
        earlier, self._idle = self._idle, {}
        for handover in idle:
            since, reported_at = earlier.get(handover, (now, now))
            if abs(now - reported_at) >= min(RENEWAL_SHARE * (now - since), MAX_RENEWAL_INTERVAL):
                reported_at = now
            self._idle[handover] = _IdlePeriod(since, reported_at)
        return {handover: format_time(period.reported_at) for handover, period in self._idle.items()}
