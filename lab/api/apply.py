"""Implements server-side apply for the lab's small Kubernetes API server.

A field manager sends the fields that it wants, and they are merged into the object.  `metadata.managedFields`
records in the real format (FieldsV1) which manager owns which field.  Unlike in a real server, updates and
other patches cause no conflicts, and own only the annotations of Services (`annotation_owners.py`).  A field
that a manager has applied before and now leaves out is removed, unless another manager has applied it, too.

Most lists are replaced as a whole.  The items of a list with `x-kubernetes-list-type: map` are merged by
their key.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final, TypeAlias

import msgspec

from lab.api.errors import RefusedRequest, bad_request
from lab.api.kinds import ResourceKind
from lab.api.store import Object

Path: TypeAlias = tuple[str, ...]
"""Path to a field in the notation of FieldsV1: `f:name`, `k:{"type":"Ready"}`."""

_KEY_DEFAULTS: Final = {"protocol": "TCP"}
"""Default values of key fields."""

_UNOWNED: Final = frozenset(
    ("f:apiVersion", "f:kind", "f:metadata/f:name", "f:metadata/f:namespace", "f:metadata/f:resourceVersion")
)


def apply(
    kind: ResourceKind,
    old: Object | None,
    applied: Object,
    *,
    manager: str,
    force: bool,
    subresource: str,
    time: str,
) -> Object:
    """Merge the fields in `applied` into `old`, and return the result.  The arguments are not changed.

    Raises:
        RefusedRequest: 409, another manager owns a field with another value and `force` is not set; 400, a
        list item lacks its key.
    """
    old = old or {"metadata": {}}
    schema = _Lists(kind)
    entries = [entry for entry in old["metadata"].get("managedFields") or () if _usable(entry)]
    mine = [entry for entry in entries if _is_from(entry, manager, subresource)]
    others = [entry for entry in entries if not _is_from(entry, manager, subresource)]
    owned = {path for entry in mine for path in _leaves(entry["fieldsV1"])}
    wanted = {path for path in schema.paths(applied) if "/".join(path) not in _UNOWNED}

    conflicts, kept = [], []
    for entry in others:
        theirs = set(_leaves(entry["fieldsV1"]))
        clashing = {path for path in theirs & wanted if _value_at(old, path) != _value_at(applied, path)}
        conflicts += [(entry["manager"], path) for path in clashing]
        if remaining := theirs - clashing:
            kept.append({**entry, "fieldsV1": _tree(remaining)})
    if conflicts and not force:
        raise _conflict(conflicts)

    held_elsewhere = {path for entry in kept for path in _leaves(entry["fieldsV1"])}
    merged: Object = schema.merge(old, applied)
    for path in _removals(owned - wanted - held_elsewhere, kept=wanted | held_elsewhere):
        merged = _without(merged, path)
    mine_now = {
        "manager": manager, "operation": "Apply", "apiVersion": kind.api_version(), "time": time,
        "fieldsType": "FieldsV1", "fieldsV1": _tree(wanted),
    }  # fmt: skip
    if subresource:
        mine_now["subresource"] = subresource
    if mine and mine[0]["fieldsV1"] == mine_now["fieldsV1"]:
        mine_now["time"] = mine[0]["time"]  # keep the time if nothing else changed
    updates = [entry for entry in old["metadata"].get("managedFields") or () if _is_update(entry)]
    kept = [*updates, *kept]
    merged["metadata"] = {**merged["metadata"], "managedFields": [*kept, mine_now] if wanted else kept}
    return merged


def _removals(gone: set[Path], kept: set[Path]) -> list[Path]:
    """Return the paths to remove from an object: first those of whole list items, then those of fields."""
    items = [
        path
        for path in gone
        if path[-1] == "." and not any(one[: len(path) - 1] == path[:-1] for one in kept)
    ]
    # the key of a remaining item stays, because it identifies the item
    fields = [path for path in gone if path[-1] != "." and not _is_key(path)]
    return [*sorted(items), *sorted(fields, key=len, reverse=True)]


def _is_key(path: Path) -> bool:
    if len(path) < 2 or not path[-2].startswith("k:"):
        return False
    return path[-1].removeprefix("f:") in _parsed_key(path[-2][2:])


class _Lists:
    """Knows which lists of a kind are merged by key (`x-kubernetes-list-type: map`), and their key fields."""

    def __init__(self, kind: ResourceKind) -> None:
        self._keys: Mapping[str, str] = dict(kind.merge_keys)

    def keys(self, path: str) -> tuple[str, ...]:
        """Return the key fields of the list at `path`; empty if the list is replaced as a whole."""
        if path in self._keys:
            return (self._keys[path],)
        if path == "metadata.ownerReferences":
            return ("uid",)
        return ()

    def paths(self, value: Any, dotted: str = "", steps: Path = ()) -> Iterator[Path]:
        """Yield the paths of all fields and list items in an applied object."""
        if isinstance(value, dict) and (value or not steps):
            for name, inner in value.items():
                yield from self.paths(inner, f"{dotted}.{name}".lstrip("."), (*steps, f"f:{name}"))
            return
        if isinstance(value, list) and value and (keys := self.keys(dotted)):
            for item in value:
                step = (*steps, "k:" + _text(_key_of(item, keys, dotted)))
                yield (*step, ".")
                yield from self.paths(item, dotted, step)
            return
        yield steps

    def merge(self, old: Any, new: Any, dotted: str = "") -> Any:
        if isinstance(old, dict) and isinstance(new, dict):
            merged = dict(old)
            for name, value in new.items():
                merged[name] = self.merge(old.get(name), value, f"{dotted}.{name}".lstrip("."))
            return merged
        if isinstance(old, list) and isinstance(new, list) and (keys := self.keys(dotted)):
            return self._merge_items(old, new, keys, dotted)
        return new

    def _merge_items(self, old: list[Any], new: list[Any], keys: tuple[str, ...], dotted: str) -> list[Any]:
        merged = list(old)
        for item in new:
            wanted = _key_of(item, keys, dotted)
            at = next((n for n, one in enumerate(merged) if _matches(one, wanted)), None)
            if at is None:
                merged.append(item)
            else:
                merged[at] = self.merge(merged[at], item, dotted)
        return merged


def _key_of(item: Any, keys: tuple[str, ...], dotted: str) -> Object:
    if not isinstance(item, dict):
        raise bad_request(f"{dotted}: element in an associative list that is no object")
    for key in keys:
        if key not in item and key not in _KEY_DEFAULTS:
            raise bad_request(f"{dotted}: element in an associative list without its key {key!r}")
    return {key: item.get(key, _KEY_DEFAULTS.get(key)) for key in keys}


def _matches(item: Any, key: Object) -> bool:
    return isinstance(item, dict) and all(
        item.get(name, _KEY_DEFAULTS.get(name)) == value for name, value in key.items()
    )


def _text(value: Any) -> str:
    return msgspec.json.encode(value).decode()


def _usable(entry: Any) -> bool:
    return (
        isinstance(entry, dict)
        and isinstance(entry.get("fieldsV1"), dict)
        and isinstance(entry.get("manager"), str)
        and entry.get("operation") == "Apply"
    )


def _is_update(entry: Any) -> bool:
    return isinstance(entry, dict) and entry.get("operation") == "Update"


def _is_from(entry: Object, manager: str, subresource: str) -> bool:
    return bool(entry["manager"] == manager and entry.get("subresource", "") == subresource)


def _leaves(tree: Any, steps: Path = ()) -> Iterator[Path]:
    if not isinstance(tree, dict) or not tree:
        if steps:
            yield steps
        return
    for step, inner in tree.items():
        yield from _leaves(inner, (*steps, str(step)))


def _tree(paths: set[Path]) -> Object:
    root: Object = {}
    for path in sorted(paths):
        at = root
        for step in path:
            at = at.setdefault(step, {})
    return root


_MISSING: Final = object()


def _down(value: Any, step: str) -> Any:
    """Return the field or list item that one step of a path selects; `_MISSING` if it does not exist."""
    kind, _, text = step.partition(":")
    if kind == "f" and isinstance(value, dict):
        return value.get(text, _MISSING)
    if kind == "k" and isinstance(value, list):
        return next((item for item in value if _has_key(item, text)), _MISSING)
    if kind == "v" and isinstance(value, list):
        return next((item for item in value if _text(item) == text), _MISSING)
    return _MISSING


def _has_key(item: Any, text: str) -> bool:
    key = _parsed_key(text)
    return bool(key) and _matches(item, key)


def _parsed_key(text: str) -> Object:
    """Return the key fields in a `k:` step.

    Return an empty object for an invalid step, because clients can write anything into managedFields.
    """
    try:
        key = msgspec.json.decode(text)
    except msgspec.DecodeError, RecursionError:
        return {}
    return key if isinstance(key, dict) else {}


def _value_at(value: Any, path: Path) -> Any:
    for step in path:
        if step == ".":
            return True  # stands for the list item itself
        value = _down(value, step)
        if value is _MISSING:
            return _MISSING
    return value


def _without(value: Any, path: Path) -> Any:
    """Return a copy of the value without the field at `path`."""
    step, rest = path[0], path[1:]
    inner = _down(value, step)
    if inner is _MISSING:
        return value
    kind, _, text = step.partition(":")
    whole = not rest or (rest == (".",) and isinstance(inner, dict))
    if kind == "f":
        if not rest:
            return {key: item for key, item in value.items() if key != text}
        return {**value, text: _without(inner, rest)}
    if whole:
        return [item for item in value if item is not inner]
    return [_without(item, rest) if item is inner else item for item in value]


def _conflict(conflicts: list[tuple[str, Path]]) -> RefusedRequest:
    def dotted(path: Path) -> str:
        return "".join(
            f".{step[2:]}" if step.startswith("f:") else f"[{step[2:]}]" for step in path if step != "."
        )

    causes = [
        {"reason": "FieldManagerConflict", "message": f'conflict with "{manager}"', "field": dotted(path)}
        for manager, path in sorted(conflicts)
    ]
    listed = "\n".join(f"- {cause['field']}" for cause in causes)
    what = "1 conflict" if len(causes) == 1 else f"{len(causes)} conflicts"
    managers = " and ".join(sorted({f'"{manager}"' for manager, _ in conflicts}))
    return RefusedRequest(
        409, f"Apply failed with {what}: conflicts with {managers}:\n{listed}", details={"causes": causes}
    )
