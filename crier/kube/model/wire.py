"""Functions and base classes that decode the JSON of API objects.

The module of each kind has classes whose names end in `Wire`. They have the fields that Crier uses, exactly
as the API sends them. All other fields are ignored.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import Any, ClassVar, Final, Self

import msgspec

from crier.kube.model.annotations import Annotations, Kind, find_invalid_values, keep_declared
from crier.kube.model.errors import CONFIGURATION_ERROR, DecodeError

MAX_OBJECT: Final = 8 * 1024 * 1024
"""Limit for the size of one object, in bytes. etcd stores up to 1.5 MiB by default, and the JSON can be
longer."""


NO_LABELS: Final[Mapping[Any, str]] = MappingProxyType({})


def select_labels(labels: Mapping[str, str] | None, keys: AbstractSet[str]) -> Mapping[str, str]:
    """Return the labels with these keys."""
    return {key: labels[key] for key in keys if key in labels} if labels and keys else NO_LABELS


class OwnerWire(msgspec.Struct, frozen=True, gc=False, rename="camel"):
    """An entry of `metadata.ownerReferences`."""

    kind: str = ""
    name: str = ""
    uid: str = ""


class MetaWire(msgspec.Struct, frozen=True, rename="camel"):
    """The metadata of an object."""

    name: str = ""
    namespace: str | None = None
    uid: str | None = None
    resource_version: str | None = None
    generation: int | None = None
    labels: dict[str, str] | None = None
    annotations: dict[str, str] | None = None
    owner_references: tuple[OwnerWire, ...] | None = None
    creation_timestamp: str | None = None
    deletion_timestamp: str | None = None


class _ManagedFieldsWire(msgspec.Struct, frozen=True, rename="camel"):
    time: str | None = None
    subresource: str | None = None
    fields: dict[str, msgspec.Raw] | None = msgspec.field(default=None, name="fieldsV1")


class ConfigMetaWire(MetaWire, frozen=True, rename="camel"):
    """The metadata of a configuration object."""

    managed_fields: tuple[_ManagedFieldsWire, ...] | None = None

    @property
    def since(self) -> str:
        """The time from which the object has its present spec, as far as its managedFields show.

        It is an RFC 3339 text in UTC, so comparing two of them compares the times.
        """
        changes = [
            entry.time
            for entry in self.managed_fields or ()
            if entry.time and not entry.subresource and "f:spec" in (entry.fields or ())
        ]
        return max(changes, default="") or self.creation_timestamp or ""


class ObjectWire(msgspec.Struct, frozen=True):
    """An object of any kind. Only its metadata are decoded."""

    metadata: MetaWire


def decode[T](decoder: msgspec.json.Decoder[T], data: bytes | bytearray | memoryview | msgspec.Raw) -> T:
    """Decode one object. Raises DecodeError if the JSON is invalid or longer than `MAX_OBJECT`."""
    size = memoryview(data).nbytes
    if size > MAX_OBJECT:
        raise DecodeError(f"an object of {size} bytes; at most {MAX_OBJECT} are read")
    try:
        return decoder.decode(data)
    except msgspec.ValidationError as problem:
        raise DecodeError(_explain(str(problem), data)) from None
    except (msgspec.MsgspecError, UnicodeDecodeError) as problem:
        raise DecodeError(str(problem)) from None
    except RecursionError:
        raise DecodeError("nested too deeply") from None


_COMPLAINT: Final = re.compile(r"(.*) - at `(?:key in )?\$\.?([^`]*)`", re.DOTALL)
"""Splits an error of msgspec, "REASON - at `$.PATH`", into its reason and its path."""
_STEP: Final = re.compile(r"\[(\d+)\]|\[\.\.\.\]|([^.\[]+)")
"""Matches one step of such a path: a list index, `_SOME_KEY`, or the name of a field."""
_SOME_KEY: Final = "[...]"
"""What msgspec writes in a path instead of the key of a mapping."""
_MAX_SHOWN: Final = 60
"""Limit for the length of a value in an error text, in characters."""


def _explain(complaint: str, data: bytes | bytearray | memoryview | msgspec.Raw) -> str:
    """Return an error text of msgspec in another form: first the field, then its value, then the reason.

    Passwords and the data of Secrets are not shown.
    """
    match = _COMPLAINT.fullmatch(complaint)
    if match is None:
        return complaint
    what, path = match[1], match[2]
    what = what[:1].lower() + what[1:].replace(" | null`", "`")
    if "password" in path.lower() or path.startswith("data"):
        return f"{path}: {what}"
    try:
        value = msgspec.json.decode(data)
        whole = path.removesuffix(_SOME_KEY)
        for index, name in (step.groups() for step in _STEP.finditer(whole)):
            value = value[int(index)] if index else value[name]
        if whole != path:  # msgspec says only that some value of a mapping is not a string: find it
            key, value = next(pair for pair in value.items() if not isinstance(pair[1], str))
            path = f"{whole}[{_shown(key)}]"
    except msgspec.MsgspecError, LookupError, TypeError, RecursionError, ValueError, StopIteration:
        return f"{path}: {what}"  # the value cannot be found, because the path is incomplete
    shown = _shown(value)
    return f"{path}: {what}" if "password" in shown.lower() else f"{path}: {shown}: {what}"


def _shown(value: object) -> str:
    text = json.dumps(value, separators=(",", ":"))  # unlike msgspec, it makes invisible characters visible
    return text if len(text) <= _MAX_SHOWN else f"{text[:_MAX_SHOWN]}..."


_OBJECT: Final = msgspec.json.Decoder(ObjectWire)


def decode_meta(data: bytes | bytearray | memoryview | msgspec.Raw) -> MetaWire:
    """Return the metadata of an object of any kind. Raises DecodeError if it is invalid or has no name."""
    return require_name(decode(_OBJECT, data).metadata, namespaced=False)


def object_key(namespace: str | None, name: str) -> str:
    """Return `namespace/name`, or `name` for an object without a namespace."""
    return f"{namespace}/{name}" if namespace else name


def require_name(meta: MetaWire, *, namespaced: bool) -> MetaWire:
    """Return `meta` if it has a name and, with `namespaced`, a namespace. Raises DecodeError otherwise."""
    if not meta.name:
        raise DecodeError("metadata.name is missing")
    if namespaced and not meta.namespace:
        raise DecodeError("metadata.namespace is missing")
    return meta


class Namespaced:
    """Base class of objects that belong to a namespace. It adds the property `key`."""

    __slots__ = ()
    namespace: str
    name: str

    @property
    def key(self) -> str:
        """The text `namespace/name`, which identifies the object."""
        return f"{self.namespace}/{self.name}"


class _EnvelopeWire[Meta: MetaWire, Spec, Status](msgspec.Struct, frozen=True):
    metadata: Meta
    spec: Spec | None = None
    status: Status | None = None


class Skipped(msgspec.Struct, frozen=True):
    """Stands for a spec or a status that Crier does not use."""


class ObjectDecoder[Meta: MetaWire, Spec, Status]:
    """Decodes the objects of one kind."""

    def __init__(
        self, meta: type[Meta], spec: type[Spec], status: type[Status], *, namespaced: bool = True
    ) -> None:
        self._decoder: msgspec.json.Decoder[Any] = msgspec.json.Decoder(
            _EnvelopeWire[meta, spec, status]  # type: ignore[valid-type]
        )
        self._no_spec, self._no_status, self._namespaced = spec(), status(), namespaced

    def decode(self, data: bytes) -> tuple[Meta, Spec, Status]:
        """Return the metadata, the spec and the status.  A missing part has its default values.

        Raises DecodeError if the object is invalid, or has no name or namespace.
        """
        found = decode(self._decoder, data)
        require_name(found.metadata, namespaced=self._namespaced)
        return found.metadata, found.spec or self._no_spec, found.status or self._no_status


@dataclass(frozen=True, slots=True, kw_only=True)
class SpecObject[Spec](Namespaced):
    """Base class of objects as the API returns them, with metadata and a spec. The values can be invalid."""

    namespace: str
    name: str
    uid: str = ""
    labels: Mapping[str, str] = field(default=NO_LABELS)
    annotations: Annotations = field(default=NO_LABELS)
    since: str = ""
    """The time of the last change of the spec (RFC 3339).  In a conflict, the older object wins."""
    spec: Spec

    kind: ClassVar[Kind]
    _decoder: ClassVar[ObjectDecoder[ConfigMetaWire, Any, Any]]

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Decode the JSON of an object. Raises DecodeError if it is invalid."""
        meta, spec, _ = cls._decoder.decode(data)
        return cls._of(meta, spec)

    @classmethod
    def _of(cls, meta: ConfigMetaWire, spec: Spec, **further_fields: Any) -> Self:
        return cls(
            namespace=meta.namespace or "",
            name=meta.name,
            uid=meta.uid or "",
            labels=meta.labels or NO_LABELS,
            annotations=keep_declared(meta.annotations, cls.kind) or NO_LABELS,
            since=meta.since,
            spec=spec,
            **further_fields,
        )

    def list_annotation_errors(self) -> list[str]:
        """Return the errors of the annotations whose invalid values make the object invalid."""
        invalid = find_invalid_values(self.annotations, self.kind)
        return [str(each) for each in invalid if each.reason == CONFIGURATION_ERROR]
