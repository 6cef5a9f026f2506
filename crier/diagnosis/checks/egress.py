"""Checks that pods send from the address of their Service, if it has `crier.dev/egress`.

Faults of egress do not harm the Service's clients.  So they are warnings and explain no symptom.  Their
only subject is the Service: with a node as their subject, `crier why` would show them for other Services.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Final

from crier.diagnosis.finding import Finding, Grade, join
from crier.diagnosis.obstacles import explain_endpoints
from crier.diagnosis.survey import Survey, check
from crier.election.candidates import serving_endpoints
from crier.election.cluster_state import group_by_service
from crier.inspect.cluster import ClusterState
from crier.inspect.speaker_documents import EgressProblem
from crier.kube.model.annotations import ADDRESS_POOL, EGRESS_ANNOTATION, PREFIX
from crier.kube.model.egress import ADD_COMPONENT, NO_COMPONENT, NO_EFFECT, EgressMistake, read_egress
from crier.kube.model.service import Service
from crier.ops.remedies import Remedy, edit_service, kubectl, shell, watch_packets
from crier.ops.text import printable, some

EGRESS: Final = "egress"
_FIXES: Final = {
    "pool": f"choose an allowed pool with {PREFIX}{ADDRESS_POOL}, or let an administrator add this pool to "
    "--egress-pools (chart: speaker.egress.pools)",
    "host_network": "remove hostNetwork from these pods, or let the Service select only the others",
    "two_services": f"keep {EGRESS_ANNOTATION} on only one of the Services that select these pods",
    "no_rules": "give the speakers NET_ADMIN, and use a kernel with nftables and its NAT (nft_chain_nat)",
    "bypassed": "let the network plugin pass the pods' packets through netfilter; with Cilium, set "
    "bpf.masquerade=false and bpf.hostLegacyRouting=true",
    "not_passed_on": "run all speakers with --egress, and with a working BPF program (docs/connections.md)",
}
"""The fix for each `EgressProblem.kind` that names a cause."""


@check(EGRESS)
def egress(survey: Survey) -> Iterator[Finding]:
    asking, faults = [], []
    for key, service in sorted(survey.cluster.services.items()):
        try:
            if asks_for_egress(survey.cluster, service):
                asking.append(key)
        except EgressMistake as mistake:
            remedy = Remedy(mistake.fix, edit_service(key))
            faults.append((key, Finding("warning", f"{NO_EFFECT}: {mistake.cause}", remedy, grade="follows")))
    faults += (*_find_speakers_without(survey, asking), *_find_unknown_pods(survey, asking))
    faults += _find_problems(survey)
    yield from join("Service", faults)
    if asking and survey.documents and not faults:
        yield Finding("ok", f"no speaker reports a problem with the egress of {some(asking)}")


@check("endpoints")
def unready(survey: Survey) -> Iterator[Finding]:
    """Find Services without a ready pod that speakers announce all the same, for the sake of egress."""
    cluster = survey.cluster
    has_slices = "endpointslices" not in {*cluster.gaps, *cluster.unread}
    if not has_slices or not any(each.egress.enabled for each in survey.documents.values()):
        return
    slices, found = group_by_service(cluster.slices), []
    announced = {key for vip, verdict in survey.verdicts if not verdict.is_obstacle for key in vip.services}
    for key in sorted(announced):
        service, own = cluster.services[key], slices.get(key, ())
        with suppress(EgressMistake):
            if asks_for_egress(cluster, service) and not any(serving_endpoints(own)):
                found.append((key, explain_endpoints(service, own, cluster.nodes)))
    yield from join("Service", found)


def asks_for_egress(cluster: ClusterState, service: Service) -> bool:
    """Return False for a Service of another load balancer.  Raises EgressMistake."""
    return (not service.is_load_balancer or cluster.serves(service)) and read_egress(service) is not None


def find_pod_nodes(cluster: ClusterState) -> dict[str, set[str]]:
    """Return for each Service the nodes with its pods, ready or not."""
    nodes: dict[str, set[str]] = defaultdict(set)
    for each in cluster.slices:
        nodes[each.service_key].update(pod.node_name for pod in each.endpoints if pod.node_name)
    return nodes


def _find_speakers_without(survey: Survey, asking: list[str]) -> Iterator[tuple[str, Finding]]:
    """Find the pods whose node has no speaker with `--egress`.  An older speaker does not know the flag."""
    if not asking or not survey.documents:
        return
    able = {node for node, document in survey.documents.items() if document.egress.enabled}
    silent = {speaker.node for speaker in survey.cluster.speakers} - survey.documents.keys()
    if not able and not silent:
        off = Finding("warning", f"{NO_EFFECT}: {NO_COMPONENT}", Remedy(ADD_COMPONENT), grade="seen")
        yield from ((key, off) for key in asking)
        return
    pod_nodes = find_pod_nodes(survey.cluster)
    wait = "wait until all speakers are updated, or run the pods only on nodes with a speaker"
    for key in asking:
        if nodes := some(sorted(pod_nodes[key] - able - silent)):
            text = f"on {nodes}, {NO_EFFECT}: {NO_COMPONENT} there"
            yield key, Finding("warning", text, Remedy(wait if able else ADD_COMPONENT), grade="seen")


def _find_unknown_pods(survey: Survey, asking: list[str]) -> Iterator[tuple[str, Finding]]:
    """Find nodes with pods of which their speaker says nothing.  Without its role, it cannot read them."""
    pod_nodes = find_pod_nodes(survey.cluster) if asking else {}
    known = {
        node: {each.service for each in document.egress.services}
        for node, document in survey.documents.items()
        if document.egress.enabled
    }
    causes = "it lacks the permission to list and watch all pods", "it or the pods have just started"
    for key in asking:
        nodes = sorted(node for node in pod_nodes[key] & known.keys() if key not in known[node])
        if nodes and any(survey.cluster.services[key].ingress_ips):
            text = f"on {some(nodes)}, {NO_EFFECT}: the speaker knows none of them"
            look = Remedy("read its log", kubectl(survey.namespace, "logs", survey.pod_of(nodes[0])))
            yield key, Finding("warning", text, look, grade="possible", causes=causes)


def _find_problems(survey: Survey) -> Iterator[tuple[str, Finding]]:
    """Yield one finding for each Service and kind of problem, however many nodes report it."""
    reports: dict[tuple[str, str], dict[str, EgressProblem]] = defaultdict(dict)
    for node, document in sorted(survey.documents.items()):
        for each in document.egress.services:
            for problem in each.problems:
                reports[each.service, problem.kind].setdefault(node, problem)
    return ((key, _explain(survey, key, by_node)) for (key, _), by_node in sorted(reports.items()))


def _explain(survey: Survey, key: str, by_node: Mapping[str, EgressProblem]) -> Finding:
    """Return the problem in the words of the first node.  Those of others can name other pods."""
    node, problem = next(iter(by_node.items()))
    same = some(name for name, each in by_node.items() if each.text == problem.text)
    similar = some(name for name, each in by_node.items() if each.text != problem.text)
    grade, remedy = _find_remedy(survey, key, node, problem.kind)
    return Finding(
        "warning",
        f"on {same}: {printable(problem.text)}",
        remedy,
        grade=grade,
        evidence=f"a similar problem is on {similar}" if similar else "",
    )


def _find_remedy(survey: Survey, key: str, node: str, kind: str) -> tuple[Grade, Remedy]:
    if kind in _FIXES:
        return "seen", Remedy(_FIXES[kind], edit_service(key) if kind in ("pool", "two_services") else "")
    if kind == "no_path":
        words = (
            "see whether frames with a TTL below 16 leave and return; the nodes must be on one LAN whose "
            "switches accept their frames with any source address"
        )
        return "possible", watch_packets(words, node, "ip[8] < 16 or ip6[7] < 16")
    if kind == "no_ports":
        words = "look for errors of the API server, because a speaker claims its ports in its Lease"
        return "possible", Remedy(words, kubectl(survey.namespace, "logs", survey.pod_of(node)))
    return "possible", Remedy("read the Service's Events", shell("crier", "events", key))  # a newer speaker
