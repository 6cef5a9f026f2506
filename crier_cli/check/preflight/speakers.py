"""Predicts which nodes announce each Service after a migration from MetalLB to Crier.  Does no I/O.

For `crier check --cluster`, this module finds the nodes that get a speaker, and runs the speakers' own
planners for layer 2 and BGP.  Nothing announces a Service without pods, which would hide a wrong
configuration.  So such a Service is assumed to have pods on all nodes, and layer 2 is planned twice: with the
real endpoints, and with the assumed ones.

A planner computes a *decision* for each Service.  In layer 2, it lists the *candidates*, the nodes that may
respond to ARP and NDP, best first.  For BGP, it lists the peers.  Its `objection` is the reason if there are
none.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property, lru_cache
from typing import Final, Self

from crier.election.candidate_list import Candidates, collect_nodes
from crier.election.candidates import (
    NodeExclusion,
    ServiceOptions,
    WithoutSpeaker,
    find_nodes_allowed_by_endpoints,
)
from crier.election.cluster_state import ClusterView, Configuration, group_by_service, parse_status_addresses
from crier.election.reasons import NotAnnounceable, ServedByNode
from crier.kube.model.addresses import Address
from crier.kube.model.advertisement import L2Advertisement, read_l2_advertisements
from crier.kube.model.endpoints import Endpoint, EndpointSlice, has_usable_endpoint
from crier.kube.model.node import Node
from crier_cli.check.preflight.announcements import Announcement, Reasons, Route, sort_nodes
from crier_cli.check.preflight.forecast import Allocation
from crier_cli.check.preflight.settings import (
    Scope,
    Setting,
    find_scheduled,
    is_switched_on,
    read_flag,
    read_scheduling,
)
from crier_cli.check.preflight.snapshot import Snapshot
from crier_cli.check.preflight.stock import CONTROL_PLANE_TOLERATIONS
from crier_cli.common.election import read_lazy_decision
from speaker.controlplane.bgp.config import BgpConfiguration, BgpObjects, selects_or_invalid
from speaker.controlplane.bgp.routes import RoutePlanner
from speaker.controlplane.bgp.service_routes import NotRouted, RouteDecision
from speaker.controlplane.l2.plan import L2Plan, plan
from speaker.ipc.sorted_vips import find_entries

_ON_EVERY_NODE: Final = (
    EndpointSlice(namespace="", name="", service_key="", endpoints=(Endpoint(("192.0.2.1",), ""),)),
)
"""An endpoint without a node lets all nodes announce a Service, also with the policy Local."""
_SHIPPED_SCHEDULING: Final = (
    Setting(Scope.POD, "nodeSelector", "kubernetes.io/os", "linux"),
    Setting(Scope.POD, "tolerations", "", CONTROL_PLANE_TOLERATIONS),
)
"""The node selector and the tolerations of Crier's DaemonSet."""
_PODS_OF_OTHER_SERVICE: Final = "another Service with the same address has its pods on other nodes"


@dataclass(frozen=True, slots=True)
class SpeakerSetup:
    """The settings of a DaemonSet that decide what its speakers announce."""

    nodes: frozenset[str]
    """The nodes that get a speaker."""
    options: ServiceOptions

    @classmethod
    def read(cls, settings: Sequence[Setting], nodes: Iterable[Node]) -> Self:
        """Return the setup for Crier's DaemonSet, changed by some settings."""
        options = ServiceOptions(
            read_flag(settings, "--lb-class"), is_switched_on(settings, "--ignore-exclude-lb")
        )
        return cls(find_scheduled(read_scheduling([*_SHIPPED_SCHEDULING, *settings]), nodes), options)


@dataclass(frozen=True, slots=True)
class _RoutingGroup:
    """Nodes that have the same BGP configuration, and what their planner decides."""

    nodes: frozenset[str]
    families: Mapping[str, frozenset[int]]
    """The IP versions of each peer."""
    decisions: Mapping[str, RouteDecision]

    def explain(self, key: str, route: Route) -> str:
        """Return why these nodes would not send a route."""
        if key not in self.decisions:
            return NotAnnounceable.OTHER_CLASS.text
        if (objection := self.decisions[key].objection) is not None:
            # Word the label exclude-from-external-load-balancers as in layer 2.
            return NodeExclusion.EXCLUDED.text if objection is NotRouted.EXCLUDED else objection.text
        if route.peer not in self.families:
            return f"it would have no session with {route.peer}"
        if route.family not in self.families[route.peer]:
            return f"the BGPPeer {route.peer} gets IPv{route.family} routes only with dualStackAddressFamily"
        return "no valid BGPAdvertisement or no endpoint allows the route"


class CrierSpeakers:
    """Computes what Crier's speakers would announce, and explains why a node would not."""

    def __init__(self, snapshot: Snapshot, allocation: Allocation, setup: SpeakerSetup) -> None:
        objects, services = snapshot.configuration, allocation.services
        slices = {
            key: group
            for key, group in group_by_service(snapshot.slices).items()
            if has_usable_endpoint(group)
        }
        nodes = {
            each.name: replace(each, without_speaker=each.name not in setup.nodes) for each in objects.nodes
        }
        advertisements, _ = read_l2_advertisements(objects.l2_advertisements)
        configuration = Configuration.of(allocation.pools.pools.values(), advertisements)
        # The planners' input, with the assumed endpoints.  `allocation` has the Services with their predicted
        # addresses, and the addresses of other `hosts`.  During a migration, Crier elects by MetalLB's hash.
        self._view = ClusterView(
            services,
            dict.fromkeys(services, _ON_EVERY_NODE),
            nodes,
            configuration,
            allocation.hosts,
            metallb_election=True,
        )
        self._configuration = configuration
        self._slices = slices
        """The EndpointSlices of the Services that have a ready or serving pod."""
        self._options = setup.options
        secrets = None  # the BGP passwords are not read
        bgp = BgpObjects(
            objects.peers, objects.bgp_advertisements, objects.profiles, objects.communities, secrets
        )
        self._groups = list(self._plan_routes(bgp, configuration, setup)) if bgp.peers else []
        self._explained: dict[object, tuple[Mapping[str, object], Reasons]] = {}
        """The results of `explain_layer2`, each after the exclusions for which it holds."""

    @cached_property
    def _with_real_endpoints(self) -> L2Plan:
        # The node name "" affects only the interfaces in the result, which are not used.
        return plan(replace(self._view, slices=self._slices), "", self._options)

    @cached_property
    def _with_assumed_endpoints(self) -> L2Plan:
        return plan(self._view, "", self._options)

    @cached_property
    def _services_per_address(self) -> Counter[str]:
        served = (each for each in self._view.services.values() if each.is_served_by(self._options.lb_class))
        return Counter(str(address) for each in served for address in parse_status_addresses(each) or ())

    def _plan_routes(
        self, bgp: BgpObjects, configuration: Configuration, setup: SpeakerSetup
    ) -> Iterator[_RoutingGroup]:
        """Run the BGP planner once for each group of equal nodes.

        It assumes pods on all nodes; `announce` later leaves out the nodes that lack a pod and need one.
        """
        groups: dict[object, list[Node]] = defaultdict(list)
        for node in map(self._view.nodes.__getitem__, sorted(setup.nodes)):
            peers = tuple(selects_or_invalid(each, node) for each in bgp.peers)
            ads = tuple(selects_or_invalid(each, node) for each in bgp.advertisements)
            # Nodes are equal if the same peers and advertisements select them, and they are excluded or
            # drained alike.
            groups[peers, ads, node.excluded, node.network_unavailable, node.drained].append(node)
        for nodes in groups.values():
            node_configuration, _ = BgpConfiguration.read(bgp, configuration.pools.pools.values(), nodes[0])
            routes = RoutePlanner(nodes[0].name, setup.options).plan(self._view, node_configuration)
            families = {peer.name: peer.versions for peer in node_configuration.peers_of(nodes[0])}
            yield _RoutingGroup(frozenset(each.name for each in nodes), families, routes.decisions)

    def announce(self, key: str) -> Announcement:
        """Return the nodes that would announce a Service, in layer 2 and to each BGP peer."""
        service = self._view.services[key]
        # With the policy Local, only the nodes with a pod may announce.  None means all nodes.
        allowed_nodes = find_nodes_allowed_by_endpoints(service, self._slices.get(key, _ON_EVERY_NODE))
        routes = self._list_routes(key, parse_status_addresses(service) or (), allowed_nodes)
        return Announcement(service.ingress_ips, self._elect(key, allowed_nodes), tuple(routes))

    def list_advertisements(
        self, key: str, nodes: Sequence[str]
    ) -> Iterator[tuple[str, tuple[L2Advertisement, ...]]]:
        """Yield each of a Service's layer 2 nodes with the L2Advertisements that select both.

        A node that responds for its own address needs none.
        """
        planned = self._choose_plan(key).services.get(key)
        pool = self._configuration.pools.pool_containing(planned.ips[0]) if planned and planned.ips else None
        ads = self._configuration.advertisements(pool, self._view.services[key]) if pool else ()
        for node in collect_nodes(nodes):
            yield node, tuple(each for each in ads if each.selects_node(self._view.nodes[node].labels))

    def _list_routes(
        self, key: str, ips: Sequence[Address], allowed_nodes: frozenset[str] | None
    ) -> Iterator[Route]:
        """Yield the nodes that would send the route to each of a Service's addresses, for each BGP peer."""
        groups_by_peer: dict[str, list[_RoutingGroup]] = defaultdict(list)
        for group in self._groups:
            for peer in group.decisions[key].peers if key in group.decisions else ():
                groups_by_peer[peer].append(group)
        for peer, groups in sorted(groups_by_peer.items()):
            for ip in ips:
                nodes = _unite(*(each.nodes for each in groups if ip.version in each.families[peer]))
                if senders := sort_nodes(nodes if allowed_nodes is None else nodes & allowed_nodes):
                    yield Route(str(ip), peer, senders)

    def _choose_plan(self, key: str) -> L2Plan:
        """Return the layer 2 plan for a Service.

        A Service with pods uses the plan with real endpoints, so that the assumed pods of a Service that
        shares its address do not affect it.
        """
        return self._with_real_endpoints if key in self._slices else self._with_assumed_endpoints

    def _elect(self, key: str, allowed_nodes: frozenset[str] | None) -> Sequence[str]:
        """Return the nodes that may respond to ARP or NDP for a Service, best first."""
        layer2 = self._choose_plan(key)
        if key not in layer2.services:  # Crier does not serve it
            return ()
        decision = read_lazy_decision(layer2, key)
        if isinstance(decision.objection, ServedByNode):  # the VIP is a node's own, so its kernel responds
            return tuple(dict.fromkeys(decision.objection.nodes))
        candidates = decision.candidates
        # If Services share an address, only one node can respond for it, so the speakers elect it among the
        # candidates of the first of these Services.  With the policy Local, keep only the nodes that are also
        # candidates of this Service.
        for address in decision.addresses:
            if candidates and self._services_per_address[address] > 1:
                vips = map(layer2.find_candidates, find_entries(layer2.grouped.vips, address))
                if (first := next(filter(None, vips), None)) is None:
                    return ()
                only_on = first.only_on
                if allowed_nodes is not None:
                    only_on = tuple(collect_nodes(first) & collect_nodes(candidates))
                candidates = Candidates(first.group, first.hashed, first.placed_on, only_on, first.not_on)
        return candidates

    def explain_layer2(self, key: str, nodes: frozenset[str]) -> Reasons:
        """Return why nodes would not respond to ARP or NDP for a Service."""
        if not nodes:
            return {}
        layer2 = self._choose_plan(key)
        if key not in layer2.services:
            return {NotAnnounceable.OTHER_CLASS.text: nodes}
        decision = read_lazy_decision(layer2, key)
        # Most Services have the exclusions of their advertisements, so their decisions are equal.
        question = nodes, collect_nodes(decision.candidates), decision.objection and decision.objection.text
        if question not in self._explained or self._explained[question][0] != decision.excluded:
            reasons: dict[str, set[str]] = defaultdict(set)
            for node in sort_nodes(nodes):
                reason = decision.why_not_candidate(node)
                reasons[reason.text if reason else _PODS_OF_OTHER_SERVICE].add(node)
            self._explained[question] = decision.excluded, _freeze(reasons)
        return self._explained[question][1]

    def explain_bgp(self, key: str, nodes: frozenset[str], route: Route) -> Reasons:
        """Return why nodes would not send a route."""
        reasons: dict[str, set[str]] = defaultdict(set)
        for group in self._groups if nodes else ():
            if members := nodes & group.nodes:
                reasons[group.explain(key, route)] |= members
        if without_speaker := nodes.difference(*reasons.values()):
            reasons[WithoutSpeaker.text] |= without_speaker
        return _freeze(reasons)


@lru_cache(maxsize=1024)
def _unite(*groups: frozenset[str]) -> frozenset[str]:
    return frozenset[str]().union(*groups)


def _freeze(reasons: Mapping[str, set[str]]) -> Reasons:
    return {text: frozenset(nodes) for text, nodes in reasons.items()}
