"""Tests where a VIP moves while its owner works, and the cause that the new owner reports for a move.

A `Node` is one of the speakers a to d; strings have a letter for each node.  `settled_speaker(me)` knows that
a owns the VIP, and `stand_in()` is b while it does proxy ARP for a.  `set_reachable` and `show` name the
running speakers.  `receive_query(x)` is x's offer of the VIP, and `handover_to(x)` the offer to x.
"""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import Mock

import pytest

from crier.election.move_causes import MoveCause
from crier.election.ranking import Doubt, Reason
from speaker.dataplane.ownership.election import OwnerElection
from speaker.dataplane.ownership.handover import OFFER_DELAY
from speaker.dataplane.peers.view import PeerView
from speaker.ipc.verdicts import VerdictKind
from tests.speaker.dataplane.ownership.one_speaker import (
    STARTS,
    Node,
    handover_to,
    settled_speaker,
    stand_in,
)
from tests.speaker.dataplane.ownership.views import MANY, in_large_cluster, judge, show
from tests.speaker.ownership_helpers import METALLB, actions

ENDS = {
    "its kernel is silent": ({"down": {"a"}}, MoveCause.OWNER_FAILED),
    "its time is over": ({}, MoveCause.STAND_IN_ENDED),
    "it shuts down": ({"down": {"a"}, "leaving": {"a"}}, MoveCause.STAND_IN_ENDED),
}


@pytest.mark.parametrize(("facts", "cause"), ENDS.values(), ids=ENDS)
def test_a_node_without_a_speaker_counts_as_failed_only_if_it_goes_silent_unexpectedly(facts, cause):
    node = stand_in()
    show(node, "bd", **facts)
    assert node.vip.phase.cause == cause


def test_failed_tests_explain_a_move_better_than_the_end_of_a_stand_in():
    node = settled_speaker("c")
    show(node, "bcd", away="a")
    show(node, "bcd")
    judge(node, "a", VerdictKind.FAILS, "c")
    assert node.vip.phase.cause == MoveCause.FAILED_TESTS


def test_a_boot_is_no_failover():
    node = Node("b")
    node.speakers = {name: abilities for name, abilities in node.speakers.items() if name != "a"}
    show(node, "bcd")
    node.set_candidates("abcd", placed_on="a")
    node.wait(5)
    assert node.vip.phase.cause == MoveCause.NO_SPEAKER


def test_a_new_vip_has_not_moved():
    node = Node("a")
    node.set_candidates("abcd")
    assert node.vip.phase.cause == ""


def test_a_cancelled_handover_keeps_the_cause_of_the_last_move():
    node = settled_speaker("b")
    show(node, "bcd")
    assert actions(node.set_candidates("cbd")) == handover_to("c")
    assert actions(node.set_candidates("bcd")) == [STARTS]
    assert node.vip.phase.cause == MoveCause.OWNER_FAILED


def test_a_speaker_that_reaches_too_few_peers_for_a_failover_still_accepts_a_handover():
    node = in_large_cluster("b", running="ab")
    node.receive_record("a", "a")
    node.set_candidates((*MANY, "b"))
    node.receive_query("a")
    assert actions(node.wait(OFFER_DELAY)) == [STARTS]
    assert node.vip.phase.cause == MoveCause.HANDED_OVER


@pytest.mark.parametrize(("leaving", "accepts"), [("a", True), ("ac", False)])
def test_a_leaving_owner_may_choose_a_less_preferred_node_unless_that_leaves_too(leaving, accepts):
    node = settled_speaker("c")
    node.set_candidates("abcd", tiers=(2, 2))
    show(node, "abcd", leaving=set(leaving))
    node.receive_query("a")
    assert (STARTS in node.wait(OFFER_DELAY)) is accepts


def test_a_preferred_node_gets_its_vip_back_as_soon_as_it_is_uncordoned():
    node = settled_speaker("b")
    node.set_candidates("abcd", tiers=(1, 3))
    node.set_reachable("bcd")
    assert actions(show(node, "abcd", doubts=(Doubt("a", Reason.CORDONED),))) == []
    assert actions(show(node, "abcd")) == handover_to("a")


def test_the_successor_of_a_running_owner_is_known_before_it_fails():
    assert settled_speaker("c").ownership.list_successors("a") == {"b"}


def test_a_vip_of_metallb_has_no_owner_once_no_candidate_works():
    node = settled_speaker("b", others=METALLB)
    node.set_reachable("abc")
    node.set_candidates("d", tiers=())
    assert node.vip.owner is None


def test_a_split_brain_during_a_handover_does_not_revive_an_old_placement():
    node = settled_speaker("b")
    node.receive_record("b", "b")  # the VIP is placed on a, but has failed over
    node.set_reachable("abc")
    node.set_reachable("abcd")
    assert actions(judge(node, "b", VerdictKind.FAILS, "c", lifetime=5)) == handover_to("c")
    node.receive_record("d", "d", sender="d")  # b was in the majority, and wins
    node.wait(5)  # c never accepts, and the verdict expires
    assert actions(node.wait(5)) == []
    assert node.vip.owner == "b"


def test_the_end_of_a_stand_in_does_not_explain_a_failure_after_the_nodes_return():
    node = settled_speaker("c")
    show(node, "bcd", away="a")
    show(node, "bcd")
    show(node, "abcd")  # before b or c has taken the VIP
    show(node, "cd")
    assert node.vip.phase.cause == MoveCause.OWNER_FAILED


def test_a_failed_health_check_is_told_from_a_passed_one():
    election, healthy = OwnerElection("b", Mock(), has_gossip=True), PeerView(frozenset("ab"))
    election.update(healthy, 0.0)
    failing = replace(healthy, without_kube_proxy={"a"})
    assert election.update(failing, 1.0).why == "a failed a health check"
    assert election.update(healthy, 2.0).why == "a passed a health check again"
