"""Tests the measurement of the event loop's delays."""

from __future__ import annotations

import pytest

from speaker.dataplane.reports import loop_latency
from speaker.dataplane.reports.loop_latency import LoopLatency


class Clock:
    def __init__(self) -> None:
        self.now = 100.0

    def perf_counter(self) -> float:
        return self.now


def turn(latency: LoopLatency, clock: Clock, *, timeout: float, wakes_after: float, works: float) -> None:
    """Simulate a turn of the loop: it waits with a timeout, wakes up, and works.  All values are seconds."""
    latency.before_io_wait(timeout)
    clock.now += wakes_after
    latency.after_io_wait(timeout)
    clock.now += works
    latency.before_io_wait(1.0)


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    clock = Clock()
    monkeypatch.setattr(loop_latency, "time", clock)
    return clock


def test_long_work_delays_other_events(clock: Clock) -> None:
    latency = LoopLatency()
    turn(latency, clock, timeout=5.0, wakes_after=1.0, works=0.25)
    assert latency.take_worst() == pytest.approx(0.25)
    assert latency.take_worst() == 0


def test_a_timer_that_fires_late_counts(clock: Clock) -> None:
    latency = LoopLatency()
    turn(latency, clock, timeout=1.0, wakes_after=1.5, works=0.0)
    assert latency.take_worst() == pytest.approx(0.5)


def test_the_percentile_ignores_rare_and_old_delays(clock: Clock) -> None:
    """It covers the longest delay in each 0.1 s of the last minute."""
    latency = LoopLatency()
    for _ in range(5):
        turn(latency, clock, timeout=5.0, wakes_after=1.0, works=0.25)
    assert latency.p99() == 0, "five of 600 periods"
    for _ in range(5):
        turn(latency, clock, timeout=5.0, wakes_after=1.0, works=0.25)
    assert latency.p99() == pytest.approx(0.25)
    clock.now += 120
    assert latency.p99() == 0
