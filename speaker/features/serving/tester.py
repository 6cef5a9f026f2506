"""Decides which test SYNs this speaker sends, and which verdicts follow from the replies.  Does no I/O.

    step      when                                  SYNs
    sample    at rest, for one VIP after another    one, through the owner
    sweep     the node is under suspicion           one for each port of all its VIPs
    trial     one of these SYNs has failed          rounds of twelve, also through the alternatives

A trial ends with the first round in which the node is no worse than the alternatives.  If it outlasts a
hiccup, and the gap is certain, the node *fails*, and the VIP moves.  Single rounds then renew that verdict
until the node works again.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import product
from math import inf
from typing import Final, NamedTuple

from crier.inspect.move_tests import Tally
from speaker.features.serving.cases import Case, Cases, Port
from speaker.features.serving.damping import BrokenPorts, RecentFailures
from speaker.features.serving.trial import ANY_GAP, CERTAIN_GAP, LIKELY_GAP, Results, Trial, find_better_node
from speaker.ipc.verdicts import NodeVerdict, Outcome

ROUND_INTERVAL: Final = 1.0
TRIAL_SYNS: Final = 12
MAX_SYNS_PER_ROUND: Final = 1200
MIN_ROUNDS: Final = 3
MAX_ROUNDS: Final = 20
HICCUP_MARGIN: Final = 0.5
"""Seconds by which a trial must outlast `--hiccup-time`."""
LEAD_HEAD_START: Final = 4.0
RETEST_ROUNDS: Final = 10
"""Number of rounds between two renewals of a verdict."""
VERDICT_LIFETIME: Final = 60
MAX_SKIPPED: Final = 16
"""Number of a node's VIPs among which a round looks for one that it can sample."""


class Test(NamedTuple):
    """The SYNs of one round for one case."""

    case: Case
    syns: dict[tuple[str, Port], int]
    """Their number, by the node and the port."""


class _Suspects(NamedTuple):
    """The nodes under suspicion.  A node gets a sweep each time it joins one of these groups."""

    away: frozenset[str] = frozenset()
    crashed: frozenset[str] = frozenset()
    failing: frozenset[str] = frozenset()


class Tester:
    """Tests other nodes.  Call `plan_round` and then `judge_round` every `ROUND_INTERVAL`."""

    def __init__(self, me: str, hiccup_time: float) -> None:
        self._me, self._min_duration = me, hiccup_time + HICCUP_MARGIN
        self._round = 0
        self._sample_counts = Counter[str]()
        self._suspects = _Suspects()
        self._swept_in_round: dict[str, int] = {}
        self._to_sweep: dict[tuple[str, str], None] = {}
        self._trials: dict[tuple[str, str], Trial | None] = {}
        """By node and address, the oldest first; None before the first round."""
        self._broken_ports = BrokenPorts()
        self._recent_failures = RecentFailures()

    def plan_round(self, cases: Cases, now: float) -> list[Test]:
        self._round += 1
        self._recent_failures.update(cases.failures, now)
        self._forget_other_nodes(cases)
        self._sweep_suspects(cases)
        if self._round % RETEST_ROUNDS == 0:
            self._trials |= {key: None for key in cases.failures if key not in self._trials}
        tests: dict[tuple[str, str], Test] = {}
        room = MAX_SYNS_PER_ROUND
        for test in self._list_due_tests(cases, now):
            tests.setdefault(test.case.key, test)
            if (room := room - sum(test.syns.values())) <= 0:
                break
        return list(tests.values())

    def _forget_other_nodes(self, cases: Cases) -> None:
        for by_node in (self._sample_counts, self._swept_in_round):
            for node in by_node.keys() - cases.addresses_by_node.keys():
                del by_node[node]

    def _sweep_suspects(self, cases: Cases) -> None:
        peers = cases.availability
        suspects = _Suspects(frozenset(peers.away), frozenset(peers.crashed), frozenset(cases.failing_nodes))
        for present, earlier in zip(suspects, self._suspects, strict=True):
            for node in present - earlier:
                self._sweep(cases, node, min_rounds=0)
        self._suspects = suspects
        for node in suspects.crashed:  # it keeps its VIPs only while verdicts say that it serves
            self._sweep(cases, node, min_rounds=RETEST_ROUNDS)

    def _sweep(self, cases: Cases, node: str, min_rounds: int) -> None:
        """Queue all VIPs of a node for a test, if its last sweep was at least so many rounds ago."""
        if self._round >= self._swept_in_round.get(node, -inf) + min_rounds:
            self._swept_in_round[node] = self._round
            self._to_sweep |= {(node, address): None for address in cases.addresses_by_node.get(node, ())}

    def _list_due_tests(self, cases: Cases, now: float) -> Iterator[Test]:
        """Yield the most urgent tests first.  Those that the caller does not take remain due."""
        # Within seconds, a crashed node loses each VIP that has not passed a test.
        yield from self._take_sweeps(
            cases, [key for key in self._to_sweep if key[0] in self._suspects.crashed]
        )
        for key in sorted(self._trials, key=cases.failures.__contains__):
            if (case := cases.find(*key)) and case.key == key:
                nodes = case.node, *case.alternatives
                yield Test(case, dict.fromkeys(product(nodes, case.ports), TRIAL_SYNS))
            else:
                del self._trials[key]
        yield from self._take_sweeps(cases, list(self._to_sweep))
        for node in cases.addresses_by_node:
            # Together, a node's testers send it one SYN in each round.
            if self._round % len(cases.testers[node]) == 0 and (test := self._take_sample(cases, node, now)):
                yield test

    def _take_sweeps(self, cases: Cases, keys: list[tuple[str, str]]) -> Iterator[Test]:
        for key in keys:
            del self._to_sweep[key]
            if (case := cases.find(*key)) and case.key not in self._trials:
                yield self._plan_single_syns(case, case.ports)

    def _take_sample(self, cases: Cases, node: str, now: float) -> Test | None:
        addresses = cases.addresses_by_node[node]
        for _ in addresses[:MAX_SKIPPED]:
            self._sample_counts[node] += 1
            lap, index = divmod(self._sample_counts[node], len(addresses))
            case = cases.find(node, addresses[index])
            if case and not case.failure and (ports := self._broken_ports.omit(case.ports, now)):
                return self._plan_single_syns(case, [ports[(lap + index) % len(ports)]])
        return None

    def _plan_single_syns(self, case: Case, ports: Sequence[Port]) -> Test:
        """Plan a SYN for each port.  A dead port gets a second through another node, which saves a trial."""
        second_syns = {(case.alternatives[0], port): 1 for port in ports if self._broken_ports.is_dead(port)}
        return Test(case, {(case.node, port): 1 for port in ports} | second_syns)

    def judge_round(self, cases: Cases, tests: list[Test], results: Results, now: float) -> list[NodeVerdict]:
        """Return the verdicts that follow from a round.  `now`: the time at which it has begun."""
        verdicts: list[NodeVerdict] = []
        for case, syns in tests:
            case_results = {key: results[key] for key in syns if key in results}
            rates = [tally.failure_rate for tally in _select_through_node(case, case_results).values()]
            if case.node in cases.availability.crashed and not case.failure and min(rates, default=1) < 1:
                verdicts += self._make_verdicts(case, Outcome.SERVES)
            if not rates:  # the node is silent, or out of this speaker's reach
                self._trials.pop(case.key, None)
            elif case.key in self._trials:
                verdicts += self._continue_trial(cases, case, case_results, now)
            else:
                self._judge_single_syns(case, case_results, now)
        return verdicts

    def _judge_single_syns(self, case: Case, results: Results, now: float) -> None:
        for port, tally in _select_through_node(case, results).items():
            elsewhere = results.get((case.alternatives[0], port), Tally())
            if tally.failures and elsewhere.failure_rate < 1:
                self._trials[case.key] = None
            elif elsewhere.tries:
                self._broken_ports.note(port, tally, now)

    def _continue_trial(self, cases: Cases, case: Case, results: Results, now: float) -> list[NodeVerdict]:
        trial = self._trials[case.key] = self._trials[case.key] or Trial(now)
        trial.add_round(results)
        is_worse = bool(find_better_node(case, results, ANY_GAP))
        may_move = self._may_move(cases, case, now)
        needs_proof = case.failure is None or (case.is_owner and may_move and not case.failure.successor)
        if not (is_worse and needs_proof) or trial.rounds > MAX_ROUNDS:
            return self._end_trial(case, results, now, is_worse=is_worse)
        if find_better_node(case, trial.totals, LIKELY_GAP):
            self._sweep(cases, case.node, min_rounds=MIN_ROUNDS)
        successor = find_better_node(case, trial.totals, CERTAIN_GAP)
        if not successor or not self._has_outlasted_hiccup(case, trial, now):
            return []
        self._trials[case.key] = None  # the next round repeats the verdict, whose datagram may get lost
        return self._make_verdicts(case, Outcome.FAILS, successor if may_move or not case.is_owner else "")

    def _may_move(self, cases: Cases, case: Case, now: float) -> bool:
        # A Service does not stop the speaker, so the node is at fault even if the VIP has only just moved.
        return case.node in cases.availability.crashed or self._recent_failures.may_move(case, now)

    def _has_outlasted_hiccup(self, case: Case, trial: Trial, now: float) -> bool:
        duration = self._min_duration + (0 if case.is_lead else LEAD_HEAD_START)
        return trial.rounds >= MIN_ROUNDS and now >= trial.started_at + duration

    def _end_trial(self, case: Case, results: Results, now: float, *, is_worse: bool) -> list[NodeVerdict]:
        del self._trials[case.key]
        tallies = _select_through_node(case, results)
        if case.failure is None:
            for port, tally in tallies.items():
                self._broken_ports.note(port, tally, now)
            return []
        if is_worse or all(tally.failure_rate == 1 for tally in tallies.values()):
            return self._make_verdicts(case, Outcome.FAILS, case.failure.successor)
        return self._make_verdicts(
            case, Outcome.RECOVERED, lifetime=self._recent_failures.find_hold_time(case)
        )

    def _make_verdicts(
        self, case: Case, outcome: Outcome, successor: str = "", lifetime: int = VERDICT_LIFETIME
    ) -> list[NodeVerdict]:
        return [
            NodeVerdict(each, case.node, outcome, self._me, lifetime, successor) for each in case.addresses
        ]


def _select_through_node(case: Case, results: Results) -> dict[Port, Tally]:
    return {port: tally for (node, port), tally in results.items() if node == case.node}
