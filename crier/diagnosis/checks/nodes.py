"""Checks what Kubernetes and the controller say about nodes."""

from __future__ import annotations

from collections.abc import Iterator

from crier.diagnosis.finding import Finding, Symptom, named
from crier.diagnosis.obstacles import find_pressures
from crier.diagnosis.survey import Survey, check
from crier.ops.remedies import Remedy, shell
from crier.ops.text import some


@check("pressure", "every node has free disk space and memory", "nodes")
def pressure(survey: Survey) -> Iterator[Finding]:
    return (fault for _, node in sorted(survey.cluster.nodes.items()) for fault in find_pressures(node))


@check("node-names", "", "nodes")
def renamed(survey: Survey) -> Iterator[Finding]:
    """Find Nodes that remain after their machine was renamed."""
    nodes = survey.cluster.nodes.values()
    users = {address: node.name for node in nodes if node.ready for address in node.internal_ips}
    for old in nodes:
        if not old.ready and (address := next(filter(users.get, old.internal_ips), "")):
            text = f"Node {old.name} has the address {address} of {users[address]}: it was renamed"
            remedy = Remedy("delete it", shell("kubectl", "delete", "node", old.name))
            yield Finding("warning", text, remedy, named("Node", old.name, users[address]))


@check("drains")
def drains(survey: Survey) -> Iterator[Finding]:
    for node in survey.nodes:
        if node.draining:
            text = f"is drained of {'all addresses' if '*' in node.draining else some(node.draining)}"
            remedy = Remedy("when the maintenance is over", shell("crier", "undrain", node.name))
            yield Finding("note", text, remedy, named("Node", node.name), about=node.name)


@check("pod-failover")
def down(survey: Survey) -> Iterator[Finding]:
    for name, text in survey.cluster.down_nodes.items():
        words = (
            "let the other nodes reach it again"
            if name in survey.documents
            else "check its power and network"
        )
        yield Finding(
            "warning", text, Remedy(words), named("Node", name), about=name, symptom=Symptom.SILENCE
        )
