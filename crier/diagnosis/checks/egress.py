"""Checks egress: with the annotation `crier.dev/egress`, pods connect out from their Service's address (VIP).

Say a pod on node-2 connects to a server, and node-1 announces the VIP.  The speaker (Crier's pod) on node-2
SNATs the packets to the VIP.  The replies arrive at node-1, which passes them on to node-2.  Each function
with `@check` turns the speakers' reports about this into findings of `crier doctor`.

`cluster.speaker_reports` has the reports by node, and `survey.vips` the VIPs.  The reports list problems, and
what conntrack shows for each VIP: `unreplied` are the servers whose last flow got no reply, `replying` the
networks from which replies have arrived, and `reply_age` is None without any recent reply.

Faults of egress do not harm the Service's clients, so the findings explain no other symptom.
`merge_findings` files each under its Service alone: filed under a node, it would also appear in `crier why`
for that node's other Services.  A finding's `grade` says how sure its cause is: `seen` (it was observed),
`follows` (the configuration proves it) or `possible` (only a symptom was observed).

`NO_EFFECT` is the text "its pods do not send from its address"; `NO_COMPONENT` says that `--egress` is off.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Final

from crier.diagnosis.checks.return_path import find_gateway
from crier.diagnosis.checks.survey import Survey, check
from crier.diagnosis.checks.vip.endpoints import explain_no_ready_pod
from crier.diagnosis.finding import Finding, merge_findings
from crier.diagnosis.scales import Grade, Severity
from crier.diagnosis.step_names import StepName
from crier.diagnosis.vips import NODE_PROTOCOL, VipLine
from crier.election.candidates import serving_endpoints
from crier.election.cluster_state import group_by_service
from crier.inspect.cluster import ClusterState
from crier.inspect.speaker_documents import EgressAddress, EgressProblem, EgressService
from crier.kube.model.annotations import ADDRESS_POOL, EGRESS_ANNOTATION, PREFIX
from crier.kube.model.egress import ADD_COMPONENT, NO_COMPONENT, NO_EFFECT, EgressMistake, read_egress
from crier.kube.model.endpoints import EndpointSlice
from crier.kube.model.service import Service
from crier.ops.remedies import Remedy, edit_service, format_command, kubectl, tcpdump_remedy
from crier.ops.text import escape_and_cut, short_list
from crier.policy.network_policy import is_within

EXCLUDED_POD_PROBLEMS: Final = frozenset({"host_network", "two_services"})
"""The kinds of problems that exclude only some pods from SNAT: they have hostNetwork, or an older Service
with egress selects them, too.
"""
_REPLY_PATH_PROBLEMS: Final = frozenset({"no_path", "not_passed_on"})
"""The kinds of problems of the nodes that receive the replies, and must pass them on: they do not return the
sender's test frames, or lack `--egress` or the BPF program.
"""
_FATAL_PROBLEMS: Final = _REPLY_PATH_PROBLEMS | {
    *("pool", "no_ports", "no_rules", "bypassed", "ports_exhausted"),
    *("replies_dropped", "replies_not_forwarded", "no_replies"),
}
"""The kinds of problems with which flows fail, or leave with the wrong source address.  For example, the
VIP's pool is not allowed (`pool`), the node has got no source ports (`no_ports`), the kernel refuses the
nftables rules (`no_rules`), or the pods' packets bypass netfilter (`bypassed`).
"""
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
"""The fix for each kind of problem whose cause is known."""
_PROPOSED_ANNOTATION: Final = re.compile(re.escape(EGRESS_ANNOTATION) + r"-(to|except)=[0-9a-f.:/,]+")
"""Matches the annotations that a speaker may propose as a remedy.  No other text gets into a command."""


@check(StepName.EGRESS.value)
def egress(survey: Survey) -> Iterator[Finding]:
    """Report all faults of egress.  Without a fault, say for which Services replies were seen."""
    egress_services, mistakes = _read_requests(survey)
    faults = [
        *mistakes,
        *_find_nodes_without_egress(survey, egress_services),
        *_find_unknown_pods(survey, egress_services),
        *_find_reported_problems(survey),
        *_find_unreplied_nodes(survey),
    ]
    yield from merge_findings("Service", faults)
    if egress_services and survey.cluster.speaker_reports and not faults:
        with_replies = {report.service for report in _list_reports(survey) if _has_replies(report)}
        if working := short_list(key for key in egress_services if key in with_replies):
            yield Finding("ok", f"replies reach the pods of {working}")
        if untested := short_list(key for key in egress_services if key not in with_replies):
            yield Finding("skipped", f"not tested: no speaker has seen a recent reply to {untested}")


def _read_requests(survey: Survey) -> tuple[list[str], list[tuple[str, Finding]]]:
    """Return the Services that ask for egress, and a finding for each one that does so wrongly."""
    # Skip Services whose VIP is a node's own address (`NODE_PROTOCOL`).  The check `annotations` reports that
    # egress has no effect for them.
    announced = {key for vip in survey.vips if NODE_PROTOCOL not in vip.protocols for key in vip.services}
    only_on_node_address = {key for vip in survey.vips for key in vip.services} - announced
    egress_services, mistakes = [], []
    for key, service in sorted(survey.cluster.services.items()):
        try:
            if requests_egress(survey.cluster, service) and key not in only_on_node_address:
                egress_services.append(key)
        except EgressMistake as mistake:
            remedy = Remedy(mistake.fix, edit_service(key))
            mistakes.append((key, Finding("error", f"{NO_EFFECT}: {mistake.cause}", remedy, grade="follows")))
    return egress_services, mistakes


@check("endpoints")
def unready(survey: Survey) -> Iterator[Finding]:
    """Report egress Services without a ready pod.

    Speakers normally stop announcing a Service without a ready pod, and the check `answers` reports that.  An
    egress Service stays announced, because its unready pods need the replies to their own connections.  So
    its VIP looks healthy, although no client is served.
    """
    cluster = survey.cluster
    has_slices = "endpointslices" not in {*cluster.read_errors, *cluster.unread}
    if not has_slices or not any(each.egress.enabled for each in cluster.speaker_reports.values()):
        return
    slices, faults = group_by_service(cluster.slices), []
    # `is_obstacle`: no node may announce the VIP, which the check `answers` reports.
    announced = {
        key
        for vip, vip_health in survey.vips_with_health
        if not vip_health.is_obstacle
        for key in vip.services
    }
    for key in sorted(announced):
        service, own_slices = cluster.services[key], slices.get(key, ())
        with suppress(EgressMistake):
            if has_egress_but_no_pod(cluster, service, own_slices):
                faults.append((key, describe_egress_without_pod(service)))
            elif requests_egress(cluster, service) and not any(serving_endpoints(own_slices)):
                faults.append((key, explain_no_ready_pod(service, own_slices, cluster.nodes)))
    yield from merge_findings("Service", faults)


def has_egress_but_no_pod(cluster: ClusterState, service: Service, slices: Iterable[EndpointSlice]) -> bool:
    """Return True for a Service with egress and no pod at all.  That is normal between two runs of a Job."""
    if any(each.endpoints for each in slices):
        return False
    try:
        return requests_egress(cluster, service) and any(
            each.egress.enabled for each in cluster.speaker_reports.values()
        )
    except EgressMistake:
        return False


def describe_egress_without_pod(service: Service) -> Finding:
    """Return the hint for a Service with egress and no pod."""
    selector = ",".join(f"{key}={value}" for key, value in sorted(service.selector.items()))
    text = f"no pod with {selector} runs now, which is normal if the Service only provides SNAT for Jobs"
    next_step = Remedy(
        "if it should serve clients, look for its pods",
        kubectl(service.namespace, "get", "pods", "-l", selector),
    )
    return Finding("hint", text, next_step, grade="seen", check="endpoints")


def requests_egress(cluster: ClusterState, service: Service) -> bool:
    """Return whether a Service of Crier has egress turned on.

    Raises EgressMistake for an invalid request, which includes any on a Service that is no LoadBalancer.
    """
    return (not service.is_load_balancer or cluster.serves_class_of(service)) and read_egress(
        service
    ) is not None


def find_pod_nodes(cluster: ClusterState) -> dict[str, set[str]]:
    """Return for each Service the nodes with its pods, ready or not."""
    nodes: dict[str, set[str]] = defaultdict(set)
    for each in cluster.slices:
        nodes[each.service_key].update(pod.node_name for pod in each.endpoints if pod.node_name)
    return nodes


def _find_nodes_without_egress(survey: Survey, egress_services: list[str]) -> Iterator[tuple[str, Finding]]:
    """Find Services with pods on nodes that have no speaker with `--egress`, as during an update."""
    if not egress_services or not survey.cluster.speaker_reports:
        return
    enabled_nodes = {
        node for node, document in survey.cluster.speaker_reports.items() if document.egress.enabled
    }
    # These speakers have not responded, so it is unknown whether they have the flag.
    not_responding = {
        speaker.node for speaker in survey.cluster.speakers
    } - survey.cluster.speaker_reports.keys()
    if not enabled_nodes and not not_responding:
        fault = Finding("error", f"{NO_EFFECT}: {NO_COMPONENT}", Remedy(ADD_COMPONENT), grade="seen")
        yield from ((key, fault) for key in egress_services)
        return
    pod_nodes = find_pod_nodes(survey.cluster)
    wait = "wait until all speakers are updated, or run the pods only on nodes with a speaker"
    for key in egress_services:
        if nodes := short_list(sorted(pod_nodes[key] - enabled_nodes - not_responding)):
            text = f"on {nodes}, {NO_EFFECT}: {NO_COMPONENT} there"
            yield key, Finding("error", text, Remedy(wait if enabled_nodes else ADD_COMPONENT), grade="seen")


def _find_unknown_pods(survey: Survey, egress_services: list[str]) -> Iterator[tuple[str, Finding]]:
    """Find Services with pods that their node's speaker does not see, perhaps for lack of a permission.

    The EndpointSlices show pods on the node, but the speaker's report does not list the Service.
    """
    pod_nodes = find_pod_nodes(survey.cluster) if egress_services else {}
    reported_services = {
        node: {each.service for each in document.egress.services}
        for node, document in survey.cluster.speaker_reports.items()
        if document.egress.enabled
    }
    causes = "it lacks the permission to list and watch all pods", "it or the pods have just started"
    for key in egress_services:
        nodes = sorted(
            node for node in pod_nodes[key] & reported_services.keys() if key not in reported_services[node]
        )
        if nodes and any(survey.cluster.services[key].ingress_ips):
            text = f"on {short_list(nodes)}, {NO_EFFECT}: the speaker sees none of them"
            next_step = Remedy(
                "read its log", kubectl(survey.cluster.namespace, "logs", survey.speaker_pod(nodes[0]))
            )
            yield key, Finding("warning", text, next_step, grade="possible", causes=causes)


def _find_unreplied_nodes(survey: Survey) -> Iterator[tuple[str, Finding]]:
    """Find nodes whose pods get no replies, although other nodes show that a dead server is not the cause."""
    reports: dict[tuple[str, str], dict[str, EgressAddress]] = defaultdict(dict)
    for node, document in sorted(survey.cluster.speaker_reports.items()):
        for service in document.egress.services:
            for each in service.addresses:
                reports[service.service, each.address][node] = each
    vips = {vip.address: vip for vip in survey.vips} if reports else {}
    for (key, address), by_node in reports.items():
        silent = {node: servers for node, each in by_node.items() if (servers := _list_silent_servers(each))}
        if silent and address in vips and (fault := _compare_nodes(survey, vips[address], by_node, silent)):
            yield key, fault


def _list_silent_servers(report: EgressAddress) -> list[str]:
    """Return the servers that have not replied to a node, if no other server in their network has either."""
    return [server for server in report.unreplied if not is_within(server, report.replying)]


def _compare_nodes(
    survey: Survey, vip: VipLine, reports: Mapping[str, EgressAddress], silent: Mapping[str, list[str]]
) -> Finding | None:
    """Return why some nodes get no replies; None if the servers may be down.

    For example, pods on node-2 get no reply from 203.0.113.5, but pods on node-1 get replies from that
    network.  `reports` has all nodes that send from the VIP, and `silent` the servers that have not replied
    to each node.
    """
    working = {node: report for node, report in reports.items() if node not in silent}
    replying_networks = {network for report in working.values() for network in report.replying}
    # A server that does not reply to the working nodes either is probably down.
    dead_servers = {server for report in working.values() for server in report.unreplied}
    for node, servers in silent.items():
        live_servers = set(servers) - dead_servers
        text = f"on {node}: connections from {vip.address} to {short_list(servers)} get no reply"
        gets_no_replies = reports[node].reply_age is None
        if live_servers and gets_no_replies and (gateway := _find_unreachable_gateway(survey, vip, node)):
            text += f", and the node has no interface to the pool's gateway {gateway}"
            words = "run its pods only on nodes of that network, or connect this node to it"
            return Finding("error", text, Remedy(words), grade="follows")
        if any(is_within(server, replying_networks) for server in live_servers):
            next_step = tcpdump_remedy("see by which interface they leave", node, "host", servers[0])
            evidence = f"this network replies to the pods on {short_list(working)}"
            causes = (
                "a router drops the address on this node's network (anti-spoofing)",
                "a firewall on the node",
            )
            return Finding("error", text, next_step, grade="possible", evidence=evidence, causes=causes)
    return None


def _find_unreachable_gateway(survey: Survey, vip: VipLine, node: str) -> str:
    """Return the router that other nodes use for packets from the VIP, if `node` does not have it; else "".

    The pool's annotation `crier.dev/gateways` names that router.
    """
    documents = survey.cluster.speaker_reports
    if find_gateway(documents[node].gateways, vip):
        return ""
    gateways = (find_gateway(document.gateways, vip) for document in documents.values())
    return next((each.gateway for each in gateways if each and each.state == "active"), "")


def _find_reported_problems(survey: Survey) -> Iterator[tuple[str, Finding]]:
    """Yield one finding for each Service and kind of problem, however many nodes report it."""
    reports: dict[tuple[str, str], dict[str, EgressProblem]] = defaultdict(dict)
    for node, document in sorted(survey.cluster.speaker_reports.items()):
        for each in document.egress.services:
            for problem in each.problems:
                reports[each.service, problem.kind].setdefault(node, problem)
    # Missing replies are often the result of another problem, so `no_replies` comes last.
    for key, kind in sorted(reports, key=lambda pair: (pair[0], pair[1] == "no_replies", pair[1])):
        yield key, _explain_problem(survey, key, reports[key, kind])


def _explain_problem(survey: Survey, key: str, by_node: Mapping[str, EgressProblem]) -> Finding:
    """Return the finding for a problem, with the first node's text.  Other nodes may name other pods."""
    node, problem = next(iter(by_node.items()))
    same = short_list(name for name, each in by_node.items() if each.text == problem.text)
    similar = short_list(name for name, each in by_node.items() if each.text != problem.text)
    grade, remedy = _find_remedy(survey, key, node, problem)
    return Finding(
        _find_severity(survey, key, problem.kind, by_node),
        f"on {same}: {escape_and_cut(problem.text)}",
        remedy,
        grade=grade,
        evidence=f"a similar problem is on {similar}" if similar else "",
    )


def _list_reports(survey: Survey, nodes: Iterable[str] = ()) -> Iterator[EgressService]:
    """Yield what the speakers on these nodes, by default on all, report about each egress Service."""
    return (
        each
        for node in nodes or survey.cluster.speaker_reports
        for each in survey.cluster.speaker_reports[node].egress.services
    )


def _has_replies(report: EgressService) -> bool:
    return any(each.reply_age is not None for each in report.addresses)


def _find_severity(survey: Survey, key: str, kind: str, nodes: Iterable[str]) -> Severity:
    """Return "error" if a problem of this kind makes flows fail or leave with the wrong source address."""
    if kind in EXCLUDED_POD_PROBLEMS:
        reports = (each for each in _list_reports(survey) if each.service == key)
        # `pods` are SNATed now, and `waiting` pods will be.
        has_pods_with_snat = any(each.pods or each.waiting for each in reports)
        return "warning" if has_pods_with_snat else "error"
    if kind in _REPLY_PATH_PROBLEMS and all(vip.is_bgp_only for vip in survey.vips if key in vip.services):
        # With BGP, the routers choose the node that receives a reply, and no speaker knows their choice.
        # They may never use the faulty node, so the problem is an error only if replies are really missing.
        return "error" if _loses_replies(survey, key, nodes) else "warning"
    return "error" if kind in _FATAL_PROBLEMS else "warning"


def _loses_replies(survey: Survey, key: str, nodes: Iterable[str]) -> bool:
    """Return whether the Service's pods on these nodes miss replies that a dead server does not explain."""
    services = (each for each in _list_reports(survey, nodes) if each.service == key)
    reports = [address for each in services for address in each.addresses]
    if any(map(_list_silent_servers, reports)):
        return True
    # Here each server without a reply is in a network from which other servers reply.  Such a server is down
    # if it replies to none of several nodes.
    unreplied = [set(each.unreplied) for each in reports]
    dead_servers = set.intersection(*unreplied) if len(unreplied) > 1 else set()
    return any(servers - dead_servers for servers in unreplied)


def _find_remedy(survey: Survey, key: str, node: str, problem: EgressProblem) -> tuple[Grade, Remedy]:
    """Return how sure the cause of a problem is, and its remedy."""
    kind = problem.kind
    if _PROPOSED_ANNOTATION.fullmatch(problem.annotation):
        namespace, _, name = key.partition("/")
        words = "give these hosts a symmetric return path or, if they need not see the address, exempt them"
        return "follows", Remedy(
            words, kubectl(namespace, "annotate", "--overwrite", "service", name, problem.annotation)
        )
    if kind == "no_replies":
        words = "see whether the SYNs leave, and whether a SYN-ACK returns"
        # The filter matches TCP packets with the flag SYN, in IPv4 and in IPv6.
        return "possible", tcpdump_remedy(
            words, node, "tcp[13] & 2 != 0 or (ip6[6] = 6 and ip6[53] & 2 != 0)"
        )
    if kind in _FIXES:
        return "seen", Remedy(_FIXES[kind], edit_service(key) if kind in ("pool", "two_services") else "")
    # Nodes pass replies on to each other in frames with a low TTL, and test that path with such frames.  The
    # filter below matches the TTL in IPv4 and the hop limit in IPv6.
    if kind == "no_path":
        words = (
            "see whether frames with a TTL below 16 leave and return; the nodes must be on one LAN whose "
            "switches accept their frames with any source address, and a hypervisor's stateful firewall must "
            "pass invalid packets (Proxmox: nf_conntrack_allow_invalid: 1)"
        )
        return "possible", tcpdump_remedy(words, node, "ip[8] < 16 or ip6[7] < 16")
    # All nodes SNAT to the same address, so a reply's destination port must show which node has the flow.
    # Each speaker therefore reserves source ports in its Kubernetes Lease, and gets none if it cannot write
    # the Lease.
    if kind == "no_ports":
        words = "look for API errors, because a speaker claims its ports in its Lease"
        return "possible", Remedy(words, kubectl(survey.cluster.namespace, "logs", survey.speaker_pod(node)))
    # The kind is unknown.
    return "possible", Remedy("read the Service's Events", format_command("crier", "events", key))
