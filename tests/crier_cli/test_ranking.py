"""Tests that the subcommands predict with the speakers' ranking, and print the reasons that these report.

`cluster_with_facts(owner, ...)` has the nodes iris1 to iris3 and the Service default/web.  If iris1 fails and
nothing is known about the others, the hash gives the VIP to iris3.  A drain gives it to iris2.
"""

from __future__ import annotations

import pytest

from crier.documents.speaker_documents import FailedTest, SpeakerMember
from crier.election.ranking import DOUBTS, Doubt, Reason
from crier_cli.simulate import simulate
from crier_cli.why.command import explain
from crier_cli.why.explanation import render, render_all
from tests.crier_cli.builders import AT, NODES, change_documents, change_vips
from tests.crier_cli.choosers import KEY, choose_after_failure, choose_for_drain, cluster_with_facts
from tests.crier_cli.why.rendering import printed_lines

CHOOSERS = choose_after_failure, choose_for_drain
SOON = "2027-01-15T08:01:00Z"


def list_ways_to_doubt(node):
    return [
        {"node_doubts": [Doubt(node, Reason.FLAPPING)]},
        {"node_doubts": [Doubt(node, Reason.FAILS_OTHER_VIP)]},
        {"vip_doubts": [Doubt(node, Reason.RECOVERING, AT + 60)]},
        {"vip_doubts": [Doubt(node, Reason.FAILS_TESTS)]},
        {"cordoned": [node]},
        {"avoided": [node]},
    ]


@pytest.mark.parametrize("choose", CHOOSERS)
@pytest.mark.parametrize(("doubtful", "other"), [("iris2", "iris3"), ("iris3", "iris2")])
def test_a_doubtful_node_comes_last_even_if_preferred_but_is_not_excluded(choose, doubtful, other):
    for facts in list_ways_to_doubt(doubtful):
        assert choose("iris1", **facts)[0] == other
        assert choose("iris1", preferred=["iris1", doubtful], **facts)[0] == other
        node, reason = choose("iris1", nodes=["iris1", doubtful], **facts)
        assert node == doubtful
        assert reason in DOUBTS


@pytest.mark.parametrize("choose", CHOOSERS)
def test_the_mildest_doubt_wins(choose):
    assert choose("iris1", cordoned=["iris3"], avoided=["iris2"]) == ("iris3", Reason.CORDONED)


@pytest.mark.parametrize(
    ("fields", "node"),
    [
        (
            {
                "members": tuple(
                    SpeakerMember(each, reachable=True, doubt=Reason.FLAPPING if each == "iris3" else "")
                    for each in NODES
                )
            },
            "iris2",
        ),
        ({"failed_tests": (FailedTest("iris3", ("10.20.30.99",)),)}, "iris3"),
    ],
)
def test_a_flapping_node_is_doubtful_but_not_one_whose_pod_may_fail_another_vip(fields, node):
    state = cluster_with_facts("iris1")
    assert simulate(state, "fail", "iris1").shifts[0].after == "iris3"
    assert simulate(change_documents(state, **fields), "fail", "iris1").shifts[0].after == node


WAITING = cluster_with_facts(
    "iris1", preferred=["iris3"], vip_doubts=[Doubt("iris3", Reason.RECOVERING, AT + 60)]
)


def test_a_preferred_node_that_must_wait_does_not_have_the_vip_yet():
    (shift,) = simulate(WAITING, "fail", "iris2").shifts
    assert (shift.before, shift.after, shift.reason) == ("iris1", "iris1", Reason.WAITS)


def print_why(state, form=render_all):
    return " ".join(" ".join(printed_lines(explain(state, state.services[KEY]), form)).split())


def test_the_wide_form_shows_where_the_vip_would_go_next():
    roles = explain(WAITING, WAITING.services[KEY]).nodes
    assert {each.node: each.failover_rank for each in roles} == {"iris1": 0, "iris2": 1, "iris3": 2}
    assert f"2 it passes its tests again, but must first work for a while (until {SOON})" in print_why(
        WAITING
    )


@pytest.mark.parametrize(
    "deciding", [("iris1", {}), ("iris3", {"stand_in_for": "iris1"})], ids=["owner", "stand-in"]
)
def test_why_prints_the_reason_of_the_speaker_that_decides(deciding):
    node, fields = deciding
    reported = {"reason": Reason.WAITS, "reason_until": AT + 60, **fields}
    state = change_vips(
        cluster_with_facts("iris1"),
        lambda name, _: reported if name == node else {"reason": Reason.HASH} if name == "iris2" else {},
    )
    for form in (render, render_all):
        assert f"iris1: it keeps the VIP while a preferred node must wait (until {SOON})" in print_why(
            state, form
        )


def test_why_invents_no_reason_if_older_speakers_contradict_its_own_election():
    text = print_why(cluster_with_facts("iris1", preferred=["iris3"]))
    assert "iris1: its speaker reports no reason" in text
