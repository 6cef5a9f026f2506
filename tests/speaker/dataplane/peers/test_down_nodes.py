"""Tests when another node counts as failed or down, and when speaker a stops pinging and forgets it.

`Observer` is that speaker, with the peers b and c.  The `working` nodes keep their VIPs, and the pods of a
node that is `down` leave their Services.  `forget` says that gossip has removed a member.
"""

import pickle

import pytest

from crier.ops.silences import SILENCE_LIFETIME
from speaker.dataplane.peers.away_nodes import SLOW_INTERVAL
from speaker.dataplane.peers.pinger import FIRST_PINGS, PORT_TEST_INTERVAL, PingTimes
from tests.speaker.dataplane.peers.observer import CRASHED, STOPPING, Observer


def lose_b():
    a = Observer()
    a.power_off("b")
    a.run(1.0)
    assert a.nodes.down == {"b"}
    return a


def test_a_node_is_down_until_its_speaker_is_back():
    a = lose_b()
    a.power_on("b")
    assert not a.nodes.down


def test_a_death_is_reported_until_the_speaker_is_back_or_for_a_limited_time():
    a = lose_b()
    a.nodes.forget("b")
    a.run(59.0)
    assert a.nodes.silences.measure_ongoing(a.now) == {"b": pytest.approx(60, abs=1)}
    assert not a.nodes.silences.measure_ongoing(a.now + SILENCE_LIFETIME)
    a.power_on("b")
    assert not a.nodes.silences.measure_ongoing(a.now)


@pytest.mark.parametrize(("state", "silent"), [(CRASHED, ()), (STOPPING, ()), (STOPPING, "b")])
def test_neither_a_speakers_end_nor_an_announced_shutdown_is_reported_as_a_death(state, silent):
    a = Observer()
    a.gossip("b", **state)
    a.run(1.0)
    a.silent.update(silent)
    a.run(59.0)
    assert not a.nodes.silences.measure_ongoing(a.now)


def test_a_node_is_down_until_its_kernel_replies_after_a_report():
    a = lose_b()
    a.silent.clear()
    a.report_away("b")
    a.run(0.1)
    assert (a.away, set(a.nodes.down)) == ({"b"}, set())


@pytest.mark.parametrize("leaving", [set(), {"b"}], ids=["ordinary", "cordoned"])
def test_a_report_alone_does_not_bring_the_pods_of_a_dead_node_back(leaving):
    a = lose_b()
    a.leaving = leaving
    a.report_away("b")
    for _ in range(50):
        assert a.nodes.down == {"b"}
        a.run(0.01)


def test_a_dead_node_stays_down_when_another_speaker_joins():
    a = Observer()
    a.make_away("b")
    a.silent.add("b")
    a.run(1.0)
    a.gossip("d")
    assert a.nodes.down == {"b"}


def test_one_lost_ping_before_a_pause_of_this_process_takes_no_node_down():
    a = Observer()
    a.make_away("b")
    a.nodes.tick(a.nodes.next_deadline())
    a.nodes.tick(a.now + 10.0)
    assert (a.away, set(a.nodes.down)) == ({"b"}, set())


def test_a_cordoned_node_gets_slow_pings_which_show_when_it_goes_down():
    a = Observer()
    a.leaving = {"b"}
    a.make_away("b")
    a.run(2.0)
    assert len(a.pings["b"]) == pytest.approx(2.0 / SLOW_INTERVAL, abs=1)
    assert ("b" in a.working, set(a.nodes.down)) == (False, set())
    a.silent.add("b")
    a.run(1.0)
    assert a.nodes.down == {"b"}


def test_a_removed_node_without_vips_is_not_pinged_for_ever():
    a = Observer()
    a.leaving = {"b"}
    a.make_away("b")
    a.nodes.forget("b")
    a.run(1.0)
    assert not a.nodes.pinged_addresses


def test_an_away_node_that_dies_after_gossip_has_removed_it_is_down_whatever_peers_report():
    a = Observer()
    a.make_away("b")
    a.nodes.forget("b")
    a.silent.add("b")
    a.run(1.0)
    assert a.nodes.down == {"b"}
    a.report_away("b")
    assert "b" not in a.working


@pytest.mark.parametrize("state", [CRASHED, STOPPING], ids=["crashed", "stopped"])
@pytest.mark.parametrize(
    ("replies_for", "removed_after"),
    [(0.0, 0.05), (0.0, 1.0), (1.0, 1.0)],
    ids=["during the pings", "after the pings", "after it was away"],
)
def test_a_deleted_node_leaves_no_trace(state, replies_for, removed_after):
    a = Observer(["deleted-node", "c"])
    a.gossip("deleted-node", **state)
    a.run(replies_for)
    a.silent.add("deleted-node")
    a.run(removed_after)
    a.nodes.forget("deleted-node")
    a.run(2 * SILENCE_LIFETIME)
    a.gossip("its-successor")
    a.nodes.silences.summarize(a.now)
    assert b"deleted-node" not in pickle.dumps(a.nodes)


def test_a_node_without_an_address_on_a_lan_loses_its_vips_at_once():
    a = Observer()
    a.gossip("b", **CRASHED, targets=())
    assert "b" not in a.working


def test_a_reported_failure_counts_even_before_the_first_pings_are_over():
    a = Observer()
    a.gossip("b", **STOPPING)
    a.nodes.mark_failed("b")
    a.run(0.1)
    assert "b" not in a.working


def test_late_news_do_not_harm_a_node_whose_speaker_runs_again():
    a = Observer()
    a.nodes.mark_failed("b")
    a.nodes.set_rebooting("b", reboots=True)
    a.make_away("b")
    assert (a.away, a.nodes.hung) == ({"b"}, set())


@pytest.mark.parametrize(("state", "rounds"), [(CRASHED, 2), (STOPPING, 0)], ids=["crashed", "stopped"])
def test_only_an_away_node_whose_speaker_has_vanished_gets_port_tests(state, rounds):
    a = Observer()
    a.gossip("b", **state)
    a.run(0.9)
    away_at = FIRST_PINGS * PingTimes().first_interval
    expected = [away_at + number * PORT_TEST_INTERVAL for number in range(rounds)]
    assert a.port_tests == pytest.approx(expected, abs=0.02)


def test_nodes_can_be_away_again_when_crier_has_replaced_the_last_speaker_of_metallb():
    a = Observer()
    a.gossip("c", stands_in=False)
    a.gossip("c")
    a.make_away("b")
    assert a.away == {"b"}
