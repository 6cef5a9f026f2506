"""Tests how the drill judges its steps.  `MOVE` is a good move from node a to b, with a slow API."""

from dataclasses import replace

import pytest

from crier.inspect.local_probe import ClientLocation
from crier_cli.drill.verdict import DrillStep, Judge, conclude

JUDGE = Judge("192.0.2.200", ClientLocation("203.0.113.2", gateway="203.0.113.1"))
MOVE = DrillStep(
    kind="move", event="move to b", node="b", entry_nodes=("b",), entered_ms=3000, followed_ms=4, outage_ms=0,
    connections_open=20, connections_kept=20,
)  # fmt: skip
STALE = replace(MOVE, entered_ms=None, followed_ms=None, entry_nodes=("a",))
FAILOVER = replace(STALE, kind="power-off", outage_ms=80, connections_kept=0)


@pytest.mark.parametrize(
    ("step", "owner", "stale_ms", "verdict"),
    [
        (MOVE, "b", 0, "your network follows a move in 4 ms"),
        (replace(MOVE, followed_ms=None), "b", 0, "your network follows a move within 3.0 s, including"),
        (STALE, "b", 10_000, "your router still sends to a after 10 s: it ignores or misses gratuitous ARP"),
        (replace(MOVE, followed_ms=2500), "b", 0, "your router followed the move only after 2.5 s"),
        (replace(MOVE, followed_ms=None), "b", 2400, "your router followed the move only after 2.4 s"),
        (STALE, "a", 10_000, "Crier did not put the address on b"),
        (replace(STALE, entry_nodes=(), outage_ms=9000), "b", 10_000, "connections failed for 9.0 s"),
        (replace(MOVE, connections_kept=19), "b", 0, "1 of 20 connections ended"),
    ],
)
def test_the_verdict_of_a_move(step, owner, stale_ms, verdict):
    text, remedy = conclude([MOVE, JUDGE.judge_move(step, owner, stale_ms)], is_complete=True)
    assert text.startswith(verdict)
    assert bool(remedy) != verdict.startswith("your network follows")


def test_on_the_lan_no_router_is_blamed():
    judge = Judge("2001:db8::1", ClientLocation("2001:db8::2", "eth0"))
    assert "let this machine accept unsolicited neighbor" in judge.judge_move(STALE, "b", 10_000).remedy


def test_without_persistence_a_move_may_reset_connections():
    assert (
        not replace(JUDGE, has_persistence=False)
        .judge_move(replace(MOVE, connections_kept=0), "b", 0)
        .problem
    )


@pytest.mark.parametrize(
    ("changes", "verdict"),
    [
        ({}, "a failover takes 80 ms"),
        ({"outage_ms": 0}, "a handover and no failover"),
        ({"outage_ms": 0, "precision_ms": 5000}, "this machine paused for 5.0 s"),
        ({"outage_ms": 9000}, "the failover from b took 9.0 s"),
        ({"entry_nodes": ()}, "no node took over"),
        ({"entry_nodes": ("b",)}, "no node took over"),
    ],
)
def test_the_verdict_of_a_power_off(changes, verdict):
    assert verdict in conclude([JUDGE.judge_power_off(replace(FAILOVER, **changes))], is_complete=True)[0]


def test_a_long_failover_time_is_allowed_for():
    assert not replace(JUDGE, failover_time=10).judge_power_off(replace(FAILOVER, outage_ms=9000)).problem


def test_the_wait_for_a_hiccup_is_allowed_for():
    steps = (replace(FAILOVER, outage_ms=outage) for outage in (2600, 5000))
    judge = replace(JUDGE, hiccup_time=2)
    assert [bool(judge.judge_power_off(step).problem) for step in steps] == [False, True]


def test_a_return_must_do_no_harm():
    steps = MOVE, replace(MOVE, outage_ms=1500), replace(MOVE, connections_kept=0)
    assert [bool(JUDGE.judge_return(step).problem) for step in steps] == [False, True, True]


def test_an_interrupted_drill_claims_nothing():
    assert conclude([MOVE], is_complete=False) == ("the drill was interrupted", "")
