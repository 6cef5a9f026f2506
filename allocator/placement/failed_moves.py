"""Decides when a move is undone, and for how long the Service then avoids the node on which it has failed.

Two speakers must agree, in the Service's ServiceL2Status (`speaker/features/handovers/probation.py`).  The
new owner lists the clients that have had no reply since the move.  The former owner confirms that one of them
got replies from it before.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from crier.kube.model.avoided_nodes import MAX_FAILURES, AvoidedNode, format_avoided
from crier.kube.model.service import Service
from crier.kube.model.states import ServiceL2Status

FIRST_AVOIDANCE: Final = 600.0
"""Seconds for which a Service avoids a node after its first failure there.  Each further one doubles that."""
MAX_AVOIDANCE: Final = 86_400.0
"""The limit of that time.  A failure is forgotten when its avoidance has been over for as long."""


def find_way_back(statuses: Iterable[ServiceL2Status], placed_on: str) -> str:
    """Return the node to which the VIPs must return because clients get no replies on `placed_on`; or ""."""
    failed = (each for each in statuses if each.node == placed_on and each.unanswered)
    return next((each.answered_before_by for each in failed if each.answered_before_by), "")


def find_avoided(services: Iterable[Service]) -> dict[str, float]:
    """Return each node that one of these Services has avoided, with the Unix time at which that ends."""
    entries = (each for service in services for each in service.avoided_nodes)
    return {each.name: each.until for each in sorted(entries, key=lambda each: each.until)}


def add_failure(service: Service, node: str, now: float) -> tuple[str, float]:
    """Return the Service's list of avoided nodes after a failure on one, and the seconds for which it is."""
    remembered = [each for each in service.avoided_nodes if now < each.until + MAX_AVOIDANCE]
    earlier = max((each.failures for each in remembered if each.name == node), default=0)
    duration = min(FIRST_AVOIDANCE * 2**earlier, MAX_AVOIDANCE)
    newest = AvoidedNode(node, now + duration, min(earlier + 1, MAX_FAILURES))
    return format_avoided([newest, *(each for each in remembered if each.name != node)]), duration
