"""Tests the pings to nodes whose speaker gossip still reaches, and the silences that they reveal.

`Observer` is speaker a, by default with the peers b and c.  `handle_silent_speaker` reports a lost gossip
ping.  `pings` has the pings of the last `run`.
"""

import pytest

from speaker.dataplane.peers.away_nodes import MAX_EARLY_PINGS, MAX_PINGERS
from speaker.dataplane.peers.pinger import PingTimes
from tests.speaker.dataplane.peers.observer import CRASHED, STOPPING, Observer, name_nodes, on_lan


@pytest.mark.parametrize(("size", "pinged"), [(4, 1), (5, 4), (16, 15), (17, 1)])
def test_one_silent_speaker_starts_a_roll_call_only_in_a_cluster_of_medium_size(size, pinged):
    a = Observer(name_nodes(size))
    a.nodes.handle_silent_speaker("b", a.now)
    a.run(0.1)
    assert len(a.pings) == pinged


def test_a_short_failover_time_leaves_no_time_for_a_roll_call():
    a = Observer(name_nodes(5))
    a.nodes.times = PingTimes(first_interval=0.002)
    a.nodes.handle_silent_speaker("b", a.now)
    a.run(0.1)
    assert a.pings.keys() == {"b"}


def test_a_roll_call_omits_the_own_node_even_if_a_peer_has_reported_it_as_away():
    a = Observer("bcde")
    a.nodes.handle_away_report("a", on_lan("a"), a.now)
    a.gossip("c")
    a.nodes.handle_silent_speaker("b", a.now)
    a.run(0.1)
    assert a.pings.keys() == set("bcde")


def test_a_silent_speaker_that_gossip_does_not_know_gets_no_pings():
    a = Observer()
    assert not a.nodes.handle_silent_speaker("stranger", a.now)
    assert not a.nodes.pinged_addresses


@pytest.mark.parametrize(("size", "is_pinged"), [(MAX_PINGERS, True), (MAX_PINGERS + 1, False)])
def test_a_suspicion_does_not_make_all_speakers_of_a_large_cluster_ping(size, is_pinged):
    a = Observer(name_nodes(size))
    a.gossip("b", suspected=True)
    a.run(0.1)
    assert bool(a.pings) == is_pinged


def test_a_watcher_pings_at_the_full_rate_even_in_a_large_cluster():
    a = Observer(name_nodes(200))
    a.nodes.handle_silent_speaker("b", a.now)
    a.run(MAX_EARLY_PINGS * PingTimes().interval)
    assert len(a.pings["b"]) == MAX_EARLY_PINGS


def test_other_news_from_gossip_do_not_end_the_pings_that_a_watcher_has_requested():
    a = Observer()
    a.nodes.handle_silent_speaker("b", a.now)
    a.gossip("c")
    a.run(0.1)
    a.gossip("b", **CRASHED)
    assert a.away == {"b"}, "the replies were there in time"


def test_a_speaker_that_returns_under_suspicion_needs_no_new_first_pings():
    a = Observer()
    a.gossip("b", **CRASHED)
    a.run(0.1)
    a.gossip("b", suspected=True)
    assert (a.away, a.working) == (set(), set("abc"))
    a.gossip("b", **CRASHED)
    assert a.away == {"b"}


def test_the_pings_end_when_the_speaker_is_back():
    a = Observer()
    a.gossip("b", **CRASHED)
    a.run(0.1)
    a.gossip("b")
    assert not a.nodes.pinged_addresses


@pytest.mark.parametrize(
    ("seconds", "logged"),
    [(0.1, []), (0.5, [0.6]), (1.2, [1.3]), (4.0, [1.95])],
    ids=["a few lost pings", "short", "long", "longer than the pings last"],
)
def test_a_silence_that_gossip_waits_out_is_logged(seconds, logged):
    a = Observer()
    a.silent.add("b")
    a.nodes.handle_silent_speaker("b", a.now)
    a.run(seconds)
    a.silent.clear()
    a.run(3.0)
    silences = a.nodes.silences.summarize(a.now).values()
    assert [each.longest for each in silences] == pytest.approx(logged, abs=0.1)
    assert a.nodes.was_silent("b", since=0.0) == bool(logged)
    assert not a.nodes.was_silent("b", since=a.now)
    assert not a.nodes.down


@pytest.mark.parametrize(("lost", "blamed"), [("b", "b"), ("bc", "a")])
def test_a_speaker_that_loses_all_peers_is_alone_and_blames_its_own_node(lost, blamed):
    a = Observer()
    a.power_off(*lost)
    assert a.nodes.is_alone == (blamed == "a")
    a.run(1.0)
    a.power_on(*lost)
    assert a.nodes.silences.summarize(a.now).keys() == {blamed}


def test_the_restart_of_a_speaker_that_has_announced_it_is_no_silence():
    a = Observer()
    a.gossip("b", **STOPPING)
    a.gossip("b")
    assert not a.nodes.silences.summarize(a.now)


def test_a_node_that_stays_suspected_is_pinged_again_with_the_next_news_from_gossip():
    a = Observer()
    a.gossip("b", suspected=True)
    a.run(1.0)
    assert not a.nodes.pinged_addresses
    a.gossip("c")
    assert on_lan("b").address in a.nodes.pinged_addresses
