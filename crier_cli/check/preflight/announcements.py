"""Compares which nodes announce a Service now, with MetalLB, and after a migration to Crier.  Does no I/O.

`crier check --cluster` computes both sides, in `metallb.py` and `speakers.py`.  A Service that the LAN or a
BGP peer would no longer reach is an outage.  If only other nodes would announce it, that is a warning.

"Before" is the present state with MetalLB, and "after" the predicted one.  A `ClusterFinding` has a severity,
the object that it concerns, the cause and the fix.

Services share their sets of nodes, and the order of the election is computed only for the output, because it
costs a hash for each Service and node.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from itertools import chain
from typing import Protocol

from crier.election.candidate_list import Candidates, collect_nodes
from crier.ops.text import short_list
from crier_cli.check.preflight.findings import ClusterFinding

type Reasons = Mapping[str, frozenset[str]]
"""For each reason why nodes would not announce a Service, these nodes."""


@lru_cache(maxsize=1024)
def sort_nodes(nodes: frozenset[str]) -> tuple[str, ...]:
    """Return the names in a tuple that all Services with these nodes share."""
    return tuple(sorted(nodes))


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
    layer2: Sequence[str] = ()
    """The nodes that may respond to ARP and NDP, in the order of MetalLB's election.  With MetalLB the first
    one responds; Crier may later choose another one.
    """
    bgp: tuple[Route, ...] = ()
    """The routes to its addresses, for each BGP peer."""

    @property
    def is_announced(self) -> bool:
        return bool(self.layer2 or self.bgp)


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

    @property
    def is_unchanged(self) -> bool:
        before, after = self.before, self.after
        has_same_routes = (before.addresses, before.bgp) == (after.addresses, after.bgp)
        return has_same_routes and _is_same_order(before.layer2, after.layer2)


def _is_same_order(one: Sequence[str], other: Sequence[str]) -> bool:
    if (
        isinstance(one, Candidates)
        and isinstance(other, Candidates)
        and (one.hashed, one.placed_on, one.tiers) == (other.hashed, other.placed_on, other.tiers)
    ):
        return True
    return collect_nodes(one) == collect_nodes(other) and tuple(one) == tuple(other)


class Explainer(Protocol):
    """Says why nodes would not announce a Service with Crier.  `key` is the Service's `namespace/name`."""

    def explain_layer2(self, key: str, nodes: frozenset[str]) -> Reasons: ...

    def explain_bgp(self, key: str, nodes: frozenset[str], route: Route) -> Reasons: ...


def find_outage(compared: ServiceAnnouncement, explainer: Explainer) -> str:
    """Return why clients on the LAN or behind a peer would no longer reach a Service; "" if all would."""
    key, before, after = compared.service, compared.before, compared.after
    if before.layer2 and not after.layer2:
        reasons = explainer.explain_layer2(key, collect_nodes(before.layer2))
        return f"no node would answer in layer 2 ({_join_reasons(reasons)})"
    remaining = {(route.address, route.peer) for route in after.bgp}
    for route in before.bgp:
        if (route.address, route.peer) not in remaining:
            reasons = explainer.explain_bgp(key, frozenset(route.nodes), route)
            return f"{route.peer} would get no route to {route.address} ({_join_reasons(reasons)})"
    return ""


def _join_reasons(reasons: Reasons) -> str:
    groups = sorted((sort_nodes(nodes), reason) for reason, nodes in reasons.items())
    return "; ".join(f"{short_list(nodes)}: {reason}" for nodes, reason in groups)


def report_other_nodes(
    compared: Iterable[ServiceAnnouncement], explainer: Explainer
) -> Iterator[ClusterFinding]:
    """Yield a warning for the nodes that would start or stop announcing Services which stay reachable."""
    services: dict[str, list[str]] = defaultdict(list)
    groups: dict[str, set[frozenset[str]]] = defaultdict(set)
    for each in compared:
        for nodes, change_text in () if each.is_unchanged else _list_node_changes(each, explainer):
            services[change_text].append(each.service)
            groups[change_text].add(nodes)
    for change_text, affected in services.items():
        yield ClusterFinding(
            "warning",
            f"Node {short_list(sorted(chain.from_iterable(groups[change_text])))}",
            change_text.replace("{services}", short_list(affected)),
            "check that you want this",
        )


def _list_node_changes(
    compared: ServiceAnnouncement, explainer: Explainer
) -> Iterator[tuple[frozenset[str], str]]:
    """Yield the nodes that would act differently, each group with a text that contains `{services}`."""
    key, before, after = compared.service, compared.before, compared.after
    old_nodes, new_nodes = collect_nodes(before.layer2), collect_nodes(after.layer2)
    for reason, nodes in explainer.explain_layer2(key, old_nodes - new_nodes).items():
        yield nodes, f"would no longer answer for {{services}}: {reason}"
    if added := new_nodes - old_nodes:
        yield added, "could newly answer for {services}"
    old, new = ({(each.address, each.peer): each.nodes for each in side.bgp} for side in (before, after))
    for route in before.bgp:
        stopped = frozenset(route.nodes).difference(new.get((route.address, route.peer), ()))
        for reason, nodes in explainer.explain_bgp(key, stopped, route).items():
            yield nodes, f"would no longer route {{services}} to {route.peer}: {reason}"
    for route in after.bgp:
        if added := frozenset(route.nodes).difference(old.get((route.address, route.peer), ())):
            yield added, f"would newly route {{services}} to {route.peer}"
