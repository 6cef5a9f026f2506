"""Finds for each pod of this node the Service whose VIP becomes its source address.  Does no I/O.

The annotation `crier.dev/egress` makes the pods of a Service send from the Service's VIP (SNAT).  A `Source`
is such a Service, with its VIPs and the selector of its pods (`request.selector`).
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from itertools import islice

from crier.kube.model.addresses import Address
from crier.kube.model.egress_ports import MAX_ADDRESSES
from crier.kube.model.local_pod import LocalPod
from crier.policy.selector_index import SelectorIndex
from speaker.features.egress.sources import Source, Sources


@dataclass(slots=True)
class SelectedPods:
    """The pods of this node that one Service selects."""

    source: Source
    with_snat: list[LocalPod] = field(default_factory=list)
    """The pods that are SNATed to the Service's VIPs."""
    refused: list[LocalPod] = field(default_factory=list)
    """The pods that cannot be: they have hostNetwork, or `--egress-pools` excludes the Service's pool."""
    older_services: set[str] = field(default_factory=set)
    """The older Services that select some of these pods too, and whose VIPs those pods get."""


@dataclass(slots=True)
class NodePods:
    """This node's pods, by Service and by IP address."""

    of_services: dict[str, SelectedPods] = field(default_factory=dict)
    """By `namespace/name`; only the Services that select a pod here."""
    by_address: dict[Address, Source | None] = field(default_factory=dict)
    """The IP addresses of all pods, each with the pod's Service if it has one."""
    awaiting_ip_address: set[str] = field(default_factory=set)
    """The UIDs of the pods with SNAT whose IP addresses are not known yet."""

    def list_snat_vips(self) -> list[Address]:
        """Return the VIPs for which this node needs source ports, up to the limit for one node."""
        used = (each.source for each in self.of_services.values() if each.with_snat)
        return list(islice(dict.fromkeys(a for source in used for a in source.addresses), MAX_ADDRESSES))


def choose_services(sources: Sources, pods: Iterable[LocalPod]) -> NodePods:
    """Assign the pods to Services.  Of several, the oldest wins, so a new Service changes nothing."""
    index: SelectorIndex[Source] = SelectorIndex()
    for source in sources.services:
        index.add(source.service.namespace, source.request.selector, source)
    found = NodePods()
    # The API may still show an earlier pod with the same IP address.  The newest pod comes last, and wins.
    for pod in sorted(pods, key=lambda each: each.created):
        if not pod.has_ended:
            _add_pod(found, pod, index.find(pod.namespace, pod.labels))
    return found


def _add_pod(found: NodePods, pod: LocalPod, selecting: list[Source]) -> None:
    """Record a pod under each Service that selects it.  The first (oldest) that may be used wins."""
    chosen: Source | None = None
    for source in selecting:
        key = source.service.key
        selected = found.of_services.get(key) or found.of_services.setdefault(key, SelectedPods(source))
        if pod.host_network or source.refused_pool:
            selected.refused.append(pod)
        elif chosen is None:
            chosen = source
            selected.with_snat.append(pod)
        elif source.addresses != chosen.addresses:  # with the same VIPs, the Service loses nothing
            selected.older_services.add(chosen.service.key)
    if not pod.host_network:
        found.by_address |= dict.fromkeys(pod.addresses, chosen)
    if chosen is not None and not pod.addresses:
        found.awaiting_ip_address.add(pod.uid)
