"""Computes the object that the API server would have after a manifest is applied.  Does no I/O.

`kubectl apply` merges three versions: it sets the fields of the manifest, removes those that only the last
applied manifest had, and keeps all others, such as an annotation from `kubectl annotate`.  It stores that
last manifest in an annotation.  Helm and server-side apply do not, but managedFields show what they have set.
The tool that has last applied an object is assumed to apply it again.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final, TypeAlias

Document: TypeAlias = dict[str, Any]

LAST_APPLIED: Final = "kubectl.kubernetes.io/last-applied-configuration"
_KUBECTL: Final = "kubectl-client-side-apply"
_HELM: Final = ("helm", "helm-controller")
_SERVER_METADATA: Final = ("uid", "creationTimestamp", "resourceVersion", "generation", "managedFields")
_DEFAULTS: Final[Mapping[str, Document]] = {
    "Service": {"sessionAffinity": "None", "internalTrafficPolicy": "Cluster"},
    "IPAddressPool": {"autoAssign": True, "avoidBuggyIPs": False},
    "BGPAdvertisement": {"aggregationLength": 32, "aggregationLengthV6": 128},
    "BGPPeer": {"peerPort": 179, "dualStackAddressFamily": False},
}
"""What the API server fills into the spec of each kind."""


def apply_manifest(kind: str, manifest: Document, live: Document) -> Document:
    """Return the object after the manifest is applied.  `live` is {} if the object does not exist."""
    metadata = {
        key: value for key, value in mapping_at(manifest, "metadata").items() if key not in _SERVER_METADATA
    }
    # kubectl adds its own annotation, so it never removes the whole mapping.
    metadata["annotations"] = mapping_at(metadata, "annotations")
    wanted = {**{key: value for key, value in manifest.items() if key != "status"}, "metadata": metadata}
    if (owned := _find_fields_of_other_tool(live)) is not None:
        result = _merge({}, wanted, _remove_owned(live, owned))
    else:
        result = _merge(_read_last_applied(live), wanted, live)
    return add_defaults(kind, result)


def add_defaults(kind: str, document: Document) -> Document:
    defaults = _DEFAULTS.get(kind)
    return {**document, "spec": defaults | mapping_at(document, "spec")} if defaults else document


def mapping_at(document: Any, *path: str) -> Document:
    """Return the mapping at a path, or {} if there is anything else."""
    for key in path:
        document = document.get(key) if isinstance(document, dict) else None
    return document if isinstance(document, dict) else {}


def _read_last_applied(live: Document) -> Document:
    with suppress(ValueError, RecursionError):
        return mapping_at(json.loads(mapping_at(live, "metadata", "annotations").get(LAST_APPLIED, "")))
    return {}


def _find_fields_of_other_tool(live: Document) -> Document | None:
    """Return the fieldsV1 of Helm or a server-side apply, if that has applied the object last."""
    appliers = [
        entry
        for entry in mapping_at(live, "metadata").get("managedFields") or ()
        if not entry.get("subresource")
        and (entry.get("operation") == "Apply" or entry.get("manager") in (_KUBECTL, *_HELM))
    ]
    # A program that applies only an annotation does not maintain the object.
    last = max(
        appliers,
        key=lambda each: ("f:spec" in mapping_at(each, "fieldsV1"), each.get("time", "")),
        default=None,
    )
    return None if last is None or last.get("manager") == _KUBECTL else mapping_at(last, "fieldsV1")


def _remove_owned(value: Document, owned: Document) -> Document:
    """Return a mapping without the fields that a fieldsV1 lists."""
    kept: Document = {}
    for key, item in value.items():
        children = owned.get(f"f:{key}")
        if children is None:
            kept[key] = item
        elif children and isinstance(item, dict):
            kept[key] = _remove_owned(item, children)
        elif children and key == "ports":
            ours = {_name_port(json.loads(name[2:])) for name in children if name.startswith("k:")}
            kept[key] = [port for port in item if _name_port(port) not in ours]
    return kept


def _merge(last: Document, wanted: Document, live: Document) -> Document:
    """Merge three versions of a mapping.  Lists are replaced, except for ports."""
    result = {key: value for key, value in live.items() if key in wanted or key not in last}
    for key, value in wanted.items():
        if value is None:
            result.pop(key, None)
        elif isinstance(value, dict):
            result[key] = _merge(mapping_at(last, key), value, mapping_at(live, key))
        elif key == "ports" and isinstance(value, list):
            # kubectl matches ports by their number, and keeps those that another client has added.
            known = [mapping_at(port).get("port") for port in (*value, *_list_at(last, key))]
            result[key] = [
                *value,
                *(port for port in _list_at(live, key) if mapping_at(port).get("port") not in known),
            ]
        else:
            result[key] = value
    return result


def _list_at(document: Document, key: str) -> list[Any]:
    value = document.get(key)
    return value if isinstance(value, list) else []


def _name_port(port: Document) -> tuple[object, object]:
    return port.get("port"), port.get("protocol", "TCP")
