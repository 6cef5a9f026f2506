"""Tests the rare cases of a speaker that answers for another node."""

from __future__ import annotations

from math import inf

import pytest

from speaker.dataplane.ownership.decision import TURN_TIMEOUT
from speaker.dataplane.ownership.effects import (
    Effect,
    SendRecord,
    StartResponding,
)
from speaker.dataplane.ownership.state import IDLE
from tests.speaker.announcers import OTHER_HOST, VIP, acts
from tests.speaker.dataplane.ownership.one_speaker import (
    STANDS_IN,
    STARTS,
    STOPS,
    Node,
    asks,
    settled,
    stand_in,
)


def test_a_stand_in_that_stops_asks_another_speaker() -> None:
    node = stand_in()
    assert acts(node.ownership.leave(node.now)) == asks("d")


def test_the_take_over_of_a_stand_in_is_provisional_only_when_the_node_fails() -> None:
    node = stand_in()
    assert node.ownership.frame_count_due_at == inf
    node.sees("bd")
    assert node.ownership.frame_count_due_at < inf


def test_a_node_does_not_wait_after_its_start_if_its_stand_in_has_failed() -> None:
    node = Node("a", joined=False)
    node.sees("acd")
    node.learns("a", "b")
    node.wants("abcd")
    assert acts(node.ownership.handle_first_contact(node.now)) == [STARTS]


def test_the_next_candidate_reminds_the_stand_in_of_a_node_that_has_failed() -> None:
    node = settled("b")
    node.learns("a", "c")
    node.sees("bcd", away="a")
    assert node.wait(2) == []
    node.sees("bcd")
    assert node.wait(0.5) == [SendRecord(VIP, "c")]


def test_a_restart_of_a_speaker_is_no_partition() -> None:
    node = stand_in()
    node.sees("abd")
    node.wants("dabc")
    assert acts(node.learns("a", "a", sender="a")) == [STOPS]


def test_a_stand_in_uses_its_own_address_at_once_when_the_node_fails() -> None:
    node = stand_in("acbd")
    assert acts(node.sees("bcd", away="a")) == []
    assert acts(node.sees("bcd"))[0] == STARTS
    assert node.holders == ("b", "b")


def test_a_stand_in_that_is_no_candidate_any_more_does_not_take_the_vip() -> None:
    node = stand_in()
    node.wants("ad")
    assert acts(node.sees("bd")) == asks("d")


def test_a_stand_in_returns_the_vip_to_its_node_and_not_to_the_first_candidate() -> None:
    assert acts(stand_in("cabd").sees("abcd")) == asks("a")


def test_if_the_stand_in_fails_it_is_the_turn_of_the_node_in_the_record() -> None:
    node = settled("b", "bacd")
    node.learns("a", "c")
    assert acts(node.sees("abd")) == []
    assert acts(node.wait(TURN_TIMEOUT)) == [STARTS]


def test_a_stand_in_uses_its_own_address_on_an_interface_that_does_not_reach_the_node() -> None:
    node = stand_in()
    effects = node.wants("abcd", interfaces=("eth1",)) + node.sees("b", away="a")
    assert acts(effects)[-1] == StartResponding(VIP, frozenset({"eth1"}))
    assert (node.holders, node.vip.owner) == (("b", "b"), "b")


def test_a_stand_in_announces_nothing() -> None:
    node = stand_in()
    assert node.heard(OTHER_HOST) + node.wait(1) == []
    node.sees("abd")
    assert acts(node.sees("bd", away="a")) == [STANDS_IN], "the speaker of a has failed again"
    node.sees("abd")
    node.learns("a", "a")
    assert (node.vip.phase, node.vip.stand_in_for) == (IDLE, None)


def test_a_stand_in_that_takes_the_vip_during_a_hand_over_announces_it_only_once() -> None:
    node = stand_in()
    node.sees("abd")
    assert acts(node.sees("bd")) == [STARTS]


@pytest.mark.parametrize(("away", "effects", "speaker"), [("", [], "a"), ("a", [STANDS_IN], "b")])
def test_a_stand_in_that_starts_again_goes_on_only_if_the_node_needs_it(
    away: str, effects: list[Effect], speaker: str
) -> None:
    node = Node("b")
    node.sees("bcd" if away else "abcd", away)
    node.learns("a", "b")
    assert acts(node.wants("acbd")) == effects
    assert node.holders == ("a", speaker)


def test_the_speaker_in_the_record_answers_after_its_start_until_the_right_one_does() -> None:
    node = Node("b")
    node.learns("b", "b")
    assert acts(node.wants("abcd", tiers=())) == [STARTS, *asks("a")]


@pytest.mark.parametrize("staying", [False, True])
def test_a_speaker_that_stops_does_not_release_the_vip_of_its_node(staying: bool) -> None:
    node = settled("b")
    node.ownership.leave(node.now, node_stays=staying)
    assert node.learns("b", "b") == []
    assert node.holders == ("b", "b")
