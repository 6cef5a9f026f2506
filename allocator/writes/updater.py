"""Updates the statuses of Services through the `WriteQueue`, and records their Events.

A second load balancer, such as K3s's ServiceLB, may keep overwriting a status.  Then the updater first writes
that one's addresses beside Crier's.  If that is undone too, it pauses the writes to this Service, and reports
the other client in an Event.  `OverwriteDetector` decides when.  The same pause limits the repairs of
annotations that an operator removes, but delays no move.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace

import trio

from allocator import events
from allocator.addresses.status_write import StatusWrite
from allocator.addresses.table import AllocationTable
from allocator.events import ServiceEvent
from allocator.writes.overwrites import OverwriteDetector, Pause, name_last_writer
from allocator.writes.queue import WriteQueue
from allocator.writes.service_writer import is_already_applied
from crier.election.own_addresses import find_status_addresses_in_pools
from crier.kube.client import Api
from crier.kube.errors import ApiError
from crier.kube.events import Recorder, Reference
from crier.kube.model.announcement import CAUSE, REMOVED_BY, WHY
from crier.kube.model.errors import DecodeError
from crier.kube.model.service import Service
from crier.kube.resources import (
    SERVICES,
)
from crier.ops import logs

log = logs.get(__name__)


class ServiceUpdater:
    """Sends the controller's decisions to the API.  Services are named as `namespace/name`."""

    _nursery: trio.Nursery

    def __init__(
        self,
        api: Api,
        recorder: Recorder,
        services: Mapping[str, Service],
        table: AllocationTable,
        now: Callable[[], float],
        wake: Callable[[], None],
    ) -> None:
        """`services` is the watch's live copy.  `wake` lets the controller reconcile again."""
        self.queue = WriteQueue(api, services, written=self._on_written, refused=self._on_refused, wake=wake)
        self.overwrites = OverwriteDetector()
        self._urgent_overwrites = OverwriteDetector()
        """Pauses urgent writes that have no effect, as with a webhook that drops the annotation."""
        self.writes = 0
        self.paused_until: dict[str, float] = {}
        """For each paused Service, the Unix time at which to reconcile it again."""
        self.released_by: list[str] = []
        """The Services whose written status has released an address.  The controller empties this list."""
        self._api, self._recorder = api, recorder
        self._services, self._table, self._now = services, table, now

    def start(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        nursery.start_soon(self.queue.run)

    def send(self, write: StatusWrite, service: Service, received_at: float, now: float) -> None:
        """Queue a write, unless it must pause.  `received_at`: `monotonic()` of the change that led to it."""
        key, overwrites = write.service, self.overwrites
        own = find_status_addresses_in_pools(service, self._table.pools)
        foreign = frozenset(service.ingress_ips).difference(own, write.addresses)
        with_foreign = replace(write, foreign_entries=foreign)
        if overwrites.keeps_foreign_addresses(key) and is_already_applied(with_foreign, service):
            return
        detector, content = self._choose_detector(write)
        if pause := detector.find_pause(key, content, now):
            self.paused_until[key] = min(pause.until, self.paused_until.get(key, pause.until))
            if pause.is_new:
                self._nursery.start_soon(self._report_overwriting, write, pause)
        else:
            self.queue.put(with_foreign if overwrites.keeps_foreign_addresses(key) else write, received_at)

    def _choose_detector(self, write: StatusWrite) -> tuple[OverwriteDetector, object]:
        """Return the detector for this kind of write, and the content by which it recognizes a repetition."""
        if write.is_urgent:
            return self._urgent_overwrites, (write.uid, write.node)
        return self.overwrites, write.content

    def retry_without_foreign_addresses(self) -> None:
        """Let `end_pauses` return the Services with foreign addresses, whose load balancer may be gone."""
        self.paused_until |= dict.fromkeys(self.overwrites.end_sharing(), 0.0)  # these pauses end at once

    def end_pauses(self, now: float) -> set[str]:
        ended = {key for key, until in self.paused_until.items() if until <= now}
        for key in ended:
            del self.paused_until[key]
        return ended

    async def _report_overwriting(self, write: StatusWrite, pause: Pause) -> None:
        """Record an event that names the other client.  Only the Service's managedFields contain its name."""
        key, service = write.service, self._services.get(write.service)
        namespace, _, name = key.partition("/")
        try:
            document = await self._api.get(SERVICES, name, namespace=namespace)
            service = Service.decode(document)
        except (ApiError, DecodeError) as problem:
            log.warning("other_writer_not_found", service=key, error=problem)
            document = b""
        seconds = max(0.0, pause.until - self._now())
        if service is not None and service.ingress_ips == write.addresses and not service.proxied_ips:
            self.report(events.annotations_removed(key, pause.undone, service.managers, seconds))
        else:
            self.report(events.status_overwritten(key, pause.undone, name_last_writer(document), seconds))

    def _on_written(self, write: StatusWrite, seconds: float, other_writer: str) -> bool:
        """Record a successful write.  Return whether other Services can get an address now.

        `seconds`: time since the change that led to the write.  `other_writer`: the client that had replaced
        the addresses in the status by its own, or "".
        """
        self.writes += 1
        detector, content = self._choose_detector(write)
        detector.record_write(write.service, content, self._now())
        log.info(
            "service_written",
            service=write.service,
            addresses=list(write.addresses),
            pool=write.pool,
            node=write.node,
            seconds=round(seconds, 4),
        )
        for event in write.events:
            if self._record(event) and event.type == "Warning":
                self._log(event)
        if other_writer:
            self.report(events.status_shared(write.service, other_writer, write.addresses))
        frees_address = bool(self._table.pending_release(write.service))
        if frees_address:
            self.released_by.append(write.service)
        return frees_address

    def _on_refused(self, key: str, problem: ApiError) -> None:
        service = self._services.get(key)
        has_address = service is not None and any(service.ingress_ips)
        self.report(events.write_refused(key, problem.message, has_address=has_address))

    def report(self, event: ServiceEvent) -> None:
        """Record and log the event, unless the Service is gone or has had too many events."""
        if self._record(event):
            self._log(event)

    @staticmethod
    def _log(event: ServiceEvent) -> None:
        level = log.warning if event.type == "Warning" else log.info
        level("service_event", service=event.service, reason=event.reason, message=event.message)

    def _record(self, event: ServiceEvent) -> bool:
        service = self._services.get(event.service)
        if service is None:
            return False
        about = Reference("v1", "Service", service.namespace, service.name, service.uid)
        optional = {WHY: event.summary, REMOVED_BY: event.removed_by, CAUSE: event.cause}
        facts = {name: text for name, text in optional.items() if text}
        return self._recorder.record(about, event.type, event.reason, event.message, facts)
