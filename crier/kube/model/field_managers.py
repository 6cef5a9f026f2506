"""Reads from a Service's `metadata.managedFields` whether a user has set its annotation `crier.dev/node`.

The annotation names the node of the Service's VIPs.  Both the controller and users write it, and the
controller must not move a VIP that a user has *pinned*.  The API server records which client, or *field
manager*, has written each field.  That also covers the annotations of earlier releases.

A VIP is an address of a Service.  In `fieldsV1`, the key `f:NAME` says that the manager has written the field
NAME.
"""

from __future__ import annotations

from typing import Final

import msgspec

from crier.kube.model.annotations import NODE_ANNOTATION

OWN_MANAGER: Final = "crier"
"""The field manager of the controller and of the command `crier`.  The API server takes it from the
User-Agent header."""


class _AnnotationsWire(msgspec.Struct, frozen=True):
    node: msgspec.Raw = msgspec.field(default=msgspec.Raw(), name=f"f:{NODE_ANNOTATION}")


class _MetadataWire(msgspec.Struct, frozen=True):
    annotations: _AnnotationsWire = msgspec.field(default=_AnnotationsWire(), name="f:annotations")


class _FieldsWire(msgspec.Struct, frozen=True):
    metadata: _MetadataWire = msgspec.field(default=_MetadataWire(), name="f:metadata")


class _EntryWire(msgspec.Struct, frozen=True):
    manager: str = ""
    fields: _FieldsWire = msgspec.field(default=_FieldsWire(), name="fieldsV1")


_DECODER: Final = msgspec.json.Decoder(list[_EntryWire])


def is_pinned(managed_fields: msgspec.Raw) -> bool:
    """Return False only if the JSON of managedFields shows that Crier alone has written the annotation."""
    try:
        entries = _DECODER.decode(managed_fields)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        return True
    return {entry.manager for entry in entries if entry.fields.metadata.annotations.node} != {OWN_MANAGER}
