"""Checks that pods send from the address of their Service, if it has `crier.dev/egress`.

Faults of egress do not harm the Service's clients, so they explain no symptom.  Their only subject is the
Service: with a node as their subject, `crier why` would show them for other Services.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Final

from crier.diagnosis.checks.return_path import find_gateway
from crier.diagnosis.finding import Finding, Grade, Severity, join
from crier.diagnosis.obstacles import explain_endpoints
from crier.diagnosis.survey import Survey, check
from crier.diagnosis.vips import VipLine
from crier.election.candidates import serving_endpoints
from crier.election.cluster_state import group_by_service
from crier.inspect.cluster import ClusterState
from crier.inspect.speaker_documents import EgressAddress, EgressProblem, EgressService
from crier.kube.model.annotations import ADDRESS_POOL, EGRESS_ANNOTATION, PREFIX
from crier.kube.model.egress import ADD_COMPONENT, NO_COMPONENT, NO_EFFECT, EgressMistake, read_egress
from crier.kube.model.endpoints import EndpointSlice
from crier.kube.model.network_policy import is_within
from crier.kube.model.service import Service
from crier.ops.remedies import Remedy, edit_service, kubectl, shell, watch_packets
from crier.ops.text import printable, some

EGRESS: Final = "egress"
OF_OTHER_PODS: Final = frozenset({"host_network", "two_services"})
"""The kinds of problems that do not concern the pods in `EgressService.pods`."""
_OF_RECEIVERS: Final = frozenset({"no_path", "not_passed_on"})
_BREAKING: Final = _OF_RECEIVERS | {
    *("pool", "no_ports", "no_rules", "bypassed", "ports_exhausted"),
    *("replies_dropped", "replies_not_forwarded", "no_replies"),
}
_FIXES: Final = {
    "pool": f"choose an allowed pool with {PREFIX}{ADDRESS_POOL}, or let an administrator add this pool to "
    "--egress-pools (chart: speaker.egress.pools)",
    "host_network": "remove hostNetwork from these pods, or let the Service select only the others",
    "two_services": f"keep {EGRESS_ANNOTATION} on only one of the Services that select these pods",
    "no_rules": "give the speakers NET_ADMIN, and use a kernel with nftables and its NAT (nft_chain_nat)",
    "bypassed": "SNAT needs the CNI plugin to pass pod traffic through netfilter; with Cilium, set "
    "bpf.hostLegacyRouting=true and defaultLBServiceIPAM=none, and restart its agents",
    "replies_dropped": "with Cilium, set defaultLBServiceIPAM=none and restart its agents; otherwise let the "
    "node's firewall accept replies to all ports of the address",
    "replies_not_forwarded": "set rp_filter to 2 on the nodes, and let their firewall forward the replies",
    "ports_exhausted": "let the pods reuse their connections, or spread them over more Services",
    "not_passed_on": "wait until that speaker is ready; then run all speakers with --egress, and with a "
    "working BPF program (docs/connections.md)",
}
"""The fix for each `EgressProblem.kind` that names a cause."""
_ANNOTATION: Final = re.compile(re.escape(EGRESS_ANNOTATION) + r"-(to|except)=[0-9a-f.:/,]+")
"""The annotations that a speaker may propose."""


@check(EGRESS)
def egress(survey: Survey) -> Iterator[Finding]:
    asking, faults = [], []
    for key, service in sorted(survey.cluster.services.items()):
        try:
            if asks_for_egress(survey.cluster, service):
                asking.append(key)
        except EgressMistake as mistake:
            remedy = Remedy(mistake.fix, edit_service(key))
            faults.append((key, Finding("error", f"{NO_EFFECT}: {mistake.cause}", remedy, grade="follows")))
    faults += (*_find_speakers_without(survey, asking), *_find_unknown_pods(survey, asking))
    faults += (*_find_problems(survey), *_find_unreplied_nodes(survey))
    yield from join("Service", faults)
    if asking and survey.documents and not faults:
        tested = {each.service for each in _list_reports(survey) if _has_replies(each)}
        if working := some(key for key in asking if key in tested):
            yield Finding("ok", f"replies reach the pods of {working}")
        if untested := some(key for key in asking if key not in tested):
            yield Finding("skipped", f"not tested: no speaker has seen a recent reply to {untested}")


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
            if is_idle_sender(cluster, service, own):
                found.append((key, describe_idle_sender(service)))
            elif asks_for_egress(cluster, service) and not any(serving_endpoints(own)):
                found.append((key, explain_endpoints(service, own, cluster.nodes)))
    yield from join("Service", found)


def is_idle_sender(cluster: ClusterState, service: Service, slices: Iterable[EndpointSlice]) -> bool:
    """Return True for a Service with egress and no pod at all.  That is normal between two Jobs."""
    if any(each.endpoints for each in slices):
        return False
    try:
        return asks_for_egress(cluster, service) and any(
            each.egress.enabled for each in cluster.documents.values()
        )
    except EgressMistake:
        return False


def describe_idle_sender(service: Service) -> Finding:
    selector = ",".join(f"{key}={value}" for key, value in sorted(service.selector.items()))
    text = f"no pod with {selector} runs now, which is normal if the Service only provides SNAT for Jobs"
    look = Remedy(
        "if it should serve clients, look for its pods",
        kubectl(service.namespace, "get", "pods", "-l", selector),
    )
    return Finding("hint", text, look, grade="seen", check="endpoints")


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
        off = Finding("error", f"{NO_EFFECT}: {NO_COMPONENT}", Remedy(ADD_COMPONENT), grade="seen")
        yield from ((key, off) for key in asking)
        return
    pod_nodes = find_pod_nodes(survey.cluster)
    wait = "wait until all speakers are updated, or run the pods only on nodes with a speaker"
    for key in asking:
        if nodes := some(sorted(pod_nodes[key] - able - silent)):
            text = f"on {nodes}, {NO_EFFECT}: {NO_COMPONENT} there"
            yield key, Finding("error", text, Remedy(wait if able else ADD_COMPONENT), grade="seen")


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
            text = f"on {some(nodes)}, {NO_EFFECT}: the speaker sees none of them"
            look = Remedy("read its log", kubectl(survey.namespace, "logs", survey.pod_of(nodes[0])))
            yield key, Finding("warning", text, look, grade="possible", causes=causes)


def _find_unreplied_nodes(survey: Survey) -> Iterator[tuple[str, Finding]]:
    """Find nodes whose pods get no replies, although other nodes show that a dead server is not the cause."""
    reports: dict[tuple[str, str], dict[str, EgressAddress]] = defaultdict(dict)
    for node, document in sorted(survey.documents.items()):
        for service in document.egress.services:
            for each in service.addresses:
                reports[service.service, each.address][node] = each
    vips = {vip.address: vip for vip in survey.vips} if reports else {}
    for (key, address), by_node in reports.items():
        silent = {node: servers for node, each in by_node.items() if (servers := _list_unanswered(each))}
        if silent and address in vips and (fault := _compare_nodes(survey, vips[address], by_node, silent)):
            yield key, fault


def _list_unanswered(report: EgressAddress) -> list[str]:
    """Return the servers that have not replied to a node, if no other server of their network has."""
    return [server for server in report.unreplied if not is_within(server, report.replying)]


def _compare_nodes(
    survey: Survey, vip: VipLine, reports: Mapping[str, EgressAddress], silent: Mapping[str, list[str]]
) -> Finding | None:
    """Return why the nodes in `silent` get no replies from these servers; None if the servers may be down."""
    working = {node: each for node, each in reports.items() if node not in silent}
    replying = {network for each in working.values() for network in each.replying}
    dead = {server for each in working.values() for server in each.unreplied}
    gateways = {node: find_gateway(document.gateways, vip) for node, document in survey.documents.items()}
    gateway = next((each for each in gateways.values() if each and each.state == "active"), None)
    for node, servers in silent.items():
        text = f"on {node}: connections from {vip.address} to {some(servers)} get no reply"
        gets_no_replies = reports[node].reply_age is None
        if gateway and gateways[node] is None and gets_no_replies and not dead.issuperset(servers):
            text += f", and the node has no interface to the pool's gateway {gateway.gateway}"
            words = "run its pods only on nodes of that network, or connect this node to it"
            return Finding("error", text, Remedy(words), grade="follows")
        if any(is_within(server, replying) and server not in dead for server in servers):
            look = watch_packets("see by which interface they leave", node, "host", servers[0])
            evidence = f"this network replies to the pods on {some(working)}"
            causes = (
                "a router drops the address on this node's network (anti-spoofing)",
                "a firewall on the node",
            )
            return Finding("error", text, look, grade="possible", evidence=evidence, causes=causes)
    return None


def _find_problems(survey: Survey) -> Iterator[tuple[str, Finding]]:
    """Yield one finding for each Service and kind of problem, however many nodes report it."""
    reports: dict[tuple[str, str], dict[str, EgressProblem]] = defaultdict(dict)
    for node, document in sorted(survey.documents.items()):
        for each in document.egress.services:
            for problem in each.problems:
                reports[each.service, problem.kind].setdefault(node, problem)
    # A known cause comes before the silence that it causes.
    for key, _, kind in sorted((key, kind == "no_replies", kind) for key, kind in reports):
        yield key, _explain(survey, key, reports[key, kind])


def _explain(survey: Survey, key: str, by_node: Mapping[str, EgressProblem]) -> Finding:
    """Return the problem in the words of the first node.  Those of others can name other pods."""
    node, problem = next(iter(by_node.items()))
    same = some(name for name, each in by_node.items() if each.text == problem.text)
    similar = some(name for name, each in by_node.items() if each.text != problem.text)
    grade, remedy = _find_remedy(survey, key, node, problem)
    return Finding(
        _find_severity(survey, key, problem.kind, by_node),
        f"on {same}: {printable(problem.text)}",
        remedy,
        grade=grade,
        evidence=f"a similar problem is on {similar}" if similar else "",
    )


def _list_reports(survey: Survey, nodes: Iterable[str] = ()) -> Iterator[EgressService]:
    return (each for node in nodes or survey.documents for each in survey.documents[node].egress.services)


def _has_replies(report: EgressService) -> bool:
    return any(each.reply_age is not None for each in report.addresses)


def _find_severity(survey: Survey, key: str, kind: str, nodes: Iterable[str]) -> Severity:
    """Return "error" if a problem of this kind makes flows fail or leave with the wrong source address."""
    if kind in OF_OTHER_PODS:
        reports = (each for each in _list_reports(survey) if each.service == key)
        has_pods_with_snat = any(each.pods or each.waiting for each in reports)
        return "warning" if has_pods_with_snat else "error"
    if kind in _OF_RECEIVERS and all(vip.is_only_routed for vip in survey.vips if key in vip.services):
        # With BGP, a speaker does not know to which nodes the routers send the replies.  They may never use
        # the faulty node.
        return "error" if _loses_replies(survey, key, nodes) else "warning"
    return "error" if kind in _BREAKING else "warning"


def _loses_replies(survey: Survey, key: str, nodes: Iterable[str]) -> bool:
    """Return whether the Service's pods on these nodes miss replies that a dead server does not explain."""
    services = (each for each in _list_reports(survey, nodes) if each.service == key)
    reports = [address for each in services for address in each.addresses]
    if any(map(_list_unanswered, reports)):
        return True
    # Each server without a reply has a neighbor that replies.  The server is down if all nodes miss it.
    unreplied = [set(each.unreplied) for each in reports]
    dead_servers = set.intersection(*unreplied) if len(unreplied) > 1 else set()
    return any(servers - dead_servers for servers in unreplied)


def _find_remedy(survey: Survey, key: str, node: str, problem: EgressProblem) -> tuple[Grade, Remedy]:
    kind = problem.kind
    if _ANNOTATION.fullmatch(problem.annotation):
        namespace, _, name = key.partition("/")
        words = "give these hosts a symmetric return path or, if they need not see the address, exempt them"
        return "follows", Remedy(
            words, kubectl(namespace, "annotate", "--overwrite", "service", name, problem.annotation)
        )
    if kind == "no_replies":
        words = "see whether the SYNs leave, and whether a SYN-ACK returns"
        return "possible", watch_packets(words, node, "tcp[13] & 2 != 0 or (ip6[6] = 6 and ip6[53] & 2 != 0)")
    if kind in _FIXES:
        return "seen", Remedy(_FIXES[kind], edit_service(key) if kind in ("pool", "two_services") else "")
    if kind == "no_path":
        words = (
            "see whether frames with a TTL below 16 leave and return; the nodes must be on one LAN whose "
            "switches accept their frames with any source address, and a hypervisor's stateful firewall must "
            "pass invalid packets (Proxmox: nf_conntrack_allow_invalid: 1)"
        )
        return "possible", watch_packets(words, node, "ip[8] < 16 or ip6[7] < 16")
    if kind == "no_ports":
        words = "look for API errors, because a speaker claims its ports in its Lease"
        return "possible", Remedy(words, kubectl(survey.namespace, "logs", survey.pod_of(node)))
    return "possible", Remedy("read the Service's Events", shell("crier", "events", key))  # a newer speaker
