"""Finds the node on which the controller has placed each Service: its annotation `crier.dev/node`.

The speakers let that node announce the Service's VIP.  Two rules say which annotation counts.

Services that share an address must be on the same node.  The controller writes the same annotation for all
of them, but one after the other.  Until then, the annotation of the oldest of them counts for all.  So users
who share the address of an older Service cannot move it.

Operators and Terraform remove the annotations that they do not know, and that must not move a VIP.  So the
last annotation still counts.  A speaker that starts meanwhile takes the node that announces the Service.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from crier.election.shared_addresses import SharedAddresses
from crier.kube.model.service import Service
from crier.kube.model.wire import NO_LABELS


class _Annotation(NamedTuple):
    created: str = ""
    """The time at which the Service was created.  The texts sort by age."""
    node: str = ""


class AnnotatedNodes:
    """Finds the node for each Service.  Call `update` after each change of the Services."""

    def __init__(self) -> None:
        self._shared = SharedAddresses()
        """Knows which Services share addresses."""
        self._annotations: dict[str, _Annotation] = {}
        """The own annotation of each Service that has an address."""
        self._nodes: dict[str, str] = {}
        """The annotation that counts for each of these Services."""

    def update(
        self,
        changed: Iterable[str],
        services: Mapping[str, Service],
        announcing: Mapping[str, str] = NO_LABELS,
    ) -> set[str]:
        """Read the changed Services again.  Return all Services that have another node now.

        `announcing`: the node that counts for each Service without an annotation.
        """
        affected: set[str] = set()
        changed_addresses: set[str] = set()
        for key in changed:
            addresses, annotation = _read(services.get(key), announcing.get(key, ""))
            old_addresses = self._shared.addresses(key)
            old_annotation = self._annotations.get(key, _Annotation())
            is_same_service = addresses == old_addresses and annotation.created == old_annotation.created
            if is_same_service and annotation.node in ("", old_annotation.node):
                continue  # if a client has removed the annotation, the old one still counts
            changed_addresses.update(old_addresses, addresses)
            self._shared.put(key, addresses)
            if addresses:
                self._annotations[key] = annotation
            else:
                del self._annotations[key]
                del self._nodes[key]
                affected.add(key)
        # In each group of Services that share addresses, the oldest Service with an annotation decides.
        for group in self._shared.groups(changed_addresses):
            annotated = [key for key in group if self._annotations[key].node]
            oldest = min(annotated, key=lambda key: (self._annotations[key].created, key), default="")
            node = self._annotations[oldest].node if oldest else ""
            affected.update(key for key in group if self._nodes.get(key, "") != node)
            self._nodes.update(dict.fromkeys(group, node))
        return affected

    def node_of(self, service: str) -> str:
        """Return the node in the annotation that counts for the Service; "" if there is no annotation."""
        return self._nodes.get(service, "")


def _read(service: Service | None, announcing: str) -> tuple[tuple[str, ...], _Annotation]:
    """Return a Service's addresses and its annotation.  Both are empty if it has no address."""
    if service is None or not service.is_load_balancer or not any(service.ingress_ips):
        return (), _Annotation()
    addresses = tuple(dict.fromkeys(filter(None, service.ingress_ips)))
    return addresses, _Annotation(service.created, service.placed_on or announcing)
