"""Tests the MED with which a speaker announces its routes, for BGP failover by gossip.

When a node dies, the others *outbid* it: they lower their MED, so that its stale routes lose at the router.
Each publishes its `MedBid` by gossip: a hash of its BGPPeers, the MED, and whether its routes have it.  A
*view* has the states of the other speakers: an `AWAY` node works without its speaker, a `STOPPED` speaker has
said that it stops, and an `UNKNOWN` one is not in gossip.  The lowest MED wins, so a speaker begins with
`FIRST_MED` and adopts any lower one in its view.  A route without MED counts as 0, so no speaker sends a MED
while a router may have such a route from the `blocking_nodes`.  Routers keep stale routes for `STALE_TIME`.

In a large cluster, `Publisher(node, last bid)` delays readiness by `TURN` for each earlier node name.  A new
MED waits up to 0.5 s, and is dropped if another node publishes it.  Failures within `CONVERGENCE_TIME` (2 s)
are one.
"""

from __future__ import annotations

import math
from collections.abc import Mapping

import pytest

from speaker.features.bgp_failover.bidder import CONVERGENCE_TIME, FIRST_MED, Bidder, Speaker, State
from speaker.features.bgp_failover.publisher import TURN, Publisher
from speaker.ipc.messages import MedBid

PEERS, STALE_TIME, MED = 7, 90.0, 5000  # `PEERS` stands for the hash
ON = MedBid(PEERS, MED, is_sent=True)
RUNNING, AWAY, STOPPED, FAILED = (
    Speaker(state, ON) for state in (State.RUNNING, State.AWAY, State.STOPPED, State.FAILED)
)
UNKNOWN = Speaker(State.UNKNOWN)


def bidder_after(*views: Mapping[str, Speaker], earlier: MedBid | None = None) -> Bidder:
    """Return a speaker that has seen these views, one each second.  `earlier`: its bid before a restart."""
    bidder = Bidder(earlier or MedBid())
    for now, view in enumerate(views):
        bidder.update(PEERS, view, STALE_TIME, now)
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
    assert bidder_after(*({"b": state, "c": RUNNING} for state in (RUNNING, *states))).med == med


def test_a_node_is_outbid_once_although_its_metadata_still_arrives() -> None:
    adopted = Speaker(State.FAILED, MedBid(PEERS, MED - 1, is_sent=True))  # b has adopted the new MED
    assert bidder_after({"b": RUNNING}, {"b": FAILED}, {"b": adopted}).med == MED - 1


def test_the_small_side_of_a_partition_bids_only_once() -> None:
    adopted = MedBid(PEERS, MED - 1, is_sent=True)
    cut = dict.fromkeys("cde", FAILED)  # only two of five remain, so b's later failure causes no bid
    views = [{"b": Speaker(state, adopted), **cut} for state in (State.RUNNING, State.FAILED)]
    assert bidder_after(dict.fromkeys("bcde", RUNNING), *views).med == MED - 1


def test_a_speaker_that_starts_cut_off_has_the_worst_med() -> None:
    assert bidder_after({"b": UNKNOWN, "c": UNKNOWN}).med == FIRST_MED


def test_a_restarted_control_plane_keeps_the_med() -> None:
    assert bidder_after({"b": UNKNOWN}, earlier=ON).bid == ON


def test_the_med_never_reaches_that_of_a_route_without_one() -> None:
    last = MedBid(PEERS, 1, is_sent=True)
    assert bidder_after({"b": Speaker(State.RUNNING, last)}, {"b": Speaker(State.FAILED, last)}).med == 1


def test_a_deleted_node_counts_until_its_routes_have_expired() -> None:
    old = MedBid()  # b's routes have no MED
    bidder = bidder_after({"b": Speaker(State.RUNNING, old)}, {"b": Speaker(State.FAILED, old)}, {})
    assert (bidder.med, bidder.blocking_nodes, bidder.next_deadline()) == (None, ("b",), 1 + STALE_TIME)
    bidder.update(PEERS, {}, STALE_TIME, bidder.next_deadline())
    assert (bidder.med, bidder.blocking_nodes, bidder.next_deadline()) == (FIRST_MED, (), math.inf)


LARGE = {f"n{number:03}": RUNNING for number in range(1000)}
PUBLISHED = {"n000": Speaker(State.RUNNING, MedBid(PEERS, MED - 1, is_sent=True))}


def test_in_a_large_cluster_a_node_is_outbid_although_it_has_not_published_the_med() -> None:
    bidder = bidder_after(LARGE, LARGE | PUBLISHED)
    bidder.update(PEERS, LARGE | PUBLISHED | {"n001": FAILED}, STALE_TIME, 1.5)
    assert bidder.med == MED - 1, "this is the failure because of which the MED has just fallen"
    bidder.update(
        PEERS, LARGE | PUBLISHED | {"n001": FAILED, "n002": FAILED}, STALE_TIME, 1 + CONVERGENCE_TIME
    )
    assert bidder.med == MED - 2


def test_in_a_large_cluster_one_speaker_publishes_a_new_med() -> None:
    bid = MedBid(PEERS, MED - 1, is_sent=True)
    publishers = {name: Publisher(name, ON) for name in list(LARGE)[::37]}
    assert [name for name, each in publishers.items() if each.publish_if_due(bid, LARGE, 0)] == ["n000"]
    del publishers["n000"]
    assert all(each.due_at <= 0.5 for each in publishers.values()), "if the first one does not know the MED"
    assert not any(each.publish_if_due(bid, LARGE | PUBLISHED, 60) for each in publishers.values())


def test_in_a_large_cluster_speakers_take_turns_to_publish_that_they_are_ready() -> None:
    publisher = Publisher("n500", MedBid())
    assert not publisher.publish_if_due(ON, LARGE, 0)
    assert publisher.due_at == 500 * TURN
    assert publisher.publish_if_due(ON, LARGE, publisher.due_at)
