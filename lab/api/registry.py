"""Carries out create, update, patch, apply and delete for the lab's small Kubernetes API server.

The body of a request becomes the stored object, so callers must not change it afterwards.
"""

from __future__ import annotations

import random
import re
import uuid
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Final

from lab.api import errors
from lab.api.admission import Admission
from lab.api.annotation_owners import record_owners
from lab.api.apply import apply as apply_fields
from lab.api.crds import fill_in
from lab.api.kinds import Kinds, ResourceKind
from lab.api.patch import has_directives, json_patch, merge_patch
from lab.api.store import Key, Object, Store

MAX_GENERATED_NAME: Final = 58
"""Longest part of `generateName` that is used.  With the five random characters it fits into a DNS label."""

_SUFFIX: Final = "bcdfghjklmnpqrstvwxz2456789"  # as in the real server: no vowels, no similar characters
_SUBDOMAIN = re.compile(r"[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*")
_LABEL_NAMES: Final = {
    "services": re.compile(r"[a-z]([-a-z0-9]*[a-z0-9])?"),
    "namespaces": re.compile(r"[a-z0-9]([-a-z0-9]*[a-z0-9])?"),
}
"""Kinds whose names must be DNS labels, with their patterns."""
_PATH_NAME = re.compile(r"[^/%]+")  # names of RBAC objects are path segments, such as system:node

_SYSTEM_METADATA: Final = (
    *("uid", "creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds", "generation"),
    *("selfLink", "generateName", "namespace", "name"),
)
"""Metadata that updates cannot change."""


@dataclass(frozen=True, slots=True)
class Write:
    """Time and options of a write."""

    now: float
    """Unix time."""
    manager: str = ""
    """The field manager."""
    force: bool = False
    """If True, a server-side apply takes over fields that other managers own."""
    updater: str = ""
    """The field manager of a write that is no server-side apply; "" for an apply."""


class ObjectRegistry:
    """Reads and writes the objects of one `Store`, with the checks of an API server."""

    def __init__(self, store: Store, kinds: Kinds, *, rng: random.Random) -> None:
        self._store = store
        self._kinds = kinds
        self._rng = rng
        self._admission = Admission(store, kinds, rng=rng)

    # ------------------------------------------------------------------------------------- reading

    def get(self, kind: ResourceKind, version: str, namespace: str, name: str) -> Object:
        return kind.to_version(version, self._existing(kind, namespace, name))

    def _existing(self, kind: ResourceKind, namespace: str, name: str) -> Object:
        stored = self._store.get(kind.resource, (namespace, name))
        if stored is None:
            raise errors.not_found(kind.group, kind.plural, name)
        return stored

    # ------------------------------------------------------------------------------------- writing

    def create(self, kind: ResourceKind, version: str, namespace: str, body: Object, write: Write) -> Object:
        new = check_shape(kind, version, body)
        return kind.to_version(version, self._insert(kind, namespace, new, write))

    def _insert(self, kind: ResourceKind, namespace: str, new: Object, write: Write) -> Object:
        metadata = new["metadata"]
        _check_namespace(kind, namespace, metadata)
        if not metadata.get("name") and metadata.get("generateName"):
            prefix = metadata["generateName"][:MAX_GENERATED_NAME]
            metadata["name"] = prefix + "".join(self._rng.choices(_SUFFIX, k=5))
        name = metadata.get("name")
        if not name:
            cause = (
                "FieldValueRequired",
                "metadata.name",
                "Required value: name or generateName is required",
            )
            raise errors.invalid(kind.group, kind.kind, "", cause)
        _check_name(kind, name)
        if metadata.get("resourceVersion"):
            raise errors.bad_request("resourceVersion should not be set on objects to be created")
        self._check_home(kind, namespace)
        if self._store.get(kind.resource, (namespace, name)) is not None:
            raise errors.already_exists(kind.group, kind.plural, name)
        for field in ("deletionTimestamp", "deletionGracePeriodSeconds", "selfLink", "generation"):
            metadata.pop(field, None)
        metadata["uid"] = self._new_uid()
        metadata["creationTimestamp"] = timestamp(write.now)
        if kind.has_generation:
            metadata["generation"] = 1
        if kind.has_status and kind.resource != "nodes":  # a kubelet creates its Node with a status
            new.pop("status", None)
        fill_in(kind, new)
        self._admission.admit(kind, new, None, write.now)
        if kind.resource == "services" and write.updater:
            record_owners(None, new, write.updater, "")
        stored = self._store.put(kind.resource, (namespace, name), new)
        self._admission.changed(kind, None, stored)
        return stored

    def update(
        self, kind: ResourceKind, version: str, key: Key, subresource: str, body: Object, write: Write
    ) -> Object:
        namespace, name = key
        new = check_shape(kind, version, body)
        metadata = new["metadata"]
        _check_namespace(kind, namespace, metadata)
        if metadata.get("name", name) != name:
            raise errors.bad_request(
                f"the name of the object ({metadata['name']}) does not match the name on the URL ({name})"
            )
        old = self._existing(kind, namespace, name)
        if not metadata.get("resourceVersion") and not kind.unconditional_update:
            cause = (
                "FieldValueInvalid",
                "metadata.resourceVersion",
                "Invalid value: 0x0: must be specified for an update",
            )
            raise errors.invalid(kind.group, kind.kind, name, cause)
        stored = self._replace(kind, subresource, old, new, write)
        return kind.to_version(version, stored)

    def patch(
        self,
        kind: ResourceKind,
        version: str,
        key: Key,
        subresource: str,
        content_type: str,
        body: Any,
        write: Write,
    ) -> tuple[Object, bool]:
        """Return the patched object, and True if it is new.  Only server-side apply creates objects."""
        namespace, name = key
        if content_type == "application/apply-patch+yaml":
            return self._apply(kind, version, key, subresource, body, write)
        old = self._existing(kind, namespace, name)
        before = kind.to_version(version, old)
        new = check_shape(kind, version, _patched(before, content_type, body))
        if new["metadata"].get("name") != name:
            message = f"Precondition failed: name {new['metadata'].get('name')} is not {name}"
            raise errors.bad_request(message)
        return kind.to_version(version, self._replace(kind, subresource, old, new, write)), False

    def _apply(
        self, kind: ResourceKind, version: str, key: Key, subresource: str, body: Any, write: Write
    ) -> tuple[Object, bool]:
        namespace, name = key
        if not write.manager:
            raise errors.bad_request(
                'PatchOptions.meta.k8s.io "" is invalid: fieldManager: Required value: '
                "is required for apply patch"
            )
        applied = check_shape(kind, version, body)
        if applied["metadata"].get("managedFields"):
            raise errors.bad_request("metadata.managedFields must be nil")
        if applied["metadata"].setdefault("name", name) != name:
            raise errors.bad_request("the name of the object does not match the name on the URL")
        _check_namespace(kind, namespace, applied["metadata"])
        old = self._store.get(kind.resource, key)
        if old is None and subresource:
            raise errors.not_found(kind.group, kind.plural, name)
        if old is not None:
            revision = applied["metadata"].get("resourceVersion")
            if revision and revision != old["metadata"]["resourceVersion"]:
                raise errors.conflict(kind.group, kind.plural, name)
        merged = apply_fields(
            kind, old, applied, manager=write.manager, force=write.force, subresource=subresource,
            time=timestamp(write.now),
        )  # fmt: skip
        if old is None:
            return kind.to_version(version, self._insert(kind, namespace, merged, write)), True
        merged["metadata"]["resourceVersion"] = old["metadata"]["resourceVersion"]
        return kind.to_version(version, self._replace(kind, subresource, old, merged, write)), False

    def _replace(
        self, kind: ResourceKind, subresource: str, old: Object, new: Object, write: Write
    ) -> Object:
        namespace, name = key_of(old)
        metadata, before = new["metadata"], old["metadata"]
        if metadata.get("uid") and metadata["uid"] != before["uid"]:
            why = (
                f"Precondition failed: UID in precondition: {metadata['uid']}, "
                f"UID in object meta: {before['uid']}"
            )
            raise errors.conflict(kind.group, kind.plural, name, why)
        if metadata.get("resourceVersion") and metadata["resourceVersion"] != before["resourceVersion"]:
            raise errors.conflict(kind.group, kind.plural, name)
        for field in _SYSTEM_METADATA:
            if field in before:
                metadata[field] = before[field]
            else:
                metadata.pop(field, None)
        metadata["resourceVersion"] = before["resourceVersion"]
        if "managedFields" not in metadata and "managedFields" in before:
            metadata["managedFields"] = before["managedFields"]  # a body without managedFields keeps them
        new = _merge_subresource(kind, subresource, old, new)
        fill_in(kind, new)
        self._admission.admit(kind, new, old, write.now)
        if kind.resource == "services" and write.updater:
            record_owners(old, new, write.updater, subresource)
        if kind.has_generation and _spec_of(kind, new) != _spec_of(kind, old):
            new["metadata"]["generation"] = before.get("generation", 0) + 1
        if new == old:  # nothing changed: no write, no event, the same revision
            return old
        stored = self._store.put(kind.resource, (namespace, name), new)
        self._admission.changed(kind, old, stored)
        return stored

    # ------------------------------------------------------------------------------------ deleting

    def delete(self, kind: ResourceKind, version: str, key: Key, options: Mapping[str, Any]) -> Object:
        """Delete an object.  Return its last state.  There are no finalizers."""
        old = self._existing(kind, *key)
        wanted = (options.get("preconditions") or {}).get("uid")
        if wanted is not None and wanted != old["metadata"]["uid"]:
            uid = old["metadata"]["uid"]
            why = f"Precondition failed: UID in precondition: {wanted}, UID in object meta: {uid}"
            raise errors.conflict(kind.group, kind.plural, key[1], why)
        gone = self._store.remove(kind.resource, key)
        self._admission.changed(kind, gone, None)
        return kind.to_version(version, gone)

    # ------------------------------------------------------------------------------------- helpers

    def _check_home(self, kind: ResourceKind, namespace: str) -> None:
        if not kind.namespaced:
            return
        if not namespace:
            raise errors.bad_request("an empty namespace may not be set during creation")
        home = self._store.get("namespaces", ("", namespace))
        if home is None:
            raise errors.not_found("", "namespaces", namespace)

    def _new_uid(self) -> str:
        return str(uuid.UUID(int=self._rng.getrandbits(128), version=4))


def key_of(item: Object) -> Key:
    return item["metadata"].get("namespace", ""), item["metadata"]["name"]


def timestamp(now: float) -> str:
    """Format a Unix time as RFC 3339 with whole seconds, as Kubernetes does (`metav1.Time`)."""
    return datetime.fromtimestamp(now, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def check_shape(kind: ResourceKind, version: str, body: Any) -> Object:
    """Return the body with kind, apiVersion and metadata filled in.

    Raises:
        RefusedRequest: 400, the body has another kind or is not an object.
    """
    if not isinstance(body, dict):
        raise errors.bad_request(f"the body is not an object, but {type(body).__name__}")
    wanted = kind.api_version(version)
    if body.get("kind", kind.kind) != kind.kind or body.get("apiVersion", wanted) != wanted:
        raise errors.bad_request(
            f"the API version in the data ({body.get('apiVersion')}, {body.get('kind')}) does not match "
            f"the expected API version ({wanted}, {kind.kind})"
        )
    if kind.custom and not (body.get("kind") and body.get("apiVersion")):
        # a custom object has to name its kind
        raise errors.bad_request(
            f"the object provided is unrecognized (must be of type {kind.kind}): no kind or no apiVersion"
        )
    metadata = body.get("metadata") or {}
    if not isinstance(metadata, dict) or not isinstance(metadata.get("labels") or {}, dict):
        raise errors.bad_request(f"{kind.kind}: metadata or its labels are not an object")
    return {**body, "apiVersion": kind.api_version(), "kind": kind.kind, "metadata": dict(metadata)}


def _check_namespace(kind: ResourceKind, namespace: str, metadata: Object) -> None:
    if not kind.namespaced:
        metadata.pop("namespace", None)
        return
    if not metadata.get("namespace"):
        metadata["namespace"] = namespace
    if metadata["namespace"] != namespace:
        raise errors.bad_request(
            "the namespace of the provided object does not match the namespace sent on the request"
        )


def _check_name(kind: ResourceKind, name: str) -> None:
    if kind.resource in _LABEL_NAMES:
        if len(name) > 63 or not _LABEL_NAMES[kind.resource].fullmatch(name):
            text = (
                f'Invalid value: "{name}": must be a DNS label of at most 63 characters (RFC 1035, RFC 1123)'
            )
            raise errors.invalid(kind.group, kind.kind, name, ("FieldValueInvalid", "metadata.name", text))
        return
    pattern = _PATH_NAME if kind.group == "rbac.authorization.k8s.io" else _SUBDOMAIN
    if len(name) > 253 or not pattern.fullmatch(name):
        text = (
            f'Invalid value: "{name}": a lowercase RFC 1123 subdomain must consist of lower case '
            "alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character "
            r"(e.g. 'example.com', regex used for validation is "
            r"'[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')"
        )
        raise errors.invalid(kind.group, kind.kind, name, ("FieldValueInvalid", "metadata.name", text))


def _merge_subresource(kind: ResourceKind, subresource: str, old: Object, new: Object) -> Object:
    """Return `old` with those fields of `new` that a write to this subresource may change."""
    if subresource == "status":
        if kind.custom:
            metadata = dict(old["metadata"])
            if "managedFields" in new["metadata"]:
                metadata["managedFields"] = new["metadata"]["managedFields"]
        else:
            metadata = new["metadata"]
        merged = {**old, "metadata": metadata}
        merged.pop("status", None)
        return {**merged, "status": new["status"]} if "status" in new else merged
    if not kind.has_status:
        return new
    kept = {key: value for key, value in new.items() if key != "status"}
    return {**kept, "status": old["status"]} if "status" in old else kept


def _spec_of(kind: ResourceKind, item: Object) -> Object:
    """Return the fields whose changes increase `metadata.generation`."""
    ignored = {"metadata", "status"} if kind.has_status else {"metadata"}
    return {key: value for key, value in item.items() if key not in ignored}


def _patched(target: Object, content_type: str, body: Any) -> Any:
    match content_type:
        case "application/merge-patch+json":
            return merge_patch(target, body)
        case "application/json-patch+json":
            return json_patch(target, body)
        case "application/strategic-merge-patch+json" if not has_directives(body):
            return merge_patch(target, body)  # `kubectl edit` marks changes of lists with directives
    accepted = "application/json-patch+json, application/merge-patch+json, application/apply-patch+yaml"
    message = "the body of the request was in an unknown format - accepted media types include: "
    raise errors.RefusedRequest(415, message + accepted)
