"""Reads from a Service's `metadata.managedFields` who maintains it, and who has set `crier.dev/node`.

The annotation names the node that announces the Service's addresses.  Both the controller and users write it,
and the controller must not move an address that a user has *pinned*.  The API server notes which client, or
*field manager*, has written each field: the key `f:NAME` in its `fieldsV1`.

That is not enough after a restore from a backup, because the tool that creates the Service manages all its
annotations.  So Crier repeats its own choice in a second annotation, `placement.crier.dev/chosen-node`:

    crier.dev/node         chosen-node            pinned?
    node-1, by crier       node-1, by crier       no
    node-2, by kubectl     node-1, by crier       yes
    node-1, by velero      node-1, by velero      no: the tool has only copied Crier's choice
    node-1, by kubectl     node-1, by crier       yes: the user has applied the node that Crier chose
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

from crier.kube.model.annotations import CHOSEN_NODE_ANNOTATION, NODE_ANNOTATION

OWN_MANAGER: Final = "crier"
"""The field manager of the controller and of the command `crier`.  The API server takes it from the
User-Agent header."""


class _AnnotationsWire(msgspec.Struct, frozen=True):
    node: msgspec.Raw = msgspec.field(default=msgspec.Raw(), name=f"f:{NODE_ANNOTATION}")
    chosen_node: msgspec.Raw = msgspec.field(default=msgspec.Raw(), name=f"f:{CHOSEN_NODE_ANNOTATION}")


class _MetadataWire(msgspec.Struct, frozen=True):
    annotations: _AnnotationsWire = msgspec.field(default=_AnnotationsWire(), name="f:annotations")


class _FieldsWire(msgspec.Struct, frozen=True):
    metadata: _MetadataWire = msgspec.field(default=_MetadataWire(), name="f:metadata")
    spec: msgspec.Raw = msgspec.field(default=msgspec.Raw(), name="f:spec")


class _EntryWire(msgspec.Struct, frozen=True):
    manager: str = ""
    subresource: str = ""
    fields: _FieldsWire = msgspec.field(default=_FieldsWire(), name="fieldsV1")


_DECODER: Final = msgspec.json.Decoder(list[_EntryWire])


def _decode(managed_fields: msgspec.Raw) -> list[_EntryWire]:
    try:
        return _DECODER.decode(managed_fields)
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
        return []


def list_managers(managed_fields: msgspec.Raw) -> tuple[str, ...]:
    """Return the other clients that have written more than the status, first that with most of the spec."""
    entries = sorted(_decode(managed_fields), key=lambda entry: -len(entry.fields.spec))
    names = (entry.manager for entry in entries if not entry.subresource)
    return tuple(name for name in names if name not in ("", OWN_MANAGER))


def is_pinned_by_user(annotations: Mapping[str, str], managed_fields: msgspec.Raw) -> bool:
    """Return whether a user has chosen the Service's node.  In doubt, the choice is a user's."""
    if not (node := annotations.get(NODE_ANNOTATION)):
        return False
    entries = _decode(managed_fields)
    wrote_node = {entry.manager for entry in entries if entry.fields.metadata.annotations.node}
    if annotations.get(CHOSEN_NODE_ANNOTATION) != node:
        # A user has changed the node, or a release of Crier without the second annotation has written it.
        return wrote_node != {OWN_MANAGER}
    wrote_chosen_node = {entry.manager for entry in entries if entry.fields.metadata.annotations.chosen_node}
    wrote_only_node = wrote_node - wrote_chosen_node
    return bool(wrote_only_node - {OWN_MANAGER})
