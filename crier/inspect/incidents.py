"""Reads the record of incidents.  The roles for people may only list Leases."""

from __future__ import annotations

from contextlib import suppress

from crier.kube.client import Api
from crier.kube.model.errors import DecodeError
from crier.kube.model.incidents import ARCHIVE_LEASE, RECORD_LEASE, Incident, IncidentLease
from crier.kube.model.node_facts import SELECTOR
from crier.kube.resources import LEASES
from crier.policy.incidents import join_record, merge_reports


async def read_lease(api: Api, namespace: str, name: str) -> IncidentLease:
    """Return an empty one if the Lease does not exist.  Raises ApiError."""
    return next(iter(await _read(api, namespace, fields=f"metadata.name={name}")), IncidentLease())


async def read_record(api: Api, namespace: str) -> list[Incident]:
    """Return what the controller has recorded.  Raises ApiError."""
    index = await read_lease(api, namespace, RECORD_LEASE)
    return join_record((await read_lease(api, namespace, ARCHIVE_LEASE)).incidents, index.incidents)


async def read_record_and_reports(api: Api, namespace: str) -> list[Incident]:
    """Add the speakers' reports, because the controller may have died with the node.  Raises ApiError."""
    reports = await _read(api, namespace, labels=SELECTOR)
    reported = (each for report in reports for each in report.incidents)
    return merge_reports(await read_record(api, namespace), reported)


async def _read(api: Api, namespace: str, *, fields: str = "", labels: str = "") -> list[IncidentLease]:
    leases = []
    async for page in api.list_pages(
        LEASES, namespace=namespace, field_selector=fields, label_selector=labels
    ):
        for item in page.items:
            with suppress(DecodeError):
                leases.append(IncidentLease.decode(bytes(item)))
    return leases
