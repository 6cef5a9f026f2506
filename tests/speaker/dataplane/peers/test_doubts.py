"""Tests how a speaker learns from its peers which nodes flap.  A report has the seconds of each hold-down."""

from math import inf

from crier.election.ranking import Doubt, Reason
from crier.ops.hold_down import FIRST_HOLD, FlappingNodes
from speaker.dataplane.peers.doubts import MAX_REPORTED, NodeDoubts


def list_names(doubts, now):
    return [doubt.name for doubt in doubts.list_doubts(FlappingNodes(), now)]


def test_a_reported_node_counts_as_flapping_until_the_latest_reported_end():
    doubts = NodeDoubts()
    doubts.epoch = 1000.0
    doubts.handle_report([("b", 60)], 0.0)
    doubts.handle_report([("b", 10)], 1.0)
    assert doubts.list_doubts(FlappingNodes(), 59.0) == (Doubt("b", Reason.FLAPPING, 1060.0),)
    assert doubts.next_deadline() == 60.0
    assert (list_names(doubts, 60.0), doubts.next_deadline()) == ([], inf)


def test_a_flood_of_reports_is_limited_but_a_known_hold_down_can_still_grow():
    doubts = NodeDoubts()
    doubts.handle_report([(f"n{number}", 10) for number in range(MAX_REPORTED)], 0.0)
    doubts.handle_report([("n0", 60), ("one too many", 60)], 0.0)
    assert list_names(doubts, 30.0) == ["n0"]


def test_peers_are_told_of_a_hold_down_only_while_it_runs():
    doubts, seen = NodeDoubts(), FlappingNodes()
    for now, failed, running in ((0.0, "b", ""), (1.0, "", "b"), (2.0, "b", "")):
        seen.update(failed, running, now)
    assert doubts.make_report(seen, 2.0) == {}, "b has not returned"
    seen.update("", "b", 3.0)
    assert doubts.make_report(seen, 13.0) == {"b": FIRST_HOLD - 10}
    assert doubts.make_report(seen, 3.0 + FIRST_HOLD) == {}
