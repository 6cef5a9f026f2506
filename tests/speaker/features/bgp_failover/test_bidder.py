"""Tests the MED with which a speaker announces its routes, for BGP failover by gossip.

When a node dies, the others *outbid* it: they lower their MED, so that its stale routes lose at the router.
Each publishes its `MedBid` by gossip: a hash of its BGPPeers, the MED, and whether its routes have it.  A
*view* has the states of the other speakers: an `AWAY` node works without its speaker, a `STOPPED` speaker has
said that it stops, and an `UNKNOWN` one is not in gossip.  The lowest MED wins, so a speaker begins with
`HIGHEST_MED` and adopts any lower one in its view.  It sends 0 instead while a router may have a route
without that MED from the `blocking_nodes`.  Routers keep stale routes for `STALE_TIME`.

In a large cluster, `Publisher(node, last bid)` delays readiness by `TURN` for each earlier node name.  A new
MED waits up to 0.5 s, and is dropped if another node publishes it.  Failures within `CONVERGENCE_TIME` (2 s)
are one.
"""

from __future__ import annotations

import math
from collections.abc import Mapping

import pytest
from msgspec.structs import replace

from speaker.dataplane.ownership.handover import JOIN_TIMEOUT
from speaker.features.bgp_failover.bidder import (
    CONVERGENCE_TIME,
    HIGHEST_MED,
    MAX_PEER_SETS,
    MED_EPOCH,
    Bidder,
    find_first_med,
)
from speaker.features.bgp_failover.participants import NO_PEERS, Speaker, State, hash_names
from speaker.features.bgp_failover.publisher import TURN, Publisher
from speaker.ipc.messages import MedBid

NAMES, STALE_TIME, MED = frozenset({"tor"}), 90.0, 5000
PEERS = hash_names(NAMES)
ON = MedBid(PEERS, MED, is_sent=True, sent_to=PEERS)
RUNNING, AWAY, STOPPED, FAILED = (
    Speaker(state, ON) for state in (State.RUNNING, State.AWAY, State.STOPPED, State.FAILED)
)
UNKNOWN = Speaker(State.UNKNOWN)


def bidder_after(*views: Mapping[str, Speaker], earlier: MedBid | None = None) -> Bidder:
    """Return a speaker that has seen these views, one each second.  `earlier`: its bid before a restart."""
    bidder = Bidder("a", earlier or MedBid(), HIGHEST_MED, 0)
    for now, view in enumerate(views):
        bidder.update(NAMES, view, STALE_TIME, now)
    return bidder


@pytest.mark.parametrize(
    ("states", "med"),
    [
        ((FAILED,), MED - 1),  # the states of b after RUNNING, one in each view
        ((FAILED, UNKNOWN), MED - 1),
        ((AWAY,), MED),
        ((STOPPED, UNKNOWN), MED),  # nothing shows that the node has failed
        ((AWAY, STOPPED), MED - 1),  # its kernel no longer replies
        ((AWAY, Speaker(State.AWAY), UNKNOWN), MED - 1),  # the same, after gossip has dropped its bid
    ],
)
def test_only_a_failed_node_is_outbid(states: tuple[Speaker, ...], med: int) -> None:
    assert bidder_after(*({"b": state, "c": RUNNING} for state in (RUNNING, *states))).meds["tor"] == med


def test_a_node_that_fails_after_a_long_time_away_may_have_had_a_speaker_with_the_med_0() -> None:
    views = [{"b": state, "c": RUNNING} for state in (RUNNING, *[AWAY] * int(JOIN_TIMEOUT), FAILED)]
    assert bidder_after(*views[:-1], views[-2]).meds["tor"] == MED
    assert bidder_after(*views).meds["tor"] == 0


def test_a_node_is_outbid_once_although_its_metadata_still_arrives() -> None:
    adopted = Speaker(State.FAILED, MedBid(PEERS, MED - 1, is_sent=True))  # b has adopted the new MED
    assert bidder_after({"b": RUNNING}, {"b": FAILED}, {"b": adopted}).meds["tor"] == MED - 1


def test_the_small_side_of_a_partition_bids_only_once() -> None:
    adopted = MedBid(PEERS, MED - 1, is_sent=True)
    cut = dict.fromkeys("cde", FAILED)  # only two of five remain, so b's later failure causes no bid
    views = [{"b": Speaker(state, adopted), **cut} for state in (State.RUNNING, State.FAILED)]
    assert bidder_after(dict.fromkeys("bcde", RUNNING), *views).meds["tor"] == MED - 1


def test_a_speaker_that_starts_cut_off_sends_a_med_that_cannot_lose() -> None:
    assert bidder_after({"b": UNKNOWN, "c": UNKNOWN}).meds["tor"] == 0


@pytest.mark.parametrize("unix_time", [0, MED_EPOCH, 1e12])
def test_even_a_wrong_clock_leaves_room_for_failures(unix_time: float) -> None:
    assert 1_000_000 < find_first_med(unix_time) <= HIGHEST_MED


def test_a_speaker_of_an_earlier_release_shares_the_med_and_is_outbid() -> None:
    earlier = MedBid(PEERS, MED, is_sent=True)  # it has only these fields
    views = [{"b": Speaker(state, earlier)} for state in (State.RUNNING, State.FAILED)]
    assert bidder_after(views[0]).bid == ON
    assert bidder_after(*views).meds["tor"] == MED - 1


def test_a_flapping_node_cannot_hold_another_one_down() -> None:
    def naming(node: str) -> Speaker:
        return Speaker(State.RUNNING, replace(ON, flapping=(hash_names([node]),)))

    assert bidder_after({"b": naming("a"), "c": RUNNING}).meds["tor"] == MED + 1
    assert bidder_after({"b": naming("a"), "c": naming("b")}).meds["tor"] == MED


def test_at_most_half_of_the_nodes_are_held_down() -> None:
    healthy = dict.fromkeys("bcde", RUNNING)
    views = [view for name in "bcde" * 2 for view in (healthy, healthy | {name: FAILED})]
    assert len(bidder_after(*views).bid.flapping) == 2


def test_a_restarted_control_plane_keeps_the_med() -> None:
    assert bidder_after({"b": UNKNOWN}, earlier=ON).bid == ON


def test_the_med_never_reaches_that_of_a_route_without_one() -> None:
    last = MedBid(PEERS, 1, is_sent=True)
    assert (
        bidder_after({"b": Speaker(State.RUNNING, last)}, {"b": Speaker(State.FAILED, last)}).meds["tor"] == 1
    )


def test_a_deleted_node_counts_until_its_routes_have_expired() -> None:
    old = MedBid()  # b's routes have no MED
    bidder = bidder_after({"b": Speaker(State.RUNNING, old)}, {"b": Speaker(State.FAILED, old)}, {})
    assert (bidder.meds["tor"], bidder.blocking_nodes, bidder.next_deadline) == (0, ("b",), 1 + STALE_TIME)
    bidder.update(NAMES, {}, STALE_TIME, bidder.next_deadline)
    assert (bidder.meds["tor"], bidder.blocking_nodes, bidder.next_deadline) == (HIGHEST_MED, (), math.inf)


UNREADY = Speaker(State.RUNNING, MedBid(med=MED))
WITHOUT_FEATURE = Speaker(State.RUNNING, MedBid())
ACCUSING = Speaker(State.RUNNING, replace(ON, flapping=(hash_names(["a"]),)))


def without_sessions(*states: Speaker) -> list[Speaker]:
    return [each._replace(has_bgp_peers=False) for each in states]


@pytest.mark.parametrize(
    ("states", "med"),
    [
        pytest.param([UNREADY], 0, id="it knows of a stale route"),
        pytest.param([WITHOUT_FEATURE], None, id="it sends no MED"),
        pytest.param([Speaker(State.RUNNING)], None, id="it has no metadata"),
        pytest.param([FAILED], MED - 1, id="it was dead from the start"),
        pytest.param([RUNNING, Speaker(State.FAILED)], MED - 1, id="gossip has dropped its bid"),
        pytest.param([RUNNING, Speaker(State.FAILED, replace(ON, med=7))], 6, id="its last bid comes late"),
        pytest.param(without_sessions(FAILED), MED, id="a node without sessions was dead"),
        pytest.param(without_sessions(RUNNING, *[AWAY] * 5, FAILED), MED, id="such a node dies"),
    ],
)
def test_the_med_follows_what_is_known_of_another_speaker(states: list[Speaker], med: int | None) -> None:
    bidder = bidder_after(*({"b": state, "c": RUNNING} for state in states))
    assert bidder.meds.get("tor") == med
    assert bidder.bid.med == (med or MED)


@pytest.mark.parametrize(
    ("views", "med"),
    [
        pytest.param([{"b": ACCUSING, "c": AWAY}], MED + 1, id="an away node serves"),
        pytest.param([{"b": ACCUSING, "c": without_sessions(FAILED)[0]}], MED + 1, id="no stale route"),
        pytest.param([{"b": ACCUSING, "c": FAILED}] * 5, MED, id="only a healthy node bids"),
        pytest.param(
            [dict.fromkeys("bc", ACCUSING._replace(state=State.FAILED, in_hiccup=True))],
            MED - 1,
            id="the last living node",
        ),
        pytest.param([{"b": ACCUSING, "c": UNREADY}], 0, id="in doubt"),
    ],
)
def test_the_med_of_a_node_that_keeps_failing(views: list[dict[str, Speaker]], med: int) -> None:
    bidder = bidder_after({"b": ACCUSING}, *views)
    assert (bidder.meds["tor"], bidder.bid.is_held_down) == (med, med > MED)


def bidder_after_two_failures() -> Bidder:
    bidder = bidder_after(*({"b": state, "c": RUNNING} for state in (RUNNING, FAILED) * 2))
    assert bidder.bid.flapping == (hash_names(["b"]),), "so that b knows it as soon as it returns"
    return bidder


@pytest.mark.parametrize(("peers", "view"), [(NO_PEERS, {"b": RUNNING}), (NAMES, {})])
def test_failures_are_forgotten_with_the_annotation_or_the_node(
    peers: frozenset[str], view: dict[str, Speaker]
) -> None:
    bidder = bidder_after_two_failures()
    bidder.update(peers, {**view, "c": RUNNING}, STALE_TIME, 5)
    assert bidder.bid.flapping == ()


def test_a_hold_down_ends_on_time_although_the_speaker_has_stopped() -> None:
    bidder = bidder_after_two_failures()
    bidder.update(NAMES, {"b": RUNNING, "c": RUNNING}, STALE_TIME, 5)
    end = bidder.next_deadline
    bidder.update(NAMES, {"b": AWAY, "c": RUNNING}, STALE_TIME, end)
    assert (bidder.bid.flapping, bidder.next_deadline) == ((), end + STALE_TIME)


@pytest.mark.parametrize(("other", "meds"), [(UNREADY, {"tor": 0}), (WITHOUT_FEATURE, {})])
def test_a_death_matters_until_all_speakers_have_dropped_the_med(
    other: Speaker, meds: dict[str, int]
) -> None:
    bidder = bidder_after({"b": RUNNING})
    for now, state in enumerate((other, other._replace(state=State.FAILED)), 1):
        bidder.update(NO_PEERS, {"b": state}, STALE_TIME, now)
    assert (bidder.meds, bool(bidder.bid.med)) == (meds, bool(meds))


def test_an_unknown_speaker_keeps_the_med_0_after_the_annotation_is_removed() -> None:
    bidder = bidder_after({"b": UNKNOWN})
    bidder.update(NO_PEERS, {"b": UNKNOWN}, STALE_TIME, 1)
    assert bidder.meds == {"tor": 0}


def test_peers_that_only_this_speaker_has_read_get_no_common_med_and_are_forgotten() -> None:
    bidder = bidder_after({"b": RUNNING})
    for number in range(2 * MAX_PEER_SETS):
        bidder.update(NAMES | {str(number)}, {"b": RUNNING}, STALE_TIME, 1)
        assert (bidder.meds, bidder.bid.is_sent) == ({"tor": MED, str(number): 0}, False)
    for state in (RUNNING, FAILED):
        bidder.update(NAMES, {"b": state}, STALE_TIME, 2)
    assert bidder.meds == {"tor": MED - 1}


@pytest.mark.parametrize(
    ("has_bgp_peers", "others", "med"), [(True, "b", 9), (False, "b", MED), (False, "", 9)]
)
def test_a_speaker_without_sessions_leaves_the_first_med_to_others(
    has_bgp_peers: bool, others: str, med: int
) -> None:
    bidder, starting = Bidder("a", MedBid(), 9, 0), Speaker(State.RUNNING, MedBid(PEERS, MED))
    bidder.update(NAMES, dict.fromkeys(others, starting), STALE_TIME, 0, has_bgp_peers=has_bgp_peers)
    assert bidder.bid.med == med


LARGE = {f"n{number:03}": RUNNING for number in range(1000)}
PUBLISHED = {"n000": Speaker(State.RUNNING, MedBid(PEERS, MED - 1, is_sent=True))}


def test_in_a_large_cluster_a_node_is_outbid_although_it_has_not_published_the_med() -> None:
    bidder = bidder_after(LARGE, LARGE | PUBLISHED)
    bidder.update(NAMES, LARGE | PUBLISHED | {"n001": FAILED}, STALE_TIME, 1.5)
    assert bidder.meds["tor"] == MED - 1, "this is the failure because of which the MED has just fallen"
    bidder.update(
        NAMES, LARGE | PUBLISHED | {"n001": FAILED, "n002": FAILED}, STALE_TIME, 1 + CONVERGENCE_TIME
    )
    assert bidder.meds["tor"] == MED - 2


def test_in_a_large_cluster_one_speaker_publishes_a_new_med() -> None:
    bid = replace(ON, med=MED - 1)
    publishers = {name: Publisher(name, ON) for name in list(LARGE)[::37]}
    assert [name for name, each in publishers.items() if each.publish_if_due(bid, LARGE, 0)] == ["n000"]
    del publishers["n000"]
    assert all(each.due_at <= 0.5 for each in publishers.values()), "if the first one does not know the MED"
    assert not any(each.publish_if_due(bid, LARGE | PUBLISHED, 60) for each in publishers.values())


def test_in_a_large_cluster_a_node_that_is_held_down_says_so_at_once_and_is_not_outbid_again() -> None:
    bid = replace(ON, med=MED + 1, is_held_down=True)
    assert Publisher("n500", ON).publish_if_due(bid, LARGE, 0)
    views = (LARGE | {"n500": Speaker(state, bid)} for state in (State.RUNNING, State.FAILED))
    assert bidder_after(*views).meds["tor"] == MED


def test_in_a_large_cluster_one_speaker_names_a_flapping_node_and_releases_it() -> None:
    bid = replace(ON, flapping=(7,))
    first, second = Publisher("n000", ON), Publisher("n001", ON)
    assert first.publish_if_due(bid, LARGE, 0)
    second.publish_if_due(bid, LARGE | {"n000": Speaker(State.RUNNING, bid)}, 0)
    assert (second.published, second.due_at) == (ON, math.inf)
    assert first.publish_if_due(ON, LARGE, 60)


def test_in_a_large_cluster_the_med_of_a_speaker_without_sessions_is_no_reason_to_keep_silent() -> None:
    bid = replace(ON, med=MED - 1)
    ignored = {"n001": Speaker(State.RUNNING, bid, has_bgp_peers=False), "n002": Speaker(State.RUNNING)}
    assert Publisher("n000", ON).publish_if_due(bid, LARGE | ignored, 0)


def test_in_a_large_cluster_a_change_that_is_undone_leaves_no_timer() -> None:
    publisher = Publisher("n500", ON)
    assert not any(publisher.publish_if_due(bid, LARGE, 0) for bid in (MedBid(), ON))
    assert publisher.due_at == math.inf


def test_in_a_large_cluster_speakers_take_turns_to_publish_that_they_are_ready() -> None:
    publisher = Publisher("n500", MedBid())
    assert not publisher.publish_if_due(ON, LARGE, 0)
    assert publisher.due_at == 500 * TURN
    assert publisher.publish_if_due(ON, LARGE, publisher.due_at)
