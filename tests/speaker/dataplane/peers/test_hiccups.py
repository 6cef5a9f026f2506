"""Tests what speaker a does in the first seconds of another node's silence.

`Observer` is that speaker, by default with the peers b and c.  The `working` nodes keep their VIPs.  With a
`hiccup_time` of 1 s, a hiccup ends after `HICCUP`.  A takeover waits for that unless a `has_persistence`.
"""

import pytest

from speaker.dataplane.peers.away_nodes import SLOW_INTERVAL
from speaker.dataplane.peers.takeover_wait import TakeoverWait
from tests.speaker.dataplane.peers.observer import CRASHED, LEFT, STOPPING, Observer

HICCUP = TakeoverWait("a", 1.0).seconds


def assert_loses_vips_after(a, seconds):
    a.run(seconds - 0.001)
    assert "b" in a.working
    assert "b" in a.nodes.in_hiccup
    a.run(0.002)
    assert "b" not in a.working
    assert "b" not in a.nodes.in_hiccup


def test_without_a_hiccup_time_no_node_is_in_a_hiccup():
    a = Observer()
    a.power_off("b")
    a.run(0.05)
    assert (a.working, set(a.nodes.in_hiccup)) == ({"a", "c"}, set())


@pytest.mark.parametrize(
    ("leaving", "state"), [({"b"}, {}), (set(), {"targets": ()})], ids=["cordon", "no LAN"]
)
def test_a_node_that_can_have_no_stand_in_gets_the_hiccup_time_for_its_speaker(leaving, state):
    a = Observer(hiccup_time=1.0)
    a.leaving = leaving
    a.gossip("b", **CRASHED, **state)
    assert_loses_vips_after(a, HICCUP)


def test_a_node_that_loses_only_the_lan_loses_its_vips_on_time_but_is_not_down():
    a = Observer(hiccup_time=1.0)
    a.make_away("b")
    a.silent_on_lan.add("b")
    a.run(0.2)
    assert_loses_vips_after(a, a.pings["b"][0] + HICCUP - a.now)
    a.run(2.0)
    assert len(a.pings["b"]) == pytest.approx(2.0 / SLOW_INTERVAL, abs=1)
    assert not a.nodes.down


def test_no_takeover_waits_for_a_stopped_speaker_behind_a_firewall_that_drops_all_pings():
    a = Observer(hiccup_time=1.0)
    a.silent.add("b")
    a.gossip("b", **STOPPING)
    a.run(0.05)
    assert "b" not in a.working
    a.run(3.0)
    assert not a.nodes.down


def test_the_wait_ends_when_the_node_leaves_the_cluster():
    a = Observer(hiccup_time=1.0)
    a.power_off("b")
    a.run(0.5)
    a.gossip("b", **LEFT)
    assert "b" not in a.working


def test_whether_a_takeover_waits_is_decided_once_for_each_silence():
    a = Observer(hiccup_time=1.0)
    a.power_off("b")
    a.run(0.5)
    a.wait.with_persistence = set("abc")
    assert_loses_vips_after(a, HICCUP - 0.5)


@pytest.mark.parametrize("is_suspected", [False, True])
def test_a_hiccup_ends_when_the_speaker_is_back(is_suspected):
    a = Observer(hiccup_time=1.0)
    a.power_off("b")
    a.run(0.5)
    a.gossip("b", suspected=is_suspected)
    assert not a.nodes.in_hiccup


def test_an_away_node_survives_one_hiccup_after_another():
    a = Observer(hiccup_time=1.0)
    a.make_away("b")
    for _ in range(2):
        assert not a.nodes.was_silent("b", since=0.0), "only its speaker is silent"
        a.silent.add("b")
        a.run(1.0)
        assert a.away == {"b"}
        assert a.nodes.was_silent("b", since=a.now)
        a.silent.clear()
        a.run(4.0)


def test_a_hiccup_excuses_an_away_node_whose_vips_get_no_arp_replies():
    a = Observer(hiccup_time=1.0)
    a.make_away("b")
    a.silent.add("b")
    a.run(0.5)
    a.nodes.mark_failed("b")
    assert a.away == {"b"}


@pytest.mark.parametrize("is_forgotten", [False, True], ids=["known to gossip", "removed by gossip"])
def test_a_node_that_has_lost_its_vips_in_a_hiccup_is_away_again_at_its_end(is_forgotten):
    a = Observer(hiccup_time=1.0, has_persistence=True)
    a.make_away("b")
    if is_forgotten:
        a.nodes.forget("b")
    a.silent.add("b")
    a.run(0.3)
    a.silent.clear()
    a.run(0.7)
    assert not a.away
    a.run(1.0)
    assert (a.away, set(a.nodes.in_hiccup)) == ({"b"}, set())


def test_a_speaker_whose_own_link_flaps_waits_the_full_time_in_each_outage():
    a = Observer(hiccup_time=1.0, has_persistence=True)
    for _ in range(4):
        a.power_off("b", "c")
        a.run(1.0)
        assert a.working == set("abc")
        a.power_on("b", "c")
        a.run(0.1)
    a.power_off("b")
    a.run(0.05)
    assert a.working == {"a", "c"}, "now it has the majority"


@pytest.mark.parametrize(
    ("news", "replies", "waits"),
    [
        (CRASHED, False, True),
        (CRASHED, True, False),
        (STOPPING, False, False),
        ({"suspected": True}, False, False),
    ],
    ids=["vanished", "vanished but replies", "stops", "only suspected"],
)
def test_a_second_node_counts_as_cut_off_before_its_first_pings_end_only_if_it_has_vanished(
    news, replies, waits
):
    a = Observer(hiccup_time=1.0, has_persistence=True)
    a.gossip("c", **CRASHED)  # an earlier crash must not count
    a.gossip("c")
    a.power_off("b")
    a.run(0.02)  # just before the decision about b
    a.silent = {"b"} if replies else {"b", "c"}
    a.gossip("c", **news)
    a.run(0.01)
    assert ("b" in a.working) == waits


def test_a_second_node_that_misses_its_pings_counts_as_cut_off_before_gossip_loses_it():
    a = Observer(hiccup_time=1.0, has_persistence=True)
    a.silent.add("c")
    a.gossip("c", suspected=True)
    a.power_off("b")
    a.run(0.05)
    assert "b" in a.working
