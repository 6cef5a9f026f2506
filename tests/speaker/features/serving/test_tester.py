"""Tests the samples, trials and verdicts of one tester, round by round."""

from __future__ import annotations

import pytest

from crier.documents.move_tests import Tally
from speaker.features.serving import tester
from speaker.features.serving.tester import MAX_ROUNDS, RETEST_ROUNDS, TRIAL_SYNS
from speaker.ipc.messages import FailingPorts
from speaker.ipc.verdicts import VerdictKind
from tests.speaker.features.serving.one_speaker import HTTP, HTTPS, OneSpeaker, fails

MOVE = (VerdictKind.FAILS, "d")


class Rounds(OneSpeaker):
    """Node b as a tester of node a.  All pods are on d.  `loss` has the share of SYNs that fail."""

    def __init__(self, hiccup_time=2.0, pods="dd", **fields):
        super().__init__(pods=pods, **fields)
        self.tester, self.now, self.sent = tester.Tester("b", hiccup_time), 0.0, []
        self.loss, self.silent = {"a": 1.0}, ""

    def report(self):
        self.tester.handle_failing_ports(FailingPorts("a", (HTTP,)))
        return self

    def run(self, rounds=1):
        """Return the kind and the successor of each round's verdict, or None."""
        return [self._run_round() for _ in range(rounds)]

    def _run_round(self):
        self.now += tester.ROUND_INTERVAL
        tests = self.tester.plan_round(cases := self.cases, self.now)
        self.sent.append(syns := {key: count for test in tests for key, count in test.syns.items()})
        results = {
            (node, port): Tally(count, round(count * self.loss.get((node, port), self.loss.get(node, 0))))
            for (node, port), count in syns.items()
            if node not in self.silent
        }
        verdicts = self.tester.judge_round(cases, tests, results, self.now)
        return next(((each.kind, each.successor) for each in verdicts), None)

    @property
    def tested_nodes(self):
        return ["".join(sorted({node for node, _ in syns})) for syns in self.sent]


@pytest.mark.parametrize(("hiccup_time", "rounds"), [(0.0, 3), (2.0, 4), (6.0, 8)])
def test_a_trial_has_three_rounds_and_outlasts_a_hiccup(hiccup_time, rounds):
    speaker = Rounds(hiccup_time).report()
    assert speaker.run(rounds) == [None] * (rounds - 1) + [MOVE]


def test_a_verdict_is_repeated_at_once_and_then_renewed_without_syns_through_the_new_owner():
    speaker = Rounds().report()
    speaker.run(4)
    speaker.set_vip(fails(successor="d"), owner="d")
    verdicts = speaker.run(RETEST_ROUNDS - 3)
    assert verdicts == [MOVE, None, None, None, None, MOVE, None]
    assert speaker.sent[4] == speaker.sent[RETEST_ROUNDS - 1] == {("a", HTTP): TRIAL_SYNS}


@pytest.mark.parametrize(
    ("loss", "verdicts"),
    [
        ({}, [(VerdictKind.RECOVERED, ""), None]),
        ({"a": 0.5}, [None, MOVE]),
        ({"a": 0.5, "c": 0.5, "d": 0.5}, [None, (VerdictKind.RECOVERED, "")]),
    ],
    ids=["it works again", "it still loses some", "the pods lose some"],
)
def test_a_retest_ends_a_failure_if_the_node_is_no_worse_than_others(loss, verdicts):
    speaker = Rounds()
    speaker.set_vip(fails(successor="d"), owner="d")
    speaker.loss = loss
    assert speaker.report().run(2) == verdicts


def test_a_node_that_serves_nothing_has_not_recovered_because_the_others_fail_too():
    speaker = Rounds()
    speaker.set_vip(fails())
    speaker.loss = dict.fromkeys("acd", 1.0)
    assert speaker.report().run(2) == [None, (VerdictKind.FAILS, "")]


def test_a_vip_that_has_stayed_on_a_failing_node_moves_when_it_may():
    speaker = Rounds()
    speaker.set_vip(fails())
    assert speaker.report().run(5) == [None, None, None, MOVE, None]
    assert speaker.tested_nodes == ["a", "acd", "acd", "acd", "a"]


def test_a_vip_that_has_failed_everywhere_gets_a_verdict_without_a_successor():
    speaker, earlier = Rounds(), (fails("c", "d", "a"), fails("d", "a", "c"))
    speaker.set_vip(*earlier)
    assert speaker.report().run(8) == [None] * 7 + [(VerdictKind.FAILS, "")]  # the other tester leads
    speaker.set_vip(*earlier, fails())
    assert speaker.run() == [(VerdictKind.FAILS, "")]


def test_a_small_loss_is_never_certain_and_its_trial_ends():
    speaker = Rounds(pods="d" * 6).report()
    speaker.loss = {"a": 1 / TRIAL_SYNS}
    assert not any(speaker.run(MAX_ROUNDS + 3))
    assert speaker.tested_nodes[MAX_ROUNDS:] == ["acd", "", ""]


def test_a_large_loss_moves_the_vip_if_all_nodes_use_the_same_pods():
    speaker = Rounds().report()
    speaker.loss = {"a": 0.75}
    assert MOVE in speaker.run(6)


def test_the_other_ports_are_tested_before_a_move():
    speaker = Rounds(hiccup_time=0.0, tcp_ports=(80, 443)).report()
    speaker.loss = {"a": 0.25, ("d", HTTPS): 1.0, ("c", HTTPS): 1.0}
    speaker.run(2)
    speaker.loss["a"] = 1.0
    speaker.loss["a", HTTPS] = 0.0
    assert not any(speaker.run(6))
    assert ("a", HTTPS) not in speaker.sent[1]


def test_further_reports_add_nothing_to_a_trial():
    speaker = Rounds()
    for _ in range(3):
        speaker.report().run()
    assert speaker.sent[2] == {(node, HTTP): TRIAL_SYNS for node in "acd"}


@pytest.mark.parametrize("verdicts", [(), (fails(),)])
def test_a_node_that_falls_silent_ends_its_trial_without_a_verdict(verdicts):
    speaker = Rounds()
    speaker.set_vip(*verdicts)
    speaker.report().run(2)
    speaker.silent = "a"
    assert speaker.run(2) == [None, None]
    assert speaker.tested_nodes[2:] == ["acd", ""]


def test_a_trial_does_not_go_on_when_the_vip_has_left_and_returned():
    speaker = Rounds().report()
    speaker.run(2)
    for owner in "da":
        speaker.set_vip(owner=owner)
        speaker.run()
    assert speaker.tested_nodes == ["a", "acd", "", ""]


@pytest.mark.parametrize(
    ("members", "verdicts", "loss", "kind"),
    [
        ({"crashed": "a"}, (), {}, VerdictKind.SERVES),
        ({"crashed": "a"}, (), {"a": 1.0}, None),
        ({"crashed": "a"}, (fails(),), {}, VerdictKind.RECOVERED),
        ({"away": "a"}, (), {}, None),
    ],
)
def test_only_a_crashed_node_is_told_that_its_vip_works(members, verdicts, loss, kind):
    speaker = Rounds()
    speaker.set_members(**members)
    speaker.set_vip(*verdicts)
    speaker.loss = loss
    assert speaker.run() == [(kind, "") if kind else None]
    assert speaker.tested_nodes == ["a"]
