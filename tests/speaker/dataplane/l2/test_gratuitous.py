"""Tests at which times a VIP gets gratuitous ARP.  `due(now, limit)` returns the VIPs whose turn it is."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from speaker.dataplane.l2.budget import MIN_SHARE, RESERVE, WINDOW, FrameBudget
from speaker.dataplane.l2.gratuitous import GratuitousSchedule, Series


def run_schedule(
    schedule: GratuitousSchedule[str], until: float, now: float = 0.0
) -> list[tuple[float, str]]:
    """Run the schedule without delays.  Return the time and the VIP of each announcement."""
    sent: list[tuple[float, str]] = []
    while (at := max(schedule.next_deadline(), now)) <= until:
        now = at
        sent += [(round(now, 6), key) for key in schedule.due(now, 100)]
    return sent


def new_schedule(frames=1, budget=None):
    return GratuitousSchedule(budget or FrameBudget(), lambda _: frames)


def test_a_move_is_repeated_until_a_spanning_tree_forwards_again() -> None:
    schedule = new_schedule()
    schedule.start("a", 0.0)
    times = [at for at, _ in run_schedule(schedule, 1000.0)]
    assert times == [0.0, 0.05, 0.2, 1.1, 2.2, 4.4, 8, 16, 24, 32, 42, 52, 62]
    assert len(schedule) == 0


def test_a_shorter_series_adds_one_round_and_a_longer_one_starts_over() -> None:
    schedule = new_schedule()
    schedule.start("a", 0.0)
    run_schedule(schedule, 35.0)
    schedule.start("a", 35.0, Series.ONCE)
    assert [at for at, _ in run_schedule(schedule, 50.0, 35.0)] == [35, 42]
    schedule.start("a", 50.0, Series.REMINDER)
    assert [at for at, _ in run_schedule(schedule, 1000.0, 50.0)] == [50, 52.2, 82, 112]


def test_many_starts_at_the_same_time_cause_one_announcement() -> None:
    schedule = new_schedule()
    for number in range(10):
        schedule.start("a", number / 1000)
    assert schedule.due(0.01, 10) == ["a"]
    schedule.start("a", 0.015)
    assert schedule.due(0.02, 10) == []


def test_a_stopped_schedule_is_silent_and_a_new_start_is_immediate() -> None:
    schedule = new_schedule()
    schedule.start("a", 0.0)
    schedule.due(0.0, 10)
    schedule.stop("a")
    assert "a" not in schedule
    assert schedule.due(5.0, 10) == []
    schedule.start("a", 5.5, Series.ONCE)
    assert run_schedule(schedule, 100.0, 5.5) == [(5.5, "a")]


def test_only_two_rounds_of_a_move_exceed_the_budget() -> None:
    schedule = new_schedule(frames=2)
    schedule.start("old", 0.0, Series.REMINDER)
    for key in "abc":
        schedule.start(key, 0.0)
    assert schedule.due(0.0, 10) == [*"abc"]
    schedule.start("a", 0.5)
    assert run_schedule(schedule, 2.0, 0.5) == [(WINDOW, key) for key in "abc"]
    assert run_schedule(schedule, 3.0, 2.0) == [(2 * WINDOW, "old"), (2 * WINDOW, "a")]


@pytest.mark.parametrize("frames", [1, 2], ids=["IPv6", "IPv4"])
@pytest.mark.parametrize("vips", [4, 8, 500])
@pytest.mark.parametrize("is_correction", [False, True])
def test_each_move_is_repeated_as_soon_as_a_switch_has_forgotten_it(frames, vips, is_correction) -> None:
    schedule = new_schedule(frames)
    for key in range(vips):
        if is_correction:
            schedule.start(key, 0.0, Series.REMINDER)
            schedule.note_overwritten(key)
        schedule.start(key, 0.0, Series.ONCE if is_correction else Series.MOVE)
    # The first round leaves 0.3 s late, and the second must keep its distance.
    assert run_schedule(schedule, 2.4, 0.3) == [(at, key) for at in (0.3, 1.4) for key in range(vips)]


def test_announcements_and_requests_leave_room_for_each_other() -> None:
    schedule = new_schedule(budget=(budget := FrameBudget()))
    for key in range(100):
        schedule.start(key, 0.0, Series.ONCE)
    assert len(schedule.due(0.0, 100)) == MIN_SHARE
    assert sum(budget.take_request(0.0) for _ in range(100)) == RESERVE
    assert sum(budget.take_request(WINDOW) for _ in range(100)) == MIN_SHARE
    assert len(schedule.due(WINDOW, 100)) == RESERVE


def test_a_late_round_replaces_the_missed_ones() -> None:
    schedule = new_schedule()
    schedule.start("a", 0.0)
    schedule.due(0.0, 10)
    assert run_schedule(schedule, 20.0, 9.0) == [(9.0, "a"), (16.0, "a")]


@given(
    st.lists(
        st.tuples(st.sampled_from("abcd"), st.sampled_from(["start", "stop", "due"]), st.floats(0.0, 2.0)),
        max_size=60,
    ),
    st.integers(1, 3),
)
def test_the_number_of_rounds_is_bounded_and_none_follow_a_stop(steps, limit):
    schedule = new_schedule()
    allowed = dict.fromkeys("abcd", 0)
    now = 0.0
    for key, action, wait in steps:
        now += wait
        if action == "start":
            schedule.start(key, now)
            allowed[key] = len(Series.MOVE.value) + 1
        elif action == "stop":
            schedule.stop(key)
            allowed[key] = 0
        else:
            due = schedule.due(now, limit)
            assert len(due) <= limit
            assert len(set(due)) == len(due), "one round of a key at a time"
            for sent in due:
                allowed[sent] -= 1
                assert allowed[sent] >= 0
    left = {key for _, key in run_schedule(schedule, now + 100.0, now)}
    assert left <= {key for key, count in allowed.items() if count > 0}
