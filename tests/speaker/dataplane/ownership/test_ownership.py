"""Tests `Ownership`: which node responds for a VIP, and when it starts and stops.

`joined_speaker(me, *candidates, others=...)` returns the `Ownership` of a speaker with one VIP; by default it
is the only candidate, and no others run.  `set_reachable` says which peers run, and `apply_state` sets the
candidates; both take the time, and return effects.  `actions` leaves out events, records and the gratuitous
ARP of a takeover.  A `Record` is (version, owner, responder).  `away` names nodes that work without their
speaker, and `unable` the IDs of the networks on which a node has no interface; the VIP's is 0.  A speaker
is `CRIER` or `METALLB`.  `handle_frame` delivers an ARP frame that claims the VIP.  Its `SENDERS` are
`SPEAKER_B`, `OTHER_HOST` (no speaker) and `UNKNOWN_SENDER` (perhaps one).

The VIP goes to the first candidate that runs.  In a *handover*, the old owner stops its gratuitous ARP, and
queries the new one until that confirms by a record.  A
*stand-in* does proxy ARP for an away node.  `handle_first_contact` means that the speaker has joined.
`leave` is SIGTERM; with `node_stays`, the node keeps its VIPs.  In effects, None means all interfaces.
"""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from speaker.dataplane.ownership.all_vips import (
    BPF_READY_TIMEOUT,
    RECORD_SYNC_TIME,
    SUCCESSOR_SAMPLE_SIZE,
    Ownership,
)
from speaker.dataplane.ownership.effects import (
    AnnounceTakeover,
    Effect,
    QuerySuccessor,
    RepeatGratuitous,
    ReportEvent,
    ResolveVip,
    SendRecord,
    StartResponding,
    StopGratuitous,
    StopResponding,
)
from speaker.dataplane.ownership.election import OwnerElection
from speaker.dataplane.ownership.handover import (
    HANDOVER_TIMEOUT,
    JOIN_TIMEOUT,
    MIN_QUERY_INTERVAL,
    QUERY_INTERVAL,
    RETURN_TIMEOUT,
)
from speaker.dataplane.ownership.record import Record
from speaker.dataplane.ownership.state import Owned
from speaker.dataplane.peers.metadata import Ability
from speaker.dataplane.peers.sender import Sender
from speaker.ipc.messages import DesiredState, Vip
from speaker.settings import ConflictPolicy
from tests.speaker.ownership_helpers import (
    CRIER,
    MAC,
    METALLB,
    OTHER_HOST,
    SENDERS,
    SPEAKER_B,
    UNKNOWN_SENDER,
    VIP,
    actions,
    apply_state,
    desired_state,
    joined_speaker,
    phase_of,
    record_of,
    set_reachable,
)

STARTS = [StartResponding(VIP, None)]
HANDS_OVER = [StopGratuitous(VIP), QuerySuccessor(VIP, "b")]
UNCONFIRMED: list[Effect] = [
    StopResponding(VIP),
    ReportEvent("handed_over", VIP, "b did not confirm that it answers"),
]


def test_the_owner_responds_at_once_and_reports_the_cause() -> None:
    ownership = Ownership("a", has_gossip=False)
    assert apply_state(ownership, desired_state("a", "b"), 0.0) == [
        StartResponding(VIP, None),
        AnnounceTakeover(VIP),
        ReportEvent("took_over", VIP, "the eligible nodes changed"),
    ]
    assert apply_state(ownership, desired_state("a", "b", generation=2), 1.0) == []


def test_a_speaker_waits_for_its_bpf_program_until_a_timeout_or_the_failure_of_a_node() -> None:
    """Its kernel would not know where to send the packets of open connections."""

    def start() -> Ownership:
        ownership = Ownership("a", has_gossip=True)
        apply_state(ownership, desired_state("a"), 0.0)
        ownership.handle_gossip_start(0.0)
        set_reachable(ownership, {"b", "c"}, 0.1)
        ownership.wait_for_bpf_program(0.1)
        assert actions(ownership.tick(5.0)) == []
        return ownership

    assert actions(start().handle_first_contact(5.0)) == STARTS  # the program is ready
    assert actions(start().tick(0.1 + BPF_READY_TIMEOUT)) == STARTS
    after_failure = start()
    assert actions(set_reachable(after_failure, {"b"}, 6.0)) == []  # c fails
    assert actions(after_failure.tick(after_failure.next_deadline())) == STARTS
    assert after_failure.next_deadline() > 6.0  # so it began at the failure, not at the timeout (5.1)


def test_a_starting_speaker_responds_when_it_has_joined_or_waited_long_enough() -> None:
    ownership = Ownership("a", has_gossip=True)
    assert apply_state(ownership, desired_state("a"), 0.0) == []
    assert ownership.tick(100.0) == [], "gossip is not open yet"
    ownership.handle_gossip_start(100.0)
    assert ownership.tick(100.0 + JOIN_TIMEOUT - 0.01) == []
    assert ownership.next_deadline() == 100.0 + JOIN_TIMEOUT
    assert actions(ownership.tick(100.0 + JOIN_TIMEOUT)) == STARTS
    joined = Ownership("a", has_gossip=True)
    apply_state(joined, desired_state("a"), 0.0)
    joined.handle_gossip_start(0.0)
    assert actions(joined.handle_first_contact(0.2)) == STARTS
    assert joined.handle_first_contact(0.3) == []


def test_the_nodes_that_would_take_over_are_known_before_a_failure() -> None:
    ownership = joined_speaker("c", "a", "b", "c", others=["a", "b", "d"])
    assert [ownership.list_successors(name) for name in "ab"] == [{"b"}, set()]  # b has no VIP to pass on
    ownership.handle_records([(VIP, Record(1, "a", "a"))], 0.5)  # a confirms that it has the VIP
    assert (ownership.has_vips("b"), ownership.list_successors("b")) == (False, set())
    # One example VIP for each owner on network 0.
    assert [ownership.pick_vip_per_owner(0, is_ipv6=each) for each in (False, True)] == [{"a": VIP}, {}]
    set_reachable(ownership, {"a", "d"}, 1.0)
    assert ownership.list_successors("a") == {"c"}


def test_the_successor_of_a_stand_in_is_known_too() -> None:
    """The stand-in responds, although the VIP belongs to `a`, which works without its speaker."""
    ownership = joined_speaker("c", "a", "b", "c", "d", others=["a", "b", "d"])
    ownership.handle_records([(VIP, Record(1, "a", "b"))], 1.0)
    set_reachable(ownership, {"b", "d"}, 1.0, away={"a": {"eth0"}})
    assert ownership.list_successors("b") == {"c"}


def test_the_search_for_successors_is_short(monkeypatch: pytest.MonkeyPatch) -> None:
    """A long search would delay the failover.  It samples all VIPs: only the later half would go to c."""
    candidates = [("a", "b", "c")] * 5 * SUCCESSOR_SAMPLE_SIZE + [("a", "c", "b")] * 5 * SUCCESSOR_SAMPLE_SIZE
    vips = (Vip(f"10.0.{i >> 8}.{i & 255}", ("ns/svc",), order) for i, order in enumerate(candidates))
    ownership = joined_speaker("c", others=["a", "b"])
    apply_state(ownership, DesiredState(2, tuple(vips)), 1.0)
    while ownership.has_queued_work:
        ownership.tick(1.0)
    searched: list[Vip] = []

    def find(_: OwnerElection, vip: Vip, without: str = "") -> str:
        searched.append(vip)
        return next(name for name in vip.candidates if name != without)

    monkeypatch.setattr(OwnerElection, "elect_speaker", find)
    assert ownership.list_successors("a") == {"b", "c"}
    assert len(searched) <= SUCCESSOR_SAMPLE_SIZE


# ------------------------------------------------------------------------------------------------- handover


def handing_over(abilities: Ability | None = CRIER) -> Ownership:
    """Return `Ownership` of `a`, which had the VIP until the better candidate `b` returned at time 1.0."""
    ownership = joined_speaker("a", "b", "a")
    assert actions(set_reachable(ownership, {"b"}, 1.0, speakers={"b": abilities})) == HANDS_OVER
    return ownership


@pytest.mark.parametrize("sender", SENDERS)
def test_no_frame_ends_a_handover_to_a_speaker_that_confirms_by_a_record(sender: Sender) -> None:
    ownership = handing_over()
    effects = [
        effect for number in range(1000) for effect in ownership.handle_frame(VIP, sender, 2.1 + number / 1e4)
    ]
    # b claims the VIP without having confirmed, so a sends it the record, at most once a second.
    assert effects == ([SendRecord(VIP, "b")] if sender is SPEAKER_B else [])
    assert ownership.is_responding


def test_a_speaker_of_metallb_that_was_reachable_all_along_has_a_second_to_respond() -> None:
    ownership = joined_speaker("a", "a", "b", others=["b"], abilities=METALLB)
    assert actions(apply_state(ownership, desired_state("b", "a"), 1.0)) == HANDS_OVER
    assert actions(ownership.tick(1.0 + QUERY_INTERVAL)) == [QuerySuccessor(VIP, "b")]
    assert ownership.tick(1.0 + HANDOVER_TIMEOUT) == [SendRecord(VIP), *UNCONFIRMED]


def test_a_speaker_of_metallb_that_has_just_started_gets_the_time_it_may_need_to_join() -> None:
    """It replies to gossip pings up to `JOIN_TIMEOUT` seconds before it responds for VIPs."""
    ownership = handing_over(METALLB)
    while UNCONFIRMED[0] not in ownership.tick(now := ownership.next_deadline()):
        assert ownership.is_responding
    assert now == 1.0 + RETURN_TIMEOUT  # `JOIN_TIMEOUT` and one second


def test_one_of_criers_speakers_has_all_the_time_it_needs_to_confirm() -> None:
    """It may not know yet that the VIP is for it, because it does not reach the API server."""
    ownership = handing_over()
    for _ in range(100):
        assert UNCONFIRMED[0] not in ownership.tick(now := ownership.next_deadline())
    assert now > 1.0 + RETURN_TIMEOUT
    assert actions(ownership.leave(now)) == HANDS_OVER, "a speaker that stops waits no longer than a second"
    assert ownership.tick(now + HANDOVER_TIMEOUT)[:2] == UNCONFIRMED


def test_a_leaving_speaker_hands_over_and_stops_where_no_node_can_take_over() -> None:
    ownership = joined_speaker("a", "a", "b", others=["b"])
    assert actions(ownership.leave(1.0)) == HANDS_OVER
    assert ownership.tick(1.0 + HANDOVER_TIMEOUT)[:2] == UNCONFIRMED
    assert ownership.is_responding is False
    alone = joined_speaker("a", "a", "b")
    assert actions(alone.leave(1.0)) == [StopResponding(VIP)]
    assert actions(set_reachable(alone, {"b"}, 1.1)) == []
    for node_stays in (False, True):
        without_gossip = Ownership("a", has_gossip=False)
        apply_state(without_gossip, desired_state("a", "b"), 0.0)
        assert actions(without_gossip.leave(1.0, node_stays=node_stays)) == [StopResponding(VIP)]


def test_a_handover_to_a_speaker_of_metallb_ends_when_it_announces_the_vip() -> None:
    for sender, ends in (
        (Sender(MAC, "b"), True),  # a MAC address, and the speaker that is known to have it
        (UNKNOWN_SENDER, True),
        (Sender(MAC, "c"), False),
        (OTHER_HOST, False),
    ):
        ownership = handing_over(METALLB)
        ownership.handle_frame(VIP, sender, 1.5)
        assert (StopResponding(VIP) in ownership.tick(1.5 + MIN_QUERY_INTERVAL)) is ends


def test_during_a_handover_to_a_speaker_of_metallb_the_old_owner_asks_the_lan() -> None:
    """MetalLB's speaker may have announced the VIP before gossip knew it, and repeats that after 1.1 s."""
    ownership = joined_speaker("a", "b", "a")
    # Without an entry in `speakers`, b counts as MetalLB's.  `ResolveVip` is an ARP request for the VIP.
    assert ResolveVip(VIP, None) in set_reachable(ownership, {"b"}, 1.0, speakers={})
    ownership.handle_frame(VIP, Sender(MAC, "b"), 1.1)  # its reply
    assert StopResponding(VIP) in ownership.tick(1.1 + MIN_QUERY_INTERVAL)


def test_the_last_speaker_waits_for_one_that_starts_before_it_stops() -> None:
    """Otherwise the speaker that starts would not learn that this node keeps its VIPs."""
    ownership = joined_speaker("a", "a", "b")
    assert actions(ownership.leave(1.0, node_stays=True)) == [StopGratuitous(VIP)]
    assert SendRecord(VIP, "b") in set_reachable(ownership, {"b"}, 1.5)
    assert actions(ownership.handle_records([(VIP, Record(9, "a", "b"))], 1.6)) == [StopResponding(VIP)]
    ownership = joined_speaker("a", "a", "b")
    ownership.leave(1.0, node_stays=True)
    assert actions(ownership.tick(1.0 + HANDOVER_TIMEOUT)) == [StopResponding(VIP)]


# -------------------------------------------------------------------------------------------- desired state


@pytest.mark.parametrize("candidates", [("b",), ("z",)], ids=["a live one", "a dead one"])
def test_an_owner_that_is_no_candidate_any_more_hands_over_or_stops(candidates: tuple[str, ...]) -> None:
    ownership = joined_speaker("a", "a", "b", others=["b"])
    effects = actions(apply_state(ownership, desired_state(*candidates), 1.0))
    assert effects == (HANDS_OVER if candidates == ("b",) else [StopResponding(VIP)])


def test_a_vip_that_is_removed_is_silent_at_once() -> None:
    ownership = handing_over()
    assert actions(apply_state(ownership, DesiredState(2, ()), 1.1)) == [StopResponding(VIP)]
    assert ownership.vip_state(VIP) is None
    assert ownership.handle_frame(VIP, SPEAKER_B, 1.2) == []
    assert ownership.next_deadline() == float("inf")


def test_if_services_share_a_vip_the_first_one_with_a_node_decides() -> None:
    """Their candidates can differ, but only one node can respond."""
    ownership = joined_speaker("a", "a", others=["b"])
    both = DesiredState(
        2, (Vip(VIP, ("n/1",), ("b", "c")), Vip(VIP, ("n/2",), ("a", "b"), interfaces=("eth1",)))
    )
    assert actions(apply_state(ownership, both, 1.0)) == HANDS_OVER
    effects = set_reachable(ownership, set(), 2.0)
    assert actions(effects) == [StartResponding(VIP, frozenset({"eth1"}))]
    assert AnnounceTakeover(VIP) in effects


# ----------------------------------------------------------------------------- addresses of the node itself


def test_a_vip_that_an_interface_of_the_node_has_is_left_to_the_kernel() -> None:
    ownership = joined_speaker("a")
    assert ownership.update_node_addresses({VIP: "eth0"}, 1.0)[:2] == [
        StopResponding(VIP),
        ReportEvent("withdrew", VIP, "interface eth0 has the address"),
    ]
    assert apply_state(ownership, desired_state("a", interfaces=("eth1",), generation=2), 2.0) == []
    assert actions(ownership.update_node_addresses({}, 3.0)) == [StartResponding(VIP, frozenset({"eth1"}))]


def test_a_speaker_does_not_respond_for_a_node_address_that_becomes_a_vip() -> None:
    ownership = joined_speaker("a", "b")
    ownership.update_node_addresses({VIP: "eth0"}, 1.0)
    assert apply_state(ownership, desired_state("a"), 2.0) == []
    assert not ownership.is_responding


# ------------------------------------------------------------------------------ interfaces that do not work


def test_a_node_without_working_interface_is_passed_over_until_it_has_one() -> None:
    ownership = joined_speaker("b", "a", "b", others={"a"})
    assert set_reachable(ownership, {"a"}, 1.0, unable={"a": {7}}) == [], "other interfaces than the VIP's"
    assert actions(set_reachable(ownership, {"a"}, 2.0, unable={"a": {0}})) == STARTS
    assert actions(set_reachable(ownership, {"a"}, 3.0, unable={})) == [
        StopGratuitous(VIP),
        QuerySuccessor(VIP, "a"),
    ]


@pytest.mark.parametrize("others", [{"b"}, set()])
def test_a_node_that_loses_its_own_interfaces_stops_at_once(others: set[str]) -> None:
    ownership = joined_speaker("a", "a", "b", others={"b"})
    effects = set_reachable(ownership, others, 1.0, unable={"a": {0}})
    assert actions(effects) == [StopResponding(VIP)]
    assert ownership.handle_frame(VIP, SPEAKER_B, 1.1) == [], "the new owner causes no conflict"
    assert actions(set_reachable(ownership, {"b"}, 9.0, unable={})) == STARTS


def test_without_gossip_a_broken_interface_moves_no_vip() -> None:
    ownership = Ownership("a", has_gossip=False)
    apply_state(ownership, desired_state("a", "b"), 0.0)
    assert set_reachable(ownership, set(), 1.0, unable={"a": {0}}) == []
    assert phase_of(ownership) is Owned


@given(
    st.lists(st.permutations(["a", "b", "c", "d"]), min_size=1, max_size=5),
    st.dictionaries(st.sampled_from("abcd"), st.sets(st.integers(0, 2))),
)
def test_all_nodes_agree_on_the_first_candidate_that_works(rankings, unable):
    vips = tuple(
        Vip(f"192.0.2.{n}", ("n/s",), tuple(ranking), interfaces=None, network_id=n % 3)
        for n, ranking in enumerate(rankings)
    )
    nodes = {}
    for name in "abcd":
        ownership = nodes[name] = Ownership(name, has_gossip=True)
        ownership.handle_gossip_start(0.0)
        apply_state(ownership, DesiredState(1, vips), 0.0)
        set_reachable(ownership, set("abcd"), 0.0, unable=unable)
        ownership.handle_first_contact(0.0)
        ownership.tick(RECORD_SYNC_TIME)
    for vip in vips:
        able = [name for name in vip.candidates if vip.network_id not in unable.get(name, ())]
        assert [name for name in "abcd" if nodes[name].owns(vip.address)] == able[:1]


# -------------------------------------------------------------------------------------------- forged frames


@pytest.mark.parametrize("policy", list(ConflictPolicy))
@pytest.mark.parametrize("sender", [*SENDERS, Sender(MAC, "a"), Sender(MAC, "z")])
@pytest.mark.parametrize("probing", [False, True])  # whether the frame is only an ARP probe
def test_no_frame_makes_an_owner_stop_responding(policy, sender, probing):
    """The better candidate `a` is dead; any host can send frames with its MAC address."""
    ownership = joined_speaker("b", "a", "b", "c", others={"a", "c"}, policy=policy)
    set_reachable(ownership, {"c"}, 1.0)
    effects = []
    for step in range(1, 600):
        now = 1.0 + step / 10
        effects += [*ownership.handle_frame(VIP, sender, now, probing=probing), *ownership.tick(now)]
        assert ownership.owns(VIP)
    assert {type(effect) for effect in effects} <= {RepeatGratuitous, ReportEvent, SendRecord}


def test_a_stand_in_that_may_not_respond_any_more_leaves_the_vip_with_its_node() -> None:
    """Otherwise a third node would take it, which ends its connections."""
    ownership = joined_speaker("b", "a", "c", others="ac", tiers=(2,))  # a and c are equally good
    set_reachable(ownership, {"c"}, 1.0, away={"a": {"eth0"}})
    ownership.handle_records([(VIP, Record(6, "a", "b"))], 2.0, "c")  # from before this speaker's last start
    # b is no candidate, so it withdraws as the responder, but a stays the owner.
    assert record_of(ownership) == Record(7, "a", "")
