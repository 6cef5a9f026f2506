"""Writes the annotations of a ServiceL2Status in which speakers tell the controller how a VIP's move goes.

Before a move they name a safe target (`reporter.py`), and afterwards the clients that get no replies.
"""

from __future__ import annotations

from collections.abc import Mapping

from crier.kube.errors import ApiError, NotFound
from crier.kube.model.states import ServiceL2Status
from crier.kube.resources import SERVICE_L2_STATUSES
from crier.ops import logs
from speaker.controlplane.feature import Context

log = logs.get(__name__)


def list_own(context: Context) -> list[ServiceL2Status]:
    """Return the ServiceL2Statuses that name this node as the one that announces their Service."""
    statuses = context.cluster.l2_statuses.objects.values()
    return [status for status in statuses if status.node_label == context.settings.node_name]


async def annotate(context: Context, status: ServiceL2Status, annotations: Mapping[str, str]) -> bool:
    """Set these annotations; "" removes one.  Return False if the write must be repeated."""
    patch = {"metadata": {"annotations": {name: value or None for name, value in annotations.items()}}}
    try:
        await context.api.patch(SERVICE_L2_STATUSES, status.name, patch, namespace=status.namespace)
    except NotFound:
        pass  # the VIP has moved
    except ApiError as problem:
        context.count_api_error(SERVICE_L2_STATUSES.kind)
        log.warning("status_not_written", kind=SERVICE_L2_STATUSES.kind, error=problem)
        return False
    return True
