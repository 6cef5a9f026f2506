"""Finds the candidates for a Service: the nodes that may respond to ARP and NDP for its VIPs, best first.

Every speaker finds the same order, because all speakers read the same objects.  The candidates include nodes
that are down.  `owner.py` elects the owner among the candidates.

- `NodeExclusion` names each rule that excludes a node.  `select_nodes` applies the rules that depend only on
  the node and the L2Advertisements.  `decide_candidates` applies the rules that also depend on the Service.
- Nodes that are not on the VIP's LAN (`subnets.py`) are only its *fallback*: one of them responds while no
  candidate can.
- `node_order` sorts the remaining nodes: first by `preferredNodeSelectors`, then the node on which the
  controller has placed the Service, then by MetalLB's hash.  Without a placement, the order is MetalLB's.

A *tier* is a group of equally preferred candidates.  A `NamedObstacle` has MetalLB's name, and a text for
users.

A *network ID* is a hash of the interface lists and subnets of a VIP.  A node that has lost eth1 tells its
peers the IDs of the VIPs on eth1, and remains a candidate for those on eth0.
"""

from __future__ import annotations

import zlib
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import chain
from types import MappingProxyType
from typing import ClassVar, TypeAlias

import msgspec

from crier.election.candidate_list import Candidates
from crier.election.reasons import NamedObstacle, Obstacle
from crier.election.subnets import NO_ZONE, NO_ZONE6, OutsideSubnet, SubnetNodes, Zones, combine_reports
from crier.kube.model.addresses import Address, Network
from crier.kube.model.advertisement import L2Advertisement
from crier.kube.model.endpoints import EndpointSlice, find_usable_endpoints
from crier.kube.model.node import ALL_ADDRESSES, DRAIN_ANNOTATION, Node
from crier.kube.model.node_subnets import LOST, PRIMARY, SERVED, NodeSubnet
from crier.kube.model.service import Service


class L2Objection(NamedObstacle):
    """Reasons why no node announces a Service by ARP and NDP."""

    NO_ADVERTISEMENT = "noMatchingAdvertisement", "no L2Advertisement selects its pool and its labels"
    NO_ENDPOINT = "notOwner", "no endpoint is ready or serving"
    NO_CANDIDATE = "notOwner", "no node may announce it"


class NodeExclusion(NamedObstacle):
    """Reasons why a node is not a candidate for a Service."""

    NOT_SELECTED = "noMatchingAdvertisement", "no matching L2Advertisement selects the node"
    NETWORK_UNAVAILABLE = "notOwner", "its condition NetworkUnavailable is True"
    EXCLUDED = "notOwner", "it has the label node.kubernetes.io/exclude-from-external-load-balancers"
    DRAINED = "notOwner", f"its annotation {DRAIN_ANNOTATION} drains it"
    NO_LOCAL_ENDPOINT = "notOwner", "externalTrafficPolicy is Local and no endpoint there is ready or serving"


class WithoutSpeaker(msgspec.Struct, frozen=True):
    """The reason why a node that Kubernetes keeps free of speakers is not a candidate."""

    reason: ClassVar[str] = "notOwner"
    text: ClassVar[str] = "no speaker is meant to run there"


Exclusion: TypeAlias = NodeExclusion | OutsideSubnet | WithoutSpeaker
Exclusions: TypeAlias = Mapping[str, Exclusion]
"""For each node that is not a candidate, the reason."""


class ServiceOptions(msgspec.Struct, frozen=True):
    """Command line flags of the speaker that decide which Services and nodes it considers."""

    lb_class: str = ""
    ignore_exclude_lb: bool = False
    planned_moves: bool = True


class ServiceDecision(msgspec.Struct, frozen=True, gc=False):
    """The candidates for one Service, or the reason why it has none."""

    service: str
    addresses: tuple[str, ...] = ()
    """The Service's addresses in canonical form, in the order of its status."""
    candidates: Sequence[str] = ()
    """Names of the nodes that may respond for the Service, best first.  Empty if there is an objection."""
    tiers: tuple[int, ...] = ()
    """The number of candidates in each tier, in the order of `candidates`: (2, 3) means that the first two
    are preferred to the next three.  Empty if the controller has not placed the Service on a node.
    """
    interfaces: tuple[str, ...] | None = None
    """Names and patterns of the interfaces on which this node would respond; None means all."""
    network_id: int = 0
    in_subnet: tuple[str, ...] = ()
    """The addresses that lie in the subnet of some node's interface."""
    objection: Obstacle | L2Objection | None = None
    """Why no node announces the Service.  An `Obstacle`, such as an address in no pool, stops BGP too."""
    excluded: Exclusions = msgspec.field(default_factory=dict)

    def why_not_candidate(self, node: str) -> Obstacle | L2Objection | Exclusion | None:
        """Return why a node is not a candidate, or None if it is one."""
        if node in self.candidates:
            return None
        if self.objection is not None and self.objection is not L2Objection.NO_CANDIDATE:
            return self.objection
        return self.excluded.get(node, NodeExclusion.NOT_SELECTED)


@dataclass(frozen=True, slots=True)
class NodeSelection:
    """The nodes that a set of L2Advertisements allows; the same for all Services with that set."""

    tiers: tuple[frozenset[str], ...]
    """The nodes, in sets of equally preferred ones, the most preferred first.  `preferredNodeSelectors`
    decides."""
    excluded: Exclusions
    interfaces: tuple[str, ...] | None
    """Names and patterns of the interfaces on which this node would respond; None means all."""
    network_id: int
    draining: Mapping[str, frozenset[str]] = field(default_factory=dict)
    """For each node that is drained of only some VIPs, these VIPs."""
    subnets: SubnetNodes = field(default_factory=SubnetNodes)
    has_reports: bool = False
    """False if no node has reported its subnets, or if the speakers elect as MetalLB does."""
    lan: tuple[str, ...] = ()
    """All subnets on the LAN of the Service's addresses, those with the most nodes first."""
    fallback: NodeSelection | None = None
    """The nodes that only the subnets exclude."""
    _within: dict[Zones, NodeSelection] = field(default_factory=dict, init=False, compare=False, repr=False)
    """Cache for the results of `restrict_to_subnets`."""

    def restrict_to_subnets(self, zones: Zones) -> NodeSelection:
        """Return the selection without the nodes that have no interface in the subnets of a Service's VIPs.

        A node needs one for each VIP, because all VIPs of a Service are on one node.
        `zones`: the result of `SubnetNodes.find_zones`.
        """
        if not any(zones) or not self.has_reports:
            return self
        if zones not in self._within:
            self._within[zones] = self._find_within(zones)
        return self._within[zones]

    def _find_within(self, zones: Zones) -> NodeSelection:
        """Compute the result of `restrict_to_subnets`, with a network ID that also covers the subnets."""
        subnets = [self.subnets.subnets_of(zone) for zone in zones]
        selected = frozenset(chain(*self.tiers))
        # Reversed, so that the reason names the subnet of the first address that a node lacks.
        outside = {
            node: OutsideSubnet(self.subnets.zones[zone][0])
            for zone in reversed(zones)
            for node in self.subnets.find_nodes_outside(selected, zone)
        }
        names = " ".join(
            str(subnet)
            for containing in subnets
            for subnet in sorted(containing, key=lambda subnet: (-subnet.prefixlen, subnet))
        )
        if NO_ZONE6 in zones:
            # IPv6 can fail on an interface while IPv4 works, so such VIPs need their own network ID.
            names += " IPv6"
        network_id = _hash(f"{self.network_id} {names}")
        others = tuple(tier for nodes in self.tiers if (tier := nodes.intersection(outside)))
        return replace(
            self,
            fallback=replace(self, tiers=others, network_id=_hash(f"{network_id}")) if others else None,
            tiers=tuple(tier for nodes in self.tiers if (tier := nodes.difference(outside))),
            excluded={**self.excluded, **outside},
            network_id=network_id,
            lan=tuple(map(str, self.subnets.find_lan(zones))),
        )

    def find_drained_nodes(self, vips: Iterable[str]) -> tuple[str, ...]:
        """Return the nodes that `crier drain` has told to give up one of a Service's VIPs, and so all."""
        if not self.draining:
            return ()
        return tuple(node for node, drained in self.draining.items() if not drained.isdisjoint(vips))


def reduce_to_node_rules(ads: Sequence[L2Advertisement]) -> tuple[L2Advertisement, ...]:
    """Return only what `select_nodes` reads.  Many clusters have an advertisement with the same rules for
    each pool, and all of them can share one selection.
    """
    has_interfaces = any(ad.interfaces for ad in ads)  # then the names are part of the network ID
    return tuple(
        replace(ad, name=ad.name if has_interfaces else "", pools=(), pool_selectors=(), service_selectors=())
        for ad in ads
    )


def select_nodes(
    ads: Sequence[L2Advertisement],
    nodes: Mapping[str, Node],
    this_node: str,
    options: ServiceOptions,
    subnets: Mapping[str, tuple[NodeSubnet, ...]] = MappingProxyType({}),
    lan_prefixes: Collection[Network] = (),
) -> NodeSelection:
    """Return the nodes that the L2Advertisements allow, by the rules that do not depend on the Service.

    Only the interfaces in the result depend on `this_node`.  `subnets` has the subnets that each node has
    reported, and omits nodes without a report.  `lan_prefixes` are the IPv6 prefixes that pools have taken
    from the LAN's router advertisements.
    """
    scores: dict[int, set[str]] = {}
    excluded: dict[str, Exclusion] = {}
    for name, node in sorted(nodes.items()):
        selecting = [ad for ad in ads if ad.selects_node(node.labels)]
        if (exclusion := _find_exclusion(node, options, is_selected=bool(selecting))) is not None:
            excluded[name] = exclusion
        else:
            # an advertisement's preferences apply only to the nodes that it selects
            scores.setdefault(sum(_score(ad, node) for ad in selecting), set()).add(name)
    return NodeSelection(
        tiers=tuple(frozenset(tier) for _, tier in sorted(scores.items(), reverse=True)),
        excluded=excluded,
        interfaces=_find_interfaces(ads, nodes.get(this_node)),
        network_id=_hash_network_id(ads),
        draining={
            name: node.drained for name, node in nodes.items() if node.drained and name not in excluded
        },
        subnets=_find_subnets(ads, nodes, options, subnets, frozenset(chain(*scores.values())), lan_prefixes),
        has_reports=bool(subnets),
    )


def _find_exclusion(node: Node, options: ServiceOptions, *, is_selected: bool) -> Exclusion | None:
    """Return why a node is a candidate for no Service.  `is_selected`: an L2Advertisement selects it."""
    if node.network_unavailable:
        return NodeExclusion.NETWORK_UNAVAILABLE
    if node.excluded and not options.ignore_exclude_lb:
        # `crier drain` sets the exclusion label besides its annotation.  Then the drain is the real reason.
        return NodeExclusion.DRAINED if ALL_ADDRESSES in node.drained else NodeExclusion.EXCLUDED
    if not is_selected:
        return NodeExclusion.NOT_SELECTED
    if node.without_speaker:
        return WithoutSpeaker()
    if ALL_ADDRESSES in node.drained:
        return NodeExclusion.DRAINED
    return None


def _find_interfaces(ads: Sequence[L2Advertisement], node: Node | None) -> tuple[str, ...] | None:
    """Return the names and patterns of the interfaces on which a node responds; None means all."""
    if node is None:
        return None
    selecting = [ad for ad in ads if ad.selects_node(node.labels)]
    if not selecting or any(not ad.interfaces for ad in selecting):
        return None
    return tuple(sorted({name for ad in selecting for name in ad.interfaces}))


def decide_candidates(
    service: Service,
    addresses: Sequence[Address],
    slices: Iterable[EndpointSlice],
    selection: NodeSelection,
    placed_on: str = "",
) -> ServiceDecision:
    """Return the candidates for a Service in election order, and why the other nodes cannot serve it.

    `placed_on` is the node that the controller has chosen for the Service, in the annotation
    `crier.dev/node`.  That node comes first in its tier.  "", or a name that no node has, selects
    MetalLB's election, in which the first working candidate always owns the VIP.
    """
    decision = decide_lazily(service, addresses, slices, selection, placed_on)
    return msgspec.structs.replace(decision, candidates=tuple(decision.candidates))


def decide_lazily(
    service: Service,
    addresses: Sequence[Address],
    slices: Iterable[EndpointSlice],
    selection: NodeSelection,
    placed_on: str = "",
) -> ServiceDecision:
    """Do the same as `decide_candidates`, but with lazy `Candidates`, for a loop over all Services."""
    texts = format_unique_addresses(addresses)
    zones = selection.subnets.find_zones(addresses)
    selection = selection.restrict_to_subnets(zones)
    draining = selection.find_drained_nodes(texts)
    is_placed = placed_on in selection.excluded or any(placed_on in tier for tier in selection.tiers)
    allowed = find_nodes_allowed_by_endpoints(service, slices)
    only_on = None if allowed is None else tuple(allowed)
    candidates = Candidates(selection.tiers, texts[0], placed_on if is_placed else "", only_on, draining)
    without_endpoint = () if allowed is None else chain(*(tier - allowed for tier in selection.tiers))
    own_exclusions = dict.fromkeys(without_endpoint, NodeExclusion.NO_LOCAL_ENDPOINT)
    own_exclusions |= dict.fromkeys(draining, NodeExclusion.DRAINED)
    return ServiceDecision(
        service.key,
        addresses=texts,
        candidates=candidates,
        tiers=tuple(map(len, candidates.tiers)) if is_placed else (),
        interfaces=selection.interfaces if candidates else None,
        network_id=selection.network_id if candidates else 0,
        in_subnet=tuple(text for text, zone in zip(texts, zones, strict=True) if zone > NO_ZONE),
        objection=None if candidates else L2Objection.NO_CANDIDATE,
        excluded={**selection.excluded, **own_exclusions} if own_exclusions else selection.excluded,
    )


def find_nodes_allowed_by_endpoints(
    service: Service, slices: Iterable[EndpointSlice]
) -> frozenset[str] | None:
    """Return the only nodes that may announce the Service because of its endpoints; None: all nodes may.

    With externalTrafficPolicy Local, a node needs an endpoint.  If the endpoints name no node at all, they
    are not on single nodes: Cilium, for example, serves its Gateways on every node.
    """
    if not service.has_local_policy:
        return None
    names = find_usable_endpoint_nodes(slices)
    return None if names == {""} else names


def find_usable_endpoint_nodes(slices: Iterable[EndpointSlice]) -> frozenset[str]:
    """Return the nodes of the usable endpoints; "" for endpoints without a node."""
    return frozenset(endpoint.node_name for endpoint in find_usable_endpoints(slices))


def format_unique_addresses(addresses: Iterable[Address]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(map(str, addresses)))


def _score(ad: L2Advertisement, node: Node) -> int:
    """Return the sum of the weights of the `preferredNodeSelectors` that match a node."""
    return sum(preference.weight for preference in ad.preferred if preference.selector.matches(node.labels))


def _hash_network_id(ads: Iterable[L2Advertisement]) -> int:
    """Return a hash of the interface lists in the advertisements; 0 without lists."""
    lists = sorted(f"{ad.name}={','.join(sorted(ad.interfaces))}" for ad in ads)
    return _hash("\n".join(lists)) if any(ad.interfaces for ad in ads) else 0


def _hash(rules: str) -> int:
    """Return a 32-bit hash that is not 0."""
    return zlib.crc32(rules.encode()) or 1


def _find_subnets(
    ads: Sequence[L2Advertisement],
    nodes: Mapping[str, Node],
    options: ServiceOptions,
    subnets: Mapping[str, tuple[NodeSubnet, ...]],
    selected: frozenset[str],
    lan_prefixes: Collection[Network],
) -> SubnetNodes:
    """Return the nodes in each subnet.

    Only nodes and interfaces that the L2Advertisements select count.  Suppose that all nodes are connected
    to a VLAN, but only an unselected control-plane node has an address in it.  If that subnet counted, it
    would exclude all workers, and no node would announce the VLAN's VIPs.
    """
    if not subnets:
        return SubnetNodes()
    reports: dict[str, list[NodeSubnet]] = {}
    for name, connected in subnets.items():
        node = nodes.get(name)
        if node is None:
            continue
        # `crier drain` sets the exclusion label, too.  But such a node returns, so its subnets still count.
        if node.excluded and not node.drained and not options.ignore_exclude_lb:
            continue
        reports[name] = _select_subnets(ads, node, connected)
    # A node's internal IP also shows that it is in a subnet, even if it reports only other subnets.
    addresses = {name: nodes[name].internal_ips for name in reports if reports[name] or name in selected}
    # A node without a report may be in any subnet, so no subnet excludes it.
    without_report = frozenset(nodes.keys() - subnets.keys())
    return combine_reports(reports, addresses, without_report, lan_prefixes)


def _select_subnets(
    ads: Sequence[L2Advertisement], node: Node, connected: Collection[NodeSubnet]
) -> list[NodeSubnet]:
    """Return those subnets of a node on whose interfaces an L2Advertisement lets it respond."""
    selecting = [ad for ad in ads if ad.selects_node(node.labels)]
    allowed = [each for each in connected if any(ad.selects_interface(each.interface) for ad in selecting)]
    networks = {each.network for each in allowed}
    # These entries name no interface.
    marks = (
        each
        for each in connected
        if each.interface in (LOST, SERVED) or (each.interface == PRIMARY and each.network in networks)
    )
    return [*allowed, *marks] if selecting else []
