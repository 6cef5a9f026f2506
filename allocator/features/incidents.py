"""Keeps the record of incidents: merges the reports in the speakers' Leases into the Lease `crier-incidents`.

A report goes with its Node, and has only the newest incidents, so the record is what lasts.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

import trio

from allocator.feature import Leadership, ReplicaFeature
from allocator.features.speaker_liveness import SpeakerLiveness
from crier.kube.errors import ApiError, NotFound
from crier.kube.model.errors import DecodeError
from crier.kube.model.incidents import ANNOTATION, RECORD_LEASE, Incident, IncidentLease, encode
from crier.kube.model.node_facts import SELECTOR
from crier.kube.resources import LEASES
from crier.kube.watch import Mirror, watch
from crier.ops import logs
from crier.ops.pacing import Wakeup, backoff_seconds
from crier.policy.incidents import merge_reports, narrow_cluster_outages

log = logs.get(__name__)

INTERVAL: Final = 1.0
"""Seconds between two writes, so that the reports of all witnesses cause few."""


class IncidentRecorder(ReplicaFeature):
    """Writes the record while this controller leads."""

    async def run(self, leadership: Leadership) -> None:
        reports, changed = Mirror(_decode_report, keep_changes=True), Wakeup()
        watch_leases = partial(watch, self._api, namespace=self._settings.namespace, label_selector=SELECTOR)
        pending, failures = set[str](), 0
        liveness = SpeakerLiveness(self._api, self._settings.namespace)
        async with trio.open_nursery() as nursery:
            if self._settings.status_page:  # without the page, the controller contacts no speaker
                nursery.start_soon(liveness.run)
            await nursery.start(watch_leases, LEASES, reports, changed.set)
            while True:
                pending = {key for key in pending | reports.take_changes() if reports.objects.get(key)}
                if not pending:
                    await changed.wait()
                    continue
                if leadership.is_leading():
                    reported = [each for key in sorted(pending) for each in reports.objects[key]]
                    try:
                        await self._record(reported, (leadership.last_renewal, *liveness.last_replies))
                        pending, failures = set(), 0
                    except (ApiError, DecodeError) as problem:
                        failures += 1
                        log.warning("incidents_not_recorded", error=problem, attempt=failures)
                await trio.sleep(INTERVAL + backoff_seconds(failures))

    async def _record(self, reported: list[Incident], last_signs: Sequence[float]) -> None:
        namespace = self._settings.namespace
        try:
            stored = IncidentLease.decode(await self._api.get(LEASES, RECORD_LEASE, namespace=namespace))
        except NotFound:
            stored = IncidentLease(RECORD_LEASE, "", 0.0, ())
        merged = await trio.to_thread.run_sync(merge_reports, stored.incidents, reported)
        record = narrow_cluster_outages(merged, last_signs)
        if tuple(record) == stored.incidents:
            return
        metadata = {"name": RECORD_LEASE, "namespace": namespace, "annotations": {ANNOTATION: encode(record)}}
        if stored.version:  # with it, the write of a former leader fails
            body = {"metadata": metadata | {"resourceVersion": stored.version}, "spec": {}}
            await self._api.replace(LEASES, RECORD_LEASE, body, namespace=namespace)
        else:
            await self._api.create(LEASES, {"metadata": metadata, "spec": {}}, namespace=namespace)


def _decode_report(data: bytes) -> tuple[Incident, ...]:
    return IncidentLease.decode(data).incidents
