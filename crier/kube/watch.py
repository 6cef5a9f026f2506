"""Keeps a local copy of all API objects of one kind, and updates it when they change.

While the API is unavailable, the copy stays as it is. If it became empty, Services would lose their
addresses.

`Mirror` is the copy, and `watch` the task that fills it.  Like client-go's informers, it lists the objects,
then watches from the list's resourceVersion, and lists again if that version is too old.  The blocking
requests run in worker threads.
"""

from __future__ import annotations

import functools
import logging
import math
import random
import threading
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from types import MappingProxyType
from typing import Final

import msgspec
import trio

from crier.kube.client import Api
from crier.kube.errors import ApiError, Forbidden, Gone, TooManyRequests
from crier.kube.pages import Pager
from crier.kube.resources import Resource
from crier.kube.retry import repeat_while_busy
from crier.kube.transport import Stream
from crier.kube.watch_events import Change, EventDecoder, version_number
from crier.ops.clock import monotonic, unix_time
from crier.ops.pacing import backoff_seconds

log = logging.getLogger(__name__)


WATCH_SECONDS: Final = (300, 600)
"""Shortest and longest duration of a watch in seconds. It is random, so that clients do not reconnect
together."""
MAX_SILENCE: Final = 100.0
"""Seconds without data after which a watch is started again, because a proxy may have lost the connection.

This does not count as a failure, because some API servers send nothing if nothing changes.
"""
QUIET_WATCH_SHARE: Final = (0.85, 0.95)
"""After a watch without data, the server must end the next one within this part of `MAX_SILENCE`.  That keeps
the connection open, and saves both sides a TLS handshake."""
LIST_TIMEOUT: Final = 30.0
_SHORT_WATCH: Final = 1.0
"""A watch that ends within this many seconds without an event counts as a failure. The next one then starts
after a pause, so that this program cannot flood the API."""
MAX_DEFERRED: Final = 256
MAX_DELETED: Final = 2048
"""Limit for the deleted objects whose version is remembered. It shows that a late event about them is old."""


class Mirror[T]:
    """The local copy of all API objects of one kind. `watch` updates it. Use it only in the trio thread."""

    def __init__(self, decode: Callable[[bytes], T], *, keep_changes: bool = False) -> None:
        """`decode` converts the JSON of an object. `take_changes` needs `keep_changes=True`."""
        self.decode = decode
        self.merge: Callable[[T, T], T] | None = None
        """If set, it gets each new version of an object and the stored one, and returns what to store."""
        self.is_wanted: Callable[[T], bool] = lambda _: True
        """An object enters `objects` once this returns True for it, and then stays until its deletion."""
        self.unwanted: dict[str, T] | None = None
        """If set, it keeps all other objects.  Their changes are not reported."""
        self.reports_all = False
        """If True, all changes are reported at once, also of `unwanted` objects and those that can wait."""
        self.can_wait: Callable[[T], bool] | None = None
        """If set, the watch's thread asks it whether an object's changes may wait until `take_changes`."""
        self.synced = False
        """True after the first complete list of the objects. It never becomes False again."""
        self.connected = False
        """True while a watch is open. Otherwise `objects` may be old."""
        self.heard_at = 0.0
        """Unix time at which a watch has last opened or received something."""
        self.problem = ""
        """The reason why the last list or watch has failed."""
        self.resource_version = ""
        """The version from which the next watch starts. If "", the objects must be listed again."""
        self.received_version = 0
        """The resourceVersion up to which all changes were reported, or can wait; 0 if it is unknown."""
        self.generation = 0
        """Number of calls of `read_again`.  A list or watch that began before the last call has decoded too
        little of each object, and its results are dropped.
        """
        self.is_complete = False
        """True if all objects were listed since the last call of `read_again`."""
        self.restores = 0
        """Number of lists whose version was lower than a known one, as after a restore of etcd."""
        self._objects: dict[str, T] = {}
        self._errors: dict[str, str] = {}
        self._changes: dict[str, float] | None = {} if keep_changes else None
        """The time of each change that was not taken yet, by key; None without `keep_changes`."""
        self._versions: dict[str, int] = {}
        """The newest known version of each object, also of objects that were deleted recently."""
        self._deleted: deque[str] = deque()
        self._deferred: deque[Change[T]] = deque()
        self._watching: trio.CancelScope | None = None

    @property
    def objects(self) -> MappingProxyType[str, T]:
        """All objects by their keys, `namespace/name` or, for a kind without namespaces, `name`.

        The mapping is read-only. It always shows the present state of the copy.
        """
        return MappingProxyType(self._objects)

    @property
    def errors(self) -> Mapping[str, str]:
        """The reason for each object whose newest version could not be decoded, by its key.

        `objects` still has the last valid version.
        """
        return MappingProxyType(self._errors)

    def read_again(self) -> None:
        """Let `watch` list all objects again, because `decode` keeps more of each object than before.

        For example, a new selector needs a label that was dropped.  Old objects stay until `is_complete`.
        """
        self.generation += 1
        self.is_complete = False
        self.resource_version = ""
        if self._watching is not None:
            self._watching.cancel()

    @contextmanager
    def watched(self) -> Iterator[trio.CancelScope]:
        """List and watch the objects in this context. `read_again` ends it."""
        with trio.CancelScope() as self._watching:
            yield self._watching

    def take_changes(self) -> set[str]:
        """Return the keys of all objects that were created, changed or deleted since the last call."""
        return set(self.take_change_times())

    def take_change_times(self) -> dict[str, float]:
        """Do the same as `take_changes`, but also return the time of each change (`monotonic`)."""
        if self._changes is None:
            raise RuntimeError("this Mirror was created without keep_changes")
        self.apply_deferred()
        changes, self._changes = self._changes, {}
        return changes

    def defer(self, changes: list[Change[T]]) -> bool:
        """Queue changes in the watch's thread.  Return True if it need not wake trio, which costs more."""
        if self.can_wait is None or not changes or len(self._deferred) >= MAX_DEFERRED:
            return False
        self._deferred.extend(changes)  # first, because the answer can change at any moment
        versions = (each for change in changes for each in (change.object, self._objects.get(change.key)))
        return not self.reports_all and all(self.can_wait(each) for each in versions if each is not None)

    def apply_deferred(self) -> bool:
        return sum(self.apply(self._deferred.popleft()) for _ in range(len(self._deferred))) > 0

    def apply(self, change: Change[T], *, listed: bool = False, received_at: float = 0.0) -> bool:
        """Apply a change to the copy. Return True if the copy is different now.

        A watch can send old events, so an event with an old version is ignored. `listed` is True for a change
        from a new list. It always applies, because after a restore of the API's database the versions can be
        lower.

        `received_at` is the time of the change's arrival, which `take_change_times` returns.
        """
        if change.version and not self._accept_version(change, listed=listed):
            return False
        if change.error:
            return self._set_error(change.key, change.error)
        if change.object is None:  # the object was deleted
            self._remember_deleted(change.key)
        is_different = self._errors.pop(change.key, None) is not None
        new, old = change.object, self._objects.get(change.key)
        if self.merge is not None and new is not None and old is not None:
            new = self.merge(new, old)
        if old is None:
            unwanted = new if new is not None and not self.is_wanted(new) else None
            is_different |= self._store_unwanted(change.key, unwanted)
            new = new if unwanted is None else None
        if new == old:
            return is_different
        if new is None:
            del self._objects[change.key]
        else:
            self._objects[change.key] = new
        if self._changes is not None:
            self._changes.setdefault(change.key, received_at)
        return True

    def _store_unwanted(self, key: str, new: T | None) -> bool:
        """Store or remove an object that is not wanted.  Return True if that must be reported."""
        if self.unwanted is None:
            return False
        old = self.unwanted.pop(key, None)
        if new is not None:
            self.unwanted[key] = new
        return self.reports_all and new != old

    def record_response(self, response: bytes) -> None:
        """Apply the object that the API has returned for a write of this program.

        Otherwise the program would act on the old version until the watch reports the write.
        """
        if change := EventDecoder(self.decode).decode_object(msgspec.Raw(response)):
            self.apply(change, received_at=monotonic())

    def _accept_version(self, change: Change[T], *, listed: bool) -> bool:
        """Store the object's version. Return False if a newer one is known."""
        known_version = self._versions.get(change.key, 0)
        # The event of a deletion can have the same version as the last event before it.
        newer = change.version > known_version or (change.version == known_version and change.object is None)
        if newer or listed:
            self._versions[change.key] = change.version
        return newer or listed

    def _set_error(self, key: str, error: str) -> bool:
        if self._errors.get(key) == error:
            return False
        self._errors[key] = error
        log.warning("object_not_decoded", extra={"object": key, "error": error})
        return True

    def _remember_deleted(self, key: str) -> None:
        self._deleted.append(key)
        if len(self._deleted) > MAX_DELETED:
            oldest = self._deleted.popleft()
            if oldest not in self._objects and oldest not in self._errors:
                self._versions.pop(oldest, None)

    def remove_except(self, keys: set[str], *, received_at: float = 0.0) -> bool:
        """Remove all objects whose keys are not in `keys`. Return True if there were any."""
        missing = {*self._objects, *self._errors, *(self.unwanted or ())} - keys
        removed = [self.apply(Change(key, None), received_at=received_at) for key in missing]
        self._deleted.clear()
        self._versions = {key: version for key, version in self._versions.items() if key in keys}
        return any(removed)


async def watch[T](
    api: Api,
    resource: Resource,
    mirror: Mirror[T],
    changed: Callable[[], None],
    *,
    namespace: str | None = None,
    label_selector: str = "",
    field_selector: str = "",
    max_silence: float = MAX_SILENCE,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Keep the local copy `mirror` up to date until cancelled, and call `changed` after each change.

    `nursery.start` waits until the first list is complete. Failures are logged, and the next attempt follows
    after a pause (see `backoff_seconds`).
    """
    pager = Pager(
        api.transport,
        resource.path(namespace),
        timeout=LIST_TIMEOUT,
        label_selector=label_selector,
        field_selector=field_selector,
    )
    watcher = _Watcher(api, resource, pager, mirror, changed, max_silence)
    failures = 0
    started = False
    while True:
        try:
            with mirror.watched() as watching:
                if not mirror.resource_version or await watcher.was_restored():
                    await watcher.list_all()
                    if not started:
                        started = True
                        task_status.started()
                # When the network has returned, `api.restart_watches` ends this block to reconnect.
                with api.restartable():
                    await watcher.follow()
            # A watch that `read_again` has cancelled is no failure.
            failures = 0 if watcher.made_progress or watching.cancelled_caught else failures + 1
        except ApiError as problem:
            mirror.problem = str(problem)
            failures = await watcher.handle(problem, failures)
        mirror.connected = False
        if failures:
            await trio.sleep(backoff_seconds(failures))


async def catch_up[T](
    api: Api, resource: Resource, mirror: Mirror[T], *, namespace: str | None = None, name: str = ""
) -> None:
    """Apply all changes so far, or those of one object, without waiting for the watch.  Raises ApiError."""
    selector = f"metadata.name={name}" if name else ""
    pages = [page async for page in api.list_pages(resource, namespace=namespace, field_selector=selector)]
    decoder, version = EventDecoder(mirror.decode), version_number(pages[0].resource_version)
    changes = [change for page in pages for item in page.items if (change := decoder.decode_object(item))]
    deleted = set() if name else mirror.objects.keys() - {change.key for change in changes}
    for change in (*changes, *(Change[T](key, None, version=version) for key in deleted)):
        mirror.apply(change, received_at=monotonic())


class _Watcher[T]:
    """Lists and watches the objects of one kind, and applies the changes to a `Mirror`."""

    def __init__(
        self,
        api: Api,
        resource: Resource,
        pager: Pager,
        mirror: Mirror[T],
        changed: Callable[[], None],
        max_silence: float,
    ) -> None:
        self.made_progress = False
        """True if the last list was complete, or if the last watch has received an event or was open for a
        while.  If so, a failure is the first in a row."""
        self._transport = api.transport
        self._resource = resource
        self._pager = pager
        self._mirror = mirror
        self._changed = changed
        self._max_silence = max_silence
        self._opened_at = 0.0
        self._confirmed_at = -math.inf
        """The time at which a watch has last received something, if there was no error since."""
        self._was_quiet = False
        """True if the last watch has ended after a long time without data."""
        self._newest_version = 0
        """The last version that the API has reported; 0 if there is none, or it is not a number."""
        self._decoder = EventDecoder(mirror.decode)
        self._limiter = trio.CapacityLimiter(1)

    async def handle(self, problem: ApiError, failures: int) -> int:
        """Log a failure, and prepare the next attempt. Return the number of failures in a row."""
        failures = 1 if self.made_progress else failures + 1
        self._confirmed_at = -math.inf
        if isinstance(problem, Gone):  # the API server no longer has all events since our version
            self._mirror.resource_version = ""
            log.info("relist", extra={"kind": self._resource.kind, "reason": problem.reason})
            return failures
        if isinstance(problem, Forbidden):
            # With MetalLB's roles, the account may list Pods but not watch them. Then list them again.
            self._mirror.resource_version = ""
        # A single failure is normal, because proxies close idle connections.
        log.log(
            logging.WARNING if failures > 1 else logging.INFO,
            "watch_failed",
            extra={"kind": self._resource.kind, "error": str(problem), "failures": failures},
        )
        await trio.sleep(problem.retry_after if isinstance(problem, TooManyRequests) else 0.0)
        return failures

    # ------------------------------------------------------------------------ listing

    async def was_restored(self) -> bool:
        """Return True if the API's version has gone back. Raises ApiError.

        The API server accepts a watch from a version that it has not reached, and then sends nothing.
        """
        # A watch has received something lately, which shows that the version is still valid.  So save the
        # request.
        if monotonic() - self._confirmed_at < self._max_silence / 2:
            return False
        self.made_progress = False
        version = await trio.to_thread.run_sync(
            self._pager.fetch_version, abandon_on_cancel=True, limiter=self._limiter
        )
        return 0 < version_number(version) < self._newest_version

    async def list_all(self) -> None:
        """List all objects, and update the local copy with them. Raises ApiError."""
        self.made_progress = False
        generation = self._mirror.generation
        seen: set[str] = set()
        different = False
        token = ""
        while True:
            fetch = functools.partial(
                trio.to_thread.run_sync,
                self._fetch_page,
                token,
                abandon_on_cancel=True,
                limiter=self._limiter,
            )
            changes, version, token = await repeat_while_busy(fetch, LIST_TIMEOUT)
            seen.update(change.key for change in changes)
            different |= self._apply(changes, monotonic(), listed=True)
            if not token:
                break
        different |= self._mirror.remove_except(seen, received_at=monotonic())
        if generation != self._mirror.generation:
            return  # `read_again` was called meanwhile
        if 0 < version_number(version) < self._newest_version:
            log.warning("api_version_went_back", extra={"kind": self._resource.kind, "version": version})
            self._mirror.restores += 1
            different = True
        self._mirror.resource_version, self._newest_version = version, version_number(version)
        self._mirror.received_version = self._newest_version
        self.made_progress = self._mirror.synced = True
        # Report the first complete list even if nothing differs, because callers wait for it.
        first, self._mirror.is_complete = not self._mirror.is_complete, True
        if different or first:
            self._changed()

    def _fetch_page(self, token: str) -> tuple[list[Change[T]], str, str]:
        page = self._pager.fetch(token)
        changes = [change for item in page.items if (change := self._decoder.decode_object(item))]
        return changes, page.resource_version, page.next_page

    # ----------------------------------------------------------------------- watching

    async def follow(self) -> None:
        """Update the local copy with the events of one watch, until the watch ends. Raises ApiError."""
        self.made_progress = False
        # Until the stream opens, the watch must not count as having been open for a while.
        self._opened_at = math.inf
        handle = _StreamHandle()
        try:
            await trio.to_thread.run_sync(
                self._read_events,
                handle,
                self._mirror.generation,
                thread_name=f"watch {self._resource.plural}",
                abandon_on_cancel=True,
                limiter=trio.CapacityLimiter(1),
            )
        finally:
            handle.abort()
            if monotonic() - self._opened_at >= min(_SHORT_WATCH, self._max_silence):
                self.made_progress = True
            self._was_quiet = monotonic() - max(self._opened_at, self._confirmed_at) > self._max_silence / 2

    def _read_events(self, handle: _StreamHandle, generation: int) -> None:
        query = {
            "watch": "true",
            "allowWatchBookmarks": "true",
            "resourceVersion": self._mirror.resource_version,
            "timeoutSeconds": str(max(1, int(self._choose_duration()))),
            **self._pager.selection,
        }
        stream = self._transport.stream(self._pager.path, query=query, timeout=self._max_silence)
        try:
            if not handle.attach(stream):
                return
            trio.from_thread.run_sync(self._opened)
            for lines in stream.batches():
                received_at, self._mirror.heard_at = monotonic(), unix_time()
                changes, version, error = self._decoder.decode_events(lines)
                # This thread waits until the changes are applied. So it does not read too many events.
                if self._mirror.defer(changes):
                    self._mirror.received_version = version_number(version)
                elif changes or version:
                    trio.from_thread.run_sync(
                        self._received, handle, generation, changes, version, received_at
                    )
                if error is not None:
                    raise error
        finally:
            stream.close()

    def _choose_duration(self) -> float:
        if self._was_quiet:
            return self._max_silence * random.uniform(*QUIET_WATCH_SHARE)
        return random.uniform(*WATCH_SECONDS)

    def _opened(self) -> None:
        self._mirror.connected, self._mirror.heard_at = True, unix_time()
        self._opened_at = monotonic()

    def _received(
        self,
        handle: _StreamHandle,
        generation: int,
        changes: list[Change[T]],
        version: str,
        received_at: float,
    ) -> None:
        if handle.aborted:
            return  # The next watch gets these events, too. Late ones would overwrite its newer ones.
        if generation != self._mirror.generation:
            return  # `decode` kept less of these objects than it does now
        self.made_progress, self._confirmed_at = True, received_at
        different = self._apply(changes, received_at)
        if version:
            self._mirror.resource_version, self._newest_version = version, version_number(version)
            self._mirror.received_version = self._newest_version
        if different:
            self._changed()

    def _apply(self, changes: list[Change[T]], received_at: float, *, listed: bool = False) -> bool:
        apply, was_behind = self._mirror.apply, self._mirror.apply_deferred()
        differences = [apply(change, listed=listed, received_at=received_at) for change in changes]
        return was_behind or any(differences)


class _StreamHandle:
    """Allows another thread to end a watch, even before its connection is open."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._stream: Stream | None = None
        self.aborted = False

    def attach(self, stream: Stream) -> bool:
        """Set the stream when it is open. Return False if `abort` was called before."""
        with self._lock:
            self._stream = stream
            return not self.aborted

    def abort(self) -> None:
        with self._lock:
            self.aborted = True
            if self._stream is not None:
                self._stream.abort()
