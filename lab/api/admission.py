"""Admission for the lab's small Kubernetes API server: fills in defaults, and refuses invalid objects."""

from __future__ import annotations

import random

from lab.api import crds
from lab.api.kinds import Kinds, ResourceKind
from lab.api.services import Services
from lab.api.store import Object, Store


class Admission:
    """Fills in missing fields before objects are stored, and registers the kinds that CRDs define."""

    def __init__(self, store: Store, kinds: Kinds, *, rng: random.Random) -> None:
        self._store = store
        self._kinds = kinds
        self._services = Services(rng=rng)

    def admit(self, kind: ResourceKind, new: Object, old: Object | None, now: float) -> None:
        """Fill in missing fields of `new` in place.

        Nested values are copied before a change, because the stored object may contain them, too.

        Raises:
            RefusedRequest: 422, a field is missing or wrong.
        """
        match kind.resource:
            case "services":
                self._services.admit(new, old)
            case "secrets":
                new.setdefault("type", "Opaque")
            case "namespaces":
                metadata = new["metadata"]
                name = {"kubernetes.io/metadata.name": metadata["name"]}
                metadata["labels"] = {**(metadata.get("labels") or {}), **name}
            case "nodes":
                new["spec"] = new.get("spec") or {}
            case "customresourcedefinitions.apiextensions.k8s.io":
                crds.establish(new, now)

    def changed(self, kind: ResourceKind, old: Object | None, new: Object | None) -> None:
        """Update the kinds and the used cluster IPs after a change.

        `old` is None for a new object, `new` is None for a removed one.
        """
        if kind.resource == "services":
            self._services.changed(old, new)
        elif kind.resource == "customresourcedefinitions.apiextensions.k8s.io":
            if new is not None:
                self._kinds.add(crds.kind_of(new))
            elif old is not None:
                gone = crds.kind_of(old)
                for item in self._store.list(gone.resource):
                    metadata = item["metadata"]
                    self._store.remove(gone.resource, (metadata.get("namespace", ""), metadata["name"]))
                self._kinds.discard(gone.group, gone.plural)
