"""Checks what users have configured: CRDs, pools, advertisements, annotations, webhooks and NetworkPolicies.

`crier doctor` runs each function with `@check`, unless the objects that it `needs` could not be read.  Most
findings have the grade `follows`, because the configuration proves them; others are `seen` or just
`possible`.  A finding that `explains` a symptom is shown as its cause: a NetworkPolicy, for example, as the
reason why a test connection to the Service's VIP fails.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any, Final

from crier.diagnosis.admission import Admissions, name_policies
from crier.diagnosis.checks.survey import Survey, check
from crier.diagnosis.checks.vip.refused import explain_refused, find_refused_objects, report_lost_pool
from crier.diagnosis.checks.vip.unannounced import remedy_for_fix
from crier.diagnosis.checks.webhooks import find_unserved_webhooks
from crier.diagnosis.finding import Finding, Symptom, make_subjects, merge_findings
from crier.diagnosis.observer import read_node_entries
from crier.documents.obstacles import Fix
from crier.inspect.surroundings import WEBHOOKS
from crier.kube.model.addresses import parse_valid_addresses
from crier.kube.model.advertisement import read_l2_advertisements
from crier.kube.model.annotations import LOAD_BALANCER_IPS, PREFIX, find_invalid_values
from crier.kube.model.errors import LIKELY_MISTAKE
from crier.kube.model.wire import SpecObject
from crier.ops.remedies import (
    DOCTOR_COMMAND,
    Remedy,
    edit_service,
    format_command,
    kubectl_edit_command,
    tcpdump_remedy,
)
from crier.ops.text import short_list
from crier.policy.common_mistakes import (
    OLD_CONFIG_MAP,
    OLD_CONFIG_MAP_FIX,
    explain_misaligned_cidr,
    explain_useless_annotations,
    explain_useless_on_node_address,
    find_labels_meant_as_annotations,
)
from crier.policy.node_addresses import find_node_addresses

_POLICY_SYMPTOMS: Final = Symptom.PORT_FAILS | Symptom.PODS_FAIL | Symptom.REFUSED
"""The failures of the nodes' own test connections that a NetworkPolicy can cause."""
_SNAT_EXPLANATION: Final = "SNATs clients to the node's address, or with an overlay to one of the pod range"


@check("crds", ok="all CRDs are installed")
def kinds(survey: Survey) -> Iterator[Finding]:
    """Report CRDs that are not installed."""
    if missing := survey.cluster.unknown_kinds:
        remedy = Remedy("install Crier's CRDs", format_command("kubectl", "apply", "-k", "manifests/crds"))
        yield Finding("error", f"the API server does not know {', '.join(missing)}", remedy, grade="seen")


@check("objects")
def objects(survey: Survey) -> Iterator[Finding]:
    """Report resources that could not be listed, and objects that could not be decoded."""
    cluster = survey.cluster
    for plural, why in cluster.read_errors.items():
        if plural not in cluster.unknown_kinds:
            is_forbidden = plural in cluster.forbidden_kinds
            remedy = Remedy("check your permissions", DOCTOR_COMMAND) if is_forbidden else Remedy()
            yield Finding("warning", f"could not be read: {why}", remedy, grade="seen", about=plural)
    for each, why in cluster.invalid_objects.items():
        remedy = Remedy(
            "correct it",
            kubectl_edit_command(each.kind.lower(), each.namespace or cluster.namespace, each.name),
        )
        yield Finding("error", f"is invalid: {why}", remedy, grade="follows", about=str(each))


@check(
    "configuration", ok="controller and speakers use all pools and advertisements", needs=["ipaddresspools"]
)
def mistakes(survey: Survey) -> Iterator[Finding]:
    """Report decoded objects that Crier refuses as invalid, and addresses that have lost their pool."""
    cluster = survey.cluster.read_part
    yield from (explain_refused(each, cluster.namespace) for each in find_refused_objects(cluster))
    yield from report_lost_pool(cluster, survey.vips)


@check("pools", needs=["ipaddresspools"])
def pools(survey: Survey) -> Iterator[Finding]:
    """Report a cluster without pools, pools that are full, and CIDRs with host bits."""
    # The old configuration is the ConfigMap of MetalLB 0.12, which Crier does not read.
    if not survey.pools and survey.cluster.surroundings.has_old_configuration:
        remedy, about = Remedy(OLD_CONFIG_MAP_FIX), "ConfigMap config"
        yield Finding("warning", OLD_CONFIG_MAP, remedy, grade="follows", about=about)
    elif not survey.pools:
        text = "there is no IPAddressPool, so no Service gets an address"
        yield Finding("hint", text, Remedy("create an IPAddressPool"), grade="follows")
    of_nodes = _find_pools_of_node_addresses(survey)
    for pool in survey.pools:
        about = f"IPAddressPool {pool.name}"
        for mistake in filter(None, map(explain_misaligned_cidr, pool.addresses)):
            remedy = survey.advise_editing("ipaddresspool", pool.name, "correct it")
            yield Finding("hint", mistake, remedy, grade="follows", about=about)
        full = [family.name for family in pool.families if not family.available]
        if full and pool.name not in of_nodes:
            what = "address" if len(full) == len(pool.families) else f"{full[0]} address"
            remedy = survey.advise_editing("ipaddresspool", pool.name, "add addresses to it")
            yield Finding("warning", f"has no free {what}", remedy, grade="follows", about=about)


def _find_pools_of_node_addresses(survey: Survey) -> set[str]:
    """Return the pools that offer nothing but the own addresses of nodes.

    Such a pool is meant to be full, and needs no advertisement.
    """
    # These are the nodes' addresses that a pool lists as single entries, so that Services may use them.
    entries = read_node_entries(survey.cluster, survey.pool_index)
    return {
        name
        for name, pool in survey.pool_index.pools.items()
        if pool.networks and all(each.num_addresses == 1 and each[0] in entries for each in pool.networks)
    }


@check("advertisements", needs=["ipaddresspools", "l2advertisements", "bgpadvertisements"])
def advertisements(survey: Survey) -> Iterator[Finding]:
    """Report pools that no L2Advertisement selects, if the cluster has no BGPAdvertisement."""
    cluster, pools_in_use = survey.cluster, {vip.pool for vip in survey.vips}
    layer2 = read_l2_advertisements(cluster.l2_advertisements).valid
    of_nodes = _find_pools_of_node_addresses(survey)
    for name, pool in sorted(survey.pool_index.pools.items()):
        if name in of_nodes or cluster.may_be_announced_elsewhere(name):
            continue
        if not any(ad.selects_pool(pool) for ad in layer2) and not cluster.bgp_advertisements:
            # Advise a BGPAdvertisement if there are BGPPeers, and otherwise an L2Advertisement.
            remedy = remedy_for_fix(Fix.ROUTE if cluster.peers else Fix.ADVERTISE, name, cluster.namespace)
            text = f"no advertisement selects pool {name}, so its addresses are not reachable"
            # If the pool has a VIP, the check `answers` reports the same fault as an error.
            yield Finding("hint", text, remedy, grade="follows", is_effect=name in pools_in_use)


@check("namespace", ok="all configuration is in Crier's namespace", needs=["other namespaces"])
def other_namespaces(survey: Survey) -> Iterator[Finding]:
    """Report configuration objects that Crier ignores, because they are in another namespace."""
    own_namespace = survey.cluster.namespace
    for each in survey.cluster.surroundings.misplaced:
        text = f"Crier ignores {each}, because it is not in Crier's namespace {own_namespace}"
        remedy = Remedy(f"create it in {own_namespace}; or, if Crier runs in {each.namespace}, use -n")
        yield Finding("warning", text, remedy, grade="follows")


@check(
    "webhooks",
    ok="no webhook for metallb.io lacks its server",
    needs=[WEBHOOKS, "services", "endpointslices"],
)
def webhooks(survey: Survey) -> Iterator[Finding]:
    """Report admission webhooks for pools, advertisements and peers that no pod serves."""
    cluster = survey.cluster
    # These controllers can be endpoints of a webhook's Service, but do not listen on its port.
    idle_pods = {
        each.pod.ip for each in cluster.controllers if each.pod.flag_value("webhook-mode") == "disabled"
    }
    unserved = find_unserved_webhooks(
        cluster.surroundings.webhooks, cluster.services, cluster.slices, idle_pods
    )
    return (finding for _, finding in unserved)


@check("annotations", ok="every annotation for the load balancer is known", needs=["annotations"])
def annotations_(survey: Survey) -> Iterator[Finding]:
    """Report annotations that have no effect, and invalid drain annotations of nodes."""
    yield from merge_findings("Service", _find_useless_annotations(survey))
    yield from _find_wrong_values(survey)
    for name, node in sorted(survey.cluster.nodes.items()):
        # `crier drain` lists a node's drained addresses in an annotation.  This is its parse error.
        if node.drain_fault:
            remedy = Remedy(
                "drain it again",
                f"{format_command('crier', 'undrain', name)} && {format_command('crier', 'drain', name)}",
            )
            yield Finding(
                "warning", node.drain_fault, remedy, make_subjects("Node", name), grade="follows", about=name
            )


@check("external-ips", needs=["annotations"])
def external_ips(survey: Survey) -> Iterator[Finding]:
    """Report addresses in spec.externalIPs that are neither a Service's address from Crier nor a node's."""
    cluster = survey.cluster
    known_addresses = {
        *cluster.services_by_vip,
        *map(str, find_node_addresses(cluster.nodes.values(), cluster.leases)),
    }
    for key, service in sorted(cluster.services.items()):
        unknown = [address for address in service.external_ips if address not in known_addresses]
        if unknown and cluster.serves(service):
            text = f"Crier does not announce {short_list(unknown)} of its spec.externalIPs"
            request = PREFIX + LOAD_BALANCER_IPS
            words = f"if nothing else routes it here, add it to a pool, and request it with {request}"
            remedy = Remedy(words, edit_service(key))
            yield Finding("hint", text, remedy, make_subjects("Service", key), grade="follows", about=key)


def _find_wrong_values(survey: Survey) -> Iterator[Finding]:
    """Yield the wrong annotation values of custom resources, except those that make one invalid."""
    cluster = survey.cluster
    sources: list[SpecObject[Any]] = [*cluster.pools.values(), *cluster.peers]
    sources += (*cluster.l2_advertisements, *cluster.bgp_advertisements)
    for source in sources:
        remedy = survey.advise_editing(source.kind.lower(), source.name, "correct the annotation")
        for invalid in find_invalid_values(source.annotations, source.kind):
            if invalid.reason == LIKELY_MISTAKE:
                yield Finding(
                    "warning", str(invalid), remedy, grade="follows", about=f"{source.kind} {source.name}"
                )


def _find_useless_annotations(survey: Survey) -> Iterator[tuple[str, Finding]]:
    entries = read_node_entries(survey.cluster, survey.pool_index)
    for key, service in sorted(survey.cluster.services.items()):
        if not survey.cluster.serves(service):
            continue
        # A Service that has a node's own address cannot use annotations for egress, placement or balancing.
        on_node = explain_useless_on_node_address(
            service, parse_valid_addresses(service.ingress_ips), entries
        )
        for mistake in (*explain_useless_annotations(service), *on_node):
            remedy = Remedy("correct or remove the annotation", edit_service(key))
            yield key, Finding("warning", mistake, remedy, grade="follows")
        for label in find_labels_meant_as_annotations(service, survey.pool_index.pools.values()):
            remedy = Remedy("move it to metadata.annotations", edit_service(key))
            yield key, Finding("warning", f"{label} has no effect as a label", remedy, grade="follows")


@check(
    "network-policy",
    ok="no NetworkPolicy blocks the clients of a Service (policies of network plugins are not read)",
    needs=["networkpolicies"],
)
def network_policies(survey: Survey) -> Iterator[Finding]:
    """Report NetworkPolicies that block all or some clients, with all affected Services."""
    admissions = Admissions(survey.cluster)
    groups: dict[Finding, list[str]] = {}
    for key, service in sorted(survey.cluster.services.items()):
        is_served = survey.cluster.serves(service)
        if is_served and (finding := _judge_policies(survey, admissions, key)):
            groups.setdefault(finding, []).append(key)
    for finding, keys in groups.items():
        yield replace(
            finding, text=f"{finding.text} to {short_list(keys)}", subjects=make_subjects("Service", *keys)
        )


def _judge_policies(survey: Survey, admissions: Admissions, key: str) -> Finding | None:
    """Return what the policies do to a Service's clients; None if they admit all.

    The caller appends "to" and the names of the Services to the text.
    """
    # `admission.policies` are those that certainly select the Service's pods, and `networks` the IP ranges
    # that they admit.
    admission = admissions.for_service(survey.cluster.services[key])
    if not admission.policies or admission.admits_everyone_by(admission.policies):
        return None
    policies = f"NetworkPolicy {name_policies(admission.policies)}"
    command = kubectl_edit_command(
        "networkpolicy", admission.service.namespace, admission.policies[0].metadata.name
    )
    explains = _POLICY_SYMPTOMS | Symptom.CLIENTS_FAIL
    if admission.blocks_all_clients:
        remedy = Remedy("add an ingress rule with the clients' and the nodes' networks (ipBlock)", command)
        text = f"{policies} admits no client from outside the cluster"
        return Finding("warning", text, remedy, grade="follows", explains=explains)
    if not admission.networks:
        return None  # only a policy that may not select the pods admits clients, so nothing is certain
    text = f"{policies} admits only {short_list(admission.networks)}"
    # With externalTrafficPolicy Local, pods see the client's address.  With Cluster, they usually see an
    # address of the node or of the pod range (SNAT), which the NetworkPolicy must admit.
    if admission.service.has_local_policy:
        return Finding("note", text, grade="follows")
    node_ips = [address for node in survey.cluster.nodes.values() for address in node.internal_ips]
    admits_nodes = not node_ips or any(map(admission.may_admit, node_ips))
    admits_pod_range = any(map(admission.may_admit, admissions.find_pod_addresses(admission.service)))
    if admits_nodes and admits_pod_range:
        return Finding("note", text, grade="follows")
    port = ("port", str(admission.ports[0].port)) if admission.ports else ("tcp",)
    next_step = tcpdump_remedy("see which source address reaches a pod", "the node of a pod", *port)
    evidence = f"with externalTrafficPolicy Cluster, a node usually {_SNAT_EXPLANATION}"
    if admits_nodes or admits_pod_range:  # enough, unless SNAT uses the other kind of address
        return Finding(
            "note", text, next_step, grade="possible", evidence=evidence, explains=_POLICY_SYMPTOMS
        )
    if not survey.cluster.has_kube_proxy:  # some plugins keep the client's address
        return Finding("warning", text, next_step, grade="possible", evidence=evidence, explains=explains)
    words = "add the nodes' networks and the pod range to its ipBlock, or set externalTrafficPolicy to Local"
    evidence = f"with externalTrafficPolicy Cluster, kube-proxy {_SNAT_EXPLANATION}"
    remedy = Remedy(words, command)
    return Finding("warning", text, remedy, grade="follows", evidence=evidence, explains=explains)
