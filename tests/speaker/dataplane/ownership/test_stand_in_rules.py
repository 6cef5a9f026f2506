"""Tests the rare cases of a stand-in, which does proxy ARP for a node whose speaker is down.

A `Node` is one of the speakers a to d, which all run at first; strings have a letter for each node.  Its
methods return effects; `actions` leaves out events, records and the gratuitous ARP of a takeover.  The VIP's
*record* in gossip is (owner, responder to ARP): see `recorded` and `receive_record`.  `settled_speaker(me,
candidates="abcd")` knows that a owns the VIP.  `stand_in(candidates)` is such a speaker b, which responds for
a; node c is down.  With `joined=False`, a speaker may respond only after `handle_first_contact`.

`set_reachable` names the running speakers (`away`: only the speaker is down), and `set_candidates` the nodes
that may own the VIP, in order.  `STARTS` responds with the node's own MAC address, and `STANDS_IN` with that
of a.  `handover_to(x)` asks x to respond.  After a failure, each candidate has a *turn* of `TURN_TIMEOUT`,
0.5 s, and `SendRecord` reminds it.  A takeover is provisional while `frame_count_due_at` is finite: received
frames must show that this node is not cut off.  `leave` is SIGTERM.  As after a restart, a plain `Node` acts
on a record only after `set_candidates`.  To *announce* is to send gratuitous ARP.
"""

from __future__ import annotations

from math import inf

import pytest

from speaker.dataplane.ownership.decision import TURN_TIMEOUT
from speaker.dataplane.ownership.effects import SendRecord, StartResponding
from speaker.dataplane.ownership.state import IDLE
from tests.speaker.dataplane.ownership.one_speaker import (
    STANDS_IN,
    STARTS,
    STOPS,
    Node,
    handover_to,
    settled_speaker,
    stand_in,
)
from tests.speaker.ownership_helpers import OTHER_HOST, VIP, actions


def test_a_stand_in_that_stops_asks_another_speaker() -> None:
    node = stand_in()
    assert actions(node.ownership.leave(node.now)) == handover_to("d")


def test_the_takeover_of_a_stand_in_is_provisional_only_when_the_node_fails() -> None:
    node = stand_in()
    assert node.ownership.frame_count_due_at == inf
    node.set_reachable("bd")  # a is no longer `away`: its node has failed
    assert node.ownership.frame_count_due_at < inf


def test_a_node_does_not_wait_after_its_start_if_its_stand_in_has_failed() -> None:
    node = Node("a", joined=False)
    node.set_reachable("acd")  # b, the stand-in in the record, has failed
    node.receive_record("a", "b")
    node.set_candidates("abcd")
    assert actions(node.ownership.handle_first_contact(node.now)) == [STARTS]


def test_the_next_candidate_reminds_the_stand_in_of_a_node_that_has_failed() -> None:
    node = settled_speaker("b")
    node.receive_record("a", "c")
    node.set_reachable("bcd", away="a")
    assert node.wait(2) == []
    node.set_reachable("bcd")  # the node a fails, so its stand-in c should take the VIP
    assert node.wait(0.5) == [SendRecord(VIP, "c")]


def test_a_stand_in_accepts_the_record_of_the_restarted_speaker_without_a_contest() -> None:
    node = stand_in()
    node.set_reachable("abd")
    node.set_candidates("dabc")  # a keeps the VIP although d is now the first candidate
    assert actions(node.receive_record("a", "a", sender="a")) == [STOPS]


def test_a_stand_in_uses_its_own_mac_address_at_once_when_the_node_fails() -> None:
    node = stand_in("acbd")  # b does not wait, although c comes before it
    assert actions(node.set_reachable("bcd", away="a")) == []
    assert actions(node.set_reachable("bcd"))[0] == STARTS
    assert node.recorded == ("b", "b")


def test_a_stand_in_that_is_no_candidate_any_more_does_not_take_the_vip() -> None:
    node = stand_in()
    node.set_candidates("ad")
    assert actions(node.set_reachable("bd")) == handover_to("d")


def test_a_stand_in_returns_the_vip_to_its_node_and_not_to_the_first_candidate() -> None:
    assert actions(stand_in("cabd").set_reachable("abcd")) == handover_to("a")


def test_if_the_stand_in_fails_it_is_the_turn_of_the_node_in_the_record() -> None:
    node = settled_speaker("b", "bacd")
    node.receive_record("a", "c")
    assert actions(node.set_reachable("abd")) == []  # c fails; a has the first turn, but does not act
    assert actions(node.wait(TURN_TIMEOUT)) == [STARTS]


def test_a_stand_in_uses_its_own_mac_address_on_an_interface_that_does_not_reach_the_node() -> None:
    node = stand_in()
    # The kernel of an `away` node replies only on eth0, and the VIP is now limited to eth1.
    effects = node.set_candidates("abcd", interfaces=("eth1",)) + node.set_reachable("b", away="a")
    assert actions(effects)[-1] == StartResponding(VIP, frozenset({"eth1"}))
    assert (node.recorded, node.vip.owner) == (("b", "b"), "b")


def test_a_stand_in_announces_nothing() -> None:
    node = stand_in()
    assert node.receive_arp(OTHER_HOST) + node.wait(1) == []  # an owner would defend it from that host
    node.set_reachable("abd")
    assert actions(node.set_reachable("bd", away="a")) == [STANDS_IN], "the speaker of a has failed again"
    node.set_reachable("abd")
    node.receive_record("a", "a")  # the speaker of a has taken the VIP back, so b is idle
    assert (node.vip.phase, node.vip.stand_in_for) == (IDLE, None)


def test_a_stand_in_that_takes_the_vip_during_a_handover_announces_it_only_once() -> None:
    node = stand_in()
    node.set_reachable("abd")  # b begins to hand the VIP back to a
    assert actions(node.set_reachable("bd")) == [STARTS]  # no gratuitous ARP but that of the takeover


@pytest.mark.parametrize(("away", "effects", "speaker"), [("", [], "a"), ("a", [STANDS_IN], "b")])
def test_a_stand_in_that_starts_again_goes_on_only_if_the_node_needs_it(away, effects, speaker):
    node = Node("b")
    node.set_reachable("bcd" if away else "abcd", away)
    node.receive_record("a", "b")
    assert actions(node.set_candidates("acbd")) == effects
    assert node.recorded == ("a", speaker)  # if a runs, b writes the record on its behalf


def test_the_speaker_in_the_record_responds_after_its_start_until_the_right_one_does() -> None:
    node = Node("b")
    node.receive_record("b", "b")
    # Empty `tiers` select MetalLB's election, in which the first candidate always owns the VIP.
    assert actions(node.set_candidates("abcd", tiers=())) == [STARTS, *handover_to("a")]


@pytest.mark.parametrize("staying", [False, True])
def test_a_speaker_that_stops_does_not_release_the_vip_of_its_node(staying: bool) -> None:
    node = settled_speaker("b")
    node.ownership.leave(node.now, node_stays=staying)  # True: a stand-in shall keep the node's VIPs there
    assert node.receive_record("b", "b") == []  # a release would write a record without a responder
    assert node.recorded == ("b", "b")
