"""Decides from rounds of test SYNs whether a VIP works clearly better through another node.  Does no I/O."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TypeAlias

from crier.documents.move_tests import Tally
from speaker.controlplane.node_tests.compare import measure_gap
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
            measure_gap(own, other, case.ports[port].find_excused_share(case.node, name)) > min_gap
            for port, (own, other) in pairs.items()
            # If each node has its own pods, partial failures may come from load, which would follow the VIP.
            if case.has_same_pods or own.failure_rate == 1
        )
        harms = any(measure_gap(other, own) > LIKELY_GAP for own, other in pairs.values())
        if helps and not harms:
            failure_rates[name] = sum(other.failure_rate for _, other in pairs.values())
    return min(failure_rates, key=failure_rates.__getitem__, default="")
