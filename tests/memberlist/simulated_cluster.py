"""Starts a simulated cluster from a seed, and reads what its members have seen."""

from __future__ import annotations

import os
from typing import Any

import pytest

from memberlist import Event, Node, Unreachable
from memberlist.testing import Simulation

SEEDS = int(os.environ.get("CRIER_SEEDS", "3"))
for_each_seed = pytest.mark.parametrize("seed", range(SEEDS))


def start_cluster(seed: int, size: int, *, settle: float = 2.0, **settings: Any) -> Simulation:
    """Return members n0, n1, ... with watchers, after `settle` seconds, and with an empty log."""
    simulation = Simulation(seed=seed, size=size, **{"watch": True, **settings})
    simulation.run(settle)
    simulation.log.clear()
    return simulation


def first_reports(simulation: Simulation, kind: type[Event]) -> dict[tuple[str, str], float]:
    """Return the time of the first event of a kind, by reporting member and by the member it is about."""
    first_at: dict[tuple[str, str], float] = {}
    for at, who, event in simulation.log:
        if isinstance(event, kind) and isinstance(node := getattr(event, "node", None), Node):
            first_at.setdefault((who, node.name), at)
    return first_at


def wait_until_unreachable(simulation: Simulation, name: str) -> list[float]:
    """Check that a member that fails now is unreachable for all others within a second.

    Return after how many seconds each of them reports that.
    """
    at = simulation.now
    simulation.run(1.0)
    unreachable = first_reports(simulation, Unreachable)
    assert set(unreachable) == {(who, name) for who in simulation.running}
    return [when - at for when in unreachable.values()]
