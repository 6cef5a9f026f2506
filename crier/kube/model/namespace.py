"""Namespace: its name and its labels. The labels decide which pools its Services may use."""

from __future__ import annotations

from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field

from crier.kube.model import wire
from crier.kube.model.wire import NO_LABELS, select_labels


@dataclass(frozen=True, slots=True, kw_only=True)
class Namespace:
    """The fields of a Namespace that Crier uses."""

    name: str
    uid: str = field(default="", compare=False)
    """Only `decode_selected` sets it. The controller identifies the cluster by the UID of kube-system."""
    labels: Mapping[str, str] = field(default=NO_LABELS)

    @classmethod
    def decode(cls, data: bytes) -> Namespace:
        """Decode the JSON of a Namespace. Raises DecodeError if it is invalid."""
        meta = wire.decode_meta(data)
        return cls(name=meta.name, labels=meta.labels or NO_LABELS)

    @classmethod
    def decode_selected(cls, data: bytes, labels: AbstractSet[str]) -> Namespace:
        """Decode a Namespace with only these of its labels. Raises DecodeError if it is invalid."""
        meta = wire.decode_meta(data)
        return cls(name=meta.name, uid=meta.uid or "", labels=select_labels(meta.labels, labels))
