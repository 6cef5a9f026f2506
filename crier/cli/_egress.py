"""Shows in `crier why` which pods send from the addresses of a Service.  Does no I/O."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from crier.cli._output import Table
from crier.diagnosis.checks.egress import EGRESS, asks_for_egress, find_pod_nodes
from crier.diagnosis.finding import Finding, step
from crier.inspect.cluster import ClusterState
from crier.inspect.speaker_documents import EgressService
from crier.kube.model.egress import EgressMistake, read_egress
from crier.kube.model.service import Service
from crier.ops.text import some

MAX_PODS: Final = 3
"""Number of a node's pods in the short form of the table."""
OF_OTHER_PODS: Final = frozenset({"host_network", "two_services"})
"""The kinds of problems that do not concern the pods in `Sender.pods`."""


@dataclass(frozen=True, slots=True)
class SourcePorts:
    address: str
    ports: int
    """The number of source ports that the node has for new flows."""
    used_ports: int
    """The number of ports that flows have."""
    keeps_source_ports: bool
    """True if no other node sends from the address, so that a pod's source port stays if it is free."""

    def __str__(self) -> str:
        kept = ", pods keep their own" if self.keeps_source_ports else ""
        return f"{self.address}: {self.used_ports} of {self.ports} in use{kept}"


@dataclass(frozen=True, slots=True)
class Sender:
    """A node with pods of a Service that has `crier.dev/egress`."""

    node: str
    pods: tuple[str, ...]
    """The pods that send from the Service's addresses."""
    waiting: tuple[str, ...]
    """The pods that will: they have no IP address yet, or the node has no ports."""
    addresses: tuple[SourcePorts, ...]
    problems: tuple[str, ...]
    """The kinds of the node's problems, such as `no_path`. The steps `egress` explain them."""

    @classmethod
    def of(cls, node: str, report: EgressService) -> Sender:
        addresses = tuple(
            SourcePorts(each.address, each.ports, each.used_ports, each.keeps_source_ports)
            for each in report.addresses
        )
        kinds = tuple(dict.fromkeys(problem.kind for problem in report.problems))
        return cls(node, report.pods, report.waiting, addresses, kinds)


def find_senders(cluster: ClusterState, service: Service) -> tuple[Sender, ...]:
    """Return what the speakers report about the Service, by node.  Nodes with a problem come first."""
    senders = (
        Sender.of(node, report)
        for node, document in cluster.documents.items()
        for report in document.egress.services
        if report.service == service.key
    )
    return tuple(sorted(senders, key=lambda sender: (not sender.problems, sender.node)))


def describe_senders(cluster: ClusterState, service: Service, senders: Sequence[Sender]) -> Iterator[Finding]:
    """Yield the steps for what works or is unknown.  The check `egress` has found the problems."""
    try:
        request = read_egress(service) if asks_for_egress(cluster, service) else None
    except EgressMistake:
        return
    if request is None:
        return
    addresses = ", ".join(filter(None, service.ingress_ips))
    if working := [sender for sender in senders if sender.pods and {*sender.problems} <= OF_OTHER_PODS]:
        count = sum(len(sender.pods) for sender in working)
        nodes = some(sender.node for sender in working)
        destinations = some(map(str, request.destinations)) or "the outside"
        pods = f"1 pod on {nodes} sends" if count == 1 else f"{count} pods on {nodes} send"
        yield step(EGRESS, "ok", f"{pods} from {addresses} to {destinations}")
    elif not addresses:
        yield step(EGRESS, "skipped", "it has no address from which its pods could send")
    elif not any(sender.problems for sender in senders):
        yield step(EGRESS, "skipped", f"no speaker reports a pod that sends from {addresses}")
    silent = {speaker.node for speaker in cluster.speakers if not speaker.document}
    if unknown := some(sorted(silent & find_pod_nodes(cluster)[service.key])):
        yield step(EGRESS, "skipped", f"nothing is known of the pods on {unknown}: no speaker answers there")


def make_senders_table(senders: Sequence[Sender], most: int | None = None) -> Table:
    """Return a row for each node.  With `most`, show only so many nodes, and only some of their pods."""
    shown = senders[:most]
    title = "Egress" if len(shown) == len(senders) else f"Egress, {len(shown)} of {len(senders)} nodes"
    table = Table("NODE", "PODS", "SOURCE PORTS", "PROBLEMS", title=title)
    for sender in shown:
        pods = [*sender.pods, *(f"{name} (waits)" for name in sender.waiting)]
        table.add_row(
            sender.node,
            some(pods, MAX_PODS if most else len(pods)) or "-",
            "; ".join(map(str, sender.addresses)) or "-",
            ", ".join(sender.problems) or "-",
        )
    return table
