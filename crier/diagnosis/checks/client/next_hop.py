"""Judges the next hop to which the user's machine sends its packets for a VIP, for `crier why` and `doctor`.

BGP tells only the router which nodes announce a VIP.  A client that sends straight to a node stays with that
node, whatever happens to it.  A static route does that, and so does an ICMP redirect: if client and nodes
share a subnet, the router sends one, and Linux follows it for five minutes.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from crier.diagnosis.checks.client.arp import THIS_MACHINE
from crier.diagnosis.finding import Finding
from crier.diagnosis.step_names import StepName
from crier.diagnosis.vips import VipLine
from crier.election.candidates import find_nodes_allowed_by_endpoints
from crier.inspect.cluster import ClusterState
from crier.inspect.local_probe import ClientLocation, LocalProbe
from crier.kube.model.service import Service
from crier.ops.remedies import Remedy

GUIDE: Final = "docs/guides/bgp.md#clients-in-the-nodes-subnet"
ACCEPT_ONE_DIRECTION: Final = Remedy(
    f"let the router accept all packets for the pool, or use layer 2 here ({GUIDE})"
)
_ROUTE_BY_ROUTER: Final = Remedy(
    "route the address to a router that peers with the nodes, or use a layer 2 pool in this subnet"
)


def warn_of_redirect(location: ClientLocation) -> Finding:
    """Return the finding for a machine that follows a redirect, even if that works at present."""
    family, target = "-6" if ":" in location.gateway else "-4", location.next_node or location.gateway
    return Finding(
        "warning",
        f"{THIS_MACHINE} follows an ICMP redirect from {location.redirected_by} straight to {target}",
        Remedy(
            f"stop the router's redirects ({GUIDE}), and then flush them here",
            f"sudo ip {family} route flush cache",
        ),
        grade="seen",
        evidence="it stays with that node even if the node fails",
        check="redirects",
    )


def judge_next_hop(
    cluster: ClusterState, service: Service, vip: VipLine, local: LocalProbe
) -> Finding | None:
    """Return the finding if this machine sends straight to a node; an error if that node cannot serve."""
    node, drop = local.location.next_node, _explain_drop(cluster, service, local)
    does_not_announce = bool(drop or (node and node not in vip.serving_nodes))
    if local.location.redirected_by:
        finding = warn_of_redirect(local.location)
    elif does_not_announce:
        finding = Finding(
            "warning", f"the route of {THIS_MACHINE} leads to {node}", _ROUTE_BY_ROUTER, grade="seen"
        )
    else:
        return None
    text = finding.text + ", which does not announce the address" * does_not_announce
    finding = replace(
        finding, text=text, about=vip.address, check=StepName.HERE, scope=frozenset({vip.address})
    )
    return replace(finding, severity="error", check=StepName.CLIENT, evidence=drop) if drop else finding


def _explain_drop(cluster: ClusterState, service: Service, local: LocalProbe) -> str:
    """Return why the next hop drops the packets; "" if it is a router, or its kube-proxy may serve them."""
    node = local.location.next_node
    if any(each.accepted or each.refused for each in local.connections):
        return ""
    if not node:  # only a speaker that runs tells its node's link-local address
        is_lost = local.location.redirected_by and local.closed_ports
        return "no node that answers has this next hop" if is_lost else ""
    if (reports := cluster.member_reports.get(node)) and not any(m.reachable or m.away for m in reports):
        return f"{node} is down, or cut off"
    with_pods = find_nodes_allowed_by_endpoints(
        service, (each for each in cluster.slices if each.service_key == service.key)
    )
    lacks_pod = with_pods and node not in with_pods
    return f"{node} has no ready pod, which externalTrafficPolicy Local needs" if lacks_pod else ""
