"""Decides what to write to the ServiceL2Status and ServiceBGPStatus objects of a Service.

The rules are MetalLB's.  A Service has one ServiceL2Status, written by the node that owns its VIP, which
also deletes the objects of earlier owners.  It has a ServiceBGPStatus for each node that is configured to
announce it to a peer, whatever the state of the session.  A speaker makes an object in two writes: first the
object, whose labels name the node and the Service (`node_label`, `service_key`), then its status, which names
both again (`node`, `status_service_key`).  The objects belong to the speaker's Pod, so that Kubernetes
deletes them together with it.

A label value has at most 63 characters.  `shorten_to_label_value` shortens a longer node name, and
`name_annotation` then stores the whole name.  The decoder restores it from there, so `node_label` is always
the whole name.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Mapping
from typing import Any, Final

from msgspec import Struct

from crier.kube.model.names import name_annotation, shorten_to_label_value
from crier.kube.model.states import (
    NODE_LABEL,
    SERVICE_NAME_LABEL,
    SERVICE_NAMESPACE_LABEL,
    TEMPORARY_ANNOTATION,
    ServiceBgpStatus,
    ServiceL2Status,
    ServiceStatus,
)
from crier.kube.model.wire import NO_LABELS
from crier.kube.resources import SERVICE_BGP_STATUSES, SERVICE_L2_STATUSES, Resource


class PodReference(Struct, frozen=True):
    """The speaker's Pod.  If it was not found, the functions below get None, and write no owner."""

    name: str
    uid: str

    def to_json(self) -> dict[str, Any]:
        return {"apiVersion": "v1", "kind": "Pod", "name": self.name, "uid": self.uid}


class StatusKind[S: (ServiceL2Status, ServiceBgpStatus)](Struct, frozen=True):
    """The differences between ServiceL2Status and ServiceBGPStatus."""

    resource: Resource
    prefix: str
    """Start of an object's name; the API server generates the rest."""
    details: Callable[[S], tuple[str, ...]]
    """Returns the interfaces or the peers that a status lists."""
    details_json: Callable[[tuple[str, ...]], dict[str, Any]]
    one_per_service: bool
    """True if a Service has only one object.  Its node then deletes the objects of other nodes."""
    max_create_pause: float
    """Longest pause in seconds before another object is created for the same Service."""


L2_STATUS: Final[StatusKind[ServiceL2Status]] = StatusKind(
    SERVICE_L2_STATUSES,
    "l2-",
    lambda status: status.interfaces,
    # null removes the list: without a list the speaker responds on all interfaces
    lambda interfaces: {"interfaces": [{"name": name} for name in interfaces] or None},
    one_per_service=True,
    max_create_pause=60.0,
)
BGP_STATUS: Final[StatusKind[ServiceBgpStatus]] = StatusKind(
    SERVICE_BGP_STATUSES,
    "bgp-",
    lambda status: status.peers,
    lambda peers: {"peers": list(peers)},
    one_per_service=False,
    max_create_pause=1.0,  # short, because speakers do not delete each other's objects
)


class Create(Struct, frozen=True):
    """Create an object for the Service."""


class Update[S: (ServiceL2Status, ServiceBgpStatus)](Struct, frozen=True):
    """Write the status and the owner reference of this object."""

    object: S


class Delete[S: (ServiceL2Status, ServiceBgpStatus)](Struct, frozen=True):
    """Delete this object."""

    object: S


class MarkTemporary(Struct, frozen=True):
    """Add or remove the annotation which says that this object's node would hand the VIPs back."""

    object: ServiceL2Status


type Action[S: (ServiceL2Status, ServiceBgpStatus)] = Create | Update[S] | MarkTemporary | Delete[S]


def next_action[S: (ServiceL2Status, ServiceBgpStatus)](
    kind: StatusKind[S],
    details: tuple[str, ...] | None,
    existing: Iterable[S],
    node: str,
    pod: PodReference | None,
    *,
    is_temporary: bool = False,
) -> Action[S] | None:
    """Return the next write for one Service, or None if its objects are as wanted.

    `details`: the interfaces or peers to list; None if this node does not announce the Service.
    `existing`: the objects, of all nodes, whose labels have the Service's namespace and name.

    This node keeps at most one object, and deletes its duplicates and those that cannot be updated.  Objects
    of other nodes are deleted only if a Service has one object in all, and this node announces it.
    """
    own: S | None = None
    for status in sorted(existing, key=lambda status: status.name):
        if not status.node_label:
            continue  # MetalLB, too, ignores objects without the node's label
        if status.node_label != node:
            if kind.one_per_service and details is not None:
                return Delete(status)
        elif details is not None and own is None and _can_be_updated(status, node):
            own = status
        else:
            return Delete(status)
    if details is None:
        return None
    if own is None:
        return Create()
    if not _is_current(kind, own, details, node, pod):
        return Update(own)
    return (
        MarkTemporary(own) if isinstance(own, ServiceL2Status) and own.is_temporary != is_temporary else None
    )


def _is_current[S: (ServiceL2Status, ServiceBgpStatus)](
    kind: StatusKind[S], status: S, details: tuple[str, ...], node: str, pod: PodReference | None
) -> bool:
    """Return whether an object has the wanted status, and belongs to the speaker's present pod."""
    return (
        kind.details(status) == details
        and status.node == node
        and status.status_service_key == status.service_key
        and (pod is None or pod.uid in status.owner_uids)
    )


def _can_be_updated(status: ServiceStatus, node: str) -> bool:
    """Return False if the status names another node or Service: the API refuses to change these names."""
    return status.node in ("", node) and status.status_service_key in ("", status.service_key)


def new_object[S: (ServiceL2Status, ServiceBgpStatus)](
    kind: StatusKind[S],
    service: str,
    node: str,
    pod: PodReference | None,
    notes: Mapping[str, str] = NO_LABELS,
    *,
    is_temporary: bool = False,
) -> dict[str, Any]:
    """Return a new object with `notes` as annotations.  The speaker writes the status afterwards."""
    namespace, _, name = service.partition("/")
    metadata: dict[str, Any] = {
        "generateName": kind.prefix,
        "labels": {
            NODE_LABEL: shorten_to_label_value(node),
            SERVICE_NAME_LABEL: name,
            SERVICE_NAMESPACE_LABEL: namespace,
        },
    }
    mark = {TEMPORARY_ANNOTATION: "true"} if is_temporary else {}
    if annotations := {**name_annotation(node), **notes, **mark}:
        metadata["annotations"] = annotations
    if pod is not None:
        metadata["ownerReferences"] = [pod.to_json()]
    return {"metadata": metadata, "spec": {}}


def status_patch[S: (ServiceL2Status, ServiceBgpStatus)](
    kind: StatusKind[S], service: str, node: str, details: tuple[str, ...]
) -> dict[str, Any]:
    """Return the merge patch that sets the object's status."""
    namespace, _, name = service.partition("/")
    names = {"node": node, "serviceName": name, "serviceNamespace": namespace}
    return {"status": names | kind.details_json(details)}


def temporary_patch(*, is_temporary: bool) -> dict[str, Any]:
    """Return the merge patch for `MarkTemporary`."""
    return {"metadata": {"annotations": {TEMPORARY_ANNOTATION: "true" if is_temporary else None}}}


FIRST_CREATE_PAUSE: Final = 0.5
"""Seconds between the first and the second object created for one Service."""
BACKOFF_RESET_AFTER: Final = 120.0
"""Seconds without a new object after which the pause is `FIRST_CREATE_PAUSE` again."""


class CreateBackoff:
    """Limits how often objects are created for one Service.

    Two speakers that cannot reach each other both announce a Service, and each deletes the other's object.
    The pause doubles each time, so that they do not flood the API server.
    """

    def __init__(self, max_pause: float) -> None:
        """Start without history.  `max_pause` limits the pause between two objects, in seconds."""
        self._max_pause = max_pause
        self._created: dict[str, tuple[float, float]] = {}
        """For each Service, when its last object was created, and the pause in seconds until the next one."""
        self._withdrawn: set[str] = set()
        """The Services that were withdrawn during their first pause, and so are not forgotten yet."""

    def ready_at(self, service: str) -> float:
        """Return the time from which the next object may be created for the Service."""
        created_at, pause = self._created.get(service, (float("-inf"), 0.0))
        return created_at + pause

    def record_created(self, service: str, now: float) -> None:
        created_at, pause = self._created.get(service, (float("-inf"), 0.0))
        is_first = now - created_at > BACKOFF_RESET_AFTER
        self._created[service] = (now, FIRST_CREATE_PAUSE if is_first else min(pause * 2, self._max_pause))

    def forget_withdrawn(self, changed: Iterable[str], announced: Container[str], now: float) -> None:
        """Forget the Services that this node no longer announces: it does not compete for their objects.

        The first pause still counts, for a VIP that comes and goes all the time.
        """
        candidates, self._withdrawn = self._withdrawn.union(changed), set()
        for service in candidates:
            if service in announced:
                continue
            if service in self._created and now < self._created[service][0] + FIRST_CREATE_PAUSE:
                self._withdrawn.add(service)
            else:
                self._created.pop(service, None)
