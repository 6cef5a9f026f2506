"""Reports nodes to which a VIP does not move, because the Service would fail there.

Say the controller wants to move a working VIP from the cordoned node-1 to node-2.  Two safeguards can stop
that:

- Before the move, the speaker on node-1 sends test SYNs through node-2.  If they fail, it lists node-2 in
  `failed_targets` of the Service's ServiceL2Status.
- After the move, if clients get no replies, the controller moves the VIP back.  It lists node-2 in an
  annotation of the Service, and avoids that node for a while.

In both cases the Service works, but a failover to node-2 would break it.  So the check `placement` of `crier
doctor` warns.  Its grade `possible` says that only the symptom was observed.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from crier.diagnosis.checks.survey import Survey, check
from crier.diagnosis.finding import Finding, merge_findings
from crier.election.cluster_state import group_by_service
from crier.election.moves import find_ready_nodes
from crier.kube.model.annotations import AVOIDED_NODES_ANNOTATION
from crier.kube.model.timestamps import format_time
from crier.ops.remedies import Remedy, format_command, tcpdump_remedy

_CAUSES: Final = (
    "the node's firewall drops the clients' packets",
    "a switch or hypervisor drops its replies from the VIP",
    "it has no return path to the clients",
    "it cannot reach the pods",
)


@check("placement", needs=["services"])
def failed_moves(survey: Survey) -> Iterator[Finding]:
    """Report each node that Services avoid after an undone move, or whose test fails."""
    undone = dict(_find_undone_moves(survey))
    # An undone move is the better evidence, so it replaces a failed test of the same node.
    findings = dict(_find_failed_tests(survey)) | undone
    return merge_findings("Service", ((key, finding) for (key, _), finding in sorted(findings.items())))


def _find_undone_moves(survey: Survey) -> Iterator[tuple[tuple[str, str], Finding]]:
    """Yield the Service's key and the node, and the finding, for each node that a Service avoids."""
    cluster = survey.cluster
    owners = {key: vip for vip in survey.vips for key in vip.services}
    avoided = [
        (key, node)
        for key, service in cluster.services.items()
        for node in service.avoided_nodes
        if cluster.read_at < node.until and node.name in cluster.nodes and key in owners
    ]
    # Services avoid the same node until different times.  Name only the latest, so that their findings merge.
    latest = {node.name: node.until for _, node in sorted(avoided, key=lambda pair: pair[1].until)}
    for key, node in avoided:
        words = (
            f"see whether requests arrive and replies leave after removing the Service's annotation "
            f"{AVOIDED_NODES_ANNOTATION}, which lets the VIP try again"
        )
        finding = Finding(
            "warning",
            f"clients got no replies after a move to {node.name}, so the move was undone",
            tcpdump_remedy(words, node.name, "host", owners[key].address),
            grade="possible",
            evidence=f"until {format_time(latest[node.name])}, that node is only a last resort",
            causes=_CAUSES,
        )
        yield (key, node.name), finding


def _find_failed_tests(survey: Survey) -> Iterator[tuple[tuple[str, str], Finding]]:
    """Yield the Service's key and the node, and the finding, for each node through which its test fails."""
    cluster = survey.cluster
    statuses = [status for status in cluster.l2_statuses if status.failed_targets]
    if not statuses:
        return
    slices = group_by_service(cluster.slices)
    # Each Service without a known fault, with the node that has its VIP (the owner).
    working = {
        (key, vip.owner)
        for vip in survey.vips
        if vip.is_announced or vip.health == "unknown"
        for key in vip.services
    }
    for status in statuses:
        key = status.status_service_key
        # The test of a Service that does not work on its present node says nothing about another node.
        if (key, status.node) not in working or not find_ready_nodes(slices.get(key, ())):
            continue
        for node in cluster.nodes.keys() & status.failed_targets:
            finding = Finding(
                "warning",
                f"test connections through {node} fail, so the VIP does not move there",
                Remedy(
                    "see whether the Service works on its present node", format_command("crier", "why", key)
                ),
                grade="possible",
                evidence="the speaker that has the VIP repeats the test",
                causes=(*_CAUSES, "the pods accept no connection from nodes"),
            )
            yield (key, node), finding
