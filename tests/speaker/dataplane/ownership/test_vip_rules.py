"""Tests the rare cases of the decisions about one VIP, as the LAN and the other speakers see them."""

from __future__ import annotations

from itertools import pairwise
from math import inf
from typing import Any

import pytest
from msgspec.structs import replace

from speaker.dataplane.l2.subnets import Subnets, parse_subnets
from speaker.dataplane.ownership.core import LEARN_TIME, Ownership
from speaker.dataplane.ownership.effects import (
    Announce,
    AskPredecessor,
    AskSuccessor,
    Effect,
    QueryVip,
    ReportEvent,
    StartAnswering,
    StopAnnouncing,
    StopAnswering,
    TellRecord,
)
from speaker.dataplane.ownership.handover import (
    ASK_INTERVAL,
    HANDOVER_TIMEOUT,
    MAX_ASK_INTERVAL,
    MIN_ASK_INTERVAL,
)
from speaker.dataplane.ownership.record import Record
from speaker.dataplane.ownership.rules import NEXT_DELAY, OFFER_TIME
from speaker.dataplane.ownership.state import IDLE, VipState
from speaker.dataplane.peers.metadata import ABILITIES, Ability
from speaker.dataplane.peers.sender import Sender
from speaker.ipc.messages import Vip
from speaker.settings import ConflictPolicy
from tests.speaker.announcers import MAC, OLDER, OTHER_HOST, SPEAKER_B, VIP, acts, reported, sees, told

METALLB = Ability(0)
STARTS, STOPS = StartAnswering(VIP, None), StopAnswering(VIP)
STANDS_IN = StartAnswering(VIP, None, "a")


def entry(order: str, **fields: Any) -> Vip:
    """Return the VIP with these candidates, which are equally good unless `tiers` says otherwise."""
    return replace(Vip(VIP, ("ns/svc",), tuple(order), tiers=(len(order),)), **fields)


class Node:
    """One of the speakers a to d, long after all have started.  `others`: the abilities of the other ones."""

    def __init__(self, me: str, others: Ability = ABILITIES, *, joined: bool = True, **options: Any) -> None:
        self.ownership, self.now = Ownership(me, membership=True, **options), 0.0
        self.speakers = {name: ABILITIES if name == me else others for name in "abcd"}
        self.sees("abcd")
        self.ownership.apply_changes({}, 0.0)
        if joined:
            self.ownership.joined(0.0)
        self.now = 10.0

    def sees(self, names: str, away: str = "", **more: Any) -> list[Effect]:
        kept = {name: {"eth0"} for name in away}
        return sees(self.ownership, set(names), self.now, away=kept, speakers=self.speakers, **more)

    def wants(self, order: str, **fields: Any) -> list[Effect]:
        return self.ownership.apply_changes({VIP: (entry(order, **fields),)}, self.now)

    def learns(self, node: str, speaker: str, sender: str = "") -> list[Effect]:
        return self.ownership.learn([(VIP, Record(self.record.version + 1, node, speaker))], self.now, sender)

    def asked(self, speaker: str, *, takes_over: bool = False) -> tuple[bool, list[Effect]]:
        answered, effects = self.ownership.asked([VIP], speaker, self.now, takes_over=takes_over)
        return bool(answered), effects

    def replied(self, speaker: str, *, answers: bool) -> list[Effect]:
        return self.ownership.replied([VIP], speaker, self.now, answers=answers)

    def heard(self, sender: Sender, *, probing: bool = False) -> list[Effect]:
        return self.ownership.heard(VIP, sender, self.now, probing=probing)

    def wait(self, seconds: float) -> list[Effect]:
        """Let time pass, and a microsecond more against rounding errors."""
        end, effects = self.now + seconds + 1e-6, []
        while self.ownership.next_deadline() <= end:
            self.now = max(self.now, self.ownership.next_deadline())
            effects += self.ownership.tick(self.now)
        self.now = end
        return effects

    @property
    def vip(self) -> VipState:
        vip = self.ownership.vip(VIP)
        assert vip is not None
        return vip

    @property
    def record(self) -> Record:
        return self.ownership.record(VIP)

    @property
    def holders(self) -> tuple[str, str]:
        return self.record.node, self.record.speaker


def settled(me: str, order: str = "abcd", others: Ability = ABILITIES, **options: Any) -> Node:
    """Return a speaker that has known for some time that node a has the VIP."""
    node = Node(me, others, **options)
    node.learns("a", "a")
    node.wants(order)
    node.wait(2)
    return node


def stand_in(order: str = "abcd") -> Node:
    """Return speaker b, which answers for node a."""
    node = settled("b", order)
    effects = node.sees("bd", away="a")
    assert (acts(effects), reported(effects)) == ([STANDS_IN], [("stands_in", "")])
    node.wait(2)
    return node


def handing_over(others: Ability = ABILITIES) -> Node:
    """Return speaker a, which has just asked b to take the VIP."""
    node = settled("a", others=others)
    assert acts(node.wants("bacd")) == asks("b")
    return node


def asks(successor: str) -> list[Effect]:
    return [StopAnnouncing(VIP), AskSuccessor(VIP, successor)]


def reasons(effects: list[Effect]) -> str:
    return "; ".join(effect.why for effect in effects if isinstance(effect, ReportEvent))


# ----------------------------------------------------------------------------------------------- failures


def test_an_owner_waits_for_gossip_if_a_record_names_a_speaker_that_it_does_not_see() -> None:
    node = settled("b")
    node.sees("bd")
    node.sees("abd")
    node.wait(2)
    for _ in range(2):
        assert node.learns("c", "c") + node.wait(0.9 * NEXT_DELAY) == []
        assert acts(node.wait(2)) == [Announce(VIP, None)]
        assert node.holders == ("b", "b")


def test_a_candidate_without_a_speaker_gets_no_turn() -> None:
    node = settled("d")
    node.sees("bd", away="c")
    assert acts(node.wait(0.5)) == [STARTS]


@pytest.mark.parametrize("loses", [False, True])
def test_a_vip_is_defended_only_while_this_node_has_it(loses: bool) -> None:
    node = settled("a")
    node.heard(OTHER_HOST)
    if loses:
        node.learns("c", "d")
    assert acts(node.wait(1)) == ([] if loses else [Announce(VIP, 1)])
    assert node.vip.owner == ("c" if loses else "a")


def test_a_later_candidate_reminds_the_one_whose_turn_it_is() -> None:
    node = settled("d")
    node.sees("bcd")
    assert node.wait(1.5 * NEXT_DELAY) == [TellRecord(VIP, "b")]


def test_a_speaker_that_has_not_joined_reminds_nobody() -> None:
    node = Node("d", joined=False)
    node.wants("abcd")
    assert node.wait(2) == []


def test_each_failure_gives_the_next_candidate_its_full_time() -> None:
    node = settled("d")
    node.sees("bcd")
    node.learns("b", "b")
    node.wait(5)
    assert node.sees("cd") == []
    assert acts(node.wait(0.9 * NEXT_DELAY)) == []
    assert acts(node.wait(0.1 * NEXT_DELAY)) == [STARTS]


def test_a_speaker_that_sends_its_record_and_does_not_return_is_replaced() -> None:
    node = settled("b")
    node.sees("abd")
    node.learns("c", "c", sender="c")
    node.sees("bd")
    assert acts(node.wait(0.9 * NEXT_DELAY)) == []
    assert acts(node.wait(0.1 * NEXT_DELAY)) == [STARTS]


def test_a_vip_stays_when_the_failed_node_returns_after_other_changes() -> None:
    node = settled("b")
    node.sees("bcd")
    node.sees("bc")
    assert acts(node.sees("abc")) == []


def test_only_a_take_over_from_a_failed_node_is_provisional() -> None:
    first, again, moved, failed = Node("a"), settled("a"), settled("b"), settled("b")
    first.wants("abcd")
    moved.wants("bacd")
    moved.asked("a")
    moved.wait(OFFER_TIME)
    failed.sees("bcd")
    nodes = (first, again, moved, failed)
    assert all(node.ownership.owns(VIP) for node in nodes)
    assert [node.ownership.count_at < inf for node in nodes] == [False, False, False, True]


def test_the_status_follows_each_change_of_the_owner() -> None:
    node = settled("c")
    first = node.ownership.decided
    node.learns("b", "b")
    second = node.ownership.decided
    assert node.vip.owner == "b"
    node.sees("cd")
    assert (node.vip.owner, node.vip.phase.why) == ("c", "no answer from a, b")
    third = node.ownership.decided
    node.ownership.apply_changes({VIP: ()}, node.now)
    assert first < second < third < node.ownership.decided


def test_the_event_names_the_change_that_caused_a_take_over() -> None:
    node = settled("b")
    node.sees("abcd", unable={"d": {0}})
    assert reasons(node.sees("abcd", unable={"a": {0}, "c": set(), "d": {0}})) == "other interfaces work at a"
    node = stand_in()
    node.sees("b", away="ad")
    assert reasons(node.sees("b", away="d")) == "no answer from the kernel of a"


@pytest.mark.parametrize("leaves", [False, True])
def test_after_a_partition_only_a_speaker_that_stays_insists(leaves: bool) -> None:
    node = settled("a")
    node.sees("abd")
    if leaves:
        node.ownership.leave(node.now)
    node.sees("abcd")
    assert acts(node.learns("c", "c", sender="c")) == [STOPS if leaves else Announce(VIP, None)]


def test_an_old_hand_over_does_not_count_after_a_later_partition() -> None:
    node = handing_over()
    node.learns("b", "b")
    assert acts(node.sees("acd")) == [STARTS]
    node.wait(5)
    assert acts(node.learns("b", "b", sender="b")) == [Announce(VIP, None)]


# ---------------------------------------------------------------------------------------------- stand-ins


def test_a_stand_in_that_stops_asks_another_speaker() -> None:
    node = stand_in()
    assert acts(node.ownership.leave(node.now)) == asks("d")


def test_the_take_over_of_a_stand_in_is_provisional_only_when_the_node_fails() -> None:
    node = stand_in()
    assert node.ownership.count_at == inf
    node.sees("bd")
    assert node.ownership.count_at < inf


def test_a_node_does_not_wait_after_its_start_if_its_stand_in_has_failed() -> None:
    node = Node("a", joined=False)
    node.sees("acd")
    node.learns("a", "b")
    node.wants("abcd")
    assert acts(node.ownership.joined(node.now)) == [STARTS]


def test_the_next_candidate_reminds_the_stand_in_of_a_node_that_has_failed() -> None:
    node = settled("b")
    node.learns("a", "c")
    node.sees("bcd", away="a")
    assert node.wait(2) == []
    node.sees("bcd")
    assert node.wait(0.5) == [TellRecord(VIP, "c")]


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
    assert acts(node.wait(NEXT_DELAY)) == [STARTS]


def test_a_stand_in_uses_its_own_address_on_an_interface_that_does_not_reach_the_node() -> None:
    node = stand_in()
    effects = node.wants("abcd", interfaces=("eth1",)) + node.sees("b", away="a")
    assert acts(effects)[-1] == StartAnswering(VIP, frozenset({"eth1"}))
    assert (node.holders, node.vip.owner) == (("b", "b"), "b")


def test_a_stand_in_announces_nothing() -> None:
    node = stand_in()
    assert node.heard(OTHER_HOST) + node.wait(1) == []
    node.sees("abd")
    assert acts(node.sees("bd", away="a")) == [STANDS_IN], "the speaker of a has failed again"
    node.sees("abd")
    node.learns("a", "a")
    assert (node.vip.phase, node.vip.stand_in_for) == (IDLE, "")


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
    node.ownership.leave(node.now, staying=staying)
    assert node.learns("b", "b") == []
    assert node.holders == ("b", "b")


# --------------------------------------------------------------------------------------------- hand-overs


def test_the_time_between_two_questions_doubles() -> None:
    node = handing_over()
    for factor in (1, 2, 4):
        assert node.wait(0.9 * factor * ASK_INTERVAL) == []
        assert node.wait(0.1 * factor * ASK_INTERVAL) == [AskSuccessor(VIP, "b")]


def test_only_the_reply_of_an_older_successor_ends_the_hand_over() -> None:
    node = handing_over(OLDER)
    node.heard(SPEAKER_B)
    assert set(node.wait(10)) == {AskSuccessor(VIP, "b")}


def test_an_offer_ends_when_the_node_gets_the_address_itself() -> None:
    node = settled("b")
    node.wants("bacd")
    node.asked("a")
    node.ownership.node_addresses({VIP: "eth0"}, node.now)
    assert acts(node.wait(1)) == []


@pytest.mark.parametrize(
    ("others", "more"), [(ABILITIES, [TellRecord(VIP, "b")]), (OLDER, []), (METALLB, [QueryVip(VIP, None)])]
)
def test_the_successor_gets_only_messages_that_it_understands(others: Ability, more: list[Effect]) -> None:
    effects = settled("a", others=others).wants("bacd")
    assert [effect for effect in effects if effect not in asks("b")] == more


@pytest.mark.parametrize(("others", "effects"), [(ABILITIES, [StopAnnouncing(VIP)]), (OLDER, asks("b"))])
def test_a_node_keeps_its_vip_without_its_speaker_only_if_the_next_one_keeps_records(
    others: Ability, effects: list[Effect]
) -> None:
    node = settled("a", others=others)
    assert node.ownership.leave(node.now, staying=True) == effects


def test_questions_become_rare_but_never_end_and_are_quick_again_for_another_successor() -> None:
    node, times = handing_over(), []
    for _ in range(1100):
        node.now = node.ownership.next_deadline()
        assert node.ownership.tick(node.now) == [AskSuccessor(VIP, "b")]
        times.append(node.now)
    assert max(after - before for before, after in pairwise(times)) == pytest.approx(MAX_ASK_INTERVAL)
    assert node.sees("abc") == [], "another change does not start the hand-over again"
    node.wants("cabd")
    assert node.wait(ASK_INTERVAL) == [AskSuccessor(VIP, "c")]


def test_other_changes_do_not_delay_a_speaker_that_stops() -> None:
    node = settled("a")
    node.ownership.leave(node.now)
    node.wait(HANDOVER_TIMEOUT / 2)
    node.sees("abc")
    assert STOPS in node.wait(HANDOVER_TIMEOUT / 2)
    assert node.holders == ("a", "a"), "it does not claim that b answers"


def test_a_vip_is_not_defended_during_its_hand_over() -> None:
    node = settled("a")
    node.heard(OTHER_HOST)
    node.wants("bacd")
    node.heard(OTHER_HOST)
    assert set(node.wait(1)) == {AskSuccessor(VIP, "b")}


def test_a_successor_that_does_not_answer_yet_gets_the_record() -> None:
    node = handing_over()
    assert node.replied("b", answers=False) == [TellRecord(VIP, "b")]
    assert node.replied("b", answers=True) == [], "only its record ends the hand-over"


def test_an_older_successor_has_the_vip_when_it_says_so() -> None:
    node = handing_over(OLDER)
    assert node.replied("b", answers=False) == []
    node.now += 2
    assert node.heard(Sender(MAC, "c")) == [], "a question to c would end the hand-over"
    assert acts(node.replied("b", answers=True)) == [STOPS]
    assert (node.holders, node.vip.owner, node.vip.is_held) == (("b", "b"), "b", True)


def test_announcements_of_metallb_end_the_hand_over_however_many_there_are() -> None:
    node = handing_over(METALLB)
    node.heard(SPEAKER_B)
    node.wait(MIN_ASK_INTERVAL / 2)
    node.heard(SPEAKER_B)
    assert acts(node.wait(MIN_ASK_INTERVAL / 2)) == [STOPS]
    written = node.record
    node.wants("bacd", tiers=())
    node.wait(5)
    assert node.record == written
    assert acts(node.wants("abcd", tiers=())) == [STARTS], "MetalLB stops without a question"


@pytest.mark.parametrize(
    ("speaker", "takes_over", "answers"),
    [("c", True, False), ("a", True, True), ("c", False, True), ("a", False, False)],
)
def test_the_reply_during_a_hand_over(speaker: str, takes_over: bool, answers: bool) -> None:
    """The successor may begin.  Of two speakers that want to stop, the first by name goes on."""
    node = settled("b")
    node.sees("bcd")
    node.sees("abcd")
    node.wants("cabd")
    assert node.asked(speaker, takes_over=takes_over) == (answers, [TellRecord(VIP, speaker)])


def test_a_speaker_accepts_an_offer_on_its_own_interfaces_and_is_quiet_afterwards() -> None:
    node = settled("b")
    node.wants("bacd", interfaces=("eth1",))
    node.asked("a")
    assert node.wait(OFFER_TIME / 2) == []
    assert acts(node.wait(2)) == [StartAnswering(VIP, frozenset({"eth1"}))]
    assert node.ownership.next_deadline() == inf


def test_a_node_accepts_its_vip_from_its_stand_in_although_it_is_not_the_first_candidate() -> None:
    node = Node("b")
    node.learns("b", "c")
    node.wants("abcd")
    assert node.wait(1) == [TellRecord(VIP, "c")] * 2
    node.asked("c")
    assert acts(node.wait(OFFER_TIME)) == [STARTS]


@pytest.mark.parametrize(("order", "takes_over"), [("cbad", False), ("bacd", True)])
def test_a_question_is_no_offer_if_it_is_the_turn_of_another_speaker(order: str, takes_over: bool) -> None:
    node = settled("b")
    node.wants(order)
    node.asked("a", takes_over=takes_over)
    assert acts(node.wait(1)) == []


def test_a_speaker_accepts_no_offer_before_it_has_joined() -> None:
    node = settled("b", joined=False)
    node.wants("bacd")
    node.asked("a")
    assert node.wait(1) == []


def test_the_kernel_answers_for_an_address_of_the_node() -> None:
    node = settled("b")
    node.ownership.node_addresses({VIP: "eth0"}, node.now)
    assert node.asked("a") == (True, [])


# ----------------------------------------------------------------------------------------- older speakers


def test_a_later_hand_over_asks_only_the_successor() -> None:
    node = Node("a", OLDER)
    node.wants("abc")
    node.learns("", "")
    assert acts(node.wants("bac")) == asks("b")


def test_a_speaker_without_a_record_waits_for_all_older_ones_that_work() -> None:
    node = Node("a", OLDER)
    node.sees("abc", away="d")
    assert node.wants("abcd") == [AskPredecessor(VIP, "b"), AskPredecessor(VIP, "c")]
    assert node.replied("b", answers=False) == []
    assert acts(node.sees("ab")) == [STARTS]


def test_the_event_names_the_speakers_that_did_not_reply() -> None:
    node = Node("a", OLDER)
    node.wants("abc")
    assert reasons(node.wait(HANDOVER_TIMEOUT)) == "no reply from b, c"


def test_a_record_ends_the_wait_for_older_speakers() -> None:
    node = Node("a", OLDER)
    node.wants("abc")
    assert acts(node.learns("", "")) == [STARTS]


@pytest.mark.parametrize(("others", "seconds"), [(OLDER, 0.0), (ABILITIES, LEARN_TIME)])
def test_a_new_speaker_with_a_record_waits_only_for_newer_records(others: Ability, seconds: float) -> None:
    node = Node("a", others, joined=False)
    node.learns("", "")
    node.wants("abc")
    effects = node.ownership.joined(node.now)
    assert acts(effects) == ([] if seconds else [STARTS])
    assert acts(effects + node.wait(seconds)) == [STARTS]


def test_an_owner_yields_to_an_older_speaker_only_if_it_says_in_time_that_it_answers() -> None:
    node = settled("b", others=OLDER)
    node.sees("bcd")
    node.sees("abcd")
    node.wait(2)
    assert node.heard(Sender(MAC, "a")) == [AskPredecessor(VIP, "a")]
    assert node.replied("a", answers=False) == []
    node.wait(2)
    assert node.heard(Sender(MAC, "a")) == [AskPredecessor(VIP, "a")]
    node.wait(2)
    assert node.replied("a", answers=True) == []


# ----------------------------------------------------------------------------------------------- new VIPs


def test_probes_end_when_another_node_becomes_the_first_candidate() -> None:
    node = Node("a", probe_time=0.6)
    node.wants("abcd")
    assert acts(node.wants("bacd") + node.wait(1)) == [STOPS]


@pytest.mark.parametrize(("probing", "text"), [(False, "has it already"), (True, "also probes for it")])
def test_nothing_makes_a_speaker_answer_for_the_address_of_another_host(probing: bool, text: str) -> None:
    node = Node("a", probe_time=0.6, policy=ConflictPolicy.YIELD)
    node.wants("abcd")
    assert text in reasons(node.heard(OTHER_HOST, probing=probing))
    assert node.sees("abc") == []
    assert node.asked("b") == (False, [])
    assert node.wait(1) == []


def test_services_that_share_a_vip_combine_their_rules_for_interfaces() -> None:
    (lan,) = parse_subnets(("10.0.0.0/24",))
    node = Node("a")
    node.ownership.update_subnets(Subnets({lan: ("eth1",)}, links=frozenset({"eth0", "eth1"})), node.now)
    entries = (entry("ab"), entry("ac", in_subnet=True, subnets=("10.0.0.0/24",), restriction=7))
    effects = node.ownership.apply_changes({VIP: entries}, node.now)
    assert acts(effects) == [StartAnswering(VIP, frozenset({"eth1"}))]
    assert node.sees("abcd", unable={"a": {7}}) == [], "an interface works for the first Service"


# ----------------------------------------------------------------------------------------------- election


def test_a_hand_over_ends_when_the_kube_proxy_of_the_successor_fails() -> None:
    node = handing_over(ABILITIES | Ability.HAS_KUBE_PROXY)
    node.speakers = {**node.speakers, "b": ABILITIES | Ability.LACKS_KUBE_PROXY}
    assert acts(node.sees("abcd")) == [STARTS, Announce(VIP, None)]


def test_nodes_without_a_speaker_count_for_the_larger_side_of_a_partition() -> None:
    node = settled("a")
    node.sees("a", away="bd")
    assert acts(node.learns("c", "c", sender="c")) == [Announce(VIP, None)]


def test_a_vip_does_not_move_to_a_node_without_a_speaker() -> None:
    node = settled("a")
    node.sees("acd", away="b")
    assert node.wants("bacd") == []
    assert acts(node.sees("abcd")) == asks("b")


def test_a_node_without_a_speaker_keeps_its_vip_if_no_node_is_fit() -> None:
    assert acts(settled("b").sees("bcd", away="a", unheard={(name, 0) for name in "abcd"})) == [STANDS_IN]


@pytest.mark.parametrize("reason", ["queries", "kube-proxy"])
def test_a_vip_moves_as_soon_as_the_wanted_node_is_fit(reason: str) -> None:
    node, fit = settled("a"), ABILITIES | Ability.HAS_KUBE_PROXY
    node.speakers = dict.fromkeys("abcd", fit)
    if reason == "kube-proxy":
        node.speakers["b"] = ABILITIES | Ability.LACKS_KUBE_PROXY
    node.sees("abcd", unheard={("b", 0)} if reason == "queries" else set())
    assert node.wants("bacd") == []
    node.speakers = dict.fromkeys("abcd", fit)
    assert acts(node.sees("abcd")) == asks("b")


@pytest.mark.parametrize(("unfit", "successor"), [("", "b"), ("b", "c"), ("bcd", "b")])
def test_a_speaker_that_stops_prefers_a_successor_that_can_serve(unfit: str, successor: str) -> None:
    node = settled("a")
    node.sees("abcd", unheard={(name, 0) for name in unfit})
    assert acts(node.ownership.leave(node.now)) == asks(successor)


def test_a_failed_node_loses_its_vip_even_if_no_other_one_is_fit() -> None:
    first, last, unheard = settled("b"), settled("d"), {(name, 0) for name in "bcd"}
    assert acts(first.sees("bcd", unheard=unheard)) == [STARTS]
    last.sees("bcd", unheard=unheard)
    assert last.vip.owner == "b"


def test_a_node_without_speaker_and_interface_does_not_keep_its_vip() -> None:
    assert acts(settled("b").sees("bcd", away="a", unable={"a": {0}})) == [STARTS]


def test_a_node_without_a_speaker_may_have_a_vip_but_gets_none_from_a_failed_node() -> None:
    unknown, failed = Node("b"), settled("b", "acbd")
    unknown.sees("bcd", away="a")
    assert acts(unknown.wants("abcd")) == [STANDS_IN]
    assert acts(failed.sees("bd", away="c")) == [STARTS]


def test_only_the_speaker_that_stops_knows_that_its_node_keeps_its_vips() -> None:
    node = settled("d")
    node.ownership.leave(node.now, staying=True)
    node.sees("bcd")
    assert node.vip.owner == "b"


def test_a_provisional_take_over_matters_only_while_this_node_has_the_vip() -> None:
    node = settled("b")
    node.sees("b")
    node.ownership.count_frames(0, node.now)
    node.wait(0.5)
    node.sees("abcd")
    node.learns("c", "c", sender="c")
    node.sees("bcd")
    node.wants("bacd")
    node.learns("d", "d", sender="d")
    assert "d" not in told(node.wait(2)), "it does not ask for the VIP"
