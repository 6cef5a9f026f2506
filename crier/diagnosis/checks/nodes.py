"""Checks the Node objects for `crier doctor`, and reports the nodes that are drained or count as dead.

With the option `--pod-failover`, the speakers report a dead node, and the controller takes that node's pods
out of the Services.

A finding's grade says whether its cause was `seen`, `follows` from the configuration, or is only `possible`.

If one finding `explains` the `symptom` of another, it is shown as the cause.  For example, two nodes with the
same IP address explain why one of them counts as dead.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace

from crier.diagnosis.checks.survey import Survey, check
from crier.diagnosis.checks.vip.endpoints import report_node_pressures
from crier.diagnosis.finding import Finding, Symptom, make_subjects
from crier.documents.speaker_documents import DetourSettings
from crier.inspect.cluster import ClusterState
from crier.ops.remedies import DOCTOR_COMMAND, Remedy, format_command
from crier.ops.text import short_list
from crier.policy.authorities import describe_ends


@check("pressure", ok="every node has free disk space and memory", needs=["nodes"])
def pressure(survey: Survey) -> Iterator[Finding]:
    """Report nodes that lack disk space, memory or process IDs."""
    return (
        fault for _, node in sorted(survey.cluster.nodes.items()) for fault in report_node_pressures(node)
    )


@check("node-names", needs=["nodes"])
def renamed(survey: Survey) -> Iterator[Finding]:
    """Report Nodes that are not ready and whose address a ready Node has, as after a machine was renamed."""
    nodes = survey.cluster.nodes.values()
    ready_nodes = {address: node.name for node in nodes if node.ready for address in node.internal_ips}
    for old in nodes:
        if not old.ready and (address := next(filter(ready_nodes.get, old.internal_ips), "")):
            text = f"Node {old.name} has the address {address} of {ready_nodes[address]}, and is not ready"
            remedy = Remedy(
                "if its machine was renamed or is gone, delete it",
                format_command("kubectl", "delete", "node", old.name),
            )
            yield Finding(
                "warning", text, remedy, make_subjects("Node", old.name, ready_nodes[address]), grade="seen"
            )


@check("node-addresses", needs=["nodes"])
def same_address(survey: Survey) -> Iterator[Finding]:
    """Report ready Nodes that have the same InternalIP, as virtual machines behind a NAT adapter do."""
    by_address: dict[str, set[str]] = {}
    for node in survey.cluster.nodes.values():
        for address in node.internal_ips if node.ready else ():
            by_address.setdefault(address, set()).add(node.name)
    for address, names in sorted(item for item in by_address.items() if len(item[1]) > 1):
        # Their speakers do not find each other, so each of them responds to ARP for the same VIPs (addresses
        # of Services).  Name the unhealthy VIPs that these nodes have.
        vips = (vip.address for vip in survey.vips if vip.health != "ok" and vip.owner in names)
        yield Finding(
            "error",
            f"{short_list(sorted(names))} report the same InternalIP, {address}, "
            "so neither the API server nor other speakers can tell them apart",
            Remedy(
                "give each kubelet its node's address on the LAN (--node-ip), and restart the speakers",
                format_command("kubectl", "get", "nodes", "-o", "wide"),
            ),
            (*make_subjects("Node", *sorted(names)), *make_subjects("Address", *vips)),
            grade="follows",
            explains=Symptom.NODES_MIXED_UP,  # a set of symptoms, which includes NODE_SILENT
        )


@check("drains")
def drains(survey: Survey) -> Iterator[Finding]:
    """Note the nodes off which `crier drain` has moved Service addresses."""
    for node in survey.nodes:
        if node.draining:
            text = f"is drained of {'all addresses' if '*' in node.draining else short_list(node.draining)}"
            remedy = Remedy("when the maintenance is over", format_command("crier", "undrain", node.name))
            yield Finding(
                "note", text, remedy, make_subjects("Node", node.name), grade="seen", about=node.name
            )


@check("dead-nodes")
def pods_are_avoided(survey: Survey) -> Iterator[Finding]:
    """Report the nodes whose pods get no new connections, and through which nodes if the speakers differ."""
    nodes, services = sorted(survey.avoided_nodes), sorted(survey.avoiding_services)
    if not nodes:
        return
    living = {
        name: document
        for name, document in survey.cluster.speaker_reports.items()
        if name not in survey.avoided_nodes or document.avoided_pods.nodes
    }
    avoiding = {name: document for name, document in living.items() if document.avoided_pods.nodes}
    through = "" if len(avoiding) == len(living) else f" through {short_list(sorted(avoiding))}"
    returned = {line.name for line in survey.nodes if line.is_reached_by_all}
    if returned.issuperset(nodes):
        yield Finding(
            "note",
            "is back; new connections avoid its former pods for up to a minute, until Kubernetes drops them",
            subjects=(*make_subjects("Service", *services), *make_subjects("Node", *nodes)),
            grade="seen",
            about=short_list(nodes),
        )
        return
    evidence = ["the speakers find the node silent, hanging or rebooting"]
    if services:
        evidence.append(f"it has pods of {short_list(services)}")
    evidence += _describe_detours([document.detour for document in avoiding.values()])
    yield Finding(
        "warning",
        f"new connections{through} avoid the pods on {short_list(nodes)}",
        Remedy("this ends when the node is back, or soon after Kubernetes has noticed its failure"),
        (*make_subjects("Service", *services), *make_subjects("Node", *nodes)),
        grade="seen",
        evidence="; ".join(evidence),
    )


def _describe_detours(detours: Sequence[DetourSettings]) -> Iterator[str]:
    """Yield what all of these speakers do with the flows to a gone node's pods."""
    if in_cluster := all(each.in_cluster for each in detours):
        yield "this includes ClusterIPs, and soon the requests of ingress controllers"
    wait = max((each.connection_wait for each in detours), default=0)
    ends = describe_ends(wait, in_cluster=in_cluster, early_resets=all(each.early_resets for each in detours))
    yield f"open flows end {ends}"


@check("pod-failover")
def down(survey: Survey) -> Iterator[Finding]:
    """Report the nodes that most speakers consider dead.  The text says what the controller has done."""
    for name, text in survey.cluster.down_nodes.items():
        next_step = advise_checking_kubelet(name)
        if name in survey.cluster.speaker_reports:  # it responds to `crier`, so only its network has failed
            next_step = Remedy("test the network to the other nodes", DOCTOR_COMMAND)
        fault = Finding("warning", text, next_step, make_subjects("Node", name), grade="possible", about=name)
        yield replace(fault, symptom=Symptom.NODE_SILENT, explains=Symptom.POD_SILENT)


def advise_checking_kubelet(node: str) -> Remedy:
    command = format_command("kubectl", "describe", "node", node)
    return Remedy("see whether its kubelet still reports", command)


def report_pod_failover_inactive(cluster: ClusterState) -> Iterator[Finding]:
    """Say that the cluster is too small or too old for `--pod-failover`.

    This function has no `@check`, because `crier status` runs all checks, and should not repeat this each
    time.  Only `crier doctor` calls it.
    """
    reasons = (each.document.pod_failover_inactive for each in cluster.controllers if each.document)
    if why := max(reasons, default=""):  # `max` picks one that is not empty
        yield Finding("note", f"is inactive: {why}", grade="seen", check="pod-failover")
