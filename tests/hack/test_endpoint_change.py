"""Tests how `bench/endpoint_change.py` separates the cost of a change from the load at rest."""

from __future__ import annotations

import runpy
import sys
from collections.abc import Callable
from itertools import count
from pathlib import Path

import pytest

BENCHMARK = Path(__file__).parents[2] / "bench/endpoint_change.py"


def test_a_falling_background_load_does_not_distort_the_cost_of_a_change(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(sys, "path", [*sys.path])  # the benchmark extends it
    background = count(0.040, -0.002)  # CPU seconds of each step; a change adds 0.008

    def step(change: Callable[[], float] = lambda: 0.0) -> float:
        return next(background) + change()

    # In each of 5 rounds, it compares steps with a change to the steps without one before and after them.
    cost, _ = runpy.run_path(str(BENCHMARK))["measure_case"](step, [lambda: 0.008] * 2, 5)
    assert cost == pytest.approx(0.008)
