"""Tests the rare cases of the decisions about one VIP, as the LAN and the other speakers see them.

A `Node` is one of the speakers a to d; strings have a letter for each node.  At first, all four run, and the
`Node` has reached a peer (`joined`) but knows no VIP.  Its methods return effects, such as `STARTS` and
`STOPS` for responding to ARP; `actions` leaves out events, records and the gratuitous ARP of a takeover.
`set_reachable` names the running speakers, and the nodes that work without theirs (`away`), lack an interface
on a network (`unable`; the VIP's is 0), or whose ARP replies get lost (`unheard`).  It also delivers the
feature flags in `speakers`.  `set_candidates` orders the nodes that may own the VIP.

Gossip shares a *record* of (owner, responder), here `recorded`.  `receive_record` delivers a newer one, which
comes directly from a peer only with `sender`.  `receive_arp(OTHER_HOST)` is a claim of the VIP by a host that
is no speaker, from `MAC`; an `UNKNOWN_SENDER` may be a speaker.

`settled_speaker(me, candidates="abcd")` knows that a owns the VIP.  `handing_over()` is a after it has asked
b to take the VIP (`handover_to`), and `stand_in()` is b while it does proxy ARP for a (`STANDS_IN`).  After a
failure, each candidate has a *turn* of `TURN_TIMEOUT`, 0.5 s.  A node is *fit* if its kube-proxy works and
its replies arrive.  An owner *insists* by `RepeatGratuitous`: 1 frame, or a whole series for None.  `leave`
is SIGTERM.  A *provisional* takeover is undone if the former owner returns.  Otherwise a VIP moves from a
working owner only if the first candidate changes.  Only with `probe_time` do ARP probes look for another host
with a new address.
"""

from __future__ import annotations

from math import inf

import pytest

from speaker.dataplane.l2.gratuitous import Series
from speaker.dataplane.l2.subnets import Subnets, parse_subnets
from speaker.dataplane.ownership.all_vips import Ownership
from speaker.dataplane.ownership.decision import TURN_TIMEOUT
from speaker.dataplane.ownership.effects import (
    AnnounceTakeover,
    RepeatGratuitous,
    SendProbe,
    SendRecord,
    StartResponding,
)
from speaker.dataplane.ownership.handover import OFFER_DELAY
from speaker.dataplane.peers.metadata import Ability
from speaker.settings import ConflictPolicy
from tests.speaker.dataplane.ownership.one_speaker import (
    STANDS_IN,
    STARTS,
    STOPS,
    Node,
    event_reasons,
    handing_over,
    handover_to,
    settled_speaker,
    stand_in,
    vip_entry,
)
from tests.speaker.ownership_helpers import (
    CRIER,
    MAC,
    OTHER_HOST,
    SPEAKER_B,
    UNKNOWN_SENDER,
    VIP,
    actions,
    events,
    record_receivers,
)


def test_an_owner_waits_for_gossip_if_a_record_names_a_speaker_that_it_does_not_see() -> None:
    node = settled_speaker("b")
    node.set_reachable("bd")  # b takes over from a; c stays unreachable
    node.set_reachable("abd")
    node.wait(2)
    for _ in range(2):  # b waits one turn for c to appear, and then insists
        assert node.receive_record("c", "c") + node.wait(0.9 * TURN_TIMEOUT) == []
        assert actions(node.wait(2)) == [RepeatGratuitous(VIP, Series.MOVE)]
        assert node.recorded == ("b", "b")


def test_a_candidate_without_a_speaker_gets_no_turn() -> None:
    node = settled_speaker("d")
    node.set_reachable("bd", away="c")
    assert actions(node.wait(0.5)) == [STARTS]


@pytest.mark.parametrize("loses", [False, True])
def test_a_vip_is_defended_only_while_this_node_has_it(loses: bool) -> None:
    node = settled_speaker("a")
    node.receive_arp(OTHER_HOST)  # the defence follows 0.2 s later
    if loses:
        node.receive_record("c", "d")
    assert actions(node.wait(1)) == ([] if loses else [RepeatGratuitous(VIP, Series.ONCE)])
    assert node.vip.owner == ("c" if loses else "a")


def test_a_later_candidate_reminds_the_first_running_one_after_half_a_second() -> None:
    node = settled_speaker("d")
    node.set_reachable("bcd")
    assert node.wait(1.5 * TURN_TIMEOUT) == [SendRecord(VIP, "b")]


def test_a_speaker_that_has_not_joined_reminds_nobody() -> None:
    node = Node("d", joined=False)
    node.set_candidates("abcd")
    assert node.wait(2) == []


def test_each_failure_gives_the_next_candidate_its_full_time() -> None:
    node = settled_speaker("d")
    node.set_reachable("bcd")
    node.receive_record("b", "b")
    node.wait(5)
    assert node.set_reachable("cd") == []
    assert actions(node.wait(0.9 * TURN_TIMEOUT)) == []
    assert actions(node.wait(0.1 * TURN_TIMEOUT)) == [STARTS]


def test_a_speaker_that_sends_its_record_and_does_not_return_is_replaced() -> None:
    node = settled_speaker("b")
    node.set_reachable("abd")
    node.receive_record("c", "c", sender="c")  # so c counts as running for one turn
    node.set_reachable("bd")
    assert actions(node.wait(0.9 * TURN_TIMEOUT)) == []
    assert actions(node.wait(0.1 * TURN_TIMEOUT)) == [STARTS]


def test_a_vip_stays_when_the_failed_node_returns_after_other_changes() -> None:
    node = settled_speaker("b")
    node.set_reachable("bcd")
    node.set_reachable("bc")
    assert actions(node.set_reachable("abc")) == []


def test_only_a_takeover_from_a_failed_node_is_provisional() -> None:
    first, again, moved, failed = Node("a"), settled_speaker("a"), settled_speaker("b"), settled_speaker("b")
    first.set_candidates("abcd")
    moved.set_candidates("bacd")
    moved.receive_query("a")  # a offers the VIP
    moved.wait(OFFER_DELAY)
    failed.set_reachable("bcd")
    nodes = (first, again, moved, failed)
    assert all(node.ownership.owns(VIP) for node in nodes)
    # A provisional owner counts received frames, to learn whether it is cut off itself.
    assert [node.ownership.frame_count_due_at < inf for node in nodes] == [False, False, False, True]


def test_each_change_of_the_owner_and_the_removal_raise_the_count_of_decisions() -> None:
    node = settled_speaker("c")
    first = node.ownership.decision_count
    node.receive_record("b", "b")
    second = node.ownership.decision_count
    assert node.vip.owner == "b"
    node.set_reachable("cd")
    assert (node.vip.owner, node.vip.phase.why) == ("c", "no answer from a, b")
    third = node.ownership.decision_count
    node.ownership.apply_changes({VIP: ()}, node.now)  # removes the VIP
    assert first < second < third < node.ownership.decision_count


def test_each_change_of_a_vip_reaches_the_report_to_the_control_plane() -> None:
    node = settled_speaker("a")
    for change, reported in (
        (lambda: node.set_candidates("abc"), []),
        (lambda: node.receive_arp(OTHER_HOST), []),
        (lambda: node.ownership.apply_changes({VIP: ()}, node.now), [("withdrew", "")]),
    ):
        node.ownership.unreported_vips.clear()
        assert (events(change()), node.ownership.unreported_vips) == (reported, {VIP})


def test_events_that_do_not_concern_a_vip_cause_no_decision_about_it() -> None:
    owner, follower = settled_speaker("a"), settled_speaker("b")
    before = owner.ownership.decision_count, follower.ownership.decision_count
    owner.speakers = dict.fromkeys("abc", CRIER)  # only the feature flags of d change
    owner.set_reachable("abcd")
    owner.ownership.update_subnets(Subnets(), owner.now)
    follower.set_reachable("abc")
    assert (owner.ownership.decision_count, follower.ownership.decision_count) == before


@pytest.mark.parametrize(
    "waits_for_bpf", [False, True], ids=["a peer fails", "a peer returns during the BPF wait"]
)
def test_a_starting_speaker_goes_on_waiting_after_other_changes_of_the_members(waits_for_bpf) -> None:
    node = Node("a", joined=False)
    node.set_reachable("abc")
    if waits_for_bpf:
        node.ownership.wait_for_bpf_program(node.now)  # up to 5 s, unless a peer fails after this call
        node.set_reachable("abcd")
    node.wait(1)
    assert not node.ownership.has_joined


def test_a_starting_speaker_reports_an_owner_that_works_without_a_responder() -> None:
    node = Node("b", joined=False)
    node.receive_record("a", "")
    node.set_candidates("abcd")
    assert node.vip.owner == "a"


def test_the_event_names_the_change_that_caused_a_takeover() -> None:
    node = settled_speaker("b")
    node.set_reachable("abcd", unable={"d": {0}})
    assert (
        event_reasons(node.set_reachable("abcd", unable={"a": {0}, "c": set(), "d": {0}}))
        == "a lost or gained an interface"
    )
    node = stand_in()
    node.set_reachable("b", away="ad")
    assert (
        event_reasons(node.set_reachable("b", away="d"))
        == "the stand-in has ended before the speaker of a was back"
    )


@pytest.mark.parametrize("leaves", [False, True])
def test_after_a_partition_only_a_speaker_that_stays_insists(leaves: bool) -> None:
    node = settled_speaker("a")
    node.set_reachable("abd")  # a is on the larger side, which keeps the VIP
    if leaves:
        node.ownership.leave(node.now)
    node.set_reachable("abcd")
    assert actions(node.receive_record("c", "c", sender="c")) == [
        STOPS if leaves else RepeatGratuitous(VIP, Series.MOVE)
    ]


def test_an_old_handover_does_not_count_after_a_later_partition() -> None:
    node = handing_over()  # during the handover, a would not insist against b
    node.receive_record("b", "b")
    assert actions(node.set_reachable("acd")) == [STARTS]
    node.wait(5)
    assert actions(node.receive_record("b", "b", sender="b")) == [RepeatGratuitous(VIP, Series.MOVE)]


def test_probes_end_when_another_node_becomes_the_first_candidate() -> None:
    node = Node("a", probe_time=0.6)
    node.set_candidates("abcd")
    assert actions(node.set_candidates("bacd") + node.wait(1)) == [STOPS]  # which also ends probes


@pytest.mark.parametrize(("probing", "text"), [(False, "has it already"), (True, "also probes for it")])
def test_nothing_makes_a_speaker_respond_for_the_address_of_another_host(probing: bool, text: str) -> None:
    node = Node("a", probe_time=0.6, policy=ConflictPolicy.YIELD)
    node.set_candidates("abcd")
    assert text in event_reasons(node.receive_arp(OTHER_HOST, probing=probing))
    assert node.set_reachable("abc") == []
    assert node.receive_query("b") == []
    assert node.wait(1) == []


def test_a_new_address_gets_probes_also_in_a_later_part_of_a_desired_state() -> None:
    node = Node("a", probe_time=0.6)
    node.ownership.apply_changes({}, node.now, more=True)  # the rest of this desired state follows
    assert node.set_candidates("abcd") == [SendProbe(VIP, None)]


def test_an_address_gets_no_probes_if_they_are_disabled() -> None:
    assert actions(Node("a").set_candidates("abcd", untried=True)) == [STARTS]  # a newly allocated address


def test_without_gossip_an_unknown_sender_that_replies_to_a_probe_is_reported_once() -> None:
    node = Node("a")
    node.ownership = Ownership("a", has_gossip=False, probe_time=0.6)
    node.ownership.apply_changes({}, node.now)
    node.set_candidates("a")
    assert events(node.receive_arp(UNKNOWN_SENDER)) == [("conflict", MAC), ("took_over", "")]
    assert node.wait(1) == []


def test_neither_a_speakers_frame_hides_a_conflict_nor_does_a_probe_count_as_one() -> None:
    node = settled_speaker("a")
    node.receive_arp(OTHER_HOST, probing=True)
    assert node.vip.claimed_by == ""  # the MAC address of a conflicting host
    node.receive_arp(SPEAKER_B)
    node.receive_arp(OTHER_HOST)
    assert events(node.wait(1)) == [("conflict", MAC)]


def test_services_that_share_a_vip_combine_their_rules_for_interfaces() -> None:
    (lan,) = parse_subnets(("10.0.0.0/24",))
    node = Node("a")
    node.ownership.update_subnets(Subnets({lan: ("eth1",)}, links=frozenset({"eth0", "eth1"})), node.now)
    in_subnet = vip_entry("ac", in_subnet=True, subnets=("10.0.0.0/24",), network_id=7)
    entries = vip_entry("ab", interfaces=("eth0",)), in_subnet, vip_entry("ad", interfaces=("eth0",))
    # The entry `in_subnet` lists no interfaces, so the lists do not count, and the VIP's subnet decides.
    effects = node.ownership.apply_changes({VIP: entries}, node.now)
    assert actions(effects) == [StartResponding(VIP, frozenset({"eth1"}))]
    assert node.set_reachable("abcd", unable={"a": {7}}) == [], "an interface works for the first Service"
    moved = Subnets({lan: ("eth0",)}, links=frozenset({"eth0", "eth1"}))
    assert node.ownership.update_subnets(moved, node.now) == [StartResponding(VIP, frozenset({"eth0"}))]


def test_a_handover_ends_when_the_kube_proxy_of_the_successor_fails() -> None:
    node = handing_over(Ability.HAS_KUBE_PROXY)
    node.speakers = {**node.speakers, "b": Ability.LACKS_KUBE_PROXY}
    effects = node.set_reachable("abcd")
    assert actions(effects) == [STARTS]
    assert AnnounceTakeover(VIP) in effects  # gratuitous ARP


def test_nodes_without_a_speaker_count_for_the_larger_side_of_a_partition() -> None:
    node = settled_speaker("a")
    node.set_reachable("a", away="bd")
    assert actions(node.receive_record("c", "c", sender="c")) == [RepeatGratuitous(VIP, Series.MOVE)]


def test_a_vip_does_not_move_to_a_node_without_a_speaker() -> None:
    node = settled_speaker("a")
    node.set_reachable("acd", away="b")
    assert node.set_candidates("bacd") == []
    assert actions(node.set_reachable("abcd")) == handover_to("b")


def test_a_node_without_a_speaker_keeps_its_vip_if_no_node_is_fit() -> None:
    unheard = {(name, 0) for name in "abcd"}
    assert actions(settled_speaker("b").set_reachable("bcd", away="a", unheard=unheard)) == [STANDS_IN]


@pytest.mark.parametrize("reason", ["queries", "kube-proxy"])
def test_a_vip_moves_as_soon_as_the_wanted_node_is_fit(reason: str) -> None:
    node, fit = settled_speaker("a"), Ability.HAS_KUBE_PROXY
    node.speakers = dict.fromkeys("abcd", fit)
    if reason == "kube-proxy":
        node.speakers["b"] = Ability.LACKS_KUBE_PROXY
    node.set_reachable("abcd", unheard={("b", 0)} if reason == "queries" else set())
    assert node.set_candidates("bacd") == []
    node.speakers = dict.fromkeys("abcd", fit)
    assert actions(node.set_reachable("abcd")) == handover_to("b")


@pytest.mark.parametrize(("unfit", "successor"), [("", "b"), ("b", "c"), ("bcd", "b")])
def test_a_speaker_that_stops_prefers_a_successor_that_can_serve(unfit: str, successor: str) -> None:
    node = settled_speaker("a")
    node.set_reachable("abcd", unheard={(name, 0) for name in unfit})
    assert actions(node.ownership.leave(node.now)) == handover_to(successor)


def test_a_failed_node_loses_its_vip_even_if_no_other_one_is_fit() -> None:
    first, last, unheard = settled_speaker("b"), settled_speaker("d"), {(name, 0) for name in "bcd"}
    assert actions(first.set_reachable("bcd", unheard=unheard)) == [STARTS]
    last.set_reachable("bcd", unheard=unheard)
    assert last.vip.owner == "b"


def test_a_node_without_speaker_and_interface_does_not_keep_its_vip() -> None:
    assert actions(settled_speaker("b").set_reachable("bcd", away="a", unable={"a": {0}})) == [STARTS]


def test_a_node_without_a_speaker_may_have_a_vip_but_gets_none_from_a_failed_node() -> None:
    unknown, failed = Node("b"), settled_speaker("b", "acbd")  # `unknown` has no record of an owner
    unknown.set_reachable("bcd", away="a")
    assert actions(unknown.set_candidates("abcd")) == [STANDS_IN]
    assert actions(failed.set_reachable("bd", away="c")) == [STARTS]


def test_a_stopping_speaker_whose_node_keeps_its_vips_still_follows_a_failover() -> None:
    node = settled_speaker("d")
    node.ownership.leave(node.now, node_stays=True)
    node.set_reachable("bcd")
    assert node.vip.owner == "b"


def test_a_provisional_takeover_matters_only_while_this_node_has_the_vip() -> None:
    node = settled_speaker("b")
    node.set_reachable("b")
    node.ownership.handle_frame_count(0, node.now)  # b has no majority, so its takeover is provisional
    node.wait(0.5)
    node.set_reachable("abcd")
    node.receive_record("c", "c", sender="c")  # b was alone, so it yields to c
    node.set_reachable("bcd")
    node.set_candidates("bacd")
    node.receive_record("d", "d", sender="d")  # b is first already, so it must not remind d to hand over
    assert "d" not in record_receivers(node.wait(2)), "it does not ask for the VIP"
