"""Tests how one speaker judges a partition: the size of its side, and whether the LAN still reaches it.

A `Node` is one of the speakers a to d; strings have a letter for each node.  `settled_speaker(me)` knows that
a owns the VIP.  `set_reachable` names the running speakers, and `away` the nodes that reply only to ARP, on
eth0.  `set_candidates` ranks the nodes; the owner asks a new first one to take over.  The *record* is the
owner's claim in gossip; `receive_record(x, x)` makes x a second owner, a *rival*.  The loser `STOPS`, and the
winner `INSISTS` by gratuitous ARP.  `frames` are readings of the counter of received frames, by which a node
tells whether it is cut off.  A takeover is *provisional*, and undone when the former owner returns, once a
reading shows no new frame or the node lacks a majority.  It is final one reading after the next new frame;
then the readings end (`due_at` is `NEVER`).  A record's `was_alone` says that its writer lost all peers.
"""

from __future__ import annotations

import pytest

from speaker.dataplane.l2.gratuitous import Series
from speaker.dataplane.ownership import partitions
from speaker.dataplane.ownership.effects import QuerySuccessor, RepeatGratuitous
from speaker.dataplane.ownership.partitions import NodeHistory
from speaker.dataplane.ownership.provisional import ProvisionalTakeovers
from speaker.dataplane.ownership.timers import NEVER
from speaker.ipc.connectivity import Connectivity
from tests.speaker.dataplane.ownership.one_speaker import STOPS, Node, settled_speaker
from tests.speaker.ownership_helpers import CRIER, VIP, actions, set_reachable

INSISTS = RepeatGratuitous(VIP, Series.MOVE)


def read_frames(node: Node, *frames: int) -> None:
    for count in frames:
        node.ownership.handle_frame_count(count, node.now)
        node.wait(1)


SPLITS = {
    # all speakers, those that a reaches, a's readings of the counter, what a does about the rival b
    "of two halves, the former owner wins": ("abcd", "ac", (), INSISTS),
    "of two lone nodes, it wins if frames arrived": ("ab", "a", (1, 2), INSISTS),
    "it loses if none arrived": ("ab", "a", (1, 1), STOPS),
    "frames do not help against several nodes": ("abcd", "a", (1, 2), STOPS),
}


@pytest.mark.parametrize(("speakers", "side", "frames", "result"), SPLITS.values(), ids=SPLITS)
def test_without_a_majority_the_former_owner_wins_unless_cut_off(speakers, side, frames, result) -> None:
    node = settled_speaker("a")
    node.speakers = dict.fromkeys(speakers, CRIER)
    node.set_reachable(side)
    assert node.record.was_alone is (side == "a" and len(speakers) > 2)  # of two, neither is marked
    read_frames(node, *frames)
    node.set_reachable(speakers)
    assert actions(node.receive_record("b", "b", sender="b")) == [result]


@pytest.mark.parametrize(("rival", "result"), [("b", STOPS), ("c", INSISTS)], ids=["successor", "other node"])
def test_the_winner_of_a_partition_yields_only_to_the_successor_that_it_has_asked(rival, result) -> None:
    node = settled_speaker("a")
    node.set_reachable("abcd".replace(rival, ""))  # a's side has three of four
    node.set_reachable("abcd")
    node.set_candidates("bacd")  # a asks b to take over
    assert actions(node.receive_record(rival, rival, sender=rival))[0] == result


@pytest.mark.parametrize(
    ("interface", "result"), [("eth1", INSISTS), ("eth2", STOPS)], ids=["LAN", "other LAN"]
)
def test_away_nodes_count_for_a_side_only_while_they_reply_on_the_vips_lan(interface, result) -> None:
    node = settled_speaker("a")
    node.set_candidates("abcd", interfaces=("eth1",))
    node.set_reachable("a", away="bd")
    set_reachable(  # now b and d reply on `interface` instead of eth0
        node.ownership, {"a"}, node.now, away={name: {interface} for name in "bd"}, speakers=node.speakers
    )
    node.wait(2)  # a node that has returned counts for this side only after 1 s
    assert actions(node.receive_record("c", "c", sender="c")) == [result]


@pytest.mark.parametrize(("lan", "is_handed_back"), [("eth0", False), ("eth1", True)])
def test_only_a_majority_on_the_vips_lan_makes_a_takeover_final(lan, is_handed_back) -> None:
    node = settled_speaker("b")
    node.set_candidates("abcd", interfaces=(lan,))
    node.set_reachable("b", away="cd")  # b takes over; c and d reply on eth0
    read_frames(node, 1, 2)
    effects = node.set_reachable("abcd") + node.wait(1)
    assert (QuerySuccessor(VIP, "a") in effects) is is_handed_back


@pytest.mark.parametrize(("seconds_back", "result"), [(0, INSISTS), (60, STOPS)])
def test_the_record_of_a_speaker_that_was_alone_loses_until_it_has_been_back_for_a_while(
    seconds_back, result
):
    lone = settled_speaker("b")
    lone.set_reachable("b")
    lone.set_reachable("abcd")
    lone.wait(seconds_back)
    lone.set_candidates("cbad")
    lone.set_candidates("bacd")  # the handover is cancelled, which writes a newer record
    owner = settled_speaker("a")  # it has never missed b
    assert actions(owner.ownership.handle_records([(VIP, lone.record)], owner.now, "b")) == [result]


def test_only_the_loss_of_a_peer_makes_a_lone_speaker_watch_the_frames_again() -> None:
    node = settled_speaker("a")
    node.set_reachable("a", away="b")
    read_frames(node, 1, 2)  # a frame arrives, which ends the readings
    node.set_reachable("a", away="b", unable={"a": {7}})  # a loses network 7, but no peer
    assert node.ownership.frame_count_due_at == NEVER
    node.set_reachable("a")
    assert node.ownership.frame_count_due_at == node.now


READINGS = {
    # the counter at each reading, has this node a majority?, is the takeover provisional after each reading?
    "frames arrive": ((1, 2), True, [False, False]),
    "silence, then a wait after the first frame": ((1, 1, 1, 2, 2), True, [False, True, True, True, False]),
    "frames arrive, but perhaps only from a minority": ((1, 2, 3), False, [True, True, False]),
}


@pytest.mark.parametrize(("frames", "has_majority", "expected"), READINGS.values(), ids=READINGS)
def test_a_takeover_is_provisional_while_this_node_may_be_cut_off(frames, has_majority, expected) -> None:
    takeovers = ProvisionalTakeovers()
    for address, earlier in (("192.0.2.1", "192.0.2.2"), ("192.0.2.2", "192.0.2.1")):
        takeovers.add(address, now=0.0)
        for count, is_provisional in zip(frames, expected, strict=True):
            takeovers.handle_frame_count(count, takeovers.due_at, has_majority=has_majority)
            assert (address in takeovers, earlier in takeovers) == (is_provisional, False)
        assert takeovers.due_at == NEVER


def test_a_takeover_during_the_wait_for_an_earlier_one_needs_new_frames() -> None:
    takeovers = ProvisionalTakeovers()
    for frames in ((1, 1, 2), (2, 2)):  # silence and a frame; after the second takeover, only silence
        takeovers.add(VIP, now=0.0)
        for count in frames:
            takeovers.handle_frame_count(count, takeovers.due_at, has_majority=True)
    assert VIP in takeovers


@pytest.mark.parametrize(("returns", "known"), [(False, 2), (True, 3)], ids=["stays dead", "returns"])
def test_a_node_that_was_lost_before_the_partition_counts_only_if_it_returns(returns, known) -> None:
    history = NodeHistory("a")
    for name, lost_at in (("c", 10.0), ("b", 60.0)):
        history.note(name, 0.0, speaker_runs=True, interfaces=())
        history.note(name, lost_at, speaker_runs=False, interfaces=())
    history.note("c", 70.0, speaker_runs=returns, interfaces=())
    for rival in ("b", None):
        # The partition began with the loss of the rival or, if None, the last loss: b's in both cases.
        # a's side has 1 node, of `known` on both sides.
        assert history.count_side("abc", rival, interfaces=None, now=70.0) == Connectivity(1, known)


def test_the_history_forgets_the_oldest_node_when_it_is_full(monkeypatch) -> None:
    monkeypatch.setattr(partitions, "MAX_NODES", 2)
    history = NodeHistory("a")
    for name in "bcd":
        history.note(name, 1.0, speaker_runs=True, interfaces=())
    # `ended`: when the node was reached; `NEVER` for an unknown one.
    assert [history.find_last_outage(name, interfaces=None).ended for name in "bcd"] == [NEVER, 1.0, 1.0]
