"""Checks that each Service has an address, and that exactly one host uses each address."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from crier.diagnosis.finding import Finding, Subject, Symptom, join, named
from crier.diagnosis.health import DUPLICATES, free_address, other_host
from crier.diagnosis.overwritten import find_overwritten
from crier.diagnosis.sentences import read_remedy
from crier.diagnosis.spread import uneven_vips
from crier.diagnosis.survey import Survey, check
from crier.diagnosis.vips import VipLine
from crier.kube.model.annotations import ALLOW_SHARED_IP, PREFIX
from crier.kube.model.common_mistakes import shared_across_namespaces
from crier.kube.model.node_addresses import find_node_addresses
from crier.kube.model.pool import SHARE_ACROSS_NAMESPACES
from crier.ops.remedies import Remedy, edit_service, kubectl, shell
from crier.ops.text import some

UNEVEN_SHARE: Final = 10
"""Uneven VIPs are reported if `crier rebalance` would move at least one of this many."""


@check("answers", "every address is announced as it should be", "services")
def answers(survey: Survey) -> Iterator[Finding]:
    yield from (finding for finding in _by_cause(survey) if finding.check != DUPLICATES)


def _by_cause(survey: Survey) -> Iterator[Finding]:
    """Yield one finding for each cause for which addresses do not work, or may not work."""
    groups: dict[tuple[str, ...], list[tuple[VipLine, Finding]]] = {}
    for vip, verdict in survey.verdicts:
        if cause := verdict.cause:
            groups.setdefault((cause.severity, cause.about, cause.text), []).append((vip, cause))
    for group in groups.values():
        (first, cause), vips = group[0], [vip for vip, _ in group]
        suspects = tuple(dict.fromkeys(suspect for _, each in group for suspect in each.suspects))
        cause = replace(cause, subjects=_subjects(vips), suspects=suspects)
        if len(vips) == 1:
            yield replace(cause, about=f"{first.address} ({some(first.services)})", text=first.note)
            continue
        where = f" of pool {first.pool}" if first.pool and all(vip.pool == first.pool for vip in vips) else ""
        many = f"{len(vips)} addresses{where}"
        yield replace(
            cause, about=cause.about or many, text=cause.text + f"; it affects {many}" * bool(cause.about)
        )


def _subjects(vips: Sequence[VipLine]) -> tuple[Subject, ...]:
    services = dict.fromkeys(service for vip in vips for service in vip.services)
    return named("Address", *(vip.address for vip in vips)) + named("Service", *services)


@check(DUPLICATES, "no address is used twice", "services")
def duplicates(survey: Survey) -> Iterator[Finding]:
    cluster, vips = survey.cluster, survey.cluster.vips
    yield from (finding for finding in _by_cause(survey) if finding.check == DUPLICATES)
    yield from join("Address", _other_hosts(survey))
    for address, holder in find_node_addresses(cluster.nodes.values(), cluster.node_records).items():
        if (pool := survey.index.containing(address)) is not None and str(address) not in vips:
            text = f"{address} of pool {pool.name} is also an address of {holder}"
            yield Finding("error", text, free_address(str(address), holder, survey.namespace))
    for vip, keys in sorted(vips.items()):
        sharing_keys = {cluster.services[key].annotation(ALLOW_SHARED_IP) for key in keys}
        if len(keys) > 1 and (len(sharing_keys) > 1 or "" in sharing_keys):
            words = f"give both the same annotation {PREFIX}{ALLOW_SHARED_IP}, or this one another address"
            text = f"{some(keys)} have the address {vip} but do not share it"
            yield Finding("error", text, Remedy(words, edit_service(keys[-1])), named("Service", *keys))
    if not survey.documents:
        yield Finding("skipped", "no speaker reported other hosts on the LAN")


def _other_hosts(survey: Survey) -> Iterator[tuple[str, Finding]]:
    """Yield the addresses for which another host answers, if their verdict does not name it.

    A verdict has only one cause, and it changes only after the second query with a wrong answer.
    """
    nodes, routers = survey.cluster.macs, survey.cluster.routers  # without gossip, speakers know no names
    for vip, verdict in survey.verdicts if survey.hosts else ():
        for mac in vip.answered_by:
            if ":" in mac and mac not in nodes:
                host = other_host(mac, routers)
                if verdict.cause is None or verdict.cause.about != host.about:
                    yield vip.address, replace(host, text=str(host))


@check("services", "every Service of type LoadBalancer has an address", "services")
def waiting(survey: Survey) -> Iterator[Finding]:
    cluster = survey.cluster
    refusals = {  # MetalLB's controller and older ones say it only in Events
        event.about: (event.message, Remedy("read its Events", shell("crier", "events", event.about)))
        for event in cluster.events
        if event.reason == "AllocationFailed"
    }
    usual = "the controller has not allocated one", Remedy("read its Events", shell("crier", "events"))
    if reason := cluster.gaps.get("pods"):
        usual = f"the controller could not be asked: {reason}", usual[1]
    for each in cluster.controllers:
        for group in each.document.refusals if each.document else ():
            refusals |= dict.fromkeys(group.services, (group.why, read_remedy(group.remedy, group.command)))
        if each.document and each.document.leading:
            usual = usual[0], Remedy("read its log", kubectl(survey.namespace, "logs", each.pod.name))

    def explain(key: str) -> tuple[str, Finding]:
        why, remedy = refusals.get(key, usual)
        suspects = () if key in refusals else named("Program", "controller")
        return key, Finding(
            "error", f"no address: {why}", remedy, symptom=Symptom.NO_ADDRESS, suspects=suspects
        )

    services = {key: each for key, each in cluster.services.items() if cluster.serves(each)}
    keys = (key for key, each in services.items() if each.is_load_balancer and not any(each.ingress_ips))
    return join("Service", map(explain, sorted(keys)))


@check("sharing")
def sharing(survey: Survey) -> Iterator[Finding]:
    remedy = Remedy(f'if this is not intended, annotate the pool with {SHARE_ACROSS_NAMESPACES}: "false"')
    for address, keys in shared_across_namespaces(survey.cluster.services.values()).items():
        text = f"Services of several namespaces share {address}: {some(keys)}"
        yield Finding("hint", text, remedy, named("Service", *keys))


@check("other-load-balancer")
def other_load_balancers(survey: Survey) -> Iterator[Finding]:
    """Find Services whose status another program replaces, too, so that kube-proxy loses the addresses."""
    remedy = Remedy(
        "stop the other load balancer (K3s: --disable servicelb), or create the Service again with a "
        "loadBalancerClass that only one of them serves"
    )
    found = sorted(find_overwritten(survey.cluster, survey.index).items())
    explains = Symptom.UNREACHABLE | Symptom.NO_ADDRESS
    return join("Service", ((key, Finding("error", text, remedy, explains=explains)) for key, text in found))


@check("spread")
def uneven(survey: Survey) -> Iterator[Finding]:
    moves = uneven_vips(survey.cluster, survey.vips, survey.nodes)
    if len(moves) * UNEVEN_SHARE >= len(survey.vips) > 0:
        counts = some((f"{node.name} has {node.vips}" for node in survey.nodes if node.responding), 10)
        text = f"are not spread evenly ({counts}); `crier rebalance` moves {len(moves)} of them"
        remedy = Remedy("spread them evenly", shell("crier", "rebalance"))
        emptier = named("Node", *(move.after for move in moves))
        yield Finding("note", text, remedy, about="VIPs", symptom=Symptom.SILENCE, suspects=emptier)
