"""Tests the metrics of a process's CPU time, memory and open files, which come from /proc."""

from __future__ import annotations

import gc
import os
import time

from crier.ops.metrics import Registry
from crier.ops.process_metrics import families


def values(*given: object) -> dict[str, float]:
    """Return the metrics by name.  `given` is a prefix for the names and a PID; by default this process."""
    text = Registry(*families(*given)).render().decode()  # type: ignore[arg-type]
    lines = [line.split() for line in text.splitlines() if not line.startswith("#")]
    return {name: float(value) for name, value in lines}


def test_metrics_of_this_process() -> None:
    gc.collect()  # otherwise it may close the files of other tests in between
    before, found, after = sum(os.times()[:2]), values(), sum(os.times()[:2])
    assert set(found) == {
        "process_cpu_seconds_total", "process_resident_memory_bytes", "process_virtual_memory_bytes",
        "process_start_time_seconds", "process_open_fds",
    }  # fmt: skip
    assert before - 0.02 <= found["process_cpu_seconds_total"] <= after + 0.02
    assert 5_000_000 < found["process_resident_memory_bytes"] < found["process_virtual_memory_bytes"]
    assert 0 < time.time() - found["process_start_time_seconds"] < 86_400
    with open("/dev/null", "rb"):
        assert values()["process_open_fds"] == found["process_open_fds"] + 1


def test_metrics_of_another_and_of_an_ended_process() -> None:
    other = values("x", os.getppid())
    assert other["x_start_time_seconds"] <= values()["process_start_time_seconds"]
    assert values("x", 2**22 + 1) == {}  # above Linux's highest PID
