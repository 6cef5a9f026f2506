"""Checks that replies leave by the network on which the requests for a VIP arrive."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from dataclasses import replace
from typing import Final, NamedTuple

from crier.diagnosis.finding import Finding, Subject, Symptom, join, named
from crier.diagnosis.survey import Survey, check
from crier.diagnosis.vips import VipLine
from crier.inspect.cluster import ClusterState
from crier.inspect.speaker_documents import GatewayStatus, HostDocument, KernelRoute
from crier.kube.model.gateways import GATEWAYS_ANNOTATION, explain_invalid
from crier.kube.model.network_policy import is_within
from crier.ops.remedies import Remedy, edit

GUIDE: Final = "docs/second-network.md"
_OF_EBPF_PLUGINS: Final = frozenset({"cilium_host", "bpfin.cali"})
_BYPASSED: Final = f"{GATEWAYS_ANNOTATION} has no effect if an eBPF plugin replaces kube-proxy"


class Asymmetry(NamedTuple):
    """A node gets the requests for a VIP on another interface than that of its default route."""

    node: str
    vip: VipLine
    inward: str
    outward: str
    gateway: GatewayStatus | None

    def __str__(self) -> str:
        node, vip, inward, outward, _ = self
        return f"{node} gets {vip.address} on {inward}, but its default route is on {outward}"

    @property
    def has_active_gateway(self) -> bool:
        return self.gateway is not None and self.gateway.state == "active"

    @property
    def advice(self) -> str:
        if self.gateway is None:
            return f"if a firewall drops replies, annotate pool {self.vip.pool} with {GATEWAYS_ANNOTATION}"
        return _BYPASSED if self.has_active_gateway else f"the gateway {self.gateway.gateway} is not in use"


def find_asymmetry(cluster: ClusterState, node: str, vip: VipLine) -> Asymmetry | None:
    """Return None if the node's routes are symmetric, or the pool's gateway certainly makes them so."""
    host, document, is_ipv6 = cluster.hosts.get(node), cluster.documents.get(node), ":" in vip.address
    if host is None or document is None:
        return None
    gateway = find_gateway(document.gateways, vip)
    if gateway is not None and gateway.state == "active" and host.kube_proxy:
        return None
    everything = "::/0" if is_ipv6 else "0.0.0.0/0"
    outward = {each.interface for each in host.routes if each.network == everything} - {""}
    routers = [peer.spec.peer_address or "" for peer in cluster.peers]
    inward = find_interfaces(host.routes, routers if vip.is_only_routed else [vip.address])
    inward = inward or set(vip.interfaces if node in vip.answering else ())  # it may have no address
    if inward and outward and inward.isdisjoint(outward):
        return Asymmetry(node, vip, min(inward), min(outward), gateway)
    return None


def find_gateway(gateways: Iterable[GatewayStatus], vip: VipLine) -> GatewayStatus | None:
    """Return the pool's gateway of the VIP's family; of several, one that is not in use."""
    is_ipv6 = ":" in vip.address
    fitting = (each for each in gateways if each.pool == vip.pool and (":" in each.gateway) == is_ipv6)
    return min(fitting, key=lambda each: each.state == "active", default=None)


def find_interfaces(routes: Iterable[KernelRoute], hosts: Collection[str]) -> set[str]:
    """Return the interfaces to which one of these hosts is directly connected."""
    direct = (route for route in routes if not route.gateway)
    return {route.interface for route in direct if any(is_within(host, [route.network]) for host in hosts)}


@check("return-path")
def return_path(survey: Survey) -> Iterator[Finding]:
    for name, pool in survey.cluster.pools.items():
        if why := explain_invalid(pool.gateways):
            remedy = Remedy("correct the annotation", edit("ipaddresspool", survey.namespace, name))
            yield Finding(
                "warning", f"pool {name}: {why}", remedy, _list_services(survey, name), grade="seen"
            )
    yield from join("Node", _find_unusable_gateways(survey))
    yield from join("Node", _find_asymmetries(survey))


def _list_services(survey: Survey, pool: str) -> tuple[Subject, ...]:
    return named("Service", *sorted({key for vip in survey.vips if vip.pool == pool for key in vip.services}))


def _group_addresses(survey: Survey) -> dict[tuple[str, bool], list[VipLine]]:
    """Return the VIPs by their pool, and by whether they are IPv6 addresses."""
    groups: dict[tuple[str, bool], list[VipLine]] = {}
    for vip in survey.vips:
        groups.setdefault((vip.pool, ":" in vip.address), []).append(vip)
    return groups


def _find_unusable_gateways(survey: Survey) -> Iterator[tuple[str, Finding]]:
    scopes = {key: frozenset(vip.address for vip in vips) for key, vips in _group_addresses(survey).items()}
    for node, document in survey.documents.items():
        for each in document.gateways:
            if each.problem:
                remedy = Remedy(each.fix, edit("ipaddresspool", survey.namespace, each.pool))
                text = f"pool {each.pool}: {each.problem}"
                scope = scopes.get((each.pool, ":" in each.gateway), frozenset())
                yield (
                    node,
                    Finding("warning", text, remedy, grade="seen", explains=Symptom.CLIENTS, scope=scope),
                )


def _find_asymmetries(survey: Survey) -> Iterator[tuple[str, Finding]]:
    """Yield a finding for each pool and node that serves it.  It names no address, so it is true for all."""
    for vips in _group_addresses(survey).values():
        scope = frozenset(vip.address for vip in vips)
        examples = {vip.owner or vip.bgp_nodes[0]: vip for vip in vips if vip.owner or vip.bgp_nodes}
        for node, vip in sorted(examples.items()):
            found = find_asymmetry(survey.cluster, node, vip)
            if found and (finding := _report_asymmetry(found, survey.hosts[node])):
                yield node, replace(finding, scope=scope)


def _report_asymmetry(found: Asymmetry, host: HostDocument) -> Finding | None:
    """Report the asymmetry.  Many routers accept such replies, so that alone is only a hint."""
    if found.gateway is None:
        remedy = Remedy(f"{found.advice}: ROUTER/PREFIX ({GUIDE})")
        paths = f"arrive on {found.inward}, but the default route is on {found.outward}"
        text = f"the return path is asymmetric: requests for pool {found.vip.pool} {paths}"
        return Finding("hint", text, remedy, grade="seen")
    if found.gateway.state != "active":
        return None
    has_plugin = any(each.name in _OF_EBPF_PLUGINS for each in host.interfaces)
    remedy = Remedy(f"with such a plugin, see {GUIDE}#beside-an-ebpf-plugin")
    text = f"has no kube-proxy, and {_BYPASSED}"
    return Finding("warning" if has_plugin else "note", text, remedy, grade="follows")
