"""Namespace: its name and its labels. The labels decide which pools its Services may use."""

from __future__ import annotations

from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field

from crier.kube.model import wire
from crier.kube.model.annotations import Annotations, keep_declared
from crier.kube.model.wire import NO_LABELS, select_labels


@dataclass(frozen=True, slots=True, kw_only=True)
class Namespace:
    """The fields of a Namespace that Crier uses."""

    name: str
    uid: str = ""
    """The controller identifies the cluster by the UID of kube-system."""
    labels: Mapping[str, str] = field(default=NO_LABELS)
    annotations: Annotations = field(default=NO_LABELS)

    @classmethod
    def decode(cls, data: bytes, labels: AbstractSet[str] | None = None) -> Namespace:
        """Decode a Namespace, with all of its labels or only these. Raises DecodeError if it is invalid."""
        meta = wire.decode_meta(data)
        return cls(
            name=meta.name,
            uid=meta.uid or "",
            labels=(meta.labels or NO_LABELS) if labels is None else select_labels(meta.labels, labels),
            annotations=keep_declared(meta.annotations, "Namespace") or NO_LABELS,
        )
