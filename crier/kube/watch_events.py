"""Decodes the lines of a Kubernetes watch, and the objects of a list, into changes of single objects.

`watch.py` calls this in its worker threads, and applies the changes to its local copy of the objects.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

import msgspec

from crier.kube.errors import ApiError, StatusWire, status_error
from crier.kube.model.errors import DecodeError
from crier.kube.model.wire import decode, object_key

log = logging.getLogger(__name__)


class Change[T](msgspec.Struct, frozen=True):
    """The new state of one object."""

    key: str
    object: T | None
    """None if the object was deleted, or if it could not be decoded."""
    error: str = ""
    """The reason why the object could not be decoded."""
    version: int = 0
    """The object's resourceVersion as a number, or 0 if it is unknown."""


class _IdentityWire(msgspec.Struct, frozen=True, gc=False, rename="camel"):
    name: str = ""
    namespace: str | None = None
    resource_version: str | None = None


class _ObjectWire(msgspec.Struct, frozen=True, gc=False):
    metadata: _IdentityWire


class _EventWire(msgspec.Struct, frozen=True):
    type: str
    object: msgspec.Raw


_EVENT: Final = msgspec.json.Decoder(_EventWire)
_STATUS: Final = msgspec.json.Decoder(StatusWire)
_OBJECT: Final = msgspec.json.Decoder(_ObjectWire)


class EventDecoder[T]:
    """Converts watch events and objects of a list to changes. Logs and skips invalid ones."""

    def __init__(self, decode: Callable[[bytes], T]) -> None:
        self._decode = decode

    def decode_events(self, lines: list[bytes]) -> tuple[list[Change[T]], str, ApiError | None]:
        """Return the changes, the newest resourceVersion or "", and the error that ends the watch or None."""
        changes: list[Change[T]] = []
        version = ""
        for line in lines:
            try:
                event = _EVENT.decode(line)
                if event.type == "ERROR":
                    return changes, version, status_error(_STATUS.decode(event.object))
                if event.type == "BOOKMARK":
                    version = _OBJECT.decode(event.object).metadata.resource_version or version
                    continue
                meta = _identify(event.object)
            except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError, DecodeError) as problem:
                log.warning("event_not_decoded", extra={"error": str(problem)})
                continue
            version = meta.resource_version or version
            if event.type == "DELETED":
                key = object_key(meta.namespace, meta.name)
                changes.append(Change(key, None, version=version_number(meta.resource_version)))
            elif event.type in ("ADDED", "MODIFIED"):
                changes.append(self._decode_named(event.object, meta))
        return changes, version, None

    def decode_object(self, raw: msgspec.Raw) -> Change[T] | None:
        """Decode an object of a list. Return None if it has no name."""
        try:
            meta = _identify(raw)
        except DecodeError as problem:
            log.warning("object_without_name", extra={"error": str(problem)})
            return None
        return self._decode_named(raw, meta)

    def _decode_named(self, raw: msgspec.Raw, meta: _IdentityWire) -> Change[T]:
        key = object_key(meta.namespace, meta.name)
        version = version_number(meta.resource_version)
        try:
            return Change(key, self._decode(bytes(raw)), version=version)
        except DecodeError as problem:
            return Change(key, None, str(problem), version)


def _identify(raw: msgspec.Raw) -> _IdentityWire:
    """Decode only the name and the version, because labels and annotations can be large.

    Raises DecodeError if the object is invalid or has no name.
    """
    meta = decode(_OBJECT, raw).metadata
    if not meta.name:
        raise DecodeError("metadata.name is missing")
    return meta


def version_number(text: str | None) -> int:
    """Convert a resourceVersion to a number. Return 0 if it is not a number.

    The number grows with each change. Kubernetes guarantees this since version 1.35, but earlier ones do it,
    too.
    """
    return int(text) if text and len(text) < 20 and text.isascii() and text.isdigit() else 0
