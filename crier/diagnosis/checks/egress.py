"""Checks egress: with the annotation `crier.dev/egress`, pods connect out from their Service's VIP.

Say a pod on node-2 connects to a server, and node-1 announces the VIP.  The speaker on node-2 SNATs the
packets to the VIP.  The replies arrive at node-1, which passes them on to node-2.  Each speaker reports from
conntrack which networks are `replying`, and which servers have left a flow `unreplied`.

These checks of `crier doctor` find what no single speaker can see, such as a server that replies to the pods
of node-1, but not to those of node-2.  A finding's `grade` says whether its cause was `seen`, `follows` from
the configuration, or is only `possible`.  Each is filed under its Service alone: filed under a node, it would
also appear in `crier why` for that node's other Services.  None explains a symptom of clients.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress

from crier.diagnosis.checks.egress_problems import (
    find_reported_problems,
    list_silent_servers,
)
from crier.diagnosis.checks.return_path import find_gateway
from crier.diagnosis.checks.survey import Survey, check
from crier.diagnosis.checks.vip.endpoints import explain_no_ready_pod
from crier.diagnosis.finding import Finding, merge_findings
from crier.diagnosis.step_names import StepName
from crier.diagnosis.vips import VipLine
from crier.documents.speaker_documents import EgressAddress, EgressService
from crier.election.cluster_state import group_by_service
from crier.inspect.cluster import ClusterState
from crier.kube.model.egress import ADD_COMPONENT, NO_COMPONENT, NO_EFFECT, EgressMistake, read_egress
from crier.kube.model.endpoints import EndpointSlice, has_usable_endpoint
from crier.kube.model.service import Service
from crier.ops.remedies import Remedy, edit_service, kubectl, tcpdump_remedy
from crier.ops.text import short_list
from crier.policy.network_policy import is_within


@check(StepName.EGRESS.value)
def egress(survey: Survey) -> Iterator[Finding]:
    """Report all faults of egress.  Without a fault, say for which Services replies were seen."""
    egress_services, mistakes = _read_requests(survey)
    faults = [
        *mistakes,
        *_find_nodes_without_egress(survey, egress_services),
        *_find_unknown_pods(survey, egress_services),
        *find_reported_problems(survey),
        *_find_unreplied_nodes(survey),
    ]
    yield from merge_findings("Service", faults)
    if egress_services and survey.cluster.speaker_reports and not faults:
        documents = survey.cluster.speaker_reports.values()
        reports = (report for document in documents for report in document.egress.services)
        with_replies = {report.service for report in reports if _has_replies(report)}
        if working := short_list(key for key in egress_services if key in with_replies):
            yield Finding("ok", f"replies reach the pods of {working}")
        if untested := short_list(key for key in egress_services if key not in with_replies):
            yield Finding("skipped", f"not tested: no speaker has seen a recent reply to {untested}")


def _read_requests(survey: Survey) -> tuple[list[str], list[tuple[str, Finding]]]:
    """Return the Services that ask for egress, and a finding for each one that does so wrongly."""
    # On a node's own address, egress has no effect, which the check `annotations` reports.
    announced = {key for vip in survey.vips if not vip.is_node_address for key in vip.services}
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
    if not any(each.egress.enabled for each in cluster.speaker_reports.values()):
        return
    slices, faults = group_by_service(cluster.slices), []
    announced = (  # `answers` reports the other VIPs
        vip for vip, vip_health in survey.vips_with_health if not vip_health.is_barred_from_announcing
    )
    for key in sorted({key for vip in announced for key in vip.services}):
        service, own_slices = cluster.services[key], slices.get(key, ())
        with suppress(EgressMistake):
            if has_egress_but_no_pod(cluster, service, own_slices):
                faults.append((key, describe_egress_without_pod(service)))
            elif requests_egress(cluster, service) and not has_usable_endpoint(own_slices):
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
    has_other_class = service.is_load_balancer and not cluster.serves(service)
    return not has_other_class and read_egress(service) is not None


def find_pod_nodes(cluster: ClusterState) -> dict[str, set[str]]:
    """Return for each Service the nodes with its pods, ready or not."""
    nodes: dict[str, set[str]] = defaultdict(set)
    for each in cluster.read_part.slices:
        nodes[each.service_key].update(pod.node_name for pod in each.endpoints if pod.node_name)
    return nodes


def _find_nodes_without_egress(survey: Survey, egress_services: list[str]) -> Iterator[tuple[str, Finding]]:
    """Find Services with pods on nodes that have no speaker with `--egress`, as during an update."""
    documents = survey.cluster.speaker_reports
    if not egress_services or not documents:
        return
    enabled_nodes = {node for node, document in documents.items() if document.egress.enabled}
    not_responding = {speaker.node for speaker in survey.cluster.speakers} - documents.keys()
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
            next_step = survey.advise_reading_log(survey.speaker_pod(nodes[0]))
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
        silent = {node: servers for node, each in by_node.items() if (servers := list_silent_servers(each))}
        if silent and address in vips and (fault := _compare_nodes(survey, vips[address], by_node, silent)):
            yield key, fault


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


def _has_replies(report: EgressService) -> bool:
    return any(each.reply_age is not None for each in report.addresses)
