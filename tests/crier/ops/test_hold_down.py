"""Tests `HoldDown`: after repeated failures, a result counts as good only when it has lasted for a while.

`record_failure` and `record_success` report a result with its time in seconds.  The first failure has no
wait.  A failure after `MAX_HOLD`, one hour, counts as a first one again.
"""

from __future__ import annotations

from crier.ops.hold_down import FIRST_HOLD, MAX_HOLD, FlappingNodes, HoldDown


def test_each_further_failure_doubles_the_wait_until_a_quiet_hour() -> None:
    hold_down, now, waits = HoldDown(), 0.0, []
    for pause in (0, 10, 10, 10, MAX_HOLD):
        now += pause
        hold_down.record_failure(failed_at := now)
        hold_down.record_success(now)
        while hold_down.is_down:
            now += 1
            hold_down.record_success(now)
        waits.append(now - failed_at)
    assert waits == [0, FIRST_HOLD, 2 * FIRST_HOLD, 4 * FIRST_HOLD, 0]


def test_a_node_that_never_returns_is_forgotten() -> None:
    nodes = FlappingNodes()
    nodes.update(["a"], running=(), now=0)
    nodes.update([], running=["a"], now=1)
    nodes.update(["a"], running=(), now=2)
    nodes.update([], running=(), now=2 * MAX_HOLD)
    assert nodes.names == {"a"}
    nodes.update([], running=(), now=2 * MAX_HOLD + 3)
    assert nodes.names == set()
