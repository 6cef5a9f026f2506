"""Adds egress to the output of `crier why`: which pods connect out from the Service's address.  Does no I/O.

With the annotation `crier.dev/egress`, the speaker SNATs the Service's pods to the Service's address.  The
nodes divide its source ports among them.  Each speaker reports its pods, its ports, and from which servers
conntrack has seen replies.  A sender is a node with such pods.

A step is one line of the output of `crier why`.  Those with the name `egress` describe what works, or explain
a node's problem.  The grade `seen` marks an observed fact.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from msgspec.structs import asdict

from crier.diagnosis.checks.egress import find_pod_nodes, requests_egress
from crier.diagnosis.checks.egress_problems import EXCLUDED_POD_PROBLEMS
from crier.diagnosis.checks.service import check_udp_source_ports
from crier.diagnosis.finding import Finding, Symptom, step_finding
from crier.diagnosis.step_names import StepName
from crier.documents.speaker_documents import EGRESS_DOUBTS, EgressService
from crier.inspect.cluster import ClusterState
from crier.kube.model.egress import EgressMistake, EgressRequest, read_egress
from crier.kube.model.service import Service
from crier.ops.text import format_age, short_list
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
    connections: int = 0
    """The number of established TCP connections."""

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
        for node, document in cluster.speaker_reports.items()
        for report in document.egress.services
        if report.service == service.key
    )
    return tuple(sorted(senders, key=lambda sender: (not sender.problems, sender.node)))


def describe_senders(
    cluster: ClusterState, service: Service, senders: Sequence[Sender], findings: Iterable[Finding]
) -> Iterator[Finding]:
    """Yield the steps for what works or is unknown about a Service's egress.

    The faults are not repeated here: they are in `findings`, the findings of the cluster's checks.
    """
    try:
        request = read_egress(service) if requests_egress(cluster, service) else None
    except EgressMistake:
        return
    if request is None:
        return
    addresses = ", ".join(filter(None, service.ingress_ips))
    has_error = any((finding.check, finding.severity) == (StepName.EGRESS, "error") for finding in findings)
    if working := _select_working(senders, has_error=has_error):
        yield from _describe_evidence(working, _describe_destinations(request))
    elif not addresses:
        yield step_finding(StepName.EGRESS, "skipped", "it has no address to SNAT its pods to")
    elif not any(sender.problems for sender in senders):
        yield step_finding(StepName.EGRESS, "skipped", f"no speaker reports a pod with SNAT to {addresses}")
    # A hint that a pod keeps its UDP source port reliably only with externalTrafficPolicy Local.
    yield from check_udp_source_ports(service)
    not_responding = {speaker.node for speaker in cluster.speakers if not speaker.document}
    if nodes := short_list(sorted(not_responding & find_pod_nodes(cluster)[service.key])):
        yield step_finding(
            StepName.EGRESS, "skipped", f"nothing is known of the pods on {nodes}: no speaker answers there"
        )


def _select_working(senders: Sequence[Sender], *, has_error: bool) -> list[Sender]:
    """Return the nodes whose pods send.  If egress has an error, leave out the nodes that it can concern."""
    sending = [sender for sender in senders if sender.pods]
    return [sender for sender in sending if not has_error or _HARMLESS_PROBLEMS.issuperset(sender.problems)]


def _describe_destinations(request: EgressRequest) -> str:
    destinations = short_list(map(str, request.destinations)) or "the outside"
    exceptions = short_list(map(str, request.exceptions))
    return f"{destinations}, except {exceptions}" if exceptions else destinations


def _describe_evidence(senders: Sequence[Sender], destinations: str) -> Iterator[Finding]:
    """Yield for each address one step about the nodes that have seen replies, and one about the rest."""
    groups: dict[tuple[str, bool], dict[Sender, SourcePorts]] = defaultdict(dict)
    for sender in senders:
        for each in sender.addresses:
            groups[each.address, each.reply_age is None][sender] = each
    for (address, lacks_replies), group in sorted(groups.items()):
        yield _describe_group(group, f"from {address} to {destinations}", has_replies=not lacks_replies)


def _describe_group(group: Mapping[Sender, SourcePorts], path: str, *, has_replies: bool) -> Finding:
    """Return the step for some nodes that send from one address.  `path` is a text, "from A to B"."""
    reports = group.values()
    count = sum(len(sender.pods) for sender in group)
    noun, verb = ("pod", "sends") if count == 1 else ("pods", "send")
    pods = f"{count} {noun} on {short_list(sorted(sender.node for sender in group))}"
    servers = short_list(sorted({server for report in reports for server in report.unreplied}))
    unreplied = f"; no reply from {servers}" if servers else ""
    if has_replies:
        networks = short_list(sorted({network for report in reports for network in report.replying}))
        age = format_age(max(report.reply_age or 0 for report in reports))
        return step_finding(
            StepName.EGRESS, "ok", f"{pods} {verb} {path}; {networks} replied {age}{unreplied}", grade="seen"
        )
    text = f"not tested: {pods} should send {path}, but conntrack shows no recent reply{unreplied}"
    # If the pods have tried servers and none has replied, `crier why` must not say "It works".  Any symptom
    # on an egress step prevents that; `Symptom` has no value of its own for silent servers.
    symptom = Symptom.NODE_SILENT if servers else Symptom.NONE
    return Finding("skipped", text, grade="seen", check=StepName.EGRESS, symptom=symptom)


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
            short_list(pods, MAX_PODS if max_nodes else len(pods)) or "-",
            "; ".join(map(str, sender.addresses)) or "-",
            ", ".join(sender.problems) or "-",
        )
    return table
