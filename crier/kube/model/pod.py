"""Decodes a Pod: its address, its node, its labels, and the fields that decide on which nodes it can run.

Crier uses this for its own pods, to know on which nodes a speaker runs or should run.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

import msgspec

from crier.kube.model.gossip_port import Container, find_configured_port
from crier.kube.model.scheduling import Affinity, Scheduling, Toleration
from crier.kube.model.wire import NO_LABELS, MetaWire, Namespaced, ObjectDecoder


class _SpecWire(msgspec.Struct, frozen=True, gc=False, rename="camel"):
    node_name: str | None = None
    node_selector: dict[str, str] | None = None
    affinity: Affinity | None = None
    tolerations: tuple[Toleration, ...] | None = None
    containers: tuple[Container, ...] | None = None


class _StatusWire(msgspec.Struct, frozen=True, gc=False):
    pod_ip: str | None = msgspec.field(default=None, name="podIP")
    phase: str | None = None


_DECODER: Final = ObjectDecoder(MetaWire, _SpecWire, _StatusWire)


@dataclass(frozen=True, slots=True, kw_only=True)
class Pod(Namespaced):
    """The fields of a Pod that Crier uses."""

    namespace: str
    name: str
    uid: str = ""
    labels: Mapping[str, str] = field(default=NO_LABELS)
    ip: str = ""
    """IP address. Empty if the Pod has none yet."""
    node_name: str = ""
    phase: str = ""
    created: str = ""
    """Time of its creation, as text (RFC 3339)."""
    terminating: bool = False
    scheduling: Scheduling = field(default_factory=Scheduling)
    gossip_port: int = 0
    """A speaker's gossip port; 0 if the Pod does not show it."""

    @property
    def has_ended(self) -> bool:
        """True if its containers have ended and do not start again."""
        return self.phase in ("Succeeded", "Failed")

    @classmethod
    def decode(cls, data: bytes) -> Pod:
        """Decode the JSON of a Pod. Raises DecodeError if it is invalid."""
        meta, spec, status = _DECODER.decode(data)
        return cls(
            namespace=meta.namespace or "",
            name=meta.name,
            uid=meta.uid or "",
            labels=meta.labels or NO_LABELS,
            ip=status.pod_ip or "",
            node_name=spec.node_name or "",
            phase=status.phase or "",
            created=meta.creation_timestamp or "",
            terminating=meta.deletion_timestamp is not None,
            scheduling=Scheduling(
                spec.node_selector or {}, spec.affinity or Affinity(), spec.tolerations or ()
            ),
            gossip_port=find_configured_port(spec.containers or ()),
        )
