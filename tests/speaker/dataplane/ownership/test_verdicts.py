"""Tests how one speaker obeys *verdicts*: what speakers have found out about a VIP on some node.

A `Node` is one of the speakers a to d; strings have a letter for each node.  `settled_speaker(me)` knows that
a owns the VIP, and `stand_in()` is b while it does proxy ARP for a.  `judge(node, about, kind, successor)`
delivers a verdict, by default for 60 s.  `handover_to(x)` asks x to take the VIP.
"""

from __future__ import annotations

import pytest

from crier.election.move_causes import MoveCause
from crier.election.ranking import Doubt, Reason
from speaker.dataplane.ownership.effects import QuerySuccessor
from speaker.dataplane.ownership.handover import OFFER_DELAY
from speaker.ipc.verdicts import FAILS_TESTS, NodeVerdict, VerdictKind
from tests.speaker.dataplane.ownership.one_speaker import (
    STARTS,
    Node,
    event_reasons,
    handover_to,
    settled_speaker,
    stand_in,
)
from tests.speaker.dataplane.ownership.views import judge, show
from tests.speaker.ownership_helpers import VIP, actions

EPOCH = 1_000_000.0
FAILS, RECOVERED, SERVES, MUST_LEAVE = (
    VerdictKind.FAILS,
    VerdictKind.RECOVERED,
    VerdictKind.SERVES,
    VerdictKind.MUST_LEAVE,
)

MOVES = {
    # the candidates, the running speakers, the verdict, the node that a asks to take over
    "to the node that has passed the test": ("abcd", "abcd", ("a", FAILS, "c"), "c"),
    "to the next candidate if that node is down": ("abcd", "abd", ("a", FAILS, "c"), "b"),
    "or is no candidate": ("abd", "abcd", ("a", FAILS, "c"), "b"),
    "a missed order knows the candidates better": ("abd", "abcd", ("a", MUST_LEAVE, "c"), "c"),
    "not without a successor": ("abcd", "abcd", ("a", FAILS, ""), None),
    "not for a failure on another node": ("abcd", "abcd", ("b", FAILS, "c"), None),
    "not for an order, which is for the control plane": ("abcd", "abcd", ("a", VerdictKind.ORDER, "c"), None),
}


@pytest.mark.parametrize(("candidates", "running", "verdict", "successor"), MOVES.values(), ids=MOVES)
def test_a_verdict_moves_the_vip(candidates, running, verdict, successor):
    node = settled_speaker("a", candidates)
    node.set_reachable(running)
    assert actions(judge(node, *verdict)) == (handover_to(successor) if successor else [])


def test_metallbs_election_ignores_verdicts():
    node = settled_speaker("a")
    node.set_candidates("abcd", tiers=())
    assert actions(judge(node, "a", FAILS, "c")) == []


def test_the_successor_reports_the_verdict_as_the_reason_for_the_move():
    node = settled_speaker("c")
    judge(node, "a", FAILS, "c")
    node.receive_query("a")
    assert event_reasons(node.wait(OFFER_DELAY)) == f"a: {FAILS_TESTS}"
    assert node.vip.phase.cause == MoveCause.FAILED_TESTS


def test_the_successor_needs_no_handover_if_the_owners_speaker_is_down():
    node = settled_speaker("c")
    node.set_reachable("bcd", away="a")
    effects = judge(node, "a", FAILS, "c")
    assert (actions(effects), event_reasons(effects)) == ([STARTS], f"a: {FAILS_TESTS}")


def test_a_failover_does_not_wait_for_a_node_on_which_the_vip_fails():
    node = settled_speaker("c")
    assert actions(node.set_reachable("bcd")) == []  # it is b's turn
    effects = judge(node, "b", FAILS)
    assert (actions(effects), event_reasons(effects)) == ([STARTS], "a doubt began or ended")


def test_a_verdict_that_comes_before_the_first_record_counts_in_the_first_election():
    node = Node("c")
    node.set_reachable("bcd")
    assert actions(node.set_candidates("abcd")) == []
    assert actions(judge(node, "b", FAILS)) == [STARTS]


def test_a_verdict_about_an_unknown_vip_does_not_hide_the_others_in_its_message():
    node = settled_speaker("a")
    news = [
        NodeVerdict("192.0.2.99", "b", FAILS, "d", 60),
        NodeVerdict(VIP, "c", FAILS, "d", 60, blames_node=True),
    ]
    node.ownership.handle_verdicts(news, node.now)
    assert node.ownership.failing_nodes == {"c"}


@pytest.mark.parametrize(("are_copies", "failing"), [(False, {"c"}), (True, {"b", "c"})])
def test_a_copy_from_a_push_pull_adds_a_verdict_but_replaces_none(are_copies, failing):
    node = settled_speaker("a")
    judge(node, "b", FAILS)
    judge(node, "b", RECOVERED, are_copies=are_copies)
    judge(node, "c", FAILS, are_copies=are_copies)
    assert node.ownership.failing_nodes == failing


def test_each_verdict_expires_at_its_own_time():
    node = settled_speaker("a")
    judge(node, "b", FAILS, lifetime=20)
    judge(node, "c", FAILS, lifetime=10)
    for seconds, failing in ((9, {"b", "c"}), (1, {"b"}), (10, set())):
        node.wait(seconds)
        assert node.ownership.failing_nodes == failing


def test_the_verdicts_about_a_removed_vip_end_with_it():
    node = settled_speaker("a")
    judge(node, "b", FAILS)
    node.ownership.apply_changes({VIP: ()}, node.now)
    assert node.ownership.failing_nodes == set()
    assert node.wait(100) == []


def test_a_new_speaker_gets_the_failures_and_recoveries_with_the_rest_of_their_lifetime():
    node = settled_speaker("a")
    for about, kind, lifetime in (
        ("a", SERVES, 60),
        ("b", FAILS, 60),
        ("c", RECOVERED, 30),
        ("d", FAILS, 5),
    ):
        judge(node, about, kind, lifetime=lifetime)
    copies = node.ownership.list_lasting_verdicts(node.now + 9.5)
    assert [(each.node, each.lifetime) for each in copies] == [("b", 50), ("c", 20)]


def owner_in_second_tier() -> Node:
    """Return speaker b, which has the VIP because the preferred node a is down."""
    node = settled_speaker("b")
    node.ownership.set_epoch(EPOCH)
    node.set_candidates("abcd", tiers=(1, 3))
    node.set_reachable("bcd")
    return node


@pytest.mark.parametrize(("kind", "has_known_end"), [(RECOVERED, True), (FAILS, False)])
def test_a_preferred_node_gets_its_vip_back_when_the_verdict_expires(kind, has_known_end):
    node = owner_in_second_tier()
    judge(node, "a", kind, lifetime=30)
    assert actions(node.set_reachable("abcd")) == []
    assert node.vip.choice[:3] == ("b", Reason.WAITS, round(EPOCH + node.now + 30) if has_known_end else 0)
    assert QuerySuccessor(VIP, "a") not in node.wait(29)
    assert actions(node.wait(1)) == handover_to("a")


def test_a_node_is_avoided_until_a_unix_time():
    node = owner_in_second_tier()
    node.set_candidates("abcd", tiers=(1, 3), doubts=(Doubt("a", Reason.AVOIDED, EPOCH + node.now + 32),))
    assert QuerySuccessor(VIP, "a") not in node.set_reachable("abcd") + node.wait(31)
    assert actions(node.wait(1)) == handover_to("a")


@pytest.mark.parametrize(
    ("kind", "crashed", "stays"), [(SERVES, "a", True), (SERVES, "", False), (RECOVERED, "a", False)]
)
def test_a_node_that_seems_hung_keeps_a_vip_that_works_if_only_its_speaker_crashed(kind, crashed, stays):
    node = stand_in()
    judge(node, "a", kind)
    effects = show(node, "bd", away="a", hung=frozenset("a"), crashed=frozenset(crashed))
    assert actions(effects) == ([] if stays else [STARTS])
    node.wait(60)  # no tester renews the verdict
    assert node.recorded == ("b", "b")
