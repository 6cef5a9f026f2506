"""Writes this speaker's Lease.  Several tasks share it, and each writes only its own annotations.

Two of them may create the Lease, so they use server-side apply, each with its own field manager: the node's
facts, and the report of pod failover.  All others only annotate a Lease that exists, because the controller
must not take one without the facts for a node that has no addresses.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from crier.kube.client import Api
from crier.kube.model.names import speaker_object_name
from crier.kube.resources import LEASES
from speaker.settings import Settings


async def write_lease(
    api: Api, settings: Settings, fields: Mapping[str, Any], field_manager: str = ""
) -> None:
    """Apply `fields` as `field_manager`.  Without one, merge them into the Lease.  Raises ApiError."""
    if field_manager:
        await api.apply(LEASES, fields, namespace=settings.namespace, field_manager=field_manager)
    else:
        await api.patch(LEASES, speaker_object_name(settings.node_name), fields, namespace=settings.namespace)


async def annotate_lease(api: Api, settings: Settings, annotations: Mapping[str, str | None]) -> None:
    """Set annotations, or remove them with None.  Raises ApiError, also if there is no Lease."""
    await write_lease(api, settings, {"metadata": {"annotations": annotations}})
