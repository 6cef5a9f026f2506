"""Decodes the Lease with which the replicas of Crier's controller elect the one that allocates addresses."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

import msgspec

from crier.kube.model.wire import MetaWire, Namespaced, ObjectDecoder, Skipped

CONTROLLER_LEASE: Final = "crier-controller"
"""Name of the Lease that the leading controller holds."""
READS_NODE_FACTS_ANNOTATION: Final = "crier.dev/reads-records"
"""With this annotation, the leader tells the speakers (Crier's pods on the nodes) that it reads their nodes'
addresses and subnets from their own Leases.  A leader of an older release reads only MetalLB's status objects
of the kind ConfigurationState.  It removes the annotation, and then the speakers write these facts there,
too.
"""


class _SpecWire(msgspec.Struct, frozen=True, gc=False, rename="camel"):
    holder_identity: str | None = None
    lease_duration_seconds: int | None = None
    acquire_time: str | None = None
    renew_time: str | None = None
    lease_transitions: int | None = None


_DECODER: Final = ObjectDecoder(MetaWire, _SpecWire, Skipped)


@dataclass(frozen=True, slots=True, kw_only=True)
class Lease(Namespaced):
    """The fields of a Lease that Crier uses."""

    namespace: str
    name: str
    resource_version: str = ""
    holder: str = ""
    """Name of the leader."""
    duration: int = 0
    """Seconds for which the Lease is valid after a renewal. 0 if not set."""
    acquired: str = ""
    """Time at which the leader got the Lease, as text (RFC 3339). Do not compare it with this node's clock,
    because the clocks of two nodes may differ."""
    renewed: str = ""
    """Time of the last renewal, as text (RFC 3339)."""
    transitions: int = 0
    """How often the leader has changed."""
    reads_node_facts: bool = False
    """True if the Lease has `READS_NODE_FACTS_ANNOTATION`."""

    @classmethod
    def decode(cls, data: bytes) -> Lease:
        """Decode the JSON of a Lease. Raises DecodeError if it is invalid."""
        meta, spec, _ = _DECODER.decode(data)
        return cls(
            namespace=meta.namespace or "",
            name=meta.name,
            resource_version=meta.resource_version or "",
            holder=spec.holder_identity or "",
            duration=spec.lease_duration_seconds or 0,
            acquired=spec.acquire_time or "",
            renewed=spec.renew_time or "",
            transitions=spec.lease_transitions or 0,
            reads_node_facts=READS_NODE_FACTS_ANNOTATION in (meta.annotations or {}),
        )
