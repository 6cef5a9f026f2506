"""Says when and why this node has taken a Service over, for the Service's history of moves.  Does no I/O.

The controller keeps that history, but may itself have failed with the former owner.  So the facts go into
annotations of the new ServiceL2Status, where the controller finds them later.
"""

from __future__ import annotations

from collections.abc import Container

from crier.kube.model.states import (
    OWNER_FAILED,
    TAKEN_OVER_AT_ANNOTATION,
    TAKEOVER_REASON_ANNOTATION,
    UNPLACED_ANNOTATION,
)
from crier.kube.model.timestamps import format_time
from speaker.controlplane.l2.announced_services import Assigned
from speaker.controlplane.l2.plan import L2Plan, PlannedService
from speaker.ipc.availability import STAND_IN_ENDED, Availability
from speaker.ipc.verdicts import FAILS_TESTS


def describe_takeover(
    change: Assigned,
    node: str,
    plan: L2Plan,
    availability: Availability,
    now: float,
    *,
    members: Container[str],
) -> dict[str, str]:
    """Return the annotations; none if the Service was placed on this node.

    `now`: the Unix time.  `members`: the nodes that gossip knows.  In a cluster that boots, it lacks some.
    """
    planned = plan.services[change.service]
    former = planned.placed_on
    if former == node:
        return {}
    why = change.why
    if former in members and not availability.is_reachable(former) and former not in availability.away:
        why = why if why.startswith(STAND_IN_ENDED) else f"{OWNER_FAILED} {former}"
    elif (
        former
        and not why.endswith(FAILS_TESTS)
        and (obstacle := _explain_obstacle(planned, plan, availability))
    ):
        why = f"{former}: {obstacle}"
    if former in plan.cordoned:
        why += "; that node was cordoned or shut down"
    notes = {TAKEN_OVER_AT_ANNOTATION: format_time(now), TAKEOVER_REASON_ANNOTATION: why}
    return notes if former else notes | {UNPLACED_ANNOTATION: "true"}


def _explain_obstacle(planned: PlannedService, plan: L2Plan, availability: Availability) -> str:
    """Return why a Service cannot be on the node on which it was placed; "" if it can."""
    decision, former = plan.decisions[planned.service.key], planned.placed_on
    if objection := decision.why_not_candidate(former):
        return objection.text
    if fault := availability.check_serving(former, decision.network_id).value:
        return fault
    return "" if decision.candidates[0] == former else "preferredNodeSelectors prefers other nodes"
