"""Compares which nodes announce a Service now, with MetalLB, and after a migration to Crier.  Does no I/O.

`crier check --cluster` computes both sides, in `metallb.py` and `speakers.py`.  A Service that the LAN or a
BGP peer would no longer reach is an outage.  If only other nodes would announce it, that is a warning.

"Before" is the present state with MetalLB, and "after" the predicted one.  A `ClusterFinding` has a severity,
the object that it concerns, the cause and the fix.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Protocol

from crier.ops.text import short_list
from crier_cli.check.preflight.findings import ClusterFinding


@dataclass(frozen=True, slots=True)
class Route:
    """The BGP sessions with one peer that carry a route to one address."""

    address: str
    """An address of the Service."""
    peer: str
    """Name of the BGPPeer."""
    nodes: tuple[str, ...]
    """The nodes whose sessions with the peer carry the route."""

    @property
    def family(self) -> int:
        return 6 if ":" in self.address else 4


@dataclass(frozen=True, slots=True)
class Announcement:
    """The addresses of a Service, and who announces them."""

    addresses: tuple[str, ...]
    """The Service's addresses."""
    layer2: tuple[str, ...] = ()
    """The nodes that may respond to ARP and NDP, in the order of MetalLB's election.  With MetalLB the first
    one responds; Crier may later choose another one.
    """
    bgp: tuple[Route, ...] = ()
    """The routes to its addresses, for each BGP peer."""

    @property
    def nodes(self) -> frozenset[str]:
        return frozenset(self.layer2).union(*(route.nodes for route in self.bgp))


@dataclass(frozen=True, slots=True)
class ServiceAnnouncement:
    """One Service before and after the migration."""

    service: str
    """The Service, as `namespace/name`."""
    has_endpoints: bool
    """If false, nothing announces the Service. Both sides then assume that it has pods on all nodes."""
    before: Announcement
    """What MetalLB announces now."""
    after: Announcement
    """What Crier would announce."""


class Explainer(Protocol):
    """Says why a node would not announce a Service with Crier.  `key` is the Service's `namespace/name`."""

    def explain_layer2(self, key: str, node: str) -> str: ...

    def explain_bgp(self, key: str, node: str, route: Route) -> str: ...


def find_outage(compared: ServiceAnnouncement, explainer: Explainer) -> str:
    """Return why clients on the LAN or behind a peer would no longer reach a Service; "" if all would."""
    key, before, after = compared.service, compared.before, compared.after
    if before.layer2 and not after.layer2:
        reasons = {node: explainer.explain_layer2(key, node) for node in before.layer2}
        return f"no node would answer in layer 2 ({_join_reasons(reasons)})"
    remaining = {(route.address, route.peer) for route in after.bgp}
    for route in before.bgp:
        if (route.address, route.peer) not in remaining:
            reasons = {node: explainer.explain_bgp(key, node, route) for node in route.nodes}
            return f"{route.peer} would get no route to {route.address} ({_join_reasons(reasons)})"
    return ""


def _join_reasons(reasons: dict[str, str]) -> str:
    """Join the reason of each node into one text, in which nodes with the same reason are listed together."""
    nodes: dict[str, list[str]] = defaultdict(list)
    for node, reason in sorted(reasons.items()):
        nodes[reason].append(node)
    return "; ".join(f"{short_list(names)}: {reason}" for reason, names in nodes.items())


def report_other_nodes(
    compared: Iterable[ServiceAnnouncement], explainer: Explainer
) -> Iterator[ClusterFinding]:
    """Yield a warning for the nodes that would start or stop announcing Services which stay reachable."""
    # For each text of a change and each node: the affected Services.
    causes: dict[str, dict[str, list[str]]] = defaultdict(lambda: defaultdict(list))
    for each in compared:
        for node, change_text in _list_node_changes(each, explainer):
            causes[change_text][node].append(each.service)
    for change_text, nodes in causes.items():
        services = short_list(service for of_node in nodes.values() for service in of_node)
        yield ClusterFinding(
            "warning",
            f"Node {short_list(sorted(nodes))}",
            change_text.replace("{services}", services),
            "check that you want this",
        )


def _list_node_changes(compared: ServiceAnnouncement, explainer: Explainer) -> Iterator[tuple[str, str]]:
    """Yield each node that would act differently, and a text with the placeholder `{services}`."""
    key, before, after = compared.service, compared.before, compared.after
    if before == after:
        return
    for node in set(before.layer2) - set(after.layer2):
        yield node, "would no longer answer for {services}: " + explainer.explain_layer2(key, node)
    for node in set(after.layer2) - set(before.layer2):
        yield node, "could newly answer for {services}"
    old = {(route.address, route.peer, node): route for route in before.bgp for node in route.nodes}
    new = {(route.address, route.peer, node) for route in after.bgp for node in route.nodes}
    for (_, peer, node), route in old.items():
        if (route.address, peer, node) not in new:
            yield (
                node,
                f"would no longer route {{services}} to {peer}: {explainer.explain_bgp(key, node, route)}",
            )
    for _, peer, node in sorted(new - old.keys()):
        yield node, f"would newly route {{services}} to {peer}"
