"""Tests what a speaker keeps, and what it says in its records, just after a partition.

A `Node` is one of the speakers a to d; strings have a letter for each node.  `settled_speaker(me)` knows that
a owns the VIP.  `set_reachable` and `show` name the running speakers.  A `Record` is (version, owner,
responder).  Its mark `was_alone` says that the owner had lost all peers, and makes it lose a split brain.
"""

from __future__ import annotations

import pytest

from speaker.dataplane.ownership.record import Record
from tests.speaker.dataplane.ownership.one_speaker import (
    STANDS_IN,
    STARTS,
    STOPS,
    Node,
    handover_to,
    settled_speaker,
)
from tests.speaker.dataplane.ownership.views import MANY, in_large_cluster, show
from tests.speaker.ownership_helpers import VIP, actions, record_receivers


@pytest.mark.parametrize(
    ("frames", "flapping", "returns"), [((1, 2), "", True), ((1, 2), "a", False), ((1, 1), "a", True)]
)
def test_a_flapping_owner_gets_its_vip_back_only_if_this_node_was_cut_off(frames, flapping, returns):
    node = settled_speaker("b")
    node.set_reachable("bc")  # no majority, so the takeover is provisional
    for count in frames:  # readings of the counter of received frames
        node.ownership.handle_frame_count(count, node.now)
        node.wait(0.1)
    effects = show(node, "abcd", flapping=frozenset(flapping))
    assert actions(effects) == (handover_to("a") if returns else [])


def test_the_winner_of_an_even_partition_was_not_alone():
    node = settled_speaker("a")
    node.set_reachable("ac")
    node.set_reachable("abcd")
    node.receive_record("b", "b", sender="b")
    assert (node.recorded, node.record.was_alone) == (("a", "a"), False)


def test_a_vip_that_a_speaker_gets_after_its_return_is_not_marked_alone():
    node = Node("b")
    node.set_reachable("b")
    node.set_reachable("abd")
    node.ownership.handle_records([(VIP, Record(1, "c", "c", was_alone=True))], node.now)
    for candidates in ("bacd", "bcad"):
        node.set_candidates(candidates)
        assert (node.recorded, node.record.was_alone) == (("b", "b"), False)


def test_a_lone_stand_in_does_not_mark_the_owner_as_alone():
    node = Node("b")
    node.set_reachable("b")
    node.set_reachable("b", away="a")
    node.receive_record("a", "a")
    assert actions(node.set_candidates("abcd")) == [STANDS_IN]
    assert not node.record.was_alone


def test_a_rival_that_has_lost_does_not_delay_the_next_start():
    node = settled_speaker("a")
    node.set_reachable("abd")
    node.receive_record("c", "c", sender="c")  # c counts as running for a moment, but a has the majority
    assert actions(node.set_reachable("abd", unable={"a": {0}})) == [STOPS]
    assert actions(node.set_reachable("abd")) == [STARTS]


@pytest.mark.parametrize(("old", "new", "replies"), [("b", "a", True), ("c", "b", True), ("c", "a", False)])
def test_a_late_candidate_in_a_large_cluster_corrects_only_records_that_concern_it(old, new, replies):
    node = in_large_cluster("b", running=(*"abcd", *MANY))
    node.receive_record(new, new)
    node.set_candidates(("a", *MANY, "b"))
    effects = node.ownership.handle_records([(VIP, Record(0, old, old))], node.now, "d")
    assert record_receivers(effects) == (["d"] if replies else [])


def test_the_first_record_of_a_takeover_says_that_the_speaker_is_alone():
    node = settled_speaker("b")
    node.set_reachable("b")
    assert node.record == Record(2, "b", "b", was_alone=True)


def test_an_owner_that_is_cut_off_from_a_large_cluster_keeps_its_vip():
    node = in_large_cluster("a", running=(*"abcd", *MANY))
    assert actions(node.set_candidates("abcd")) == [STARTS]
    assert actions(show(node, "a")) == []


def test_a_provisional_takeover_means_nothing_once_a_third_node_has_the_vip():
    node = settled_speaker("b")
    node.set_reachable("bc")
    node.ownership.handle_frame_count(1, node.now)
    node.receive_record("c", "c", sender="c")
    node.set_reachable("abcd")
    node.set_candidates("acbd")
    assert node.vip.choice.node == "c"
