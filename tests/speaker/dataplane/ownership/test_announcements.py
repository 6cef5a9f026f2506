"""Tests when an owner sends gratuitous ARP, other than for a takeover.

A `Node` is one of the speakers a to d; strings have a letter for each node.  `settled_speaker(me)` knows that
a owns the VIP.  `set_reachable` names the running speakers.  A `Record` is (version, owner, responder).
`receive_arp(SPEAKER_B)` is b's gratuitous ARP.  `handle_frame_count` reads the counter of received frames.
"""

from __future__ import annotations

import pytest

from speaker.dataplane.l2.gratuitous import Series
from speaker.dataplane.ownership.conflicts import DEFEND_DELAY
from speaker.dataplane.ownership.effects import AnnounceTakeover, RepeatGratuitous, StopGratuitous
from speaker.dataplane.ownership.provisional import MUTE_AFTER, ProvisionalTakeovers
from speaker.dataplane.ownership.record import Record
from speaker.dataplane.ownership.timers import NEVER
from tests.speaker.dataplane.ownership.one_speaker import Node, settled_speaker
from tests.speaker.ownership_helpers import SPEAKER_B, VIP, actions


@pytest.mark.parametrize(("me", "effects"), [("a", [RepeatGratuitous(VIP, Series.REMINDER)]), ("b", [])])
def test_a_speaker_announces_its_own_vips_on_request(me, effects):
    node = settled_speaker(me)
    node.ownership.announce_all(Series.REMINDER)
    assert node.wait(0) == effects


def test_a_restarted_owner_only_reminds_the_lan():
    node = Node("a")
    node.receive_record("a", "a")
    assert AnnounceTakeover(VIP, Series.REMINDER) in node.set_candidates("abcd")


@pytest.mark.parametrize(("running", "answers"), [("acd", True), ("abcd", False), ("ac", False)])
def test_only_the_majority_answers_each_announcement_of_a_lost_speaker(running, answers):
    node = settled_speaker("a")
    node.set_reachable(running)
    node.receive_arp(SPEAKER_B)
    node.wait(1)  # the ordinary defence, after which RFC 5227 demands a pause
    effects = []
    for _ in range(2):  # the second frame does not delay the answer
        effects += node.receive_arp(SPEAKER_B) + node.wait(DEFEND_DELAY / 2)
    assert actions(effects) == ([RepeatGratuitous(VIP, Series.ONCE)] if answers else [])


@pytest.mark.parametrize(("me", "owner"), [("a", "a"), ("c", "b")], ids=["a stand-in's", "not at the owner"])
def test_an_old_record_causes_no_announcement_if_this_speaker_has_no_clients_to_win_back(me, owner):
    node = settled_speaker(me)
    node.set_reachable("acd")
    node.set_reachable("abcd")
    node.ownership.handle_records([(VIP, Record(0, owner, "b"))], node.now, "b")
    assert node.ownership.next_deadline() == NEVER


def test_a_node_that_may_be_cut_off_pauses_its_announcements_until_its_takeover_is_final():
    node = settled_speaker("b")
    node.set_reachable("b")

    def read_counter(frames, times):
        effects = []
        for _ in range(times):
            effects += node.wait(node.ownership.frame_count_due_at - node.now)
            node.ownership.handle_frame_count(frames, node.now)
        return actions(effects + node.wait(0))

    assert read_counter(1, times=5) == [StopGratuitous(VIP)]
    assert read_counter(2, times=2) == [RepeatGratuitous(VIP, Series.MOVE)]


LATE = 2 * MUTE_AFTER
SILENCES = {
    # the times of the takeovers, those of the readings without a new frame, has it a majority?, is it muted?
    "a long silence": ([0], [0, LATE], False, True),
    "in the majority": ([0], [0, LATE], True, False),
    "one late reading shows no silence": ([0], [LATE], False, False),
    "the silence counts from the last takeover of a batch": ([0, LATE], [LATE, LATE + 0.05], False, False),
}


@pytest.mark.parametrize(
    ("takeovers", "readings", "has_majority", "is_muted"), SILENCES.values(), ids=SILENCES
)
def test_only_a_long_silence_without_a_majority_mutes_a_vip(takeovers, readings, has_majority, is_muted):
    provisional = ProvisionalTakeovers()
    for now in takeovers:
        provisional.add(VIP, now)
    for now in readings:
        provisional.handle_frame_count(1, now, has_majority=has_majority)
    assert (VIP in provisional.muted) is is_muted
    provisional.add(VIP, 1.0)
    assert not provisional.muted, "a new takeover must be announced"
