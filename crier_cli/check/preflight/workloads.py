"""Decodes the Deployment of MetalLB's controller and the DaemonSet of its speakers."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

import msgspec

from crier.inspect.objects import find_component
from crier.kube.model import wire


class FieldManager(msgspec.Struct, frozen=True, rename="camel"):
    """An entry of metadata.managedFields."""

    manager: str = ""
    operation: str = ""
    fields_v1: msgspec.Raw = msgspec.Raw(b"{}")


class Metadata(msgspec.Struct, frozen=True, rename="camel"):
    name: str = ""
    namespace: str = ""
    labels: dict[str, str] = {}
    annotations: dict[str, str] = {}
    managed_fields: tuple[FieldManager, ...] = ()
    owner_references: tuple[dict[str, object], ...] = ()


class _Variable(msgspec.Struct, frozen=True, rename="camel"):
    name: str
    value: str = ""
    value_from: object = None


class _Container(msgspec.Struct, frozen=True):
    name: str
    image: str = ""
    command: tuple[str, ...] = ()
    args: tuple[str, ...] = ()
    env: tuple[_Variable, ...] = ()


class _PodSpec(msgspec.Struct, frozen=True):
    containers: tuple[_Container, ...] = ()


class _Template(msgspec.Struct, frozen=True):
    metadata: Metadata = Metadata()
    spec: _PodSpec = _PodSpec()


class _Spec(msgspec.Struct, frozen=True):
    template: _Template = _Template()


class _Object(msgspec.Struct, frozen=True):
    metadata: Metadata
    spec: _Spec = _Spec()


_DECODER: Final = msgspec.json.Decoder(_Object)


@dataclass(frozen=True, slots=True)
class Workload:
    component: str
    """`controller` or `speaker`."""
    metadata: Metadata
    image: str
    arguments: tuple[str, ...]
    variables: Mapping[str, str | None]
    """The environment.  None stands for a value that only the kubelet knows."""

    @property
    def title(self) -> str:
        return f"{'DaemonSet' if self.component == 'speaker' else 'Deployment'} {self.metadata.name}"

    @property
    def version(self) -> str:
        """The tag of the image; "" if it has none."""
        return self.image.partition("@")[0].rpartition("/")[2].partition(":")[2]


def decode_metadata(data: bytes) -> Metadata:
    """Raises DecodeError."""
    return wire.decode(_DECODER, data).metadata


def decode_workload(data: bytes) -> Workload | None:
    """Return None for the workload of another program.  Raises DecodeError."""
    found = wire.decode(_DECODER, data)
    template = found.spec.template
    for container in template.spec.containers:
        variables = {each.name: None if each.value_from else each.value for each in container.env}
        component = find_component(template.metadata.labels, variables)
        if component in ("controller", "speaker") and container.name.endswith(component):
            arguments = (*container.command[1:], *container.args)
            return Workload(component, found.metadata, container.image, arguments, variables)
    return None
