"""Finds pods in manifests for which egress would not work, for `crier check`.

With the annotation `crier.dev/egress`, a Service's pods connect out from the Service's address (SNAT).  That
fails for pods with hostNetwork, and for pods that two such Services select.

`Fields` is a YAML mapping that knows the line of each key, and a `Remark` is a warning about one line.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from crier.kube.model.annotations import ALLOW_SHARED_IP, EGRESS_ANNOTATION
from crier.kube.model.egress import read_egress
from crier.kube.model.service import Service
from crier.ops.text import short_list
from crier.policy.selector_index import SelectorIndex
from crier_cli.check.documents import Fields
from crier_cli.check.without_effect import Remark, get_mapping

_TEMPLATES: Final = {
    **dict.fromkeys(("DaemonSet", "Deployment", "Job", "ReplicaSet", "StatefulSet"), ("spec", "template")),
    "CronJob": ("spec", "jobTemplate", "spec", "template"),
    "Pod": (),
}
"""The kinds that make pods, each with the path to their template."""


class Workload(NamedTuple):
    """An object that creates pods, such as a Deployment, with the lines that a message can point to."""

    namespace: str
    labels: Mapping[str, str]
    """The labels of its pods."""
    labels_line: int
    host_network_line: int
    """The line with `hostNetwork: true`; 0 if there is none."""


def read_workload(kind: str, document: Fields) -> Workload | None:
    """Return what matters about an object's pods; None if it creates no pods with labels."""
    if kind not in _TEMPLATES:
        return None
    template = get_mapping(document, *_TEMPLATES[kind])
    meta, spec = get_mapping(template, "metadata"), get_mapping(template, "spec")
    labels = {key: value for key, value in get_mapping(meta, "labels").items() if isinstance(value, str)}
    if not labels:
        return None
    namespace = str(get_mapping(document, "metadata").get("namespace") or "default")
    host_network_line = spec.lines["hostNetwork"] if spec.get("hostNetwork") is True else 0
    return Workload(namespace, labels, meta.lines["labels"], host_network_line)


class Senders:
    """The Services with egress in the input, indexed by their selectors."""

    def __init__(self) -> None:
        self._services: SelectorIndex[Service] = SelectorIndex()

    def add(self, service: Service) -> None:
        """Keep the Service if it asks for egress.  Raises EgressMistake."""
        if request := read_egress(service):
            self._services.add(service.namespace, request.selector, service)

    def find_mistakes(self, workload: Workload) -> Iterator[Remark]:
        """Yield why a workload's pods cannot send from the address of a Service that selects them."""
        selecting = self._services.find(workload.namespace, workload.labels)
        names = sorted(each.name for each in selecting)
        sharing_keys = {each.metallb_annotation(ALLOW_SHARED_IP) for each in selecting}
        # Two Services with the same sharing key, such as one for TCP and one for UDP, may have the same
        # address.  Then it does not matter which of them the pods use.
        may_share = len(sharing_keys) == 1 and all(sharing_keys)
        if names and workload.host_network_line:
            cause = f"hostNetwork: its pods send from the node's address, not from that of Service {names[0]}"
            fix = f"remove hostNetwork, or {EGRESS_ANNOTATION} of the Service"
            yield Remark(workload.host_network_line, cause, fix)
        elif len(names) > 1 and not may_share:
            cause = (
                f"the Services {short_list(names)} have {EGRESS_ANNOTATION} and match its pods; "
                "the pods send only from the address of the oldest"
            )
            yield Remark(workload.labels_line, cause, "keep the annotation on one of these Services")
