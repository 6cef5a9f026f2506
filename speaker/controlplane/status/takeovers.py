"""Says when and why this node has taken a Service over, for its Event and its history of moves.  Does no I/O.

The controller keeps that history, but may itself have failed with the former owner.  So the facts go into
annotations of the new ServiceL2Status, where the controller finds them later.
"""

from __future__ import annotations

from msgspec.structs import replace

from crier.election.move_causes import MoveCause
from crier.kube.model.states import (
    TAKEN_OVER_AT_ANNOTATION,
    TAKEOVER_CAUSE_ANNOTATION,
    TAKEOVER_REASON_ANNOTATION,
    UNPLACED_ANNOTATION,
)
from crier.kube.model.timestamps import format_time
from speaker.controlplane.l2.announced_services import Assigned
from speaker.controlplane.l2.plan import L2Plan
from speaker.ipc.availability import Availability


def explain_takeover(change: Assigned, node: str, plan: L2Plan, availability: Availability) -> Assigned:
    """Return the change with the text for the cause that the data plane has reported, if there is one."""
    if not change.cause:
        return change
    cause, former, detail = MoveCause(change.cause), change.former, ""
    if cause is MoveCause.NO_CANDIDATE and former:
        objection = plan.decisions[change.service].why_not_candidate(former)
        detail = objection.text if objection else ""
    elif cause is MoveCause.UNHEALTHY and former:
        detail = availability.check_serving(former, plan.decisions[change.service].network_id).value
    why = f"{former}: {detail}" if detail else cause.describe(former or "its former node", node)
    if former in plan.cordoned:
        why += "; that node was cordoned or shut down"
    return replace(change, why=why)


def describe_takeover(change: Assigned, node: str, placed_on: str, now: float) -> dict[str, str]:
    """Return the annotations; none if the Service was placed on this node.  `now`: the Unix time."""
    if placed_on == node:
        return {}
    notes = {
        TAKEN_OVER_AT_ANNOTATION: format_time(now),
        TAKEOVER_REASON_ANNOTATION: change.why,
        TAKEOVER_CAUSE_ANNOTATION: change.cause,
    }
    return notes if placed_on else notes | {UNPLACED_ANNOTATION: "true"}
