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
    MED_EPOCH,
    Bidder,
    find_first_med,
)
from speaker.features.bgp_failover.participants import Speaker, State, hash_names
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


def test_in_a_large_cluster_speakers_take_turns_to_publish_that_they_are_ready() -> None:
    publisher = Publisher("n500", MedBid())
    assert not publisher.publish_if_due(ON, LARGE, 0)
    assert publisher.due_at == 500 * TURN
    assert publisher.publish_if_due(ON, LARGE, publisher.due_at)
