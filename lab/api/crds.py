"""Lets the lab's small Kubernetes API server serve the kinds that CustomResourceDefinitions define.

From the schemas it uses only default values and the keys of lists.  It does not validate objects.
"""

from __future__ import annotations

import copy
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any

from lab.api.kinds import ResourceKind
from lab.api.store import Object


def establish(crd: Object, now: float) -> None:
    """Fill in missing fields of a CRD in place, and set its condition Established."""
    time = datetime.fromtimestamp(now, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    crd["spec"] = {"conversion": {"strategy": "None"}, **crd["spec"]}
    crd.setdefault(
        "status", {"conditions": [{"type": "Established", "status": "True", "lastTransitionTime": time}]}
    )


def kind_of(crd: Object) -> ResourceKind:
    """Return the kind that a CRD defines.

    The first of its versions is the one in which objects are stored.
    """
    spec = crd["spec"]
    served = sorted(
        (version for version in spec["versions"] if version["served"]), key=lambda each: not each["storage"]
    )
    first = served[0]
    schema = first.get("schema", {}).get("openAPIV3Schema", {})
    return ResourceKind(
        group=spec["group"],
        versions=tuple(version["name"] for version in served),
        kind=spec["names"]["kind"],
        plural=spec["names"]["plural"],
        namespaced=spec["scope"] == "Namespaced",
        short_names=tuple(spec["names"].get("shortNames") or ()),
        has_status="status" in first.get("subresources", {}),
        has_generation=True,
        custom=True,
        unconditional_update=False,
        selectable=frozenset(field["jsonPath"].lstrip(".") for field in first.get("selectableFields") or ()),
        merge_keys=(*_map_lists(schema, ""),),
        defaults=(*_defaults(schema, ""),),
    )


def fill_in(kind: ResourceKind, item: Object) -> None:
    """Set missing fields to their default values, in place."""
    for path, value in kind.defaults:
        *steps, last = path.split(".")
        at: Any = item
        for step in steps:
            at = at.get(step) if isinstance(at, dict) else None
        if isinstance(at, dict):
            at.setdefault(last, copy.deepcopy(value))


def _defaults(schema: Object, path: str) -> Iterator[tuple[str, Any]]:
    """Yield path and default value of each field, outer fields first.  Fields in lists are left out."""
    for name, inner in schema.get("properties", {}).items():
        field = f"{path}.{name}".lstrip(".")
        if "default" in inner:
            yield field, inner["default"]
        yield from _defaults(inner, field)


def _map_lists(schema: Object, path: str) -> Iterator[tuple[str, str]]:
    """Yield the dotted path and the first key of each list with `x-kubernetes-list-type: map`."""
    if schema.get("x-kubernetes-list-type") == "map":
        yield path, schema["x-kubernetes-list-map-keys"][0]
    if isinstance(items := schema.get("items"), dict):
        yield from _map_lists(items, path)
    for name, inner in schema.get("properties", {}).items():
        yield from _map_lists(inner, f"{path}.{name}".lstrip("."))
