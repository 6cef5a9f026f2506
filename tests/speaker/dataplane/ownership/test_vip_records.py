"""Tests what the records decide: who responds for a VIP after failures, returns and partitions.

A VIP's `Record` is (version, owning `node`, responding `speaker`).  Gossip spreads it, and the highest wins.
`handle_records(records, now, sender)` has no sender in the periodic push/pull.  A record with "" *releases*
the VIP.  `tiers` has the sizes of the groups of equally good candidates, the best first.  Within a tier, a
working owner keeps the VIP until the API names another first candidate.  After a failure, each candidate has
a *turn* of `TURN_TIMEOUT`, 0.5 s.  A *stand-in* does proxy ARP for an `away` node, which works without its
speaker.

In a handover, the owner sends `QuerySuccessor`.  The successor gets this *offer* in `handle_query`, which
returns (VIPs for which it responds, effects), and starts after `OFFER_DELAY`.

`joined_speaker(me, *candidates, others=...)` has one VIP, by default with only `me` as a candidate.  The
first candidate responds at once, with version 1; a bare `Ownership` waits for `handle_first_contact`.
`set_reachable` says which peers gossip reaches (its `speakers` include lost ones), and `apply_state` sets the
candidates; both take the time.  `actions` are effects without events, records and a takeover's gratuitous
ARP.  In `record_receivers`, None stands for all.
"""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from speaker.dataplane.ownership.all_vips import Ownership
from speaker.dataplane.ownership.decision import TURN_TIMEOUT
from speaker.dataplane.ownership.effects import (
    QuerySuccessor,
    SendRecord,
    StartResponding,
    StopGratuitous,
    StopResponding,
)
from speaker.dataplane.ownership.handover import OFFER_DELAY
from speaker.dataplane.ownership.inputs import CONFLICT_INTERVAL
from speaker.dataplane.ownership.messages import Records, decode, encode
from speaker.dataplane.ownership.record import (
    NO_RECORD,
    UNKNOWN_VIP_TTL,
    Record,
    UnknownVipRecords,
    group_records,
    ungroup_records,
)
from speaker.dataplane.ownership.retransmits import REMIND_INTERVAL, RETRANSMIT_DELAYS
from speaker.dataplane.ownership.state import Idle, StandingIn
from speaker.dataplane.peers.metadata import Ability
from speaker.dataplane.peers.sender import Sender
from speaker.ipc.messages import DesiredState
from tests.speaker.ownership_helpers import (
    CRIER,
    MAC,
    METALLB,
    VIP,
    actions,
    apply_state,
    desired_state,
    joined_speaker,
    phase_of,
    record_of,
    record_receivers,
    set_reachable,
)

STARTS = [StartResponding(VIP, None)]
OTHERS = {"a", "b", "c"}


def follower(me: str, *candidates: str, owner: str = "a", tiers: tuple[int, ...] = (3,)) -> Ownership:
    ownership = joined_speaker(me, *candidates, others=OTHERS - {me}, tiers=tiers)
    ownership.handle_records([(VIP, Record(5, owner, owner))], 0.0)  # another node has the VIP
    assert phase_of(ownership) is Idle
    return ownership


# ------------------------------------------------------------------------------------------------ failures


def test_the_next_candidate_takes_over_at_once_and_tells_all_others() -> None:
    ownership = follower("b", "a", "b", "c")
    effects = set_reachable(ownership, {"c"}, 1.0)
    assert (actions(effects), record_receivers(effects)) == (STARTS, [None])
    assert record_of(ownership) == Record(6, "b", "b")
    again = [ownership.tick(ownership.next_deadline()) for _ in RETRANSMIT_DELAYS]
    assert again == [[SendRecord(VIP)], [SendRecord(VIP)]], "a datagram can be lost"
    assert ownership.next_deadline() == float("inf")


def test_if_the_next_candidate_does_not_respond_the_others_do_one_after_another() -> None:
    """Node b may know another order of the candidates, because the API server failed during a change."""
    for name, turns in (("c", 1), ("d", 2)):
        ownership = joined_speaker(name, *"abcd", others=set("abcd") - {name}, tiers=(4,))
        ownership.handle_records([(VIP, Record(5, "a", "a"))], 0.0)
        assert set_reachable(ownership, set("bcd"), 1.0) == []
        assert actions(ownership.tick(0.99 + turns * TURN_TIMEOUT)) == []
        assert actions(ownership.tick(1.0 + turns * TURN_TIMEOUT)) == STARTS
        prompt = joined_speaker(name, *"abcd", others=set("abcd") - {name}, tiers=(4,))
        prompt.handle_records([(VIP, Record(5, "a", "a"))], 0.0)
        set_reachable(prompt, set("bcd"), 1.0)
        prompt.handle_records([(VIP, Record(6, "b", "b"))], 1.01)
        assert prompt.next_deadline() == float("inf")


def test_a_vip_stays_when_the_failed_node_returns() -> None:
    ownership = follower("b", "a", "b", "c")
    set_reachable(ownership, {"c"}, 1.0)
    effects = set_reachable(ownership, {"a", "c"}, 9.0)
    assert (actions(effects), record_receivers(effects)) == ([], ["a"]), "the returned node learns who has it"
    effects = apply_state(ownership, desired_state("b", "a", "c", tiers=(3,), generation=2), 12.0)
    assert actions(effects) == [], "the API names the new node"  # b is the first candidate now
    effects = apply_state(ownership, desired_state("a", "b", "c", tiers=(3,), generation=3), 20.0)
    assert actions(effects) == [StopGratuitous(VIP), QuerySuccessor(VIP, "a")], "a user moves it back"


def test_a_node_that_returns_takes_nothing_and_waits_to_be_asked() -> None:
    ownership = Ownership("a", has_gossip=True)
    apply_state(ownership, desired_state(*"abc", tiers=(3,)), 0.0)
    ownership.handle_gossip_start(0.0)
    set_reachable(ownership, {"b", "c"}, 0.1)
    ownership.handle_records([(VIP, Record(6, "b", "b"))], 0.1)
    assert ownership.handle_first_contact(0.1) == []
    assert ownership.next_deadline() == float("inf")
    assert ownership.handle_query([VIP], "b", 7.1) == []
    assert actions(ownership.tick(7.1 + OFFER_DELAY)) == STARTS, "a user moves the VIP back"


def test_a_speaker_that_fails_right_after_its_offer_delays_no_later_handover() -> None:
    ownership = follower("b", "a", "b", "c")
    apply_state(ownership, desired_state("b", "a", "c", tiers=(3,), generation=2), 1.0)
    assert ownership.handle_query([VIP], "a", 1.0) == []
    assert actions(set_reachable(ownership, {"c"}, 1.001)) == STARTS
    effects = apply_state(ownership, desired_state("c", "b", "a", tiers=(3,), generation=3), 1.002)
    assert actions(effects) == [StopGratuitous(VIP), QuerySuccessor(VIP, "c")]
    assert actions(ownership.tick(ownership.next_deadline())) == [QuerySuccessor(VIP, "c")], "it asks again"


def test_a_record_of_a_speaker_that_failed_ends_no_handover() -> None:
    """While b, the stand-in, hands the VIP back to a, a record of the lost c arrives.  b outbids it."""
    ownership = follower("b", "a", "b", "c")
    set_reachable(ownership, {"c"}, 1.0, away={"a": {"eth0"}})
    assert QuerySuccessor(VIP, "a") in set_reachable(ownership, {"a"}, 2.0)
    ownership.handle_records([(VIP, Record(8, "c", "c"))], 2.001)
    effects = [effect for step in range(1, 40) for effect in ownership.tick(2.0 + step / 10)]
    assert record_of(ownership) == Record(9, "a", "b")
    assert effects.count(QuerySuccessor(VIP, "a")) > 2


def test_a_record_from_before_the_last_start_changes_nothing() -> None:
    """Speaker c, which hung meanwhile, still knows a record that b wrote before its restart."""
    ownership = follower("b", "a", "b", "c")
    set_reachable(ownership, set(), 1.0, away={"a": {"eth0"}})
    assert record_of(ownership) == Record(6, "a", "b")
    effects = ownership.handle_records([(VIP, Record(8, "c", "b"))], 2.0, "c")
    assert (actions(effects), record_receivers(effects)) == ([], [None])
    assert record_of(ownership) == Record(9, "a", "b")


def test_a_speaker_that_stood_still_takes_no_vip_that_it_should_have_taken_before() -> None:
    """While the offer of a waited in b's socket, a has taken the VIP back."""
    ownership = follower("b", "b", "a", "c")
    ownership.handle_query([VIP], "a", 1.0)
    ownership.handle_records([(VIP, Record(6, "a", "a"))], 1.001, "a")
    assert actions(ownership.tick(1.0 + OFFER_DELAY)) == []
    assert phase_of(ownership) is Idle


def test_a_vip_moves_to_a_better_tier_and_without_tiers_to_the_first_candidate() -> None:
    for tiers, moves in (((1, 2), True), ((), True), ((3,), False)):
        ownership = follower("b", "a", "b", "c", tiers=tiers)
        set_reachable(ownership, {"c"}, 1.0)
        assert (QuerySuccessor(VIP, "a") in set_reachable(ownership, {"a", "c"}, 2.0)) is moves


def test_a_node_without_an_interface_says_that_nobody_has_the_vip() -> None:
    """`unable` names the networks on which a node has no interface; the VIP's is 0."""
    ownership = joined_speaker("a", "a", "b", others={"b"}, tiers=(2,))
    effects = set_reachable(ownership, {"b"}, 1.0, unable={"a": {0}})
    assert (actions(effects), record_receivers(effects)) == ([StopResponding(VIP)], [None])
    released = record_of(ownership)
    other = follower("b", "a", "b", "c")
    assert (released.node, released.speaker) == ("", "")
    effects = other.handle_records([(VIP, Record(6, "", ""))], 1.0)
    assert actions(effects) == [], "a works, as far as b knows"
    assert actions(set_reachable(other, {"a", "c"}, 1.1, unable={"a": {0}})) == STARTS


# ---------------------------------------------------------------------------------------------- stand-ins


def test_a_stand_in_keeps_in_mind_what_the_api_wants() -> None:
    """A user moves the VIP to `c` while neither the speaker of `a` nor that of `c` runs."""
    ownership = follower("b", "a", "b", "c")
    set_reachable(ownership, {"c"}, 1.0, away={"a": {"eth0"}})
    set_reachable(ownership, set(), 2.0, away={"a": {"eth0"}})
    apply_state(ownership, desired_state(*"cab", tiers=(3,), generation=2), 3.0)
    assert phase_of(ownership) is StandingIn
    assert QuerySuccessor(VIP, "c") in set_reachable(ownership, {"c"}, 4.0, away={"a": {"eth0"}})


# ------------------------------------------------------------------------------------------------ two owners


def test_the_highest_record_wins_and_the_sender_of_a_lower_one_gets_it() -> None:
    ownership = joined_speaker("b", others=OTHERS, tiers=(1,))
    mine = record_of(ownership)
    assert mine is not None
    effects = ownership.handle_records([(VIP, NO_RECORD)], 1.0, "a")
    assert effects == [SendRecord(VIP, "a")]
    assert ownership.handle_records([(VIP, NO_RECORD)], 1.0) == [], "a push/pull goes both ways"
    apply_state(ownership, desired_state("b", "a", tiers=(2,), generation=2), 1.0)
    higher = Record(mine.version + 1, "a", "a")
    assert actions(ownership.handle_records([(VIP, higher)], 2.0)) == [StopResponding(VIP)]


def test_two_nodes_that_both_had_a_majority_outbid_each_other_only_once() -> None:
    """Node c was on each side in turn.  The majority outbids a rival's record, which could go on forever."""
    nodes = {name: joined_speaker(name, name, *(OTHERS - {name}), others=OTHERS, tiers=(3,)) for name in "ab"}
    for name, other in ("ab", "ba"):
        speakers = dict.fromkeys(OTHERS, CRIER)
        set_reachable(nodes[name], OTHERS - {other}, 5.0, speakers=speakers)
        set_reachable(nodes[name], OTHERS, 9.0, speakers=speakers)
    sender, messages = "a", 0
    while messages < 20:
        receiver = "b" if sender == "a" else "a"
        newest = record_of(nodes[sender])
        assert newest is not None
        if not record_receivers(
            nodes[receiver].handle_records([(VIP, newest)], 9.001 + messages / 1000, sender)
        ):
            break
        sender, messages = receiver, messages + 1
    assert messages < 5
    assert sorted(phase_of(node).__name__ for node in nodes.values()) == ["Idle", "Owned"]


def test_a_node_that_was_cut_off_stops_for_a_record_that_a_third_speaker_has_told_before() -> None:
    """Node c meets b first.  Gossip reports the return of the new owner, a, only a round later."""
    ownership = joined_speaker("c", "c", "a", "b", others=OTHERS, tiers=(3,))
    speakers = dict.fromkeys(OTHERS, CRIER)
    set_reachable(ownership, set(), 1.0, speakers=speakers)
    set_reachable(ownership, {"b"}, 9.0, speakers=speakers)
    assert actions(ownership.handle_records([(VIP, Record(9, "a", "a"))], 9.0)) == [], "perhaps it has failed"
    assert actions(ownership.handle_records([(VIP, Record(9, "a", "a"))], 9.001, "a")) == [
        StopResponding(VIP)
    ]


def test_announcements_of_another_speaker_cause_one_message_a_second() -> None:
    ownership = joined_speaker("a", others={"b"})
    effects = [
        effect
        for number in range(300)
        for effect in ownership.handle_frame(VIP, Sender(MAC, "b"), 5.0 + number / 100)
    ]
    assert effects == [SendRecord(VIP, "b")] * round(3.0 / CONFLICT_INTERVAL)  # 300 gratuitous ARPs in 3 s


# ---------------------------------------------------------------------------------------------------- starts


def test_a_record_can_come_before_its_vip() -> None:
    for seconds, responds in ((1.0, False), (UNKNOWN_VIP_TTL, True)):  # then b's record has expired
        ownership = joined_speaker("a", others={"b"})
        apply_state(ownership, DesiredState(2, ()), 1.0)  # generation 2 has no VIPs
        ownership.handle_records([(VIP, Record(5, "b", "b"))], 2.0)
        assert (
            bool(actions(apply_state(ownership, desired_state("a", "b", generation=3), 2.0 + seconds)))
            is responds
        )


def test_records_of_unknown_vips_are_the_newest_and_leave_room_when_they_expire(monkeypatch) -> None:
    monkeypatch.setattr("speaker.dataplane.ownership.record.MAX_RECORDS", 2)
    early = UnknownVipRecords()
    for second, (address, version) in enumerate([("1", 5), ("2", 1), ("1", 4), ("3", 1)]):
        early.put(address, Record(version, "b", "b"), float(second))
    assert early.pop("3", 3.0) is None, "there were too many"
    assert early.pop("1", 3.0) == Record(5, "b", "b"), "an older record came later"
    early.put("1", Record(5, "b", "b"), 3.0)
    early.put("3", Record(1, "b", "b"), 1.0 + UNKNOWN_VIP_TTL)
    assert early.pop("2", 1.0 + UNKNOWN_VIP_TTL) is None
    assert early.pop("3", 1.0 + UNKNOWN_VIP_TTL) == Record(1, "b", "b")


# ------------------------------------------------------------------------------------ VIPs that vanish


def test_a_vip_that_returns_gets_a_higher_record_than_it_had() -> None:
    """A speaker that has not seen the VIP vanish still has the old record."""
    ownership = follower("b", "a", "b", "c")
    apply_state(ownership, DesiredState(2, ()), 1.0)
    assert actions(apply_state(ownership, desired_state("b", tiers=(1,), generation=3), 2.0)) == STARTS
    assert ownership.record(VIP) > Record(6, "", "")  # the release of the vanished VIP


def test_a_speaker_that_never_saw_the_vip_vanish_reminds_the_old_owner_which_lets_the_vip_go() -> None:
    """The only pod moves from `a` to `b`, and only `a` sees the moment without a pod."""
    for pods in ((), ("b",)):  # what `a` knows now
        old, new = (
            joined_speaker("a", others={"b"}, tiers=(1,)),
            joined_speaker("b", "a", others={"a"}, tiers=(1,)),
        )
        new.handle_records([(VIP, old.record(VIP))], 0.0, "a")
        apply_state(old, DesiredState(2, ()), 1.0)
        apply_state(old, desired_state(*pods, tiers=(1,), generation=3), 2.0 + UNKNOWN_VIP_TTL)
        assert apply_state(new, desired_state("b", tiers=(1,), generation=3), 3.0 + UNKNOWN_VIP_TTL) == []
        now = 3.0 + UNKNOWN_VIP_TTL + REMIND_INTERVAL
        assert new.tick(now) == [SendRecord(VIP, "a")]
        assert record_receivers(old.handle_records([(VIP, new.record(VIP))], now, "b"))
        assert actions(new.handle_records([(VIP, old.record(VIP))], now, "a")) == STARTS


def test_speakers_that_know_different_orders_take_turns_for_a_released_vip() -> None:
    ownership = follower("b", "a", "b", "c")
    assert actions(ownership.handle_records([(VIP, Record(6, "", ""))], 1.0)) == []
    assert actions(ownership.tick(1.0 + TURN_TIMEOUT)) == STARTS


def test_a_node_that_gets_the_address_itself_keeps_the_record() -> None:
    """Its kernel responds now, so no other speaker must."""
    ownership = joined_speaker("a", "a", "b", others={"b"}, tiers=(2,))
    assert ownership.update_node_addresses({VIP: "eth0"}, 1.0)[0] == StopResponding(VIP)
    set_reachable(ownership, {"b", "c"}, 2.0)
    assert ownership.record(VIP) == Record(1, "a", "a")
    assert actions(ownership.update_node_addresses({}, 3.0)) == STARTS


def test_an_owner_that_stops_without_a_handover_tells_why() -> None:
    """The record may come from a third speaker, and the one that it names may not know it."""
    ownership = joined_speaker("a", "a", "b", others=OTHERS, tiers=(2,))
    effects = ownership.handle_records([(VIP, Record(5, "b", "b"))], 2.0, "c")
    assert (actions(effects), record_receivers(effects)) == ([StopResponding(VIP)], [None])


# ---------------------------------------------------------------------------------------------------- MetalLB


def starting(**speakers: Ability | None) -> Ownership:
    ownership = Ownership("b", has_gossip=True)
    apply_state(ownership, desired_state("b", "a", "c"), 0.0)
    ownership.handle_gossip_start(0.0)
    set_reachable(ownership, set(speakers), 0.0, speakers=speakers)
    return ownership


def test_speakers_of_metallb_are_not_asked() -> None:
    """They stop as soon as their election names another node."""
    assert actions(starting(a=METALLB).handle_first_contact(0.0)) == STARTS
    ownership = starting(a=METALLB)
    ownership.handle_records([(VIP, Record(5, "a", "a"))], 0.0)
    assert actions(ownership.handle_first_contact(0.0)) == STARTS


def test_another_speaker_writes_the_record_for_one_that_keeps_none() -> None:
    ownership = follower("c", "a", "b", "c")
    speakers = {"a": CRIER, "b": METALLB}
    assert set_reachable(ownership, {"b"}, 1.0, speakers=speakers) == []
    effects = ownership.tick(1.0 + TURN_TIMEOUT)
    assert (actions(effects), record_receivers(effects)) == ([], [None])
    assert record_of(ownership) == Record(6, "b", "b")


# --------------------------------------------------------------------------------------------- the format

NAMES = st.text(max_size=5)
RECORDS = st.builds(Record, st.integers(0, 99), NAMES, NAMES)


@given(st.dictionaries(st.binary(min_size=4, max_size=4) | st.binary(min_size=16, max_size=16), RECORDS))
def test_records_survive_their_message(records: dict[bytes, Record]) -> None:
    message = decode(encode(Records("a", group_records(records))))
    assert isinstance(message, Records)
    assert dict(ungroup_records(message.groups, 2.0**62)) == records  # a Unix time that allows any version


@pytest.mark.parametrize("length", [5, 15])
def test_what_is_no_address_is_left_out(length: int) -> None:
    assert list(ungroup_records(group_records({bytes(length): NO_RECORD}), 0.0)) == []
