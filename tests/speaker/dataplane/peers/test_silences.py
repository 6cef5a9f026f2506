"""The speakers count a node's silences, and blame no other node.  `Cluster` simulates n0, n1 and so on."""

import pytest

from crier.ops.silences import SILENCE_LIFETIME
from speaker.dataplane.peers.gossip import UPDATE_TIMEOUT
from speaker.dataplane.peers.silences import SilenceLog
from tests.speaker.dataplane.one_owner import Cluster
from tests.tools.extended import extended


def list_reports(lan, later=0.0):
    logs = (speaker.peers.away_nodes.silences for speaker in lan.speakers.values())
    return [report for log in logs for report in log.summarize(lan.now + later).items()]


def count(lan, later=0.0):
    """Return the highest count that a speaker reports for each node."""
    return dict(sorted((node, each.count) for node, each in list_reports(lan, later)))


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("seconds", [0.3, 1.0, extended(0.5), extended(8.0)])
@pytest.mark.parametrize("size", [3, 4, 7])
def test_each_silence_counts_once_even_if_gossip_has_learned_to_wait(seed, size, seconds):
    lan = Cluster(size, seed=seed)
    for _ in range(3):
        lan.hiccup("n1", seconds)
    assert count(lan) == {"n1": 3}
    assert max(each.longest for _, each in list_reports(lan)) == pytest.approx(seconds, abs=0.3, rel=0.2)
    assert count(lan, SILENCE_LIFETIME - 7) == {"n1": 1}
    assert count(lan, SILENCE_LIFETIME) == {}


def test_a_planned_restart_does_not_count():
    lan = Cluster()
    for name in list(lan.speakers):
        lan._act(lan.speakers[name], lan.speakers[name].core.stop(lan.now))
        lan.run(UPDATE_TIMEOUT)  # as long as the driver waits for the announcement to leave
        lan.restart(name)
        assert count(lan) == {}


def test_of_two_nodes_each_names_the_other():
    lan = Cluster(2)
    lan.hiccup("n1")
    assert count(lan) == {"n0": 1, "n1": 1}


def test_a_group_that_is_cut_off_does_not_blame_the_majority():
    lan = Cluster(5)
    lan.partition({"n1", "n2"}, {"n0", "n3", "n4"})
    lan.run(1.0)
    lan.heal()
    lan.run(5.0)
    assert count(lan) == {"n1": 1, "n2": 1}


def test_a_node_that_never_returns_is_forgotten():
    log = SilenceLog("n0")
    log.begin("n1", since=0)
    log.summarize(SILENCE_LIFETIME - 1)
    assert log.was_silent("n1", since=0)
    log.summarize(SILENCE_LIFETIME + 1)
    assert not log.was_silent("n1", since=0)


def log_silences(*spans, node="n1"):
    log = SilenceLog("n0")
    for since, until in spans:
        log.begin(node, since)
        log.end(node, until)
    return log


@pytest.mark.parametrize(("gap", "expected"), [(0.25, (1, 2.25)), (1.0, (2, 1.0))])
def test_silences_with_only_a_short_gap_count_as_one(gap, expected):
    summary = log_silences((0.0, 1.0), (1.0 + gap, 2.0 + gap)).summarize(5.0)["n1"]
    assert (summary.count, summary.longest) == expected


def test_each_silence_is_forgotten_at_its_own_time():
    log = log_silences((0.0, 1.0), (10.0, 11.0))
    assert log.summarize(SILENCE_LIFETIME + 5)["n1"].count == 1
    assert not log.summarize(SILENCE_LIFETIME + 15)


@pytest.mark.parametrize(("silent", "counts"), [("n0", True), ("n1", True), ("n2", False)])
def test_frames_to_a_node_may_be_lost_in_its_silence_or_in_the_own(silent, counts):
    log = log_silences((0.0, 1.0), node=silent)
    assert [log.was_silent("n1", since) for since in (0.5, 1.5)] == [counts, False]


@pytest.mark.parametrize(
    ("lost_at", "replying", "blamed"),
    [
        pytest.param({"n1": 9, "n2": 9}, {"n3"}, {"n0"}, id="half"),
        pytest.param({"n1": 9, "n2": 9}, {"n3", "n4"}, {"n1", "n2"}, id="minority"),
        pytest.param({"n1": 0, "n2": 9}, set(), {"n1", "n2"}, id="one after the other"),
        pytest.param({"n1": 9}, set(), {"n1"}, id="the only peer"),
    ],
)
def test_the_own_node_is_blamed_only_if_it_loses_half_of_the_nodes_at_once(lost_at, replying, blamed):
    log = SilenceLog("n0")
    for node, since in lost_at.items():
        log.begin(node, since)
    log.check_own_side(replying, 9.0)
    for node in lost_at:
        log.end(node, 10.0)
    assert log.summarize(10.0).keys() == blamed
