"""Describes the resources that the lab's small Kubernetes API server serves."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any

from lab.api.store import Object


@dataclass(frozen=True, slots=True)
class ResourceKind:
    """A resource and its properties."""

    group: str
    versions: tuple[str, ...]
    """Served versions.  Objects are stored in the first one."""
    kind: str
    plural: str
    namespaced: bool = True
    short_names: tuple[str, ...] = ()
    has_status: bool = False
    """True if there is a status subresource.  Then other writes do not change the status."""
    has_generation: bool = False
    """True if `metadata.generation` counts changes of the spec."""
    custom: bool = False
    """True for a kind from a CRD.  A write to the status then does not change the metadata."""
    unconditional_update: bool = True
    """True if an update needs no resourceVersion."""
    selectable: frozenset[str] = frozenset()
    """Fields that field selectors can use, besides name and namespace (`selectableFields` in a CRD)."""
    merge_keys: tuple[tuple[str, str], ...] = ()
    """Path and key field of each list with `x-kubernetes-list-type: map`."""
    defaults: tuple[tuple[str, Any], ...] = ()
    """Path and default value of each field that has one.  It is only set if the object has the parent
    field."""

    @property
    def resource(self) -> str:
        """The name in `Store`: `plural.group`, or `plural` in the core group."""
        return f"{self.plural}.{self.group}" if self.group else self.plural

    def api_version(self, version: str = "") -> str:
        version = version or self.versions[0]
        return f"{self.group}/{version}" if self.group else version

    def to_version(self, version: str, stored: Object) -> Object:
        """Return the object in another version.  Versions differ only in `apiVersion`."""
        wanted = self.api_version(version)
        return stored if stored.get("apiVersion") == wanted else {**stored, "apiVersion": wanted}


class Kinds:
    """All served kinds.  CRDs add and remove kinds."""

    def __init__(self, kinds: Iterable[ResourceKind]) -> None:
        self._by_name = {(kind.group, kind.plural): kind for kind in kinds}

    def __iter__(self) -> Iterator[ResourceKind]:
        return iter(self._by_name.values())

    def add(self, kind: ResourceKind) -> None:
        self._by_name[kind.group, kind.plural] = kind

    def discard(self, group: str, plural: str) -> None:
        self._by_name.pop((group, plural), None)

    def find(self, group: str, version: str, plural: str) -> ResourceKind | None:
        kind = self._by_name.get((group, plural))
        return kind if kind is not None and version in kind.versions else None
