"""Tests the rule of the chaos test (the nemesis) that no VIP moves to a doubtful node beside a better one.

In each `Story`, the VIP's owner A is cut off at 30 s, and B gets the client's packets from 30.1 s on.  So C
is the node that may be better.  Times are seconds.
"""

from __future__ import annotations

import pytest

from lab.nemesis.events import Event, Kind
from lab.nemesis.harm import HarmKind
from lab.nemesis.history import EventRun, ForcedMove, Reboot, SpeakerStart, SynResult
from tests.lab.nemesis.story import VIP, A, B, C, Story

OTHER_VIP = "192.0.2.2"


def fail_over(**network):
    story = Story("TCP", **network)
    story.history.services[VIP] = "web"
    story.exchange(25, A)
    story.exchange(29.9, A)
    story.fail(A, 30, 35)
    story.exchange(30.1, B)
    return story


def is_wrong(story):
    return HarmKind.DOUBTFUL_MOVE in story.judge()


def cordon(story, node, begin=20, end=40):
    """Add a reboot whose further steps all come at its end."""
    story.history.reboots.append(Reboot(node, begin, begin, *[end] * 7, busy=0))


def drain(story, node, begin=20, end=40):
    story.act(Kind.DRAIN, node, begin, end)


def fail_tests(story, node, begin=20, end=40, vip=VIP, blames_node=True):
    story.history.syn_results += [
        SynResult(begin, vip, node, False, blames_node),
        SynResult(end, vip, node, True),
    ]


def fail_other_vip(story, node, begin=20, end=40):
    fail_tests(story, node, begin, end, OTHER_VIP)


def flap(story, node):
    story.fail(node, 5, 6)
    story.fail(node, 10, 11)


DOUBTS = (cordon, fail_other_vip, fail_tests, drain)  # the mildest first


@pytest.mark.parametrize("doubt", DOUBTS)
@pytest.mark.parametrize(("begin", "end", "wrong"), [(20, 40, True), (28.5, 40, False), (20, 30, False)])
def test_a_doubt_counts_from_two_seconds_after_its_beginning_until_its_end(doubt, begin, end, wrong):
    story = fail_over()
    doubt(story, B, begin, end)
    assert is_wrong(story) == wrong


@pytest.mark.parametrize("of_target", DOUBTS)
@pytest.mark.parametrize("of_other", DOUBTS)
def test_only_a_node_with_a_milder_doubt_is_better(of_target, of_other):
    story = fail_over()
    of_target(story, B)
    of_other(story, C)
    assert is_wrong(story) == (DOUBTS.index(of_other) < DOUBTS.index(of_target))


@pytest.mark.parametrize("doubt", [cordon, drain, fail_other_vip])
@pytest.mark.parametrize(("end", "wrong"), [(27, True), (29, False)])
def test_a_node_is_better_two_seconds_after_the_end_of_its_doubt(doubt, end, wrong):
    story = fail_over()
    cordon(story, B)
    doubt(story, C, 20, end)
    assert is_wrong(story) == wrong


def test_a_failure_that_pods_may_explain_is_no_doubt_for_other_vips():
    story = fail_over()
    fail_tests(story, B, vip=OTHER_VIP, blames_node=False)
    assert not is_wrong(story)


def test_a_failed_test_may_have_expired_after_a_minute():
    story = fail_over()
    fail_tests(story, B, begin=-31)
    assert not is_wrong(story)


def test_a_second_recovery_shows_that_a_speaker_had_missed_the_first():
    story = fail_over()
    cordon(story, B)
    fail_other_vip(story, C, 15, 25)
    story.history.syn_results.append(SynResult(35, OTHER_VIP, C, has_passed=True))
    assert not is_wrong(story)


def test_a_vip_need_not_return_to_a_node_on_which_its_tests_have_failed():
    story = fail_over()
    cordon(story, B)
    fail_tests(story, C, 5, 10)
    assert not is_wrong(story)


@pytest.mark.parametrize(("had_vip", "wrong"), [(True, False), (False, True)])
def test_a_vip_may_avoid_a_node_on_which_its_clients_have_failed(had_vip, wrong):
    story = fail_over()
    cordon(story, B)
    story.act(Kind.NO_FORWARDING, C, 5, 10)
    story.send(6, C if had_vip else A)
    assert is_wrong(story) == wrong


@pytest.mark.parametrize(("doubt", "wrong"), [(cordon, False), (fail_other_vip, True)])
def test_a_node_that_may_flap_is_not_better_than_a_cordoned_one(doubt, wrong):
    story = fail_over()
    doubt(story, B)
    flap(story, C)
    assert is_wrong(story) == wrong


def test_a_single_failure_is_no_flapping():
    story = fail_over()
    cordon(story, B)
    story.fail(C, 10, 11)
    assert is_wrong(story)


@pytest.mark.parametrize(
    ("kind", "wrong_if_target_has_it"),
    [(Kind.NO_FORWARDING, True), (Kind.PODS, True), (Kind.LOSSY, False), (Kind.NO_API, False)],
)
@pytest.mark.parametrize("node", [B, C])
def test_a_better_node_needs_its_health_and_the_target_only_the_news(kind, wrong_if_target_has_it, node):
    story = fail_over()
    fail_tests(story, B)
    story.act(kind, node, 25, 35)
    assert is_wrong(story) == (node == B and wrong_if_target_has_it)


@pytest.mark.parametrize("node", [B, C])
@pytest.mark.parametrize(("end", "wrong"), [(27, True), (29, False)])
@pytest.mark.parametrize("is_silent", [True, False])
def test_both_nodes_must_have_replied_and_run_their_speakers_for_two_seconds(node, end, wrong, is_silent):
    story = fail_over()
    fail_tests(story, B)
    if is_silent:
        story.silence(node, 26, end)
    else:
        story.restart(Kind.UPGRADE, node, 26, end)
    assert is_wrong(story) == wrong


@pytest.mark.parametrize(
    ("placements", "wrong"),
    [
        ([(30, "web", B)], False),
        ([(22, "web", B)], False),  # it has not got there yet
        ([(29, "web", B), (30, "web", C)], False),
        ([(22, "web", B), (23, "web", A)], True),
        ([(10, "web", B)], True),  # it has been there since
        ([(30, "mail", B)], True),
        ([(31, "web", B)], True),
    ],
)
def test_a_placement_may_move_a_vip_to_a_doubtful_node_once(placements, wrong):
    story = fail_over()
    story.send(11, B)
    cordon(story, B)
    for at, service, node in placements:
        story.history.event_runs.append(EventRun(at, at, Event(0.0, Kind.MOVE, node, service=service)))
    assert is_wrong(story) == wrong


@pytest.mark.parametrize(
    ("clients_fail", "is_by_test", "wrong"), [(True, False, False), (True, True, True), (False, False, True)]
)
def test_only_an_undone_move_may_return_to_a_cordoned_node(clients_fail, is_by_test, wrong):
    story = fail_over()
    story.send(20, B)
    cordon(story, B)
    if clients_fail:
        story.act(Kind.NO_FORWARDING, A, 26, 35)
    if is_by_test:
        story.history.forced_moves.append(ForcedMove(30, VIP, A))
    assert is_wrong(story) == wrong


def test_a_client_that_alternates_between_two_owners_shows_no_move():
    story = Story("TCP")
    cordon(story, B)
    for at, owner in ((29, B), (29.5, A), (30, B)):
        story.exchange(at, owner)
    assert not is_wrong(story)


@pytest.mark.parametrize(("replaced_at", "wrong"), [(20, True), (29, False), (40, False)])
def test_the_last_release_may_choose_a_doubtful_node(replaced_at, wrong):
    story = fail_over()
    cordon(story, B)
    story.history.speaker_starts += [SpeakerStart(10, C, True), SpeakerStart(replaced_at, C, False)]
    assert is_wrong(story) == wrong


def test_a_router_may_choose_a_doubtful_node():
    story = fail_over(bgp=True)
    cordon(story, B)
    assert not is_wrong(story)
