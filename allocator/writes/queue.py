"""Holds the allocator's decisions until they are written, and repeats writes that fail.

A write applies only to the version of the Service that the decision is based on.  From the decision until the
watch delivers the result, the Service is *busy*, and the controller makes no decision about it.  So no
decision is based on a version that is older than the controller's own writes.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, replace
from functools import partial
from math import inf
from typing import Final

import trio

from allocator.addresses.status_write import StatusWrite
from allocator.writes.service_writer import Done, Stale, write_services
from crier.kube.client import Api
from crier.kube.errors import ApiError, Conflict, Forbidden, Invalid, TooManyRequests
from crier.kube.model.service import Service
from crier.kube.watch_events import version_number
from crier.ops import logs
from crier.ops.clock import monotonic
from crier.ops.pacing import backoff_seconds

log = logs.get(__name__)

WRITERS: Final = 8
"""Number of tasks that write to Services at the same time, each in a thread."""
MAX_BATCH: Final = 16
"""Largest number of writes that one thread makes in a row."""
MAX_REFUSED: Final = 1000
"""Largest number of refused writes that `in_flight` leaves out.  It is limited because each is retried.

The controller starts a write that changes only an annotation when few writes are under way.  An admission
policy can refuse a write for a long time, and such writes must not block all others.
"""


@dataclass(frozen=True, slots=True)
class _Attempt:
    write: StatusWrite
    received_at: float
    """`monotonic()` when the watch delivered the change that led to the write."""
    number: int = 0
    """The number of earlier attempts that have failed."""


class WriteQueue:
    """Sends the writes to Services from several threads, and knows which Services are busy."""

    def __init__(
        self,
        api: Api,
        services: Mapping[str, Service],
        *,
        written: Callable[[StatusWrite, float, str], bool],
        refused: Callable[[str, ApiError], None],
        wake: Callable[[], None],
    ) -> None:
        """Create an empty queue.

        Args:
            services: all Services, as the watch delivers them.
            written: called after each successful write, with the seconds since the change that led to it, and
                with the client that had overwritten the status, or "".  It returns whether other Services can
                get an address now.
            refused: called with the Service when the API server refuses a write for the first time.
            wake: called when the controller must reconcile again.
        """
        self._api = api
        self._services = services
        self._on_written = written
        self._on_refused = refused
        self._wake = wake
        self._busy: set[str] = set()
        self._refused: set[str] = set()
        """Busy Services whose write the API has refused, for example because of a policy."""
        self._awaited_versions: dict[str, str] = {}
        """Services that stay busy after their write, until the watch delivers this version; "": any."""
        self._finished: set[str] = set()
        self._restores = 0
        self._to_write, self._writes = trio.open_memory_channel[_Attempt](inf)

    @property
    def busy(self) -> AbstractSet[str]:
        """The Services about which the controller must not decide now.

        Only `put` and `take_finished` change this set, so a pass needs no copy of a long backlog.
        """
        return self._busy

    @property
    def in_flight(self) -> int:
        """Number of writes that the API will probably accept soon."""
        return len(self._busy) - len(self._finished) - min(len(self._refused), MAX_REFUSED)

    def put(self, write: StatusWrite, received_at: float) -> None:
        """Add a write.  `received_at`: `monotonic()` of the change that led to it."""
        self._busy.add(write.service)
        self._to_write.send_nowait(_Attempt(write, received_at))

    def take_finished(self, changed: Collection[str], restores: int) -> set[str]:
        """Return the Services that are no longer busy since the last call.

        `changed`: the Services that the watch has delivered since then.  `restores`: how often the watch has
        seen resourceVersions go back, as after a restore of etcd.
        """
        if restores != self._restores:
            self._restores = restores
            # The restore has undone the writes, so their versions will never arrive.
            for service in tuple(self._awaited_versions):
                self._release(service)
        for service in filter(self._has_awaited_version, self._awaited_versions.keys() & changed):
            self._release(service)
        finished, self._finished = self._finished, set()
        self._busy -= finished
        return finished

    async def run(self) -> None:
        """Make the writes.  Never returns."""
        async with trio.open_nursery() as nursery:
            for _ in range(WRITERS):
                nursery.start_soon(self._run_writer, nursery)

    async def _run_writer(self, nursery: trio.Nursery) -> None:
        async for first in self._writes:
            attempts: list[_Attempt] = []
            for attempt in (first, *self._take_batch()):
                if stale := self._find_stale(attempt.write):
                    self._finish(attempt, stale)
                else:
                    attempts.append(attempt)
            if not attempts:
                continue
            writes = [attempt.write for attempt in attempts]
            outcomes = await self._api.in_thread(partial(write_services, self._api, writes))
            for attempt, outcome in zip(attempts, outcomes, strict=True):
                if isinstance(outcome, ApiError):
                    self._record_failure(attempt, outcome)
                    nursery.start_soon(self._retry, attempt, outcome)
                else:
                    self._finish(attempt, outcome)

    def _take_batch(self) -> list[_Attempt]:
        """Return further writes for the same thread; [] if fewer than `WRITERS` writes are waiting."""
        waiting = self._writes.statistics().current_buffer_used
        return [self._writes.receive_nowait() for _ in range(min(waiting // WRITERS, MAX_BATCH - 1))]

    def _find_stale(self, write: StatusWrite) -> Stale | None:
        """Return `Stale` if the write is based on an old version of the Service, else None."""
        service = self._services.get(write.service)
        if service is None:
            return Stale("")  # deleted: there is no version to wait for
        if (service.uid, service.resource_version) != (write.uid, write.resource_version):
            return Stale(service.resource_version)
        return None

    def _record_failure(self, attempt: _Attempt, problem: ApiError) -> None:
        service = attempt.write.service
        log.warning("service_not_written", service=service, error=problem, attempt=attempt.number)
        # A conflict with a newer version arrives as `Stale`, so this Conflict is an admission webhook's.
        if isinstance(problem, Conflict | Forbidden | Invalid):
            if service not in self._refused:
                self._on_refused(service, problem)
            self._refused.add(service)
            self._wake()

    async def _retry(self, attempt: _Attempt, problem: ApiError) -> None:
        """Repeat the write.  It has no effect if the Service has changed since the decision."""
        wait = problem.retry_after if isinstance(problem, TooManyRequests) else 0.0
        await trio.sleep(max(wait, backoff_seconds(attempt.number + 1)))
        self._to_write.send_nowait(replace(attempt, number=attempt.number + 1))

    def _finish(self, attempt: _Attempt, outcome: Done | Stale) -> None:
        """Handle a write that needs no retry.  Its Service stays busy until the watch delivers the result."""
        service = attempt.write.service
        self._refused.discard(service)
        freed = False
        if isinstance(outcome, Done):
            seconds = monotonic() - attempt.received_at
            freed = self._on_written(attempt.write, seconds, outcome.other_writer)
        # If the watch has not delivered this version yet, the controller reconciles again when it does.
        self._awaited_versions[service] = outcome.resource_version
        if is_delivered := self._has_awaited_version(service):
            self._release(service)
        if is_delivered or freed:
            self._wake()

    def _has_awaited_version(self, key: str) -> bool:
        service, version = self._services.get(key), self._awaited_versions[key]
        return not version or service is None or is_at_least(service.resource_version, version)

    def _release(self, key: str) -> None:
        del self._awaited_versions[key]
        self._finished.add(key)


def is_at_least(version: str, other: str) -> bool:
    """Return whether a resourceVersion is at least as new as another one of the same object."""
    first, second = version_number(version), version_number(other)  # 0 if it is not a number
    return first >= second if first and second else version == other
