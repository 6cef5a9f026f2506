"""Reads and changes the condition Ready of the pods on a node, for pod failover (`driver.py`).

Each change is a JSON patch that applies only if the pod and its condition are still as they were read.  So it
never overwrites a kubelet's newer decision, and two controllers can do the same work at the same time.

Pod failover makes the pods of a dead node unready, so that Kubernetes takes them out of all Services.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

import msgspec

from crier.kube.client import REQUEST_TIMEOUT, Api, PatchType
from crier.kube.errors import ApiError, Invalid, NotFound, TooLarge, TooManyRequests, Unavailable
from crier.kube.model.errors import DecodeError
from crier.kube.model.service import Service
from crier.kube.model.timestamps import format_time, parse_time
from crier.kube.model.wire import MetaWire, ObjectDecoder, Skipped
from crier.kube.pages import MAX_PAGE, Page, Pager, decode_page
from crier.kube.resources import PODS

READY: Final = "Ready"
REASON: Final = "CrierNodeDown"
"""Marks the pods that Crier has made unready.  Crier's ValidatingAdmissionPolicy permits no other reason."""
MAX_LABELS: Final = 256
"""A pod with more labels counts as having none.  Labels only decide which pods are changed first."""
MESSAGE: Final = "Crier: most speakers report that the node is down"


class _StatusWire(msgspec.Struct, frozen=True):
    conditions: tuple[dict[str, Any], ...] | None = None


_DECODER: Final = ObjectDecoder(MetaWire, Skipped, _StatusWire)


@dataclass(frozen=True, slots=True)
class ReadyCondition:
    """The condition Ready of one pod."""

    namespace: str
    pod: str
    uid: str
    labels: Mapping[str, str]
    index: int
    """Position in the list of the pod's conditions."""
    condition: Mapping[str, Any]

    def was_ready_at(self, at: float) -> bool:
        """Return True if the pod is ready, and has been since this Unix time or longer.

        A pod that became ready after its node failed proves that its kubelet works again.
        """
        if self.condition.get("status") != "True":
            return False
        try:
            since = parse_time(self.condition["lastTransitionTime"])
        except KeyError, TypeError, ValueError:  # the field is optional
            return True
        return since <= at

    @property
    def is_unready_by_crier(self) -> bool:
        """True if Crier has made the pod unready, and its kubelet has not changed that since."""
        return self.condition.get("status") == "False" and self.condition.get("reason") == REASON

    def patch(self, *, ready: bool, now: float) -> list[dict[str, Any]]:
        """Return the JSON patch that changes the condition.  `now`: the Unix time."""
        kept = {key: value for key, value in self.condition.items() if key not in ("reason", "message")}
        changed = {
            **kept,
            "status": "True" if ready else "False",
            "lastTransitionTime": format_time(now),
            **({} if ready else {"reason": REASON, "message": MESSAGE}),
        }
        path = f"/status/conditions/{self.index}"
        return [
            {"op": "test", "path": "/metadata/uid", "value": self.uid},
            {"op": "test", "path": path, "value": self.condition},
            {"op": "replace", "path": path, "value": changed},
        ]


def list_ready_conditions(api: Api, node: str, *, cached: bool) -> list[ReadyCondition]:
    """Return the condition of each pod on a node.  Blocks the thread.  Raises ApiError.

    `cached`: let the API server respond from its cache.  This is faster, but the list can be a little old.
    """
    selector = f"spec.nodeName={node}"
    if cached:
        query = {"fieldSelector": selector, "resourceVersion": "0"}
        with suppress(TooLarge):  # users can create pods of a MiB, and the cache has no pages
            return _read_all(decode_page(api.call("GET", PODS.path(), query=query, max_size=MAX_PAGE)))
    pager = Pager(api.transport, PODS.path(), timeout=REQUEST_TIMEOUT, field_selector=selector)
    page = pager.fetch()
    found = _read_all(page)
    while page.next_page:
        page = pager.fetch(page.next_page)
        found += _read_all(page)
    return found


def _read_all(page: Page) -> list[ReadyCondition]:
    return [found for raw in page.items if (found := _read(raw)) is not None]


def _read(raw: msgspec.Raw) -> ReadyCondition | None:
    try:
        meta, _, status = _DECODER.decode(bytes(raw))
    except DecodeError:
        return None  # a later version of Kubernetes, in which the API has changed
    for index, condition in enumerate(status.conditions or ()):
        if condition.get("type") == READY:
            labels = meta.labels or {}
            labels = labels if len(labels) <= MAX_LABELS else {}
            return ReadyCondition(meta.namespace or "", meta.name, meta.uid or "", labels, index, condition)
    return None


def load_balanced_first(
    conditions: Iterable[ReadyCondition], services: Iterable[Service]
) -> list[ReadyCondition]:
    """Sort the pods: first those behind Services of type LoadBalancer."""
    selectors: dict[str, list[Mapping[str, str]]] = {}
    for service in services:
        if service.is_load_balancer and service.selector:
            selectors.setdefault(service.namespace, []).append(service.selector)

    def is_behind_none(pod: ReadyCondition) -> bool:
        return not any(
            selector.items() <= pod.labels.items() for selector in selectors.get(pod.namespace, ())
        )

    return sorted(conditions, key=is_behind_none)


@dataclass(slots=True)
class Written:
    """The result of writes of several conditions."""

    changed: int = 0
    """Number of changed pods."""
    refused: dict[str, str] = field(default_factory=dict)
    """Pods that the API refused to change, with the reason."""
    invalid: dict[str, str] = field(default_factory=dict)
    """Pods that have changed since they were read, or that a policy refuses with the same status 422."""
    problem: ApiError | None = None
    """The reason why the writes ended early: the API does not accept requests now."""


def write_conditions(api: Api, conditions: deque[ReadyCondition], *, ready: bool, now: float) -> Written:
    """Change the condition of these pods, one after the other.  Blocks the thread.

    Pods that were deleted or changed in the meantime are left alone.  Several threads can take pods from the
    same queue.  So if the connection of one leads to a dead API server, the others do its work.
    """
    written = Written()
    while True:
        try:
            pod = conditions.popleft()
        except IndexError:
            return written
        path = PODS.path(pod.namespace, pod.pod, "status")
        try:
            api.call("PATCH", path, body=pod.patch(ready=ready, now=now), content_type=PatchType.JSON.value)
        except (Unavailable, TooManyRequests) as problem:
            written.problem = problem
            return written
        except NotFound:
            continue
        except Invalid as problem:
            written.invalid[f"{pod.namespace}/{pod.pod}"] = problem.message
        except ApiError as problem:  # for example a policy or a webhook of the cluster
            written.refused[f"{pod.namespace}/{pod.pod}"] = problem.message
        else:
            written.changed += 1
