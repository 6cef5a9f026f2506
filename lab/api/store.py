"""Stores the objects of the lab's small Kubernetes API server in memory, with their latest changes.

As in etcd, one counter numbers all changes, and an object's `resourceVersion` is the number of its last one.
The latest changes of each resource are kept, so that a watch can start at an earlier revision.  If the
revision is too old, the watch is refused (410).

Stored objects are never changed in place, so readers can keep references and encoded copies.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from typing import Any, Final, Literal, TypeAlias

Object: TypeAlias = dict[str, Any]
Key: TypeAlias = tuple[str, str]
"""Namespace and name.  The namespace of a cluster-scoped object is ""."""

DEFAULT_HISTORY: Final = 10_000
"""Number of changes that are kept for each resource."""


class Forgotten(Exception):
    """Raised if the requested changes are no longer in the history."""


@dataclass(frozen=True, slots=True)
class ObjectChange:
    """One change of one object."""

    revision: int
    type: Literal["ADDED", "MODIFIED", "DELETED"]
    object: Object
    """The new state.  For DELETED: the last state, with the revision of the deletion."""
    previous: Object | None
    encoded: dict[Hashable, bytes] = field(default_factory=dict, compare=False, repr=False)
    """Cached encodings of the change, so that it is encoded only once for all watches."""


class ChangeLog:
    """The latest changes of one resource.  The position of a change in the log never changes."""

    def __init__(self, limit: int, floor: int) -> None:
        self._limit = limit
        self._changes: list[ObjectChange] = []
        self._first = 0
        self.floor = floor
        """Revision of the newest change that was dropped."""
        self.listeners: set[Callable[[], None]] = set()
        """Functions to call after every change.  They must not block."""

    @property
    def end(self) -> int:
        return self._first + len(self._changes)

    def append(self, change: ObjectChange) -> None:
        self._changes.append(change)
        # Drop many changes at once, because each drop copies the whole list.
        if len(self._changes) > 2 * self._limit:
            self._drop(len(self._changes) - self._limit)
        for listener in tuple(self.listeners):
            listener()

    def since(self, position: int) -> list[ObjectChange]:
        """Return the changes from `position` on.

        Raises:
            Forgotten: the change at `position` has been dropped.
        """
        if position < self._first:
            raise Forgotten
        return self._changes[position - self._first :]

    def position(self, revision: int) -> int:
        """Return the position after the changes up to `revision`.

        Raises:
            Forgotten: changes after `revision` have been dropped.
        """
        if revision < self.floor:
            raise Forgotten
        low, high = 0, len(self._changes)
        while low < high:
            middle = (low + high) // 2
            if self._changes[middle].revision <= revision:
                low = middle + 1
            else:
                high = middle
        return self._first + low

    def forget(self, revision: int) -> None:
        """Drop all changes up to `revision`, like a compaction in etcd."""
        self._drop(len(self._changes))
        self.floor = revision

    def _drop(self, count: int) -> None:
        if count:
            self.floor = self._changes[count - 1].revision
        del self._changes[:count]
        self._first += count


class Store:
    """All objects.  The name of a resource is `plural.group`, or `plural` in the core group."""

    def __init__(self, *, history: int = DEFAULT_HISTORY) -> None:
        self._history = history
        self._objects: dict[str, dict[Key, Object]] = {}
        self._logs: dict[str, ChangeLog] = {}
        self._compacted = 0
        self.revision = 1
        """Revision of the last change."""

    def get(self, resource: str, key: Key) -> Object | None:
        return self._objects.get(resource, {}).get(key)

    def list(self, resource: str, namespace: str = "") -> list[Object]:
        """Return the objects in a namespace, or in all namespaces, sorted by namespace and name."""
        objects = self._objects.get(resource, {})
        keys = sorted(key for key in objects if not namespace or key[0] == namespace)
        return [objects[key] for key in keys]

    def log(self, resource: str) -> ChangeLog:
        if resource not in self._logs:
            self._logs[resource] = ChangeLog(self._history, self._compacted)
        return self._logs[resource]

    def put(self, resource: str, key: Key, new: Object) -> Object:
        """Store `new` with the next revision, and return it.  The caller must not change it afterwards."""
        objects = self._objects.setdefault(resource, {})
        previous = objects.get(key)
        self.revision += 1
        new["metadata"]["resourceVersion"] = str(self.revision)
        objects[key] = new
        kind: Literal["ADDED", "MODIFIED"] = "MODIFIED" if previous else "ADDED"
        self.log(resource).append(ObjectChange(self.revision, kind, new, previous))
        return new

    def remove(self, resource: str, key: Key) -> Object:
        """Remove an object and return its last state.

        Raises:
            KeyError: the object does not exist.
        """
        previous = self._objects[resource].pop(key)
        self.revision += 1
        metadata = {**previous["metadata"], "resourceVersion": str(self.revision)}
        gone = {**previous, "metadata": metadata}
        self.log(resource).append(ObjectChange(self.revision, "DELETED", gone, previous))
        return gone

    def forget(self) -> None:
        """Drop the whole history, like a compaction in etcd.

        Watches can then start only at the current revision.
        """
        self._compacted = self.revision
        for log in self._logs.values():
            log.forget(self.revision)
