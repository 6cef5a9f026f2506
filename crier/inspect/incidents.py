"""Reads the record of incidents.  The roles for people may only list Leases."""

from __future__ import annotations

from contextlib import suppress

from crier.kube.client import Api
from crier.kube.model.errors import DecodeError
from crier.kube.model.incidents import RECORD_LEASE, Incident, IncidentLease
from crier.kube.model.node_facts import SELECTOR
from crier.kube.resources import LEASES
from crier.policy.incidents import merge_reports, narrow_cluster_outages


async def read_record(api: Api, namespace: str) -> list[Incident]:
    """Return what the controller has recorded.  Raises ApiError."""
    return await _read(api, namespace, fields=f"metadata.name={RECORD_LEASE}")


async def read_record_and_reports(api: Api, namespace: str) -> list[Incident]:
    """Add the speakers' reports, because the controller may have died with the node.  Raises ApiError."""
    record, reported = await read_record(api, namespace), await _read(api, namespace, labels=SELECTOR)
    return narrow_cluster_outages(merge_reports(record, reported))


async def _read(api: Api, namespace: str, *, fields: str = "", labels: str = "") -> list[Incident]:
    incidents: list[Incident] = []
    async for page in api.list_pages(
        LEASES, namespace=namespace, field_selector=fields, label_selector=labels
    ):
        for item in page.items:
            with suppress(DecodeError):
                incidents += IncidentLease.decode(bytes(item)).incidents
    return incidents
