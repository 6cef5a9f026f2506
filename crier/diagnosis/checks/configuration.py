"""Checks CRDs, pools, advertisements, annotations and NetworkPolicies."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain

from crier.diagnosis.finding import Finding, Symptom, join, named
from crier.diagnosis.obstacles import Fix, complete
from crier.diagnosis.sentences import read_mistake
from crier.diagnosis.survey import Survey, check
from crier.inspect.cluster import ClusterState
from crier.inspect.speaker_documents import Mistake
from crier.kube.model.advertisement import read_l2_advertisements
from crier.kube.model.common_mistakes import misaligned_cidr, unknown_annotations
from crier.kube.model.errors import find_object
from crier.kube.model.pool import read_pools
from crier.kube.model.selector import parse_selector
from crier.ops.remedies import Remedy, edit, edit_service, shell
from crier.ops.text import some


@check("crds", "all CRDs are installed")
def kinds(survey: Survey) -> Iterator[Finding]:
    if missing := survey.cluster.unknown_kinds:
        remedy = Remedy("install Crier's CRDs", shell("kubectl", "apply", "-k", "manifests/crds"))
        yield Finding("error", f"the API server does not know {', '.join(missing)}", remedy)


@check("objects")
def objects(survey: Survey) -> Iterator[Finding]:
    cluster = survey.cluster
    for plural, why in cluster.gaps.items():
        if plural not in cluster.unknown_kinds:
            remedy = (
                Remedy("check your permissions", shell("crier", "doctor")) if cluster.forbidden else Remedy()
            )
            yield Finding("warning", f"could not be read: {why}", remedy, about=plural)
    for each, why in cluster.faults.items():
        remedy = Remedy("correct it", edit(each.kind.lower(), each.namespace or survey.namespace, each.name))
        yield Finding("error", f"is invalid: {why}", remedy, about=str(each))


@check("configuration", "controller and speakers use all pools and advertisements", "ipaddresspools")
def mistakes(survey: Survey) -> Iterator[Finding]:
    invalid = {(each.kind, each.name) for each in survey.cluster.faults}  # `objects` has these
    texts: dict[tuple[str, str], list[str]] = {}
    for each in dict.fromkeys(_find_mistakes(survey.cluster)):
        if (each.kind, each.name) not in invalid:
            texts.setdefault((each.kind, each.name or each.text), []).append(each.text)
    until = "until then, its last valid version is in use"
    for (kind, name), found in texts.items():
        remedy = Remedy(f"correct it; {until}", edit(kind.lower(), survey.namespace, name))
        unnamed = Remedy(f"correct the object that the message names; {until}")
        yield Finding("error", "; ".join(found), remedy if kind else unnamed)


def _find_mistakes(cluster: ClusterState) -> list[Mistake]:
    """Read pools and L2Advertisements as the programs do.  Only speakers know the other mistakes."""
    own = {
        "IPAddressPool": read_pools(cluster.pools.values())[1],
        "L2Advertisement": read_l2_advertisements(cluster.l2_advertisements)[1],
    }
    found = [Mistake(text, kind, find_object(text)) for kind, texts in own.items() for text in texts]
    told = {node: each.mistakes for node, each in cluster.documents.items() if each.mistakes is not None}
    found += chain.from_iterable(told.values())
    if any(each.document for each in cluster.controllers):
        told[""] = ()  # its state names no node, and has only the mistakes in pools
    older = (state for state in cluster.states if state.problems and state.node not in told)
    return found or [read_mistake(state.problems, cluster) for state in older]


@check("pools", "", "ipaddresspools")
def pools(survey: Survey) -> Iterator[Finding]:
    if not survey.pools:
        text = "there is no IPAddressPool, so no Service gets an address"
        yield Finding("hint", text, Remedy("create an IPAddressPool"))
    for pool in survey.pools:
        about, command = f"IPAddressPool {pool.name}", edit("ipaddresspool", survey.namespace, pool.name)
        for mistake in filter(None, map(misaligned_cidr, pool.addresses)):
            yield Finding("hint", mistake, Remedy("correct it", command), about=about)
        if full := [family.name for family in pool.families if not family.available]:
            what = "address" if len(full) == len(pool.families) else f"{full[0]} address"
            yield Finding(
                "warning", f"has no free {what}", Remedy("add addresses to it", command), about=about
            )


@check("advertisements", "", "ipaddresspools", "l2advertisements", "bgpadvertisements")
def advertisements(survey: Survey) -> Iterator[Finding]:
    cluster, used = survey.cluster, {vip.pool for vip in survey.vips}
    layer2 = read_l2_advertisements(cluster.l2_advertisements)[0]
    for name, pool in sorted(survey.index.pools.items()):
        if not any(ad.selects_pool(pool) for ad in layer2) and not cluster.bgp_advertisements:
            remedy = complete(Fix.ROUTE if cluster.peers else Fix.ADVERTISE, "", name, survey.namespace)
            text = f"no advertisement selects pool {name}, so its addresses are not reachable"
            yield Finding("hint", text, remedy, is_effect=name in used)  # then `answers` has it


@check("namespace", "all configuration is in Crier's namespace", "other namespaces")
def other_namespaces(survey: Survey) -> Iterator[Finding]:
    ours = survey.namespace
    for each in survey.cluster.surroundings.misplaced:
        text = f"Crier ignores {each}, because it is not in Crier's namespace {ours}"
        yield Finding(
            "warning", text, Remedy(f"create it in {ours}; or, if Crier runs in {each.namespace}, use -n")
        )


@check("annotations", "every annotation for the load balancer is known", "annotations")
def annotations_(survey: Survey) -> Iterator[Finding]:
    found = (
        (key, Finding("warning", mistake, Remedy("correct or remove the annotation", edit_service(key))))
        for key, service in sorted(survey.cluster.services.items())
        for mistake in unknown_annotations(service.annotations)
    )
    yield from join("Service", found)
    for name, node in sorted(survey.cluster.nodes.items()):
        if node.drain_fault:
            remedy = Remedy(
                "drain it again", f"{shell('crier', 'undrain', name)} && {shell('crier', 'drain', name)}"
            )
            yield Finding("warning", node.drain_fault, remedy, named("Node", name), about=name)


@check("network-policy", "no NetworkPolicy keeps clients away from a Service", "networkpolicies")
def network_policies(survey: Survey) -> Iterator[Finding]:
    restricting = [
        (policy, parse_selector(policy.spec.pod_selector, "spec.podSelector", []))
        for policy in survey.cluster.surroundings.policies
        if policy.restricts
    ]
    closed: dict[tuple[str, ...], list[str]] = {}
    for key, service in sorted(survey.cluster.services.items()):
        if service.is_load_balancer and service.selector:
            selecting = [  # those that select all its pods, as far as its own selector shows
                policy
                for policy, pods in restricting
                if policy.metadata.namespace == service.namespace and pods.matches(service.selector)
            ]
            if selecting and not any(policy.admits_clients for policy in selecting):
                closed.setdefault(
                    (service.namespace, *(each.metadata.name for each in selecting)), []
                ).append(key)
    for (namespace, *names), services in closed.items():
        policies = some(f"{namespace}/{name}" for name in names)
        words = "add an ingress rule with the clients' and the nodes' networks (ipBlock)"
        yield Finding(
            "warning",
            f"NetworkPolicy {policies} admits no client from outside the cluster to {some(services)}",
            Remedy(words, edit("networkpolicy", namespace, names[0])),
            named("Service", *services),
            explains=Symptom.NO_PORT | Symptom.NO_POD | Symptom.CLIENTS,
        )
