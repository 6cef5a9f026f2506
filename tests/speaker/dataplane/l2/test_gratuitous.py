"""Tests at which times a VIP gets gratuitous ARP.  `due(now, limit)` returns the VIPs whose turn it is.

`start` schedules rounds after 0, 0.05, 0.2, 1.1, 2.2, 3.3 and 4.4 s.  With up to four `rounds`, they are
`INTERVAL`, 1.1 s, apart.  A late round delays the next one only if less than half of their gap would remain.
"""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from speaker.dataplane.l2.gratuitous import INTERVAL, ROUNDS, GratuitousSchedule


def run_schedule(
    schedule: GratuitousSchedule[str], until: float, now: float = 0.0
) -> list[tuple[float, str]]:
    """Run the schedule without delays.  Return the time and the VIP of each announcement."""
    sent: list[tuple[float, str]] = []
    while (at := max(schedule.next_deadline(), now)) <= until:
        now = at
        sent += [(round(now, 6), key) for key in schedule.due(now, 100)]
    return sent


def test_the_rounds_are_metallbs_every_1_1_s_and_two_early_ones() -> None:
    schedule: GratuitousSchedule[str] = GratuitousSchedule()
    schedule.start("a", 0.0)
    assert [at for at, _ in run_schedule(schedule, 100.0)] == [0.0, 0.05, 0.2, 1.1, 2.2, 3.3, 4.4]
    assert len(schedule) == 0
    assert schedule.next_deadline() == float("inf")


def test_a_repeated_start_announces_at_once_and_extends_the_rounds() -> None:
    schedule: GratuitousSchedule[str] = GratuitousSchedule()
    schedule.start("a", 0.0)
    assert schedule.due(0.0, 10) == ["a"]
    assert [at for at, _ in run_schedule(schedule, 0.3)] == [0.05, 0.2]
    schedule.start("a", 0.5)
    assert [at for at, _ in run_schedule(schedule, 100.0, 0.5)] == [0.5, 0.55, 0.7, 1.6, 2.7, 3.8, 4.9]


def test_many_starts_at_the_same_time_cause_one_announcement() -> None:
    schedule: GratuitousSchedule[str] = GratuitousSchedule()
    for number in range(10):
        schedule.start("a", number / 1000)
    assert schedule.due(0.01, 10) == ["a"]  # the round for 0 s, sent late; the next stays at 0.05 s
    for number in range(10):
        schedule.start("a", 0.01 + number / 1000, rounds=1)
    assert schedule.due(0.02, 10) == []
    assert [at for at, _ in run_schedule(schedule, 100.0, 0.02)] == [0.05, 0.2, 1.1, 2.2, 3.3, 4.4]


def test_a_stopped_schedule_is_silent_and_a_new_start_is_immediate() -> None:
    schedule: GratuitousSchedule[str] = GratuitousSchedule()
    schedule.start("a", 0.0)
    schedule.due(0.0, 10)
    schedule.stop("a")
    assert "a" not in schedule
    assert schedule.due(5.0, 10) == []
    schedule.start("a", 5.5, rounds=2)
    assert run_schedule(schedule, 100.0, 5.5) == [(5.5, "a"), (6.6, "a")]


def test_first_announcements_go_before_repeated_ones() -> None:
    schedule: GratuitousSchedule[str] = GratuitousSchedule()
    for key in "abc":
        schedule.start(key, 0.0, rounds=2)
    schedule.due(0.0, 10)
    schedule.start("new", 1.2)
    assert schedule.due(1.2, 2) == ["new", "a"]
    assert schedule.due(1.2, 2) == ["b", "c"]


def test_late_calls_neither_shift_nor_crowd_the_rounds() -> None:
    schedule: GratuitousSchedule[str] = GratuitousSchedule()
    schedule.start("a", 0.0, rounds=4)
    schedule.due(0.0, 10)
    assert schedule.due(1.3, 10) == ["a"]
    assert schedule.next_deadline() == pytest.approx(2.2)
    assert schedule.due(9.0, 10) == ["a"]
    assert schedule.next_deadline() >= 9.0 + INTERVAL / 2


@given(
    st.lists(
        st.tuples(st.sampled_from("abcd"), st.sampled_from(["start", "stop", "due"]), st.floats(0.0, 2.0)),
        max_size=60,
    ),
    st.integers(1, 3),
)
def test_the_number_of_rounds_is_bounded_and_none_follow_a_stop(steps, limit):
    schedule: GratuitousSchedule[str] = GratuitousSchedule()
    allowed = dict.fromkeys("abcd", 0)
    now = 0.0
    for key, action, wait in steps:
        now += wait
        if action == "start":
            schedule.start(key, now)
            allowed[key] = ROUNDS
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
