"""Decodes MetalLB's workloads: the Deployment of its controller and the DaemonSet of its speakers.

`crier check --cluster` reads from them MetalLB's version, its settings, and the tool that installed it, to
plan a migration to Crier.

The private structs mirror the API's JSON, with only the fields that are needed.  The same code reads a
workload that runs Crier already.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final, TypeAlias

import msgspec

from crier.inspect.objects import find_component
from crier.kube.model import wire
from crier.kube.model.scheduling import Affinity, Toleration

Version: TypeAlias = tuple[int, ...]
OLDEST: Final = (0, 13, 2)
"""The oldest version of MetalLB from which a migration works."""
NEWEST: Final = (0, 16, 2)
"""The last version of MetalLB whose rules are known."""


class FieldManager(msgspec.Struct, frozen=True, rename="camel"):
    """An entry of metadata.managedFields."""

    manager: str = ""
    operation: str = ""
    fields_v1: msgspec.Raw = msgspec.Raw(b"{}")

    def owns(self, field: str) -> bool:
        """Return whether the manager has set a field with this name, at any depth."""
        # `fieldsV1` has the key `f:NAME` for a field, and `k:{"name":"NAME"}` for a named entry of a list.
        return f'"f:{field}"'.encode() in bytes(self.fields_v1)

    def owns_entry(self, name: str) -> bool:
        """Return whether the manager has written to the entry of a list that has this name."""
        return msgspec.json.encode(f'k:{{"name":"{name}"}}') in bytes(self.fields_v1)

    @property
    def is_installer(self) -> bool:
        """True if the manager has written the whole workload.  An edit cannot change the selector."""
        return self.owns("selector")


class Metadata(msgspec.Struct, frozen=True, rename="camel"):
    """The metadata of an object, with the marks that installers leave."""

    name: str = ""
    namespace: str = ""
    labels: dict[str, str] = {}
    annotations: dict[str, str] = {}
    managed_fields: tuple[FieldManager, ...] = ()
    owner_references: tuple[wire.OwnerWire, ...] = ()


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


class _PodSpec(msgspec.Struct, frozen=True, rename="camel"):
    containers: tuple[_Container, ...] = ()
    node_selector: dict[str, str] = {}
    affinity: Affinity = Affinity()
    tolerations: tuple[Toleration, ...] = ()


class _Template(msgspec.Struct, frozen=True):
    metadata: Metadata = Metadata()
    spec: _PodSpec = _PodSpec()


class _Spec(msgspec.Struct, frozen=True):
    template: _Template = _Template()


class _Object(msgspec.Struct, frozen=True):
    metadata: Metadata
    spec: _Spec = _Spec()


class _WholeSpec(msgspec.Struct, frozen=True):
    spec: dict[str, Any]


_DECODER: Final = msgspec.json.Decoder(_Object)
_SPEC_DECODER: Final = msgspec.json.Decoder(_WholeSpec)
_RELEASE: Final = re.compile(r"v?(0)\.(\d{1,3})\.(\d{1,3})")


@dataclass(frozen=True, slots=True)
class Workload:
    """MetalLB's Deployment or DaemonSet."""

    component: str
    """`controller` or `speaker`."""
    metadata: Metadata
    spec: Mapping[str, Any]
    """All fields of the object's spec, also unknown ones."""
    container: str
    """The name of MetalLB's container.  The next three fields describe that container."""
    image: str
    arguments: tuple[str, ...]
    variables: Mapping[str, str | None]
    """The environment.  None stands for a value that only the kubelet knows."""
    runs_crier: bool
    """True if the workload is migrated already."""

    @property
    def kind(self) -> str:
        return "DaemonSet" if self.component == "speaker" else "Deployment"

    @property
    def title(self) -> str:
        return f"{self.kind} {self.metadata.name}"

    @property
    def tag(self) -> str:
        """The tag of the image; "" if it has none."""
        return self.image.partition("@")[0].rpartition("/")[2].partition(":")[2]

    @property
    def version(self) -> Version | None:
        """MetalLB's version, from the tag, or without a tag from the chart's label; None if unknown."""
        found = _RELEASE.match(self.tag or self.metadata.labels.get("app.kubernetes.io/version", ""))
        return tuple(map(int, found.groups())) if found and not self.runs_crier else None

    @property
    def bgp_type(self) -> str:
        return self.variables.get("METALLB_BGP_TYPE") or "native"


def decode_metadata(data: bytes) -> Metadata:
    """Decode the metadata of any object.  Raises DecodeError."""
    return wire.decode(_DECODER, data).metadata


def decode_workload(data: bytes) -> Workload | None:
    """Decode a Deployment or DaemonSet.  Return None if it is another program's.  Raises DecodeError."""
    decoded = wire.decode(_DECODER, data)
    template = decoded.spec.template
    for container in template.spec.containers:
        variables = {each.name: None if each.value_from else each.value for each in container.env}
        component = find_component(template.metadata.labels, variables)
        # `component` is the pod's label, or "" if the pod is not MetalLB's.  Skip sidecars, such as FRR.
        if component in ("controller", "speaker") and container.name.endswith(component):
            return Workload(
                component,
                decoded.metadata,
                wire.decode(_SPEC_DECODER, data).spec,
                container.name,
                container.image,
                (*container.command[1:], *container.args),
                variables,
                runs_crier=container.command[:1] == (f"crier-{component}",),
            )
    return None
