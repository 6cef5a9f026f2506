"""Decodes the pods of one node for egress, which SNATs a Service's pods to the Service's address.

With `--egress`, each speaker watches all pods of its own node, and keeps only these fields.
"""

from __future__ import annotations

from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from typing import Final

import msgspec

from crier.kube.model.addresses import Address, parse_valid_addresses
from crier.kube.model.wire import NO_LABELS, MetaWire, Namespaced, ObjectDecoder, select_labels


class _SpecWire(msgspec.Struct, frozen=True, gc=False, rename="camel"):
    host_network: bool | None = None


class _AddressWire(msgspec.Struct, frozen=True, gc=False):
    ip: str = ""


class _ConditionWire(msgspec.Struct, frozen=True, gc=False):
    type: str = ""
    status: str = ""


class _StatusWire(msgspec.Struct, frozen=True):
    pod_ip: str | None = msgspec.field(default=None, name="podIP")
    pod_ips: tuple[_AddressWire, ...] | None = msgspec.field(default=None, name="podIPs")
    phase: str | None = None
    conditions: tuple[_ConditionWire, ...] | None = None


_DECODER: Final = ObjectDecoder(MetaWire, _SpecWire, _StatusWire)
_NO_SANDBOX: Final = _ConditionWire("PodReadyToStartContainers", "False")
"""The condition of a pod that has no network namespace.  Its status may still show its old addresses."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalPod(Namespaced):
    """A pod on this speaker's node, with the fields that egress SNAT needs."""

    namespace: str
    name: str
    uid: str = ""
    labels: Mapping[str, str] = field(default=NO_LABELS)
    addresses: tuple[Address, ...] = ()
    """Empty while it has no network: before its start, and after a boot of its node."""
    host_network: bool = False
    has_ended: bool = False
    """True if its containers have ended and do not start again.  Another pod may have its addresses."""
    created: str = ""

    @classmethod
    def decode(cls, data: bytes, labels: AbstractSet[str]) -> LocalPod:
        """Decode the JSON of a Pod, and keep only the labels with these keys.  Raises DecodeError if it is
        invalid."""
        meta, spec, status = _DECODER.decode(data)
        # A pod has at most one address of each IP family.
        texts = [each.ip for each in (status.pod_ips or ())[:2]] or [status.pod_ip or ""]
        has_network = _NO_SANDBOX not in (status.conditions or ())
        return cls(
            namespace=meta.namespace or "",
            name=meta.name,
            uid=meta.uid or "",
            labels=select_labels(meta.labels, labels),
            addresses=tuple(parse_valid_addresses(texts)) if has_network else (),
            host_network=bool(spec.host_network),
            has_ended=status.phase in ("Succeeded", "Failed"),
            created=meta.creation_timestamp or "",
        )
