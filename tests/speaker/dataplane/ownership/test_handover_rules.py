"""Tests the rare cases of handovers, also with MetalLB.

A `Node` is one of the speakers a to d, which all run at first; strings have a letter for each node.  Methods
return effects; `actions` leaves out events, records and the gratuitous ARP of a takeover.  The VIP's record
is (owner, responder), in `recorded` and `receive_record`: unknown at first, and "" if no node has the VIP.
`settled_speaker(me)` knows that a owns the VIP, with the candidates "abcd".  `handing_over()` is a after it
has asked b to take the VIP.  If only a speaker is down (`away`), a *stand-in* does proxy ARP for its node.

In a handover, the owner responds until the record names its *successor*.  `handover_to(x)` are its first
effects: no more gratuitous ARP, and a query to x, which is an *offer*.  `set_candidates("bacd")` asks for a
move to b.  `tiers` are the sizes of groups of equally good candidates; `()` is MetalLB's election.
`receive_query` delivers an offer.  `CRIER` confirms by its record, and `METALLB` only by gratuitous ARP
(`receive_arp`) or a reply to `ResolveVip`.  `leave` is SIGTERM: the speaker waits only `HANDOVER_TIMEOUT`.
With `node_stays`, the node should keep its VIP.  A speaker has `joined` after `handle_first_contact`.
"""

from __future__ import annotations

from dataclasses import replace
from itertools import pairwise
from math import inf

import pytest

from speaker.dataplane.ownership.all_vips import RECORD_SYNC_TIME
from speaker.dataplane.ownership.effects import (
    Effect,
    QuerySuccessor,
    ResolveVip,
    SendRecord,
    StartResponding,
    StopGratuitous,
)
from speaker.dataplane.ownership.handover import (
    HANDOVER_TIMEOUT,
    MAX_QUERY_INTERVAL,
    MIN_QUERY_INTERVAL,
    OFFER_DELAY,
    QUERY_INTERVAL,
)
from speaker.dataplane.peers.metadata import Ability
from tests.speaker.dataplane.ownership.one_speaker import (
    STARTS,
    STOPS,
    Node,
    handing_over,
    handover_to,
    settled_speaker,
)
from tests.speaker.ownership_helpers import CRIER, METALLB, OTHER_HOST, SPEAKER_B, VIP, actions

OFFER_TO_B = [SendRecord(VIP, "b"), QuerySuccessor(VIP, "b")]
"""Each query comes with the record, which the successor may have missed."""


def test_the_time_between_two_queries_doubles() -> None:
    node = handing_over()
    for factor in (1, 2, 4):
        assert node.wait(0.9 * factor * QUERY_INTERVAL) == []
        assert node.wait(0.1 * factor * QUERY_INTERVAL) == OFFER_TO_B


def test_a_handover_goes_on_after_the_late_record_of_a_failed_third_node() -> None:
    node = handing_over()
    node.set_reachable("abd")
    node.receive_record("c", "c")
    node.wait(1)
    assert node.recorded == ("a", "a"), "a has outbid c"
    assert QuerySuccessor(VIP, "b") in node.wait(MAX_QUERY_INTERVAL)


def test_only_the_record_of_the_successor_ends_the_handover() -> None:
    node = handing_over()
    node.receive_arp(SPEAKER_B)  # any host can forge it
    assert set(node.wait(10)) == {*OFFER_TO_B}


def test_an_offer_is_dropped_when_the_vip_becomes_an_address_of_the_nodes_interface() -> None:
    node = settled_speaker("b")
    node.set_candidates("bacd")
    node.receive_query("a")
    node.ownership.update_node_addresses({VIP: "eth0"}, node.now)
    assert actions(node.wait(1)) == []


@pytest.mark.parametrize(
    ("others", "more"),
    [(CRIER, [SendRecord(VIP, "b")]), (METALLB, [ResolveVip(VIP, None)])],
)
def test_the_successor_gets_only_messages_that_it_understands(others: Ability, more: list[Effect]) -> None:
    effects = settled_speaker("a", others=others).set_candidates("bacd")
    assert [effect for effect in effects if effect not in handover_to("b")] == more


@pytest.mark.parametrize(("others", "effects"), [(CRIER, [StopGratuitous(VIP)]), (METALLB, handover_to("b"))])
def test_a_node_keeps_its_vip_without_its_speaker_only_if_the_next_one_keeps_records(others, effects):
    node = settled_speaker("a", others=others)  # Crier's b stands in unasked; MetalLB's needs a handover
    assert actions(node.ownership.leave(node.now, node_stays=True)) == effects


def test_queries_become_rare_but_never_end_and_are_quick_again_for_another_successor() -> None:
    node, times = handing_over(), []
    for _ in range(1100):
        node.now = node.ownership.next_deadline()
        assert node.ownership.tick(node.now) == OFFER_TO_B
        times.append(node.now)
    assert max(after - before for before, after in pairwise(times)) == pytest.approx(MAX_QUERY_INTERVAL)
    assert node.set_reachable("abc") == [], "another change does not start the handover again"
    node.set_candidates("cabd")
    assert actions(node.wait(QUERY_INTERVAL)) == [QuerySuccessor(VIP, "c")]


def test_other_changes_do_not_delay_a_speaker_that_stops() -> None:
    node = settled_speaker("a")
    node.ownership.leave(node.now)
    node.wait(HANDOVER_TIMEOUT / 2)
    node.set_reachable("abc")
    assert STOPS in node.wait(HANDOVER_TIMEOUT / 2)
    assert node.recorded == ("a", "a"), "it does not claim that b responds"


def test_a_vip_is_not_defended_during_its_handover() -> None:
    node = settled_speaker("a")
    node.receive_arp(OTHER_HOST)  # a conflict, which gratuitous ARP would answer after a short delay
    node.set_candidates("bacd")
    node.receive_arp(OTHER_HOST)
    assert set(node.wait(1)) == {*OFFER_TO_B}


def test_the_handover_ends_min_query_interval_after_the_first_gratuitous_arp_of_metallb() -> None:
    node = handing_over(METALLB)
    node.receive_arp(SPEAKER_B)
    node.wait(MIN_QUERY_INTERVAL / 2)
    node.receive_arp(SPEAKER_B)
    assert actions(node.wait(MIN_QUERY_INTERVAL / 2)) == [STOPS]
    written = node.record
    node.set_candidates("bacd", tiers=())  # under MetalLB's election, too, a writes no further record
    node.wait(5)
    assert node.record == written
    assert actions(node.set_candidates("abcd", tiers=())) == [STARTS], "MetalLB stops without a query"


@pytest.mark.parametrize("speaker", "ac")
def test_an_owner_that_hands_over_answers_an_offer_with_its_record(speaker: str) -> None:
    node = settled_speaker("b")
    node.set_reachable("bcd")  # b takes over, and keeps the VIP when a returns
    node.set_reachable("abcd")
    node.set_candidates("cabd")
    assert node.receive_query(speaker) == [SendRecord(VIP, speaker)]


def test_a_speaker_accepts_an_offer_on_its_own_interfaces_and_is_quiet_afterwards() -> None:
    node = settled_speaker("b")
    node.set_candidates("bacd", interfaces=("eth1",))
    node.receive_query("a")
    assert node.wait(OFFER_DELAY / 2) == []
    assert actions(node.wait(2)) == [StartResponding(VIP, frozenset({"eth1"}))]
    assert node.ownership.next_deadline() == inf


def test_a_node_accepts_its_vip_from_its_stand_in_although_it_is_not_the_first_candidate() -> None:
    node = Node("b")
    node.receive_record("b", "c")
    node.set_candidates("abcd")
    assert node.wait(1) == [SendRecord(VIP, "c")] * 2  # it reminds c every 0.5 s
    node.receive_query("c")
    assert actions(node.wait(OFFER_DELAY)) == [STARTS]


def test_a_query_is_no_offer_if_it_is_the_turn_of_another_speaker() -> None:
    node = settled_speaker("b")
    node.set_candidates("cbad")
    node.receive_query("a")
    assert actions(node.wait(1)) == []


def test_a_speaker_accepts_no_offer_before_it_has_joined() -> None:
    node = settled_speaker("b", joined=False)
    node.set_candidates("bacd")
    node.receive_query("a")
    assert node.wait(1) == []


def test_the_kernel_responds_for_an_address_of_the_node() -> None:
    node = settled_speaker("b")
    node.ownership.update_node_addresses({VIP: "eth0"}, node.now)
    assert node.receive_query("a") == []
    node.set_reachable("bcd")  # a fails, and b is the next candidate
    node.receive_query("c")
    assert node.ownership.next_deadline() == inf, "it plans neither a start nor a reminder to itself"


PREFERENCES = {
    # The control plane prefers c.  Candidates, tiers, running speakers, successor:
    "it can take the VIP": ("abc", (3,), "abc", "c"),
    "it is no candidate": ("ab", (2,), "abc", "b"),
    "its speaker is down": ("abc", (3,), "ab", "b"),
    "MetalLB's election knows no preference": ("abc", (), "abc", "b"),
}


@pytest.mark.parametrize(("order", "tiers", "running", "successor"), PREFERENCES.values(), ids=PREFERENCES)
def test_a_speaker_that_stops_hands_over_to_the_preferred_node_if_possible(order, tiers, running, successor):
    node = settled_speaker("a")
    node.set_candidates(order, tiers=tiers)
    node.set_reachable(running)
    node.ownership.prefer_successors({VIP: "c", "192.0.2.99": "c"})  # the second VIP has been removed
    assert actions(node.ownership.leave(node.now)) == handover_to(successor)
    assert node.ownership.awaits_preferred_successor  # true while a responds for a VIP with a preference
    node.receive_record(successor, successor)
    assert not node.ownership.awaits_preferred_successor


@pytest.mark.parametrize(
    ("cordoned", "tiers", "effects"),
    [("a", (3,), [STARTS]), ("ac", (3,), [STARTS]), ("ac", (2, 1), []), ("c", (3,), [])],
    ids=["owner", "both", "both, and c would hand it back", "successor"],
)
def test_a_cordoned_owner_may_choose_its_successor(cordoned, tiers, effects) -> None:
    node = settled_speaker("c")
    node.set_candidates("abc", tiers=tiers)
    node.ownership.update_members(replace(node.ownership.peers, leaving=set(cordoned)), node.now)
    node.receive_query("a")
    assert actions(node.wait(OFFER_DELAY)) == effects


def test_metallbs_election_ignores_the_health_of_the_successor() -> None:
    node = settled_speaker("a")
    node.set_candidates("abcd", tiers=())
    node.set_reachable("abcd", unheard={("b", 0)})  # peers get no ARP replies from b on the VIP's network
    assert actions(node.ownership.leave(node.now)) == handover_to("b")


# ------------------------------------------------------------------------------------------------ MetalLB


def test_a_speaker_does_not_wait_for_metallb_and_a_later_handover_asks_only_the_successor() -> None:
    node = Node("a", METALLB)
    assert actions(node.set_candidates("abc")) == [STARTS]
    assert actions(node.set_candidates("bac")) == handover_to("b")


@pytest.mark.parametrize(("others", "seconds"), [(METALLB, 0.0), (CRIER, RECORD_SYNC_TIME)])
def test_a_new_speaker_with_a_record_waits_only_for_newer_records(others: Ability, seconds: float) -> None:
    node = Node("a", others, joined=False)
    node.receive_record("", "")
    node.set_candidates("abc")
    effects = node.ownership.handle_first_contact(node.now)
    assert actions(effects) == ([] if seconds else [STARTS])
    assert actions(effects + node.wait(seconds)) == [STARTS]


def test_beside_metallb_a_speaker_starts_if_no_probe_got_a_reply() -> None:
    node = Node("a", METALLB, probe_time=0.6)  # seconds of ARP probes for a new address
    node.set_candidates("abc")
    assert actions(node.wait(0.6))[-1] == STARTS


def test_a_takeover_while_metallb_s_speaker_returns_is_announced_only_once() -> None:
    node = settled_speaker("b", others=METALLB)
    node.set_reachable("ab")  # next, c returns just as the owner a fails
    assert actions(node.set_reachable("bc") + node.wait(1)) == [STARTS]
