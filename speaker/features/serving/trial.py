"""Decides from rounds of test SYNs whether a VIP works clearly better through another node.  Does no I/O."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import TypeAlias

from crier.inspect.move_tests import Tally
from speaker.features.serving.cases import Case
from speaker.ipc.messages import TcpPort

Results: TypeAlias = Mapping[tuple[str, TcpPort], Tally]
"""The SYNs through each node to each port.  A node that the tester has not reached is missing."""

ANY_GAP, LIKELY_GAP, CERTAIN_GAP = 0.0, 3.0, 5.0
"""Differences between two failure rates, in standard deviations.  Chance gives the last once in millions."""


class Trial:
    """The sum of a failed sample and the following rounds, in each of which an alternative was better."""

    def __init__(self, now: float) -> None:
        self.started_at = now
        self.rounds = 0
        self.totals: dict[tuple[str, TcpPort], Tally] = {}

    def add_round(self, results: Results) -> None:
        self.rounds += 1
        for key, tally in results.items():
            self.totals[key] = tally.plus(self.totals.get(key, Tally()))


def find_better_node(case: Case, results: Results, min_gap: float) -> str:
    """Return the best alternative that beats the node on one port, and harms no other; "" if none does."""
    failure_rates: dict[str, float] = {}
    for name in case.alternatives:
        pairs = {
            port: (results[case.node, port], results[name, port])
            for port in case.ports
            if (case.node, port) in results and (name, port) in results
        }
        helps = any(
            _measure_unexcused_gap(own, other, case.ports[port].find_excused_share(case.node, name)) > min_gap
            for port, (own, other) in pairs.items()
            # If each node has its own pods, partial failures may come from load, which would follow the VIP.
            if case.has_same_pods or own.failure_rate == 1
        )
        harms = any(_measure_gap(other, own) > LIKELY_GAP for own, other in pairs.values())
        if helps and not harms:
            failure_rates[name] = sum(other.failure_rate for _, other in pairs.values())
    return min(failure_rates, key=failure_rates.__getitem__, default="")


def _measure_gap(worse: Tally, better: Tally) -> float:
    """Return by how many standard deviations the first failure rate is higher (two-proportion z-test)."""
    rate = worse.plus(better).failure_rate
    deviation = math.sqrt(rate * (1 - rate) * (1 / worse.tries + 1 / better.tries))
    return (worse.failure_rate - better.failure_rate) / deviation if deviation else 0.0


def _measure_unexcused_gap(worse: Tally, better: Tally, excused_share: float) -> float:
    """Return the same, if the first node may lose this share of its SYNs in any case."""
    rate = better.failure_rate
    excused = max(rate, excused_share)
    if excused >= 1:
        return 0.0
    deviation = math.sqrt(excused * (1 - excused) / worse.tries + rate * (1 - rate) / better.tries)
    gap = (worse.failure_rate - excused) / deviation if excused_share else math.inf
    return min(gap, _measure_gap(worse, better))
