"""Tells a VIP that starts or moves from one that is broken, for `crier status` and the status page.

Speakers learn of a change at different moments, and are asked at different moments.  So their reports about a
new or moving VIP often say that no node responds, or that two do, or lack a self-check.  That counts only if
it lasts.
"""

from __future__ import annotations

from typing import Final

from crier.diagnosis.observations import Observations
from crier.diagnosis.vip_health import VipHealth
from crier.inspect.cluster import ClusterState
from crier.kube.model.timestamps import format_time

TRANSITION_TIME: Final = 20.0
"""Seconds that a VIP may need to start or move, and a new controller to get the Lease of the last one."""
IN_TRANSITION: Final = VipHealth("moving", "it is starting or moving")


def is_recent(at: str, now: float) -> bool:
    """Return whether a time (RFC 3339) is less than `TRANSITION_TIME` away.  Clocks may differ a little."""
    return format_time(now - TRANSITION_TIME) < at < format_time(now + TRANSITION_TIME)


def list_changing_services(cluster: ClusterState) -> set[str]:
    """Return the Services that are new, have just got an address or another node, or are about to move."""
    times = [(event.about, event.last) for event in cluster.events if event.reason == "IPAllocated"]
    for key, service in cluster.services.items():
        times += (key, service.created), *((key, move.at) for move in service.past_moves[:1])
    leaving = {status.status_service_key for status in cluster.l2_statuses if status.safe_handover_to}
    return leaving.union(key for key, at in times if is_recent(at, cluster.read_at))


def may_be_transition(observed: Observations, vip_health: VipHealth, *, lacks_pods: bool) -> bool:
    """Return whether a start or a move explains a VIP's health.  Any other known cause counts at once."""
    if observed.nodes_with_anomaly:
        return False
    if vip_health.health == "unknown":  # the self-checks need some seconds to confirm a new responder
        return bool(observed.responders)
    if vip_health.health not in ("unanswered", "several", "moving"):
        return False
    return lacks_pods or (vip_health.cause is not None and vip_health.cause.grade == "possible")
