"""Tests the rules of `takeover_wait.py` without a cluster.  Each `HiccupClock` gives a single silence 2 s."""

import pytest

from speaker.dataplane.peers.takeover_wait import MIN_WAIT, HiccupClock, TakeoverWait


@pytest.mark.parametrize(
    ("hiccup_time", "with_persistence", "without_path", "seems_cut_off", "awaited"),
    [
        (0.0, "", "", True, ""),
        (1.0, "abc", "", False, ""),
        (1.0, "abc", "", True, "bc"),
        (1.0, "bc", "", False, "bc"),
        (1.0, "ab", "", False, "c"),
        (1.0, "abc", "b", False, "b"),
    ],
)
def test_a_takeover_waits_if_it_resets_connections_or_this_node_is_cut_off(
    hiccup_time, with_persistence, without_path, seems_cut_off, awaited
):
    wait = TakeoverWait("a", hiccup_time)
    wait.with_persistence, wait.peers_without_path = set(with_persistence), set(without_path)
    assert wait.select_awaited(set("abc"), seems_cut_off=seems_cut_off) == set(awaited)


@pytest.mark.parametrize(
    ("silence", "pause", "left"), [(1.0, 0.0, 1.0), (1.0, 1.0, 1.5), (1.0, 3.0, 2.0), (9.0, 0.0, MIN_WAIT)]
)
def test_a_silence_gets_the_time_that_the_one_before_has_left(silence, pause, left):
    clock = HiccupClock(2.0)
    clock.start(0.0)
    clock.stop(silence)
    clock.stop(silence + pause)  # further replies change nothing
    assert not clock.is_running
    clock.start(since := silence + pause)
    assert clock.find_deadline(since) - since == pytest.approx(left)
    assert (clock.is_running, clock.is_shared) == (True, left < 2.0)


def test_an_excuse_returns_the_whole_time():
    clock = HiccupClock(2.0)
    for since in (0.0, 1.0):
        clock.stop(since)
        clock.start(since)
    clock.excuse()
    clock.stop(2.0)
    assert (clock.find_deadline(2.0), clock.is_shared) == (4.0, False)
