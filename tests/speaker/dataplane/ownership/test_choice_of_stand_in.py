"""Tests which speaker does proxy ARP for a node whose speaker is down, and who gets the VIP afterwards.

A `Node` is one of the speakers a to d; strings have a letter for each node.  `settled_speaker(me,
candidates)` knows that a owns the VIP, and `stand_in()` is b while it responds for a, and c is down.
`set_reachable` and `show` name the running speakers, and the nodes that are `away`: only their kernel
replies, on eth0.  `STANDS_IN` responds with a's MAC address, and `STARTS` with the speaker's own.
"""

from __future__ import annotations

from math import inf

import pytest

from crier.election.ranking import Doubt, Reason
from speaker.dataplane.ownership.decision import STAND_IN_TURN_TIMEOUT
from speaker.dataplane.ownership.effects import StartResponding
from tests.speaker.dataplane.ownership.one_speaker import (
    STANDS_IN,
    STARTS,
    STOPS,
    Node,
    handover_to,
    settled_speaker,
    stand_in,
)
from tests.speaker.dataplane.ownership.views import MANY, in_large_cluster, show
from tests.speaker.ownership_helpers import VIP, actions, record_receivers


@pytest.mark.parametrize(("me", "turn"), [("c", 1), ("d", 2)])
def test_speakers_that_are_no_candidates_stand_in_by_turns_in_the_order_of_their_names(me, turn):
    node = settled_speaker(me, "a")
    effects = node.set_reachable("bcd", away="a") + node.wait((turn - 0.5) * STAND_IN_TURN_TIMEOUT)
    assert actions(effects) == []
    assert actions(node.wait(STAND_IN_TURN_TIMEOUT)) == [STANDS_IN]


@pytest.mark.parametrize("obstacle", [None, "starts", "stops", "no link", "other LAN", "no record"])
def test_a_speaker_that_is_no_candidate_stands_in_only_if_it_can_and_knows_the_owner(obstacle):
    node = Node("b", joined=obstacle != "starts")
    if obstacle != "no record":
        node.receive_record("a", "a")
    node.set_candidates("a", interfaces=("eth1",) if obstacle == "other LAN" else None)
    if obstacle == "stops":
        node.ownership.leave(node.now)
    effects = node.set_reachable("bcd", away="a", unable={"b": {0}} if obstacle == "no link" else None)
    assert actions(effects + node.wait(1)) == ([] if obstacle else [STANDS_IN])


@pytest.mark.parametrize(
    ("candidates", "effect"), [("a", STOPS), ("ab", StartResponding(VIP, frozenset({"eth1"})))]
)
def test_a_stand_in_that_loses_the_owners_lan_takes_the_vip_only_as_a_candidate(candidates, effect):
    assert actions(stand_in(candidates).set_candidates(candidates, interfaces=("eth1",))) == [effect]


def avoid(name):
    return (Doubt(name, Reason.AVOIDED, inf),)


DOUBTS = {
    # further fields of the VIP, the doubts about whole nodes, b's first action
    "the VIP avoids it": ({"doubts": avoid("b")}, (), handover_to("d")[0]),
    "it is cordoned": ({}, (Doubt("b", Reason.CORDONED),), handover_to("d")[0]),
    "the VIP avoids another node": ({"doubts": avoid("c")}, (), STARTS),
    "MetalLB's election knows no doubts": ({"doubts": avoid("b"), "tiers": ()}, (), STARTS),
}


@pytest.mark.parametrize(("fields", "doubts", "action"), DOUBTS.values(), ids=DOUBTS)
def test_a_stand_in_takes_the_vip_of_a_failed_node_at_once_unless_it_is_doubtful(fields, doubts, action):
    node = stand_in()
    node.set_candidates("adbc", **fields)
    assert actions(show(node, "bd", doubts=doubts))[0] == action


@pytest.mark.parametrize(("owner", "receivers"), [("a", []), ("d", [None])])
def test_a_stand_in_that_yields_tells_all_peers_only_if_clients_have_a_wrong_mac_address(owner, receivers):
    effects = stand_in().receive_record(owner, "d", sender="d")
    assert (actions(effects), record_receivers(effects)) == ([STOPS], receivers)


def test_a_restarted_stand_in_that_reaches_few_peers_leaves_the_vip_on_its_node():
    node = in_large_cluster("b", running="b", away="a")
    node.receive_record("a", "b")
    assert actions(node.set_candidates(("a", *MANY, "b"))) == [STANDS_IN]


def test_a_starting_speaker_stands_in_if_it_ceases_to_be_a_candidate_while_it_waits_for_records():
    node = Node("b", joined=False)
    node.set_reachable("bcd", away="a")
    node.receive_record("a", "a")
    node.set_candidates("abc")
    node.ownership.handle_first_contact(node.now)
    node.set_candidates("a")
    node.wait(60)
    assert node.ownership.vip_state(VIP).stand_in_for == "a"
