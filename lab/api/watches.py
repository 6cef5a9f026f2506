"""Implements the watches of the lab's small Kubernetes API server.  Does no I/O.

The server calls `Watch.take` and sends the returned events.  Then it sleeps until `wake_at`, or until the
change log of the resource calls its listener.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

import msgspec

from lab.api.errors import RefusedRequest, expired
from lab.api.kinds import ResourceKind
from lab.api.selectors import Predicate
from lab.api.store import Forgotten, Object, ObjectChange, Store

BOOKMARK_INTERVAL: Final = 60.0

MAX_BATCH: Final = 512
"""Largest number of events for each call of `take`, so that a busy watch does not delay other watches."""


@dataclass(frozen=True, slots=True)
class Selection:
    """The selectors of a list or watch."""

    namespace: str = ""
    labels: Predicate | None = None
    fields: Predicate | None = None

    @property
    def is_everything(self) -> bool:
        return self.labels is None and self.fields is None

    def matches(self, item: Object) -> bool:
        if self.namespace and item["metadata"].get("namespace") != self.namespace:
            return False
        return (self.labels is None or self.labels(item)) and (self.fields is None or self.fields(item))


class Watch:
    """One running watch.  It ends when `take` returns None."""

    def __init__(
        self,
        store: Store,
        kind: ResourceKind,
        selection: Selection,
        *,
        version: str,
        revision: int | None,
        bookmarks: bool,
        now: float,
        timeout: float,
    ) -> None:
        """Start with the changes after `revision`.  If it is None, start with all existing objects.

        Raises:
            RefusedRequest: 410, `revision` is too old.
        """
        self._store = store
        self._kind = kind
        self._selection = selection
        self._version = version
        self._bookmarks = bookmarks
        self._ends_at = now + timeout
        self._bookmark_at = now + BOOKMARK_INTERVAL
        self._over = False
        self._seen = self._start = revision or 0
        self.log = store.log(kind.resource)
        self._backlog: list[Object] = []
        if not revision:
            self._position = self.log.end
            self._backlog = [item for item in store.list(kind.resource) if selection.matches(item)]
            self._backlog.reverse()
        else:
            try:
                self._position = self.log.position(self._seen)
            except Forgotten:
                raise expired(f"too old resource version: {self._seen} ({self.log.floor})") from None

    @property
    def wake_at(self) -> float:
        """Time at which `take` must be called even if nothing has changed."""
        return min(self._ends_at, self._bookmark_at) if self._bookmarks else self._ends_at

    def listen(self, wake: Callable[[], None]) -> None:
        self.log.listeners.add(wake)

    def close(self, wake: Callable[[], None]) -> None:
        self.log.listeners.discard(wake)

    def take(self, now: float) -> bytes | None:
        """Return the next events, one JSON document for each line; None if the watch has ended."""
        if self._over:
            return None
        parts = [self._event("ADDED", self._backlog.pop()) for _ in range(min(MAX_BATCH, len(self._backlog)))]
        if self._backlog:
            return b"".join(parts)
        try:
            changes = self.log.since(self._position)[:MAX_BATCH]
        except Forgotten:
            self._over = True
            gone = expired(f"too old resource version: {self._seen} ({self.log.floor})")
            return b"".join(parts) + error_event(gone)
        self._position += len(changes)
        parts.extend(encoded for change in changes if (encoded := self._change(change)))
        if changes:
            self._seen = changes[-1].revision
        behind = self._position < self.log.end
        if not behind and (now >= self._ends_at or (self._bookmarks and now >= self._bookmark_at)):
            self._bookmark_at = now + BOOKMARK_INTERVAL
            self._over = now >= self._ends_at
            if self._bookmarks:
                parts.append(self._bookmark(self._store.revision))
        if not parts and self._over:
            return None
        return b"".join(parts)

    @property
    def has_more(self) -> bool:
        """True if `take` has more events to return now."""
        return self._over or bool(self._backlog) or self._position < self.log.end

    def _change(self, change: ObjectChange) -> bytes:
        """Return the event for this watch.

        It is ADDED if the object now matches the selectors, and DELETED if it no longer matches.
        """
        if change.revision <= self._start:  # the watch starts at a later revision
            return b""
        is_in = change.type != "DELETED" and self._selection.matches(change.object)
        was_in = change.previous is not None and self._selection.matches(change.previous)
        item = change.object
        if is_in:
            event = "MODIFIED" if was_in else "ADDED"
        elif was_in:
            event = "DELETED"
            if change.type != "DELETED" and change.previous is not None:
                # the object still exists but no longer matches: send its last matching state
                metadata = {**change.previous["metadata"], "resourceVersion": str(change.revision)}
                item = {**change.previous, "metadata": metadata}
        else:
            return b""
        cache = (event, self._version)
        encoded = change.encoded.get(cache)
        if encoded is None:
            encoded = change.encoded[cache] = self._event(event, item)
        return encoded

    def _event(self, event: str, item: Object) -> bytes:
        return encode_event(event, self._kind.to_version(self._version, item))

    def _bookmark(self, revision: int) -> bytes:
        metadata: Object = {"resourceVersion": str(revision), "creationTimestamp": None}
        shown = {
            "kind": self._kind.kind,
            "apiVersion": self._kind.api_version(self._version),
            "metadata": metadata,
        }
        return encode_event("BOOKMARK", shown)


def encode_event(event: str, item: Object) -> bytes:
    return msgspec.json.encode({"type": event, "object": item}) + b"\n"


def error_event(error: RefusedRequest) -> bytes:
    return encode_event("ERROR", error.body())
