"""Indexes the nodes of each Service's pods, from the EndpointSlices, so that a VIP can start at its pods.

The controller watches all EndpointSlices of the cluster, and users can put 1,000 endpoints into each.  So it
keeps only a summary of fixed size.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from crier.kube.model.endpoints import decode_nodes


class PodNodes(NamedTuple):
    """A summary of where the pods of one or more Services are, without the terminating ones."""

    nodes: tuple[str, ...] = ()
    """At most two, which tells whether they are on no node, one or several.  "" is outside the cluster."""
    has_ready_pod: bool = False

    @classmethod
    def of(cls, pods: Iterable[tuple[str, bool]]) -> PodNodes:
        """Summarize the node and the readiness of each pod."""
        known = set(pods)
        return cls(tuple(sorted({node for node, _ in known})[:2]), any(is_ready for _, is_ready in known))

    @property
    def only_node(self) -> str:
        """The node of all pods, ready or not; "" if there are none, or if they are on several nodes."""
        return self.nodes[0] if len(self.nodes) == 1 else ""


class SliceSummary(NamedTuple):
    """What the controller keeps of one EndpointSlice."""

    service: str
    """The Service, as `namespace/name`; "" if the EndpointSlice belongs to none."""
    pods: PodNodes

    @classmethod
    def decode(cls, data: bytes) -> SliceSummary:
        """Decode the JSON of an EndpointSlice.  Raises DecodeError if it is invalid."""
        service, endpoints = decode_nodes(data)
        pods = (
            (each.node_name or "", not each.conditions or each.conditions.ready is not False)
            for each in endpoints
            if not (each.conditions and each.conditions.terminating)
        )
        return cls(service, PodNodes.of(pods))


class EndpointIndex:
    """Groups the summaries of the EndpointSlices by their Service."""

    def __init__(self) -> None:
        self._summaries: dict[str, SliceSummary] = {}
        """By the `namespace/name` of the EndpointSlice."""
        self._slices: dict[str, tuple[str, ...]] = {}
        """The EndpointSlices of each Service.  Most have one, and a tuple needs less memory than a set."""

    def update(self, changed: Iterable[str], summaries: Mapping[str, SliceSummary]) -> set[str]:
        """Read the changed EndpointSlices again.  Return the Services that they belong or belonged to."""
        services: set[str] = set()
        for key in changed:
            if old := self._summaries.pop(key, None):
                services.add(old.service)
                if others := tuple(other for other in self._slices.pop(old.service) if other != key):
                    self._slices[old.service] = others
            if (new := summaries.get(key)) and new.service:
                services.add(new.service)
                self._summaries[key] = new
                self._slices[new.service] = (*self._slices.get(new.service, ()), key)
        return services

    def find_pod_nodes(self, services: Iterable[str]) -> PodNodes:
        """Return where the pods of all these Services are."""
        parts = (self._summaries[key].pods for service in services for key in self._slices.get(service, ()))
        return PodNodes.of((node, part.has_ready_pod) for part in parts for node in part.nodes)
