"""Decides which test SYNs this speaker sends, and which verdicts follow from the replies.  Does no I/O.

A healthy Service gets no SYN.  A test begins with a *sample*, which goes only through the node:

    when                                                   SYNs
    the node says that a port's clients fail               two for each pod, up to twelve, to that port
    its speaker is away, or another of its VIPs fails      one to each port of all its VIPs: a *sweep*
    the VIP has failed there; every ten seconds            twelve to each port

If a SYN fails, a *trial* follows: rounds of twelve, also through the alternatives.  It ends with the first
round in which the node is no worse than these.  If it outlasts a hiccup, and the gap is certain, the node
*fails*, and the VIP moves.  Samples then renew that verdict until the node works again.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from functools import reduce
from itertools import product
from typing import Final, NamedTuple, TypeAlias

from crier.documents.move_tests import Tally
from speaker.features.serving.cases import Case, Cases
from speaker.features.serving.damping import RecentFailures
from speaker.features.serving.trial import ANY_GAP, CERTAIN_GAP, LIKELY_GAP, Results, Trial, find_better_node
from speaker.ipc.messages import FailingPorts, TcpPort
from speaker.ipc.verdicts import NodeVerdict, VerdictKind

_Key: TypeAlias = tuple[str, str]
"""A node, and the address of a VIP."""

ROUND_INTERVAL: Final = 1.0
SAMPLE_SYNS_PER_POD: Final = 2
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
SWEEP_ROUNDS: Final = 25
"""Number of rounds between two sweeps of an away node.  `ufw limit` allows only five SYNs in 30 s."""


class Test(NamedTuple):
    """The SYNs of one round for one case."""

    case: Case
    syns: dict[tuple[str, TcpPort], int]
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
        self._suspects = _Suspects()
        self._swept_in_round: dict[str, int] = {}
        """For each away node."""
        self._samples: dict[_Key, set[TcpPort]] = {}
        """The samples that are due, each with the ports whose clients fail."""
        self._trials: dict[_Key, Trial] = {}
        """The oldest first."""
        self._recent_failures = RecentFailures()

    def handle_failing_ports(self, failing: FailingPorts) -> None:
        for port in failing.ports:
            self._samples.setdefault((failing.node, port.address), set()).add(port)

    def plan_round(self, cases: Cases, now: float) -> list[Test]:
        self._round += 1
        self._recent_failures.update(cases.failures, now)
        self._sweep_suspects(cases)
        if self._round % RETEST_ROUNDS == 0:
            self._queue_samples(cases.failures)
        tests: dict[_Key, Test] = {}
        room = MAX_SYNS_PER_ROUND
        for case, syns in self._list_due_tests(cases, now):
            tests.setdefault(case.key, Test(case, {})).syns.update(syns)
            if (room := room - sum(syns.values())) <= 0:
                break
        return list(tests.values())

    def _queue_samples(self, keys: Iterable[_Key]) -> None:
        for key in keys:
            self._samples.setdefault(key, set())

    def _sweep_suspects(self, cases: Cases) -> None:
        peers = cases.availability
        suspects = _Suspects(frozenset(peers.away), frozenset(peers.crashed), frozenset(cases.failing_nodes))
        due = {node for new, old in zip(suspects, self._suspects, strict=True) for node in new - old}
        # An away node cannot report its clients.  A crashed one keeps only the VIPs that pass a test.
        due |= {node for node, at in self._swept_in_round.items() if self._round >= at + SWEEP_ROUNDS}
        self._suspects = suspects
        self._swept_in_round = {
            node: self._round if node in due else self._swept_in_round[node] for node in suspects.away
        }
        self._queue_samples(
            (node, vip) for node in sorted(due) for vip in cases.addresses_by_node.get(node, ())
        )

    def _find_case(self, cases: Cases, key: _Key, now: float) -> Case | None:
        node, address = key
        return cases.find(node, address, self._recent_failures.find_limits(address, now))

    def _list_due_tests(self, cases: Cases, now: float) -> Iterator[Test]:
        """Yield the most urgent tests first.  Those that the caller does not take remain due."""
        # Within seconds, a crashed node loses each VIP that has not passed a test.
        yield from self._take_samples(
            cases, [key for key in self._samples if key[0] in self._suspects.crashed], now
        )
        for key in sorted(self._trials, key=cases.failures.__contains__):
            case = self._find_case(cases, key, now)
            if case and case.key == key and (test := _plan_trial_round(case, self._trials[key])).syns:
                yield test
            else:
                del self._trials[key]
        yield from self._take_samples(cases, sorted(self._samples, key=cases.failures.__contains__), now)

    def _take_samples(self, cases: Cases, keys: list[_Key], now: float) -> Iterator[Test]:
        for key in keys:
            failing_ports = self._samples.pop(key)
            if (case := self._find_case(cases, key, now)) and case.key not in self._trials:
                yield _plan_sample(case, failing_ports)

    def judge_round(self, cases: Cases, tests: list[Test], results: Results, now: float) -> list[NodeVerdict]:
        """Return the verdicts that follow from a round.  `now`: the time at which it has begun."""
        verdicts: list[NodeVerdict] = []
        for test in tests:
            case, case_results = test.case, {key: results[key] for key in test.syns if key in results}
            total = _sum_through_node(case, case_results)
            if case.node in cases.availability.crashed and not case.failure and total.successes:
                verdicts += self._make_verdicts(case, VerdictKind.SERVES)
            if not total.tries:  # the node is silent, or out of this speaker's reach
                self._trials.pop(case.key, None)
            elif case.key in self._trials:
                verdicts += self._continue_trial(test, case_results, now)
            else:
                verdicts += self._judge_sample(case, case_results, now)
        return verdicts

    def _judge_sample(self, case: Case, results: Results, now: float) -> list[NodeVerdict]:
        total = _sum_through_node(case, results)
        # A comparison would send SYNs through the new owner, where they may use up its clients' rate limit.
        still_fails = case.failure is not None and not total.successes and not case.needs_successor
        if still_fails or not total.failures:
            return self._renew_or_clear(case, still_fails=still_fails)
        self._trials[case.key] = trial = Trial(now)
        trial.add_round(results)
        return []

    def _continue_trial(self, test: Test, results: Results, now: float) -> list[NodeVerdict]:
        case, trial = test.case, self._trials[test.case.key]
        trial.add_round(results)
        is_worse = bool(find_better_node(case, results, ANY_GAP))
        needs_proof = case.failure is None or case.needs_successor
        if not (is_worse and needs_proof) or trial.rounds > MAX_ROUNDS:
            del self._trials[case.key]
            has_served = _sum_through_node(case, trial.totals).successes > 0
            return self._renew_or_clear(case, still_fails=is_worse or not has_served)
        has_all_ports = case.ports.keys() == {port for _, port in test.syns}
        is_certain = has_all_ports and find_better_node(case, trial.totals, CERTAIN_GAP)
        if not is_certain or not self._has_outlasted_hiccup(case, trial, now):
            return []
        del self._trials[case.key]
        successor = find_better_node(case._replace(alternatives=case.successors), trial.totals, CERTAIN_GAP)
        if successor or case.failure is None:
            self._queue_samples([case.key])  # the next round repeats the verdict, whose datagram may get lost
        blames_node = case.has_same_pods and not _sum_through_node(case, trial.totals).successes
        return self._make_verdicts(case, VerdictKind.FAILS, successor, blames_node=blames_node)

    def _has_outlasted_hiccup(self, case: Case, trial: Trial, now: float) -> bool:
        duration = self._min_duration + (0 if case.is_lead else LEAD_HEAD_START)
        return trial.rounds >= MIN_ROUNDS and now >= trial.started_at + duration

    def _renew_or_clear(self, case: Case, *, still_fails: bool) -> list[NodeVerdict]:
        """Return the verdicts that replace an earlier failure; none if there was no failure."""
        if (failure := case.failure) is None:
            return []
        if still_fails:
            return self._make_verdicts(
                case, VerdictKind.FAILS, failure.successor, blames_node=failure.blames_node
            )
        return self._make_verdicts(case, VerdictKind.RECOVERED)

    def _make_verdicts(
        self, case: Case, kind: VerdictKind, successor: str = "", *, blames_node: bool = False
    ) -> list[NodeVerdict]:
        return [
            NodeVerdict(each, case.node, kind, self._me, VERDICT_LIFETIME, successor, blames_node=blames_node)
            for each in case.addresses
        ]


def _plan_sample(case: Case, failing_ports: Collection[TcpPort]) -> Test:
    if case.failure is not None:
        counts = dict.fromkeys(case.ports, TRIAL_SYNS)
    elif failing_ports:
        asked = (port for port in case.ports if port in failing_ports)
        counts = {port: min(SAMPLE_SYNS_PER_POD * case.ports[port].number, TRIAL_SYNS) for port in asked}
    else:
        counts = dict.fromkeys(case.ports, 1)
    return Test(case, {(case.node, port): count for port, count in counts.items()})


def _plan_trial_round(case: Case, trial: Trial) -> Test:
    """Plan SYNs for the failing ports.  The others may be healthy, and wait until a move is likely."""
    is_move_likely = bool(find_better_node(case, trial.totals, LIKELY_GAP))
    ports = [
        port for port in case.ports if is_move_likely or trial.totals.get((case.node, port), Tally()).failures
    ]
    return Test(case, dict.fromkeys(product((case.node, *case.alternatives), ports), TRIAL_SYNS))


def _sum_through_node(case: Case, results: Results) -> Tally:
    return reduce(Tally.plus, (tally for (node, _), tally in results.items() if node == case.node), Tally())
