"""Decodes a DaemonSet: how many pods it should have, and their image."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

import msgspec

from crier.kube.model.wire import MetaWire, Namespaced, ObjectDecoder


class _ContainerWire(msgspec.Struct, frozen=True, gc=False):
    image: str = ""


class _PodSpecWire(msgspec.Struct, frozen=True):
    containers: tuple[_ContainerWire, ...] | None = None


class _TemplateWire(msgspec.Struct, frozen=True):
    spec: _PodSpecWire = _PodSpecWire()


class _SpecWire(msgspec.Struct, frozen=True):
    template: _TemplateWire = _TemplateWire()


class _StatusWire(msgspec.Struct, frozen=True, gc=False, rename="camel"):
    desired_number_scheduled: int = 0


# Decodes metadata, spec and status.  The `...Wire` structs mirror the needed parts of the API's JSON.
_DECODER: Final = ObjectDecoder(MetaWire, _SpecWire, _StatusWire)


@dataclass(frozen=True, slots=True, kw_only=True)
class DaemonSet(Namespaced):
    """The fields of a DaemonSet that Crier uses."""

    namespace: str
    name: str
    desired: int
    """Number of nodes that should run a pod of the DaemonSet, including failed nodes."""
    image: str = ""
    """The image of the first container."""

    @classmethod
    def decode(cls, data: bytes) -> DaemonSet:
        """Decode the JSON of a DaemonSet. Raises DecodeError if it is invalid."""
        meta, spec, status = _DECODER.decode(data)
        return cls(
            namespace=meta.namespace or "",
            name=meta.name,
            desired=status.desired_number_scheduled,
            image=next((each.image for each in spec.template.spec.containers or ()), ""),
        )
