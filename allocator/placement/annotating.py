"""Builds the writes of the annotation `crier.dev/node`, and keeps the mark that says who has chosen the node.

The annotation names the node that should announce the Service's address.  If a user has set it, the Service
is *pinned*, and the controller does not move it.  Usually the Service's managedFields show who has set it.
But after a restore from a backup, they name the backup tool for all annotations.  So Crier repeats its own
choice in the *mark*, the annotation `placement.crier.dev/chosen-node`:

    crier.dev/node    mark      chosen by
    node-1            node-1    Crier
    node-2            none      a user
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from dataclasses import replace
from itertools import islice
from typing import Final

from allocator.addresses.status_write import StatusWrite
from allocator.events import ServiceEvent
from crier.kube.model.annotations import (
    AVOIDED_NODES_ANNOTATION,
    CHOSEN_NODE_ANNOTATION,
    FORMER_ADDRESSES,
    NODE_ANNOTATION,
    UNTRIED_ANNOTATION,
)
from crier.kube.model.service import Service

MAX_WRITES: Final = 2
"""Number of attempts to add a mark.  A client or a webhook may remove annotations that it does not know."""


def with_node(write: StatusWrite, service: Service, node: str, *events: ServiceEvent) -> StatusWrite:
    """Add the node, its mark and these Events to a write for this Service."""
    is_users_choice = service.is_pinned_by_user and node == service.annotations.get(NODE_ANNOTATION)
    return replace(
        write,
        node=node,
        chosen_node="" if is_users_choice else node,
        avoided_nodes=service.annotations.get(AVOIDED_NODES_ANNOTATION, ""),
        events=(*write.events, *events),
    )


def make_node_write(service: Service, node: str, *events: ServiceEvent) -> StatusWrite:
    """Return the write that changes only the Service's node and its mark."""
    unchanged = StatusWrite(
        service=service.key,
        uid=service.uid,
        resource_version=service.resource_version,
        addresses=service.ingress_ips,
        pool=service.allocated_from,
        former=service.annotations.get(FORMER_ADDRESSES, ""),
        untried=service.annotations.get(UNTRIED_ANNOTATION, ""),
        document=service.document,
    )
    return with_node(unchanged, service, node, *events)


def is_node_chosen_by_crier(service: Service) -> bool:
    """Return whether the mark shows that Crier has chosen the Service's node."""
    return _is_marked(service) and not service.is_pinned_by_user


def _is_marked(service: Service) -> bool:
    return service.annotations.get(CHOSEN_NODE_ANNOTATION, "") == service.annotations.get(NODE_ANNOTATION)


class ChoiceMarks:
    """Corrects wrong marks: stored Services may have none, and a user can pin a node that Crier chose."""

    def __init__(self) -> None:
        self._wrong: dict[str, None] = {}
        """The Services whose mark must be written, in the order of their observation."""
        self._writes: Counter[str] = Counter()
        """The number of such writes for each Service."""

    def observe(self, service: Service) -> None:
        self._wrong.pop(service.key, None)
        if not service.annotations.get(NODE_ANNOTATION):
            return
        # The mark of a pinned Service is always removed, or a backup would lose the user's choice.
        must_remove = service.is_pinned_by_user and _is_marked(service)
        is_missing = not service.is_pinned_by_user and not _is_marked(service)
        if must_remove or (is_missing and self._writes[service.key] < MAX_WRITES):
            self._wrong[service.key] = None

    def forget(self, service: str) -> None:
        self._wrong.pop(service, None)
        self._writes.pop(service, None)

    def take_writes(
        self, services: Mapping[str, Service], blocked: AbstractSet[str], limit: int
    ) -> list[StatusWrite]:
        """Return at most `limit` writes that correct a mark, for no Service in `blocked`."""
        keys = tuple(islice((key for key in self._wrong if key not in blocked), limit))
        for key in keys:
            del self._wrong[key]
            self._writes[key] += 1
        return [make_node_write(services[key], services[key].annotations[NODE_ANNOTATION]) for key in keys]
