"""Checks that a node's replies leave by the interface where requests for a VIP arrive.

Say node-1 gets the requests for 198.51.100.10 on eth1, but has its default route on eth0.  A stateful
firewall then sees only one direction, and may drop the replies.  With `crier.dev/gateways: 198.51.100.1/24`
on the pool, the node sends them to that router instead, and reports the gateway as `active`.

Routes and gateways come from the reports of the speakers.  The findings are about nodes, but their `scope`
limits them to one pool's VIPs, so that `crier why` omits them for other Services.  Their grade says whether
the cause was `seen`, or `follows` from the configuration.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from dataclasses import replace
from ipaddress import ip_address
from typing import Final, NamedTuple

from crier.diagnosis.checks.survey import Survey, check
from crier.diagnosis.finding import Finding, Symptom, make_subjects, merge_findings
from crier.diagnosis.scales import Severity
from crier.diagnosis.vips import VipLine
from crier.documents.speaker_documents import GatewayStatus, HostDocument, KernelRoute
from crier.inspect.cluster import ClusterState
from crier.kube.model.gateways import GATEWAYS_ANNOTATION, explain_invalid_gateways
from crier.ops.remedies import Remedy, node_remedy
from crier.policy.network_policy import is_within

GUIDE: Final = "docs/guides/symmetric-routing.md"
_EBPF_PLUGIN_INTERFACES: Final = frozenset({"cilium_host", "bpfin.cali"})
"""Interfaces which show that Cilium or Calico's eBPF data plane runs on a node."""
_GATEWAYS_BYPASSED: Final = f"{GATEWAYS_ANNOTATION} has no effect if an eBPF plugin replaces kube-proxy"


class Asymmetry(NamedTuple):
    """A node gets the requests for a VIP on another interface than that of its default route."""

    node: str
    vip: VipLine
    request_interface: str
    reply_interface: str
    gateway: GatewayStatus | None
    """The node's state of the pool's gateway; None if the pool has no gateway."""

    def __str__(self) -> str:
        node, vip, request_interface, reply_interface, _ = self
        return (
            f"{node} gets {vip.address} on {request_interface}, but its default route is on {reply_interface}"
        )

    @property
    def has_active_gateway(self) -> bool:
        return self.gateway is not None and self.gateway.state == "active"

    @property
    def advice(self) -> str:
        """What to do about the asymmetry, or why the pool's gateway does not end it."""
        if self.gateway is None:
            return f"if a firewall drops replies, annotate pool {self.vip.pool} with {GATEWAYS_ANNOTATION}"
        if self.has_active_gateway:
            return _GATEWAYS_BYPASSED
        return f"the gateway {self.gateway.gateway} is not in use"


def find_asymmetry(cluster: ClusterState, node: str, vip: VipLine) -> Asymmetry | None:
    """Return how a node's return path for a VIP is asymmetric; None if it is symmetric or unknown.

    An active gateway makes it symmetric, unless an eBPF plugin replaces kube-proxy and bypasses the rules.
    """
    host, document = cluster.host_reports.get(node), cluster.speaker_reports.get(node)
    if host is None or document is None:
        return None
    gateway = find_gateway(document.gateways, vip)
    if gateway is not None and gateway.state == "active" and host.kube_proxy:
        return None
    # Both are sets, because a node can have several default routes, and several interfaces in one subnet.
    default_route = "::/0" if ":" in vip.address else "0.0.0.0/0"
    outgoing = {route.interface for route in host.routes if route.network == default_route} - {""}
    incoming = _find_request_interfaces(cluster, node, vip)
    if incoming and outgoing and incoming.isdisjoint(outgoing):
        return Asymmetry(node, vip, min(incoming), min(outgoing), gateway)
    return None


def _find_request_interfaces(cluster: ClusterState, node: str, vip: VipLine) -> set[str]:
    """Return the interfaces on which the requests for a VIP arrive at a node."""
    # They come from the BGP peers, or else from the VIP's own subnet.
    senders = [peer.spec.peer_address or "" for peer in cluster.peers] if vip.is_bgp_only else [vip.address]
    if interfaces := find_attached_interfaces(cluster.host_reports[node].routes, senders):
        return interfaces
    # An interface without an address has no route, but the speaker may respond to ARP on it.
    return set(vip.interfaces) if node in vip.answering else set()


def find_gateway(gateways: Iterable[GatewayStatus], vip: VipLine) -> GatewayStatus | None:
    """Return the gateway of the VIP's pool and address family.  Of several, prefer one that does not work."""
    is_ipv6 = ":" in vip.address
    fitting = (each for each in gateways if each.pool == vip.pool and (":" in each.gateway) == is_ipv6)
    return min(fitting, key=lambda each: each.state == "active", default=None)


def find_attached_interfaces(routes: Iterable[KernelRoute], hosts: Collection[str]) -> set[str]:
    """Return the interfaces to which one of these hosts is directly connected."""
    direct = (route for route in routes if not route.gateway)
    return {route.interface for route in direct if any(is_within(host, [route.network]) for host in hosts)}


@check("return-path")
def return_path(survey: Survey) -> Iterator[Finding]:
    """Report invalid gateway annotations, gateways that nodes cannot use, and asymmetric return paths."""
    for name, pool in survey.cluster.pools.items():
        if why := explain_invalid_gateways(pool.gateways):
            remedy = survey.advise_editing("ipaddresspool", name, "correct the annotation")
            services = sorted({key for vip in survey.vips if vip.pool == name for key in vip.services})
            subjects = make_subjects("Service", *services)
            yield Finding("warning", f"pool {name}: {why}", remedy, subjects, grade="seen")
    yield from merge_findings("Node", _find_unusable_gateways(survey))
    yield from merge_findings("Node", _find_asymmetries(survey))


@check("default-gateway")
def default_gateway(survey: Survey) -> Iterator[Finding]:
    """Report owners without a default gateway."""
    hosts, reports = survey.cluster.host_reports, survey.cluster.speaker_reports
    for family in ("IPv4", "IPv6"):
        works = {node: host.has_gateway.get(family) for node, host in hosts.items()}
        without = [node for node in reports if works.get(node) is False]
        of_family = [vip for vip in survey.vips if vip.owner and (":" in vip.address) == (family == "IPv6")]
        faults = []
        for node in without:
            active = [each for each in reports[node].gateways if each.state == "active"]
            vips = [vip for vip in of_family if vip.owner == node and not find_gateway(active, vip)]
            if not vips:
                continue
            text, remedy = (
                f"has no working {family} default route",
                _advise_default_route(hosts[node], vips[0]),
            )
            if any(works.get(each) for vip in vips for each in vip.candidates):
                severity: Severity = "error" if without == [node] else "warning"
                text += ", unlike other nodes, so routed clients fail"
                explains = Symptom.NO_ROUTE_BACK | Symptom.CLIENTS_FAIL
            else:  # all such nodes share one finding, which explains no failure of a client on the LAN
                vips, explains = of_family, Symptom.NO_ROUTE_BACK
                severity = _rate_missing_route(vips, hosts.values())
                text += ", so only clients on the nodes' networks get replies"
            scope = frozenset(vip.address for vip in vips)
            faults.append(
                (node, Finding(severity, text, remedy, grade="seen", explains=explains, scope=scope))
            )
        yield from merge_findings("Node", faults)


def _rate_missing_route(vips: Iterable[VipLine], hosts: Iterable[HostDocument]) -> Severity:
    """Return how bad it is that no candidate has a default route.  A LAN without any router is no fault."""
    if any(ip_address(vip.address).is_global for vip in vips):
        return "warning"
    return "hint" if any(any(host.has_gateway.values()) for host in hosts) else "ok"


def _advise_default_route(host: HostDocument, vip: VipLine) -> Remedy:
    """Return the remedy.  With `accept_ra=1`, Linux drops the route from a router once the node forwards."""
    is_ipv6 = ":" in vip.address
    interfaces = find_attached_interfaces(host.routes, [vip.address]) or vip.interfaces
    if is_ipv6 and interfaces and all(route.network != "::/0" for route in host.routes):
        words = "if it comes from router advertisements, accept them despite forwarding, also after a reboot"
        name = min(interfaces).replace(".", "/")  # as sysctl writes the name of a VLAN
        return node_remedy(words, host.node, "sysctl", f"net.ipv6.conf.{name}.accept_ra=2")
    return node_remedy(
        "restore it, or the path to its gateway", host.node, "ip", "-6" if is_ipv6 else "-4", "route"
    )


def _group_addresses(survey: Survey) -> dict[tuple[str, bool], list[VipLine]]:
    """Return the VIPs by their pool, and by whether they are IPv6 addresses."""
    groups: dict[tuple[str, bool], list[VipLine]] = {}
    for vip in survey.vips:
        groups.setdefault((vip.pool, ":" in vip.address), []).append(vip)
    return groups


def _find_unusable_gateways(survey: Survey) -> Iterator[tuple[str, Finding]]:
    scopes = {key: frozenset(vip.address for vip in vips) for key, vips in _group_addresses(survey).items()}
    for node, document in survey.cluster.speaker_reports.items():
        for each in document.gateways:
            if each.problem:
                remedy = survey.advise_editing("ipaddresspool", each.pool, each.fix)
                fault = Finding("warning", f"pool {each.pool}: {each.problem}", remedy, grade="seen")
                scope = scopes.get((each.pool, ":" in each.gateway), frozenset())
                yield node, replace(fault, explains=Symptom.CLIENTS_FAIL, scope=scope)


def _find_asymmetries(survey: Survey) -> Iterator[tuple[str, Finding]]:
    """Yield a finding for each pool and node with an asymmetric return path.  For each node, only one of its
    VIPs of a pool and IP family is examined.
    """
    for vips in _group_addresses(survey).values():
        scope = frozenset(vip.address for vip in vips)
        vip_by_node = {vip.owner or vip.bgp_nodes[0]: vip for vip in vips if vip.owner or vip.bgp_nodes}
        for node, vip in sorted(vip_by_node.items()):
            asymmetry = find_asymmetry(survey.cluster, node, vip)
            if asymmetry and (finding := _report_asymmetry(asymmetry, survey.cluster.host_reports[node])):
                yield node, replace(finding, scope=scope)


def _report_asymmetry(asymmetry: Asymmetry, host: HostDocument) -> Finding | None:
    """Return the finding for an asymmetry; None if its faulty gateway has a finding already.

    Many routers accept asymmetric replies, so without a gateway this is only a hint.
    """
    if asymmetry.gateway is None:
        remedy = Remedy(f"{asymmetry.advice}: ROUTER/PREFIX ({GUIDE})")
        incoming, outgoing = asymmetry.request_interface, asymmetry.reply_interface
        paths = f"arrive on {incoming}, but the default route is on {outgoing}"
        text = f"the return path is asymmetric: requests for pool {asymmetry.vip.pool} {paths}"
        return Finding("hint", text, remedy, grade="seen")
    if not asymmetry.has_active_gateway:
        return None
    # The gateway is active, so `find_asymmetry` has reported the node only because it has no kube-proxy.
    has_plugin = any(each.name in _EBPF_PLUGIN_INTERFACES for each in host.interfaces)
    remedy = Remedy(f"with such a plugin, see {GUIDE}#beside-an-ebpf-plugin")
    text = f"has no kube-proxy, and {_GATEWAYS_BYPASSED}"
    return Finding("warning" if has_plugin else "note", text, remedy, grade="follows")
