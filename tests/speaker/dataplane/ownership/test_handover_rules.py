"""Tests the rare cases of handovers, also with MetalLB and with releases that keep no VIP records.

A `Node` is one of the speakers a to d, which all run at first; strings have a letter for each node.  Methods
return effects; `actions` leaves out events, records and the gratuitous ARP of a takeover.  The VIP's record
is (owner, responder), in `recorded` and `receive_record`: unknown at first, and "" if no node has the VIP.
`settled_speaker(me)` knows that a owns the VIP, with the candidates "abcd".  `handing_over()` is a after it
has asked b to take the VIP.  If only a speaker is down (`away`), a *stand-in* does proxy ARP for its node.

In a handover, the owner responds until the record names its *successor*.  `handover_to(x)` are its first
effects: no more gratuitous ARP, and a query to x, which is an *offer*.  `set_candidates("bacd")` asks for a
move to b.  `tiers` are the sizes of groups of equally good candidates; `()` is MetalLB's election.
`receive_query` returns (whether this speaker responds, effects); `wants_to_start` marks the query of a
speaker that only checks before it starts (`QueryPredecessor`).  Current peers have `ABILITIES`.  An
`OLDER_RELEASE` confirms by a reply, and `METALLB` only by gratuitous ARP (`receive_arp`) or a reply to
`ResolveVip`.  `leave` is SIGTERM: the speaker hands over, but waits only for `HANDOVER_TIMEOUT`.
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
    QueryPredecessor,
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
from speaker.dataplane.ownership.legacy_replies import YIELD_TIMEOUT
from speaker.dataplane.peers.metadata import ABILITIES, Ability
from speaker.dataplane.peers.sender import Sender
from tests.speaker.dataplane.ownership.one_speaker import (
    METALLB,
    STARTS,
    STOPS,
    Node,
    handing_over,
    handover_to,
    settled_speaker,
)
from tests.speaker.ownership_helpers import MAC, OLDER_RELEASE, OTHER_HOST, SPEAKER_B, VIP, actions


def test_the_time_between_two_queries_doubles() -> None:
    node = handing_over()
    for factor in (1, 2, 4):
        assert node.wait(0.9 * factor * QUERY_INTERVAL) == []
        assert node.wait(0.1 * factor * QUERY_INTERVAL) == [QuerySuccessor(VIP, "b")]


def test_a_handover_goes_on_after_the_late_record_of_a_failed_third_node() -> None:
    node = handing_over()
    node.set_reachable("abd")
    node.receive_record("c", "c")
    node.wait(1)
    assert node.recorded == ("a", "a"), "a has outbid c"
    assert QuerySuccessor(VIP, "b") in node.wait(MAX_QUERY_INTERVAL)


def test_only_the_reply_of_an_older_successor_ends_the_handover() -> None:
    node = handing_over(OLDER_RELEASE)
    node.receive_arp(SPEAKER_B)  # any host can forge it
    assert set(node.wait(10)) == {QuerySuccessor(VIP, "b")}


def test_an_offer_is_dropped_when_the_vip_becomes_an_address_of_the_nodes_interface() -> None:
    node = settled_speaker("b")
    node.set_candidates("bacd")
    node.receive_query("a")
    node.ownership.update_node_addresses({VIP: "eth0"}, node.now)
    assert actions(node.wait(1)) == []


@pytest.mark.parametrize(
    ("others", "more"),
    [(ABILITIES, [SendRecord(VIP, "b")]), (OLDER_RELEASE, []), (METALLB, [ResolveVip(VIP, None)])],
)
def test_the_successor_gets_only_messages_that_it_understands(others: Ability, more: list[Effect]) -> None:
    effects = settled_speaker("a", others=others).set_candidates("bacd")
    assert [effect for effect in effects if effect not in handover_to("b")] == more


@pytest.mark.parametrize(
    ("others", "effects"), [(ABILITIES, [StopGratuitous(VIP)]), (OLDER_RELEASE, handover_to("b"))]
)
def test_a_node_keeps_its_vip_without_its_speaker_only_if_the_next_one_keeps_records(others, effects):
    node = settled_speaker("a", others=others)  # a current b stands in unasked; an older one needs a handover
    assert node.ownership.leave(node.now, node_stays=True) == effects


def test_queries_become_rare_but_never_end_and_are_quick_again_for_another_successor() -> None:
    node, times = handing_over(), []
    for _ in range(1100):
        node.now = node.ownership.next_deadline()
        assert node.ownership.tick(node.now) == [QuerySuccessor(VIP, "b")]
        times.append(node.now)
    assert max(after - before for before, after in pairwise(times)) == pytest.approx(MAX_QUERY_INTERVAL)
    assert node.set_reachable("abc") == [], "another change does not start the handover again"
    node.set_candidates("cabd")
    assert node.wait(QUERY_INTERVAL) == [QuerySuccessor(VIP, "c")]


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
    assert set(node.wait(1)) == {QuerySuccessor(VIP, "b")}


def test_a_successor_that_does_not_respond_yet_gets_the_record() -> None:
    node = handing_over()
    assert node.receive_reply("b", responds=False) == [SendRecord(VIP, "b")]
    assert node.receive_reply("b", responds=True) == [], "only its record ends the handover"


def test_an_older_successor_has_the_vip_when_it_says_so() -> None:
    node = handing_over(OLDER_RELEASE)
    assert node.receive_reply("b", responds=False) == []
    node.now += 2
    # c announces the VIP, too.  Normally a would query c, but that would replace the open query to b.
    assert node.receive_arp(Sender(MAC, "c")) == [], "a query to c would end the handover"
    assert actions(node.receive_reply("b", responds=True)) == [STOPS]
    assert (node.recorded, node.vip.owner, node.vip.is_responding) == (("b", "b"), "b", False)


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


@pytest.mark.parametrize(
    ("speaker", "wants_to_start", "responds"),
    [("c", True, False), ("a", True, True), ("c", False, True), ("a", False, False)],
)
def test_an_owner_that_hands_over_says_that_it_responds_unless_the_sender_should(
    speaker: str, wants_to_start: bool, responds: bool
) -> None:
    """Only the successor, c, may start.  If b and the sender both want to stop, the first by name goes on."""
    node = settled_speaker("b")
    node.set_reachable("bcd")  # b takes over, and keeps the VIP when a returns
    node.set_reachable("abcd")
    node.set_candidates("cabd")
    assert node.receive_query(speaker, wants_to_start=wants_to_start) == (
        responds,
        [SendRecord(VIP, speaker)],
    )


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


@pytest.mark.parametrize(("order", "wants_to_start"), [("cbad", False), ("bacd", True)])
def test_a_query_is_no_offer_if_it_is_the_turn_of_another_speaker(order, wants_to_start):
    node = settled_speaker("b")
    node.set_candidates(order)
    node.receive_query("a", wants_to_start=wants_to_start)
    assert actions(node.wait(1)) == []


def test_a_speaker_accepts_no_offer_before_it_has_joined() -> None:
    node = settled_speaker("b", joined=False)
    node.set_candidates("bacd")
    node.receive_query("a")
    assert node.wait(1) == []


def test_the_kernel_responds_for_an_address_of_the_node() -> None:
    node = settled_speaker("b")
    node.ownership.update_node_addresses({VIP: "eth0"}, node.now)
    assert node.receive_query("a") == (True, [])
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


# ----------------------------------------------------------------------------------------- older speakers


def test_a_record_ends_the_wait_for_older_speakers_and_a_later_handover_asks_only_the_successor() -> None:
    node = Node("a", OLDER_RELEASE)
    node.set_candidates("abc")
    assert actions(node.receive_record("", "")) == [STARTS]
    assert actions(node.set_candidates("bac")) == handover_to("b")


def test_a_speaker_without_a_record_waits_for_all_older_ones_that_work() -> None:
    node = Node("a", OLDER_RELEASE)
    node.set_reachable("abc", away="d")
    assert node.set_candidates("abcd") == [QueryPredecessor(VIP, "b"), QueryPredecessor(VIP, "c")]
    assert node.receive_reply("b", responds=False) == []
    assert actions(node.set_reachable("ab")) == [STARTS]  # c fails, so no reply is missing


@pytest.mark.parametrize(("others", "seconds"), [(OLDER_RELEASE, 0.0), (ABILITIES, RECORD_SYNC_TIME)])
def test_a_new_speaker_with_a_record_waits_only_for_newer_records(others: Ability, seconds: float) -> None:
    node = Node("a", others, joined=False)
    node.receive_record("", "")
    node.set_candidates("abc")
    effects = node.ownership.handle_first_contact(node.now)
    assert actions(effects) == ([] if seconds else [STARTS])
    assert actions(effects + node.wait(seconds)) == [STARTS]


@pytest.mark.parametrize("insists", [True, False])
def test_the_first_owner_by_name_yields_to_an_older_speaker_that_does_not_stop(insists: bool) -> None:
    node = settled_speaker("a", others=OLDER_RELEASE)
    assert node.receive_arp(Sender(MAC, "c")) == [QueryPredecessor(VIP, "c")]
    for _ in range(2):  # a query may be repeated before its reply arrives
        assert node.receive_reply("c", responds=True) == []
    assert QueryPredecessor(VIP, "c") not in node.wait(YIELD_TIMEOUT * 0.75)  # the time that c gets to stop
    assert node.receive_arp(Sender(MAC, "c")) == [], "its announcements do not prolong the time"
    assert QueryPredecessor(VIP, "c") in node.wait(YIELD_TIMEOUT * 0.25)
    assert actions(node.receive_reply("c", responds=insists)) == ([STOPS] if insists else [])
    assert node.recorded == (("c", "c") if insists else ("a", "a"))


def test_an_owner_yields_to_an_older_speaker_only_if_it_says_in_time_that_it_responds() -> None:
    node = settled_speaker("b", others=OLDER_RELEASE)
    node.set_reachable("bcd")  # b takes over, and keeps the VIP when a returns
    node.set_reachable("abcd")
    node.wait(2)
    assert node.receive_arp(Sender(MAC, "a")) == [QueryPredecessor(VIP, "a")]
    assert node.receive_reply("a", responds=False) == []
    node.wait(2)
    assert node.receive_arp(Sender(MAC, "a")) == [QueryPredecessor(VIP, "a")]
    node.wait(2)  # the query expires after 0.5 s
    assert node.receive_reply("a", responds=True) == []  # in time, this would stop b, as a is first by name


def test_older_speakers_are_not_asked_about_an_address_for_which_no_probe_got_a_reply() -> None:
    node = Node("a", OLDER_RELEASE, probe_time=0.6)  # seconds of ARP probes for a new address
    node.set_candidates("abc")
    assert actions(node.wait(0.6))[-1] == STARTS


def test_a_takeover_while_an_older_speaker_returns_is_announced_only_once() -> None:
    node = settled_speaker("b", others=OLDER_RELEASE)
    node.set_reachable("ab")  # next, c returns just as the owner a fails
    assert actions(node.set_reachable("bc") + node.wait(1)) == [STARTS]
