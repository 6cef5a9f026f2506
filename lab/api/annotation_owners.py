"""Records in `metadata.managedFields` which client has written each annotation of a Service.

A real API server does this for every field of every object.  The controller needs it only to tell a user's
annotation `crier.dev/node` from its own.  `apply.py` records the fields of server-side apply.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from lab.api.store import Object


def record_owners(old: Object | None, new: Object, manager: str, subresource: str) -> None:
    """Give the annotations that an update has changed to its manager alone.  Changes `new`."""
    before = (old["metadata"].get("annotations") if old else None) or {}
    after = new["metadata"].get("annotations") or {}
    changed = {f"f:{name}" for name in {*before, *after} if before.get(name) != after.get(name)}
    if not changed:
        return
    own = {"manager": manager, "operation": "Update", "apiVersion": "v1", "fieldsType": "FieldsV1"}
    own |= {"subresource": subresource} if subresource else {}
    owned = changed & {f"f:{name}" for name in after}
    entries = []
    for entry in new["metadata"].get("managedFields") or ():
        names = _list_annotations(entry)
        if entry == _with_annotations(own, names):
            owned |= names - changed
        else:
            entries.append(_with_annotations(entry, names - changed) if names & changed else entry)
    new["metadata"]["managedFields"] = [*entries, _with_annotations(own, owned)] if owned else entries


def _list_annotations(entry: Any) -> set[str]:
    """Return the annotations that an entry owns.  Clients can write anything into managedFields."""
    for step in ("fieldsV1", "f:metadata", "f:annotations"):
        entry = entry.get(step) if isinstance(entry, dict) else None
    return set(entry) if isinstance(entry, dict) else set()


def _with_annotations(entry: Object, names: Iterable[str]) -> Object:
    fields = entry.get("fieldsV1", {})
    metadata = {**fields.get("f:metadata", {}), "f:annotations": {name: {} for name in sorted(names)}}
    return {**entry, "fieldsV1": {**fields, "f:metadata": metadata}}
