"""Tests the rare cases of the decisions about one VIP, as the LAN and the other speakers see them."""

from __future__ import annotations

from math import inf

import pytest

from speaker.dataplane.l2.subnets import Subnets, parse_subnets
from speaker.dataplane.ownership.decision import TURN_TIMEOUT
from speaker.dataplane.ownership.effects import (
    AnnounceTakeover,
    RepeatGratuitous,
    SendRecord,
    StartResponding,
)
from speaker.dataplane.ownership.handover import OFFER_DELAY
from speaker.dataplane.peers.metadata import ABILITIES, Ability
from speaker.settings import ConflictPolicy
from tests.speaker.announcers import OTHER_HOST, VIP, acts, record_receivers
from tests.speaker.dataplane.ownership.one_speaker import (
    STANDS_IN,
    STARTS,
    STOPS,
    Node,
    asks,
    entry,
    handing_over,
    reasons,
    settled,
    stand_in,
)

# ----------------------------------------------------------------------------------------------- failures


def test_an_owner_waits_for_gossip_if_a_record_names_a_speaker_that_it_does_not_see() -> None:
    node = settled("b")
    node.sees("bd")
    node.sees("abd")
    node.wait(2)
    for _ in range(2):
        assert node.learns("c", "c") + node.wait(0.9 * TURN_TIMEOUT) == []
        assert acts(node.wait(2)) == [RepeatGratuitous(VIP, None)]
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
    assert acts(node.wait(1)) == ([] if loses else [RepeatGratuitous(VIP, 1)])
    assert node.vip.owner == ("c" if loses else "a")


def test_a_later_candidate_reminds_the_one_whose_turn_it_is() -> None:
    node = settled("d")
    node.sees("bcd")
    assert node.wait(1.5 * TURN_TIMEOUT) == [SendRecord(VIP, "b")]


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
    assert acts(node.wait(0.9 * TURN_TIMEOUT)) == []
    assert acts(node.wait(0.1 * TURN_TIMEOUT)) == [STARTS]


def test_a_speaker_that_sends_its_record_and_does_not_return_is_replaced() -> None:
    node = settled("b")
    node.sees("abd")
    node.learns("c", "c", sender="c")
    node.sees("bd")
    assert acts(node.wait(0.9 * TURN_TIMEOUT)) == []
    assert acts(node.wait(0.1 * TURN_TIMEOUT)) == [STARTS]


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
    moved.wait(OFFER_DELAY)
    failed.sees("bcd")
    nodes = (first, again, moved, failed)
    assert all(node.ownership.owns(VIP) for node in nodes)
    assert [node.ownership.frame_count_due_at < inf for node in nodes] == [False, False, False, True]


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
    assert (
        reasons(node.sees("abcd", unable={"a": {0}, "c": set(), "d": {0}})) == "a lost or gained an interface"
    )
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
    assert acts(node.learns("c", "c", sender="c")) == [STOPS if leaves else RepeatGratuitous(VIP, None)]


def test_an_old_hand_over_does_not_count_after_a_later_partition() -> None:
    node = handing_over()
    node.learns("b", "b")
    assert acts(node.sees("acd")) == [STARTS]
    node.wait(5)
    assert acts(node.learns("b", "b", sender="b")) == [RepeatGratuitous(VIP, None)]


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
    entries = (entry("ab"), entry("ac", in_subnet=True, subnets=("10.0.0.0/24",), network_id=7))
    effects = node.ownership.apply_changes({VIP: entries}, node.now)
    assert acts(effects) == [StartResponding(VIP, frozenset({"eth1"}))]
    assert node.sees("abcd", unable={"a": {7}}) == [], "an interface works for the first Service"


# ----------------------------------------------------------------------------------------------- election


def test_a_hand_over_ends_when_the_kube_proxy_of_the_successor_fails() -> None:
    node = handing_over(ABILITIES | Ability.HAS_KUBE_PROXY)
    node.speakers = {**node.speakers, "b": ABILITIES | Ability.LACKS_KUBE_PROXY}
    effects = node.sees("abcd")
    assert acts(effects) == [STARTS]
    assert AnnounceTakeover(VIP) in effects


def test_nodes_without_a_speaker_count_for_the_larger_side_of_a_partition() -> None:
    node = settled("a")
    node.sees("a", away="bd")
    assert acts(node.learns("c", "c", sender="c")) == [RepeatGratuitous(VIP, None)]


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
    node.ownership.leave(node.now, node_stays=True)
    node.sees("bcd")
    assert node.vip.owner == "b"


def test_a_provisional_take_over_matters_only_while_this_node_has_the_vip() -> None:
    node = settled("b")
    node.sees("b")
    node.ownership.handle_frame_count(0, node.now)
    node.wait(0.5)
    node.sees("abcd")
    node.learns("c", "c", sender="c")
    node.sees("bcd")
    node.wants("bacd")
    node.learns("d", "d", sender="d")
    assert "d" not in record_receivers(node.wait(2)), "it does not ask for the VIP"
