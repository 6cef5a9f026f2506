"""Decodes a DaemonSet.  Crier reads only how many pods it should have: the expected number of speakers."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

import msgspec

from crier.kube.model.wire import MetaWire, Namespaced, ObjectDecoder, Skipped


class _StatusWire(msgspec.Struct, frozen=True, gc=False, rename="camel"):
    desired_number_scheduled: int = 0


_DECODER: Final = ObjectDecoder(MetaWire, Skipped, _StatusWire)


@dataclass(frozen=True, slots=True, kw_only=True)
class DaemonSet(Namespaced):
    """The fields of a DaemonSet that Crier uses."""

    namespace: str
    name: str
    desired: int
    """Number of nodes that should run a pod of the DaemonSet, including failed nodes."""

    @classmethod
    def decode(cls, data: bytes) -> DaemonSet:
        """Decode the JSON of a DaemonSet. Raises DecodeError if it is invalid."""
        meta, _, status = _DECODER.decode(data)
        return cls(namespace=meta.namespace or "", name=meta.name, desired=status.desired_number_scheduled)
