"""Finds the node on which the controller has placed each Service: its annotation `crier.dev/node`.

Services that share an address must be on the same node.  The controller writes the same annotation for all
of them, but one after the other.  Until then, the annotation of the oldest of them counts for all.  So users
who share the address of an older Service cannot move it.

Some clients remove all annotations that they do not know, for example Terraform and `kubectl replace`.  The
controller writes the annotation again after some seconds.  Until then, the last one counts.  Otherwise the
VIP would move, and all of its connections would be reset.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from crier.election.shared_addresses import SharedAddresses
from crier.kube.model.annotations import NODE_ANNOTATION
from crier.kube.model.service import Service


class AnnotatedNodes:
    """Finds the node for each Service.  Call `update` after each change of the Services."""

    def __init__(self) -> None:
        self._shared = SharedAddresses()
        """Knows which Services share addresses."""
        self._annotations: dict[str, tuple[str, str]] = {}
        """For each Service with an address, the time of its creation and its annotation."""
        self._nodes: dict[str, str] = {}
        """The annotation that counts for each of these Services."""

    def update(self, changed: Iterable[str], services: Mapping[str, Service]) -> set[str]:
        """Read the changed Services again.  Return all Services for which `find` returns another node now."""
        affected: set[str] = set()
        touched: set[str] = set()
        for key in changed:
            before, (addresses, annotation) = self._shared.addresses(key), _read(services.get(key))
            last = self._annotations.get(key, ("", ""))
            # `last` and `annotation` are pairs of the creation time and the node.  With the same addresses
            # and creation time, it is still the same Service.
            if (before, last[0]) == (addresses, annotation[0]) and not annotation[1]:
                annotation = last  # a client has removed it
            if (before, last) == (addresses, annotation):
                continue
            touched.update(before, addresses)
            self._shared.put(key, addresses)
            if addresses:
                self._annotations[key] = annotation
            else:
                del self._annotations[key]
                del self._nodes[key]
                affected.add(key)
        # In each group of Services that share addresses, the oldest Service with an annotation decides.
        for group in self._shared.groups(touched):
            oldest_first = sorted((self._annotations[key][0], key) for key in group)
            node = next(filter(None, (self._annotations[key][1] for _, key in oldest_first)), "")
            affected.update(key for key in group if self._nodes.get(key, "") != node)
            self._nodes.update(dict.fromkeys(group, node))
        return affected

    def find(self, service: str) -> str:
        """Return the node in the annotation that counts for the Service; "" if there is no annotation."""
        return self._nodes.get(service, "")


def _read(service: Service | None) -> tuple[tuple[str, ...], tuple[str, str]]:
    """Return a Service's addresses, and the time of its creation with its annotation.

    All are empty if it has no address.
    """
    if service is None or not service.is_load_balancer or not any(service.ingress_ips):
        return (), ("", "")
    addresses = tuple(dict.fromkeys(filter(None, service.ingress_ips)))
    return addresses, (service.created, service.annotations.get(NODE_ANNOTATION, ""))
