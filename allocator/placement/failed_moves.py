"""Decides when a move is undone, and for how long the Service then avoids the node on which it has failed.

For example, the controller moves a Service's VIP from node-1 to node-2, whose firewall drops the replies.
Two speakers must agree on that, in the Service's ServiceL2Status.  That of node-2 lists the clients that have
had no reply since the move (`unanswered`).  That of node-1 confirms that it serves them better
(`answered_before_by`).  Then `placement.py` moves the VIP back.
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
"""The limit of that time, a day.  A node's failures are forgotten a day after its avoidance has ended."""


def find_node_to_return_to(statuses: Iterable[ServiceL2Status], placed_on: str) -> str:
    """Return the former node if clients get no replies on the present one, `placed_on`; else ""."""
    failed = (each for each in statuses if each.node == placed_on and each.unanswered)
    return next((each.answered_before_by for each in failed if each.answered_before_by), "")


def find_avoided_nodes(services: Iterable[Service]) -> dict[str, float]:
    """Return each node that one of these Services has avoided, with the latest end of that as Unix time."""
    entries = (each for service in services for each in service.avoided_nodes)
    return {each.name: each.until for each in sorted(entries, key=lambda each: each.until)}


def add_failure(service: Service, node: str, now: float) -> tuple[str, float]:
    """Return the annotation of avoided nodes with `node` added, and the seconds for which that is avoided."""
    remembered = [each for each in service.avoided_nodes if now < each.until + MAX_AVOIDANCE]
    earlier = max((each.failures for each in remembered if each.name == node), default=0)
    duration = min(FIRST_AVOIDANCE * 2**earlier, MAX_AVOIDANCE)
    newest = AvoidedNode(node, now + duration, min(earlier + 1, MAX_FAILURES))
    return format_avoided([newest, *(each for each in remembered if each.name != node)]), duration
