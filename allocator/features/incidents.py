"""Keeps the record of incidents: merges the reports in the speakers' Leases into the archive and the index.

A report goes with its Node, and forgets what the record has, so the record is what lasts.
"""

from __future__ import annotations

from functools import partial
from typing import Final

import trio

from allocator.feature import Leadership, ReplicaFeature
from crier.inspect.incidents import read_lease
from crier.kube.errors import ApiError
from crier.kube.model.incidents import (
    ANNOTATION,
    ARCHIVE_LEASE,
    MAX_RECORD_SIZE,
    RECEIPTS_ANNOTATION,
    RECORD_LEASE,
    Incident,
    IncidentLease,
    encode,
)
from crier.kube.model.node_facts import SELECTOR
from crier.kube.resources import LEASES
from crier.kube.watch import Mirror, watch
from crier.ops import logs
from crier.ops.clock import unix_time
from crier.ops.pacing import Wakeup, backoff_seconds
from crier.policy.incidents import plan_storage

log = logs.get(__name__)

INTERVAL: Final = 1.0
"""Seconds between two writes, so that the reports of all witnesses cause few."""


class IncidentRecorder(ReplicaFeature):
    """Writes the record while this controller leads."""

    async def run(self, leadership: Leadership) -> None:
        reports, changed = Mirror(_decode_report, keep_changes=True), Wakeup()
        watch_leases = partial(watch, self._api, namespace=self._settings.namespace, label_selector=SELECTOR)
        is_due, failures = True, 0
        async with trio.open_nursery() as nursery:
            await nursery.start(watch_leases, LEASES, reports, changed.set)
            while True:
                if not (is_due := bool(reports.take_changes()) or is_due):
                    await changed.wait()
                    continue
                if leadership.is_leading():
                    try:
                        await self._record([each for report in reports.objects.values() for each in report])
                        is_due, failures = False, 0
                    except ApiError as problem:
                        failures += 1
                        log.warning("incidents_not_recorded", error=problem, attempt=failures)
                await trio.sleep(INTERVAL + backoff_seconds(failures))

    async def _record(self, reported: list[Incident]) -> None:
        read = partial(read_lease, self._api, self._settings.namespace)
        stored = await read(ARCHIVE_LEASE), await read(RECORD_LEASE)
        planned = await trio.to_thread.run_sync(plan_storage, *stored, reported, round(unix_time(), 3))
        # The archive goes first, because a speaker forgets an incident once the index has its receipt.
        for name, before, lease in zip((ARCHIVE_LEASE, RECORD_LEASE), stored, planned, strict=True):
            if lease.incidents != before.incidents or not lease.receipts <= before.receipts:
                await self._write(name, lease)

    async def _write(self, name: str, lease: IncidentLease) -> None:
        namespace = self._settings.namespace
        text = await trio.to_thread.run_sync(encode, lease.incidents, MAX_RECORD_SIZE)
        annotations = {ANNOTATION: text, RECEIPTS_ANNOTATION: " ".join(sorted(lease.receipts))}
        metadata = {"name": name, "namespace": namespace, "annotations": annotations}
        if lease.version:  # with it, the write of a former leader fails
            body = {"metadata": metadata | {"resourceVersion": lease.version}, "spec": {}}
            await self._api.replace(LEASES, name, body, namespace=namespace)
        else:
            await self._api.create(LEASES, {"metadata": metadata, "spec": {}}, namespace=namespace)


def _decode_report(data: bytes) -> tuple[Incident, ...]:
    return IncidentLease.decode(data).incidents
