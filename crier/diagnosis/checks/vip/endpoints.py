"""Explains why a Service has no ready pod, for `crier status`, `why` and `doctor`.

Speakers stop announcing such a Service, but know only that no endpoint is ready.  The EndpointSlices and the
Nodes show more: a selector that matches no pod, a node that is down, or a kubelet that evicts pods because
its disk is full.

A finding's `grade` says how sure its cause is: `seen` (it was observed), `follows` (the configuration proves
it) or `possible` (only a symptom was observed).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from itertools import chain

from crier.diagnosis.finding import Finding, make_subjects
from crier.kube.model.endpoints import Endpoint, EndpointSlice
from crier.kube.model.node import Node
from crier.kube.model.service import Service
from crier.ops.remedies import Remedy, describe_slices_command, edit_service, format_command, kubectl


def count_pods(endpoints: Iterable[Endpoint]) -> int:
    """Return the number of pods behind these endpoints.  A dual-stack pod has two endpoints."""
    distinct = {endpoint.addresses for endpoint in endpoints}
    ipv6_count = sum(":" in "".join(addresses) for addresses in distinct)
    return max(ipv6_count, len(distinct) - ipv6_count)


def explain_no_ready_pod(
    service: Service, slices: Iterable[EndpointSlice], nodes: Mapping[str, Node]
) -> Finding:
    """Return why a Service has no ready endpoint.  `nodes` has all nodes by name."""
    endpoints = [each for part in slices for each in part.endpoints]
    selector = ",".join(f"{key}={value}" for key, value in sorted(service.selector.items()))
    if not endpoints:
        return _explain_no_pod(service, selector, nodes.values())
    count = count_pods(endpoints)
    text = "its pod is not ready" if count == 1 else f"none of its {count} pods is ready"
    for name in sorted(nodes.keys() & {each.node_name for each in endpoints}):
        if fault := next(report_node_pressures(nodes[name]), None):
            return replace(fault, text=f"{text}, because {fault.text}")
        if not nodes[name].ready:
            next_step = Remedy(
                "check its power, network and kubelet", format_command("kubectl", "describe", "node", name)
            )
            return Finding("error", f"{text}, because {name} is not ready", next_step, grade="seen")
    command = kubectl(service.namespace, "describe", "pods", "-l", selector)
    if not selector:
        command = describe_slices_command(service.namespace, service.name)
    return Finding("error", text, Remedy("find out why they are not ready", command), grade="seen")


def _explain_no_pod(service: Service, selector: str, nodes: Iterable[Node]) -> Finding:
    """Return why a Service has no endpoint at all, not even an unready one."""
    if not selector:
        remedy = Remedy("set its spec.selector, or create an EndpointSlice for it", edit_service(service.key))
        return Finding("error", "it has no selector and no endpoint", remedy, grade="follows")
    text = f"its selector {selector} matches no running pod"
    # an evicted pod is no endpoint any more
    if pressure := next(chain.from_iterable(map(report_node_pressures, nodes)), None):
        command = kubectl(service.namespace, "get", "pods", "-l", selector, "-o", "wide")
        causes = "a wrong selector", f"an eviction, because {pressure.text}"
        return Finding("error", text, Remedy("list its pods", command), grade="possible", causes=causes)
    remedy = Remedy("start its pods, or correct its spec.selector", edit_service(service.key))
    return Finding("error", text, remedy, grade="seen")


def report_node_pressures(node: Node) -> Iterator[Finding]:
    """Yield a finding for each resource (disk, memory, PIDs) for lack of which a node evicts pods."""
    name, prune = node.name, node.distribution.prune_images
    for kind in node.pressures:
        what, remedy = {
            "DiskPressure": ("disk space", Remedy(f"delete old logs and unused images; on {name}", prune)),
            "MemoryPressure": ("memory", Remedy(f"give the pods on {name} memory limits, or move some away")),
            "PIDPressure": ("process ids", Remedy(f"find the pod on {name} that starts too many processes")),
        }[kind]
        text = f"{name} has no free {what} ({kind}): its kubelet evicts pods and starts no new ones"
        yield Finding("error", text, remedy, make_subjects("Node", name), grade="seen")
