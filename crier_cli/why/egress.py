"""Adds egress to the output of `crier why`: which pods connect out from the Service's address.  Does no I/O.

With the annotation `crier.dev/egress`, the speaker (Crier's pod on each node) SNATs the Service's pods to the
Service's address.  The nodes divide its source ports among them.  Each speaker reports its pods, its ports,
and from which servers conntrack has seen replies.  A sender is a node with such pods.

A step is one line of the output of `crier why`.  Those with the name `egress` describe what works, or explain
a node's problem.  The grade `seen` marks an observed fact, and `follows` one that the configuration proves.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

from msgspec.structs import asdict

from crier.diagnosis.checks.egress import EXCLUDED_POD_PROBLEMS, find_pod_nodes, requests_egress
from crier.diagnosis.checks.service import check_udp_source_ports
from crier.diagnosis.finding import Finding, Symptom, step
from crier.diagnosis.step_names import StepName
from crier.inspect.cluster import ClusterState
from crier.inspect.speaker_documents import EGRESS_DOUBTS, EgressService
from crier.kube.model.egress import EgressMistake, read_egress
from crier.kube.model.service import Service
from crier.ops.text import format_age, some
from crier_cli.common.output import Table

MAX_PODS: Final = 3
"""Number of a node's pods in the short form of the table."""
_HARMLESS_PROBLEMS: Final = EXCLUDED_POD_PROBLEMS | EGRESS_DOUBTS
"""The kinds of problems in spite of which the pods in `Sender.pods` may work.  `EXCLUDED_POD_PROBLEMS`
concern only other pods, such as those with hostNetwork.  `EGRESS_DOUBTS` are only inferred from the node's
routes, and were not observed.
"""


@dataclass(frozen=True, slots=True)
class SourcePorts:
    """One node's SNAT source ports for an address, and its evidence of replies."""

    address: str
    """The Service's address from which the pods send."""
    ports: int
    """The number of source ports that the node has for new flows."""
    used_ports: int
    """The number of ports that flows have."""
    keeps_source_ports: bool
    """True if no other node sends from the address, so that a pod's source port stays if it is free."""
    reply_age: int | None = None
    """Seconds since the last evidence of a reply; None without a recent one."""
    replying: tuple[str, ...] = ()
    """Some networks from which replies have arrived lately."""
    unreplied: tuple[str, ...] = ()
    """Some servers whose last flow has got no reply."""
    connections: int | None = None
    """The number of established TCP connections; None if the speaker is too old to collect evidence."""

    def __str__(self) -> str:
        kept = ", pods keep their own" if self.keeps_source_ports else ""
        return f"{self.address}: {self.used_ports} of {self.ports} in use{kept}"


@dataclass(frozen=True, slots=True)
class Sender:
    """A node with pods of a Service that has `crier.dev/egress`."""

    node: str
    """Name of the node."""
    pods: tuple[str, ...]
    """The pods that send from the Service's addresses."""
    waiting: tuple[str, ...]
    """The pods that will: they have no IP address yet, or the node has no ports."""
    addresses: tuple[SourcePorts, ...]
    """The node's source ports and replies, for each address of the Service."""
    problems: tuple[str, ...]
    """The kinds of the node's problems, such as `no_path`. The steps named `egress` explain them."""

    @classmethod
    def of(cls, node: str, report: EgressService) -> Sender:
        addresses = tuple(SourcePorts(**asdict(each)) for each in report.addresses)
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


def describe_senders(
    cluster: ClusterState, service: Service, senders: Sequence[Sender], found: Iterable[Finding]
) -> Iterator[Finding]:
    """Yield the steps for what works or is unknown about a Service's egress.

    The faults are not repeated here: they are in `found`, the findings of the cluster's checks.
    """
    try:
        request = read_egress(service) if requests_egress(cluster, service) else None
    except EgressMistake:
        return
    if request is None:
        return
    addresses = ", ".join(filter(None, service.ingress_ips))
    fails = any((each.check, each.severity) == (StepName.EGRESS, "error") for each in found)
    sending = [each for each in senders if each.pods]
    # With an egress error, describe only the nodes that it cannot concern.
    if fails:
        sending = [each for each in sending if _HARMLESS_PROBLEMS.issuperset(each.problems)]
    if sending:
        destinations = some(map(str, request.destinations)) or "the outside"
        if exceptions := some(map(str, request.exceptions)):
            destinations += f", except {exceptions}"
        yield from _describe_evidence(sending, destinations)
    elif not addresses:
        yield step(StepName.EGRESS, "skipped", "it has no address to SNAT its pods to")
    elif not any(sender.problems for sender in senders):
        yield step(StepName.EGRESS, "skipped", f"no speaker reports a pod with SNAT to {addresses}")
    yield from check_udp_source_ports(service)
    silent = {speaker.node for speaker in cluster.speakers if not speaker.document}
    if unknown := some(sorted(silent & find_pod_nodes(cluster)[service.key])):
        yield step(
            StepName.EGRESS, "skipped", f"nothing is known of the pods on {unknown}: no speaker answers there"
        )


def _describe_evidence(senders: Sequence[Sender], destinations: str) -> Iterator[Finding]:
    """Yield for each address one step about the nodes that have seen replies, and one about those that have
    not.
    """
    groups: dict[tuple[str, bool], dict[Sender, SourcePorts]] = defaultdict(dict)
    for sender in senders:
        for each in sender.addresses:
            groups[each.address, each.reply_age is None][sender] = each
    for (address, is_untested), group in sorted(groups.items()):
        count = sum(len(sender.pods) for sender in group)
        pods = f"{count} {'pod' if count == 1 else 'pods'} on {some(sorted(sender.node for sender in group))}"
        path = f"from {address} to {destinations}"
        if is_untested:
            text = f"not tested: {pods} should send {path}, but {_explain_no_evidence(group.values())}"
        else:
            networks = some(sorted({network for each in group.values() for network in each.replying}))
            age = format_age(max(each.reply_age or 0 for each in group.values()))
            text = f"{pods} {'sends' if count == 1 else 'send'} {path}; {networks} replied {age}"
        if servers := some(sorted({server for each in group.values() for server in each.unreplied})):
            text += f"; no reply from {servers}"
        found = step(StepName.EGRESS, "skipped" if is_untested else "ok", text, grade="seen")
        # Servers were tried, but none has replied.  Any symptom on an egress step keeps `crier why` from
        # saying "It works".  `Symptom` has no value for silent servers, so `NODE_SILENT` is used for them,
        # too.
        yield replace(found, symptom=Symptom.NODE_SILENT) if is_untested and servers else found


def _explain_no_evidence(addresses: Iterable[SourcePorts]) -> str:
    if all(each.connections is None for each in addresses):
        return "the speaker there is too old to report replies"
    return "conntrack shows no recent reply"


def make_senders_table(senders: Sequence[Sender], max_nodes: int | None = None) -> Table:
    """Return a row for each node.

    With `max_nodes`, show only the first nodes, and only some of their pods.
    """
    shown = senders[:max_nodes]
    title = "Egress" if len(shown) == len(senders) else f"Egress, {len(shown)} of {len(senders)} nodes"
    table = Table("NODE", "PODS", "SOURCE PORTS", "PROBLEMS", title=title)
    for sender in shown:
        pods = [*sender.pods, *(f"{name} (waits)" for name in sender.waiting)]
        table.add_row(
            sender.node,
            some(pods, MAX_PODS if max_nodes else len(pods)) or "-",
            "; ".join(map(str, sender.addresses)) or "-",
            ", ".join(sender.problems) or "-",
        )
    return table
