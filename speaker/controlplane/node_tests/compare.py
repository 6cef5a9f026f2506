"""Compares the failures on one port through two nodes.  Does no I/O.

What fails through both nodes is the pods' fault.  A node also has an *excuse* for the share of the SYNs that
it gives to its own pods: these see the tester's address, which a NetworkPolicy may deny.  For all other pods,
the node masquerades that address.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Mapping
from typing import Final, NamedTuple

from crier.documents.move_tests import Tally
from crier.kube.model.endpoints import count_endpoints
from crier.kube.model.node import Node
from speaker.controlplane.l2.plan import PlannedService

_ZONE_LABEL: Final = "topology.kubernetes.io/zone"


class Pods(NamedTuple):
    """The pods behind a port, as they matter for a test."""

    number: int
    own_shares: Mapping[str, float]
    """For each node with pods, the share of its connections that go to these."""

    def find_excused_share(self, node: str, alternative: str) -> float:
        """Return the share of test SYNs that may fail through a healthy node, but not through the other."""
        share = self.own_shares.get(node, 0.0)
        # Two nodes that use only their own pods treat the tester alike.
        return 0.0 if share == self.own_shares.get(alternative) == 1 else share


def find_zone(node: str, nodes: Mapping[str, Node]) -> str | None:
    return nodes[node].labels.get(_ZONE_LABEL) if node in nodes else None


def count_pods(planned: PlannedService, nodes: Mapping[str, Node]) -> Pods:
    service = planned.service
    by_node = count_endpoints(endpoint for each in planned.slices for endpoint in each.endpoints)
    # Each IP family has its own endpoints.
    number = math.ceil(sum(by_node.values()) / len(planned.addresses))
    if service.has_local_policy or service.prefers_same_node:
        return Pods(number, dict.fromkeys(by_node, 1.0))
    zones = {node: find_zone(node, nodes) if service.prefers_same_zone else None for node in by_node}
    by_zone = Counter[str | None]()
    for node, count in by_node.items():
        by_zone[zones[node]] += count
    return Pods(number, {node: count / by_zone[zones[node]] for node, count in by_node.items()})


def measure_gap(tested: Tally, reference: Tally, excused_share: float = 0.0) -> float:
    """Return by how many standard deviations the first failure rate is higher (two-proportion z-test).

    It must also be higher than `excused_share`, and the smaller of the two gaps counts.
    """

    def measure(allowed_rate: float, tested_rate: float, reference_rate: float) -> float:
        variance = sum(
            rate * (1 - rate) / max(tally.tries, 1)
            for rate, tally in ((tested_rate, tested), (reference_rate, reference))
        )
        return (tested.failure_rate - allowed_rate) / math.sqrt(variance) if variance else 0.0

    reference = reference if reference.tries else Tally(tested.tries)  # assume that an untested node works
    pooled, excused = tested.plus(reference).failure_rate, max(reference.failure_rate, excused_share)
    gap = measure(reference.failure_rate, pooled, pooled)
    return min(gap, measure(excused, excused, reference.failure_rate)) if excused_share else gap


def is_worse(tested: Tally, reference: Tally, tolerance: float, excused_share: float = 0.0) -> bool:
    """Return whether the gap exceeds the tolerance.  If no failure is expected, a single one is too many."""
    if not reference.failures and not excused_share:
        return tested.failures > 0
    return measure_gap(tested, reference, excused_share) > tolerance
