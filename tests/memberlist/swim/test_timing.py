"""Tests the timeouts of SWIM and Lifeguard.  `TABLES` has results of hashicorp/memberlist's Go code.

A `Suspicion` ends at `due_at`.  Each other member that confirms it moves this time from `longest` towards
`shortest` in logarithmic steps, and `wanted` confirmations reach it.  In `TABLES`, `mult` is a configured
factor, and `n` the number of members; in remainingSuspicionTime, `n` of `k` wanted confirmations have come.
"""

import json
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from memberlist.swim import timing
from memberlist.swim.awareness import EXTENSION_INTERVAL, MAX_EXTENSIONS, Awareness, LatenessBudget
from memberlist.swim.suspicion import Suspicion

TABLES: dict[str, list[dict[str, Any]]] = json.loads(
    (Path(__file__).parents[1] / "data" / "memberlist_formulas_and_tolerance.json").read_text()
)["formulas"]


def test_the_push_pull_interval_is_that_of_go() -> None:
    for row in TABLES["pushPullScale"]:
        assert timing.push_pull_interval(row["interval_s"], row["n"]) == row["scaled_s"], row


def test_the_remaining_time_of_a_suspicion_is_that_of_go() -> None:
    for row in TABLES["remainingSuspicionTime"]:
        left = timing.remaining_suspicion(row["n"], row["k"], row["elapsed_s"], row["min_s"], row["max_s"])
        assert left * 1000 == pytest.approx(row["remaining_ms"], abs=0.5), row


def test_the_retransmit_limit_is_that_of_go() -> None:
    for row in TABLES["retransmitLimit"]:
        assert timing.retransmit_limit(row["n"], mult=row["mult"]) == row["limit"], row


def test_the_suspicion_timeout_is_that_of_go() -> None:
    for row in TABLES["suspicionTimeout"]:
        timeout = timing.suspicion_timeout(
            row["n"], mult=row["mult"], probe_interval=row["interval_ms"] / 1000
        )
        assert timeout * 1e6 == pytest.approx(row["timeout_us"], abs=0.5), row


@pytest.mark.parametrize(
    ("members", "mult", "wanted"),
    [(1, 4, 0), (2, 4, 0), (3, 4, 0), (4, 4, 1), (5, 4, 2), (100, 4, 2), (100, 6, 4), (5, 3, 1), (9, 1, 0)],
)
def test_the_wanted_confirmations_spare_one_member_of_a_small_cluster(
    members: int, mult: int, wanted: int
) -> None:
    """Of four members, one is the suspect and one the accuser.  Only one of the other two must confirm."""
    # The number is `mult` - 2, but at most `members` - 3.
    assert timing.confirmations_wanted(members, mult=mult) == wanted


@pytest.mark.parametrize(("accusers", "due_ms"), [(0, 2000), (1, 1250), (2, 810), (3, 500)])
def test_confirmations_shorten_a_suspicion(accusers: int, due_ms: int) -> None:
    suspicion = Suspicion("first", wanted=3, shortest=0.5, longest=2.0, now=10.0)
    for number in range(accusers):
        assert suspicion.confirm(f"n{number}", 10.0)
    assert suspicion.due_at == pytest.approx(10 + due_ms / 1000, abs=0.001)


def test_repeated_and_surplus_confirmations_do_not_count() -> None:
    suspicion = Suspicion("first", wanted=2, shortest=1.0, longest=6.0, now=0.0)
    assert not suspicion.confirm("first", 0.1)
    assert suspicion.confirm("a", 0.2)
    assert not suspicion.confirm("a", 0.3)
    assert suspicion.confirm("b", 0.4)
    assert not suspicion.confirm("c", 0.5)
    assert suspicion.due_at == pytest.approx(1.0)


def test_without_other_members_the_shortest_timeout_applies() -> None:
    assert Suspicion("a", wanted=0, shortest=4.0, longest=24.0, now=1.0).due_at == 5.0


def test_a_late_confirmation_makes_it_due_at_once() -> None:
    suspicion = Suspicion("first", wanted=1, shortest=0.1, longest=30.0, now=0.0)
    assert suspicion.confirm("a", 5.0)
    assert suspicion.due_at == 5.0


def test_a_confirmation_does_not_take_back_the_time_of_a_pause() -> None:
    suspicion = Suspicion("first", wanted=1, shortest=4.0, longest=24.0, now=0.0)
    suspicion.delay(10.0)
    suspicion.confirm("a", now=11.0)
    assert suspicion.due_at == 14.0


@given(st.lists(st.integers(-20, 20)), st.integers(1, 10))
def test_the_health_score_stays_in_range(deltas: list[int], limit: int) -> None:
    """A member's score is 0 while it is healthy.  A higher one stretches its probe interval."""
    health = Awareness(limit)
    for delta in deltas:
        before = health.score
        health.adjust(delta)
        assert health.score == min(max(before + delta, 0), limit - 1)
        assert health.scale(0.5) == 0.5 * (health.score + 1)


def test_a_late_process_may_extend_deadlines_only_so_often() -> None:
    """`LatenessBudget` is a token bucket.  Without it, a late process might never detect a failure."""
    budget = LatenessBudget(0.0)
    assert [budget.take(0.1) for _ in range(MAX_EXTENSIONS + 1)] == [*[True] * MAX_EXTENSIONS, False]
    assert not budget.take(0.1 + EXTENSION_INTERVAL / 2)
    assert budget.take(0.1 + EXTENSION_INTERVAL)
    assert not budget.take(0.1 + EXTENSION_INTERVAL)
    assert [budget.take(100.0) for _ in range(MAX_EXTENSIONS + 1)].count(True) == MAX_EXTENSIONS
