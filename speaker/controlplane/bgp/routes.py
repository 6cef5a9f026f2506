"""Keeps the table of routes for each BGP peer up to date as the cluster changes.  Does no I/O.

`RouteBuilder` builds the routes of one Service.  `RoutePlanner` calls it for the Services that have changed,
and merges the routes of Services that share a prefix.  A `Path` is the BGP attributes of a route.

A node that is cordoned, or has only terminating pods of a `Local` Service, should get no new connections.
So it *depreferences* the route: it adds GRACEFUL_SHUTDOWN (RFC 8326) and prepends its AS.  It does that only
if other nodes, the `Alternatives`, can take the traffic without resetting open connections.

A peer whose routes wait (`waits.py`) gets only those that no other node announces to its router.  The others
are *withheld*.  They stay in the decisions, like the routes for a session that is down.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import replace

from msgspec import Struct, field

from bgp_lite.prefix import Prefix
from bgp_lite.wire.attributes import Path, fits_into_message, graceful_shutdown_path
from crier.election.candidates import ServiceOptions, find_nodes_allowed_by_endpoints
from crier.election.cluster_state import ClusterView, Configuration
from crier.election.moves import find_cordoned_nodes, find_ready_nodes, should_routers_avoid_node
from crier.election.reasons import find_pool_or_obstacle
from crier.kube.model.addresses import Address
from crier.kube.model.bgpadvertisement import MAX_PREPEND
from crier.kube.model.bgppeer import BgpPeer, RouterKey
from crier.kube.model.endpoints import EndpointSlice
from crier.kube.model.node import Node
from crier.kube.model.pool import Pool
from crier.kube.model.service import Service
from crier.ops.containment import Boundary, Failures
from crier.ops.dicts import CopyOnWriteDict
from crier.policy.other_hosts import AddressUser
from speaker.controlplane.bgp.alternatives import Alternatives
from speaker.controlplane.bgp.config import BgpConfiguration
from speaker.controlplane.bgp.route_table import RouteTable, apply_changes
from speaker.controlplane.bgp.service_routes import (
    NO_ROUTES,
    RouteBuilder,
    RouteDecision,
    ServiceRoutes,
    merge_paths,
)
from speaker.controlplane.bgp.substitutes import NO_SUBSTITUTES, Substitutes


class Routes(Struct, frozen=True):
    """The routes that this node announces, for all peers and Services."""

    by_peer: Mapping[str, Mapping[Prefix, Path]] = field(default_factory=dict)
    """The routes for each peer, by the peer's name."""
    decisions: CopyOnWriteDict[str, RouteDecision] = field(default_factory=CopyOnWriteDict)
    """The decisions by `namespace/name`, without Services of another loadBalancerClass."""
    incomplete: frozenset[str] = frozenset()
    """The peers from which routes are withheld."""


class _PlannedService(Struct, frozen=True):
    """The routes for a Service, and the objects from which they were made."""

    service: Service
    slices: tuple[EndpointSlice, ...]
    routes: ServiceRoutes
    decision: RouteDecision | None


class RoutePlanner:
    """Plans the routes for each new `ClusterView`, a numbered snapshot of the cluster's objects."""

    def __init__(self, me: str, options: ServiceOptions, failures: Failures | None = None) -> None:
        self._boundary = (failures or Failures()).add_boundary("BGP planning", "the last routes stay")
        self._me, self._options = me, options
        self._configuration: Configuration | None = None
        self._node_addresses: Mapping[Address, AddressUser] = {}
        self._planned_view_number: int | None = None
        self._delayed: set[str] = set()
        """The Services that get no route until kube-proxy knows their new pod."""
        self._reset(RouteBuilder(Node(name=me), None, NO_SUBSTITUTES, options))

    def _reset(self, builder: RouteBuilder) -> None:
        self._builder = builder
        self._services: dict[str, _PlannedService] = {}
        self._services_of_prefix: dict[Prefix, tuple[str, ...]] = {}
        """The Services that share each prefix, sorted."""
        self._depreferenced = _DepreferencedServices(builder.peers, self._options, self._boundary)
        self._withheld = _WithheldServices(builder.peers, self._options, self._boundary)
        self._tables = {peer.name: RouteTable() for peer in builder.peers}
        self._last = Routes()

    def plan(
        self,
        view: ClusterView,
        bgp: BgpConfiguration | None,
        substitutes: Substitutes = NO_SUBSTITUTES,
        find_alternatives: Callable[[], Alternatives] = Alternatives,
        with_new_pod: AbstractSet[str] = frozenset(),
        *,
        waiting_peers: AbstractSet[str] = frozenset(),
    ) -> Routes:
        """Return the routes for the present state of the cluster.

        If several Services share a prefix, the route has the highest local preference and the shortest AS
        path of these Services, and their communities if these fit into one UPDATE.  `substitutes` lists other
        nodes while this node's kube-proxy is broken: a Service that one of them announces gets no route here.
        `with_new_pod`: the Services whose pod this node's kube-proxy does not know yet.  `find_alternatives`
        is called only while there is such a Service, one that this node should depreference, or a peer in
        `waiting_peers`.
        """
        node = view.nodes.get(self._me, Node(name=self._me))
        last_planned = self._services  # a reset replaces this mapping
        everything_changed = self._reset_if_inputs_changed(node, view, bgp, substitutes)
        keys = None if everything_changed else view.changed_services(self._planned_view_number)
        self._planned_view_number = view.number
        if keys is None:  # also if the view does not know its changes
            keys = self._services.keys() | view.services.keys()
        to_replan = self._boundary.take_failed() | self._update_delayed(with_new_pod, view, find_alternatives)
        keys = keys | to_replan
        changed_prefixes: set[Prefix] = set()
        decisions: dict[str, RouteDecision | None] = {}  # None removes a Service
        for key in keys:
            if key in to_replan or self._has_changed(key, view):
                self._plan_service(key, view, last_planned.get(key), decisions, changed_prefixes)
        toggled = self._depreferenced.update(node, self._services, keys, view, find_alternatives)
        toggled |= self._withheld.update(waiting_peers, self._services, keys, view, find_alternatives)
        for key in toggled:
            if key in self._services:
                changed_prefixes |= self._services[key].routes.prefixes
        if not everything_changed and not decisions and not changed_prefixes:
            return self._last
        for peer in self._builder.peers:
            self._update_table(peer, changed_prefixes)
        all_decisions = self._last.decisions
        if decisions:
            all_decisions = all_decisions.copy()
            apply_changes(all_decisions, decisions)
        incomplete = frozenset(name for name, keys in self._withheld.keys.items() if keys)
        self._last = Routes(dict(self._tables), all_decisions, incomplete)
        return self._last

    def _reset_if_inputs_changed(
        self, node: Node, view: ClusterView, bgp: BgpConfiguration | None, substitutes: Substitutes
    ) -> bool:
        """Forget all decisions, and return True, if pools, BGP objects or the node have changed."""
        old = self._builder
        has_same_pools = (
            view.configuration is self._configuration and view.node_addresses == self._node_addresses
        )
        node = node.without_scheduling()  # a cordon changes only paths
        has_same_nodes = (node, substitutes) == (old.node, old.substitutes)
        is_unused = _is_empty(bgp) and _is_empty(old.bgp)  # without BGP, the nodes do not matter
        if has_same_pools and (is_unused or (bgp is old.bgp and has_same_nodes)):
            return False
        self._configuration, self._node_addresses = view.configuration, view.node_addresses
        self._reset(RouteBuilder(node, bgp, substitutes, self._options))
        return True

    def _has_changed(self, key: str, view: ClusterView) -> bool:
        """Return whether a Service or its EndpointSlices differ from those of the last plan."""
        previous = self._services.get(key)
        if previous is None:
            return key in view.services
        return (previous.service, previous.slices) != (view.services.get(key), view.slices.get(key, ()))

    def _plan_service(
        self,
        key: str,
        view: ClusterView,
        last: _PlannedService | None,
        decisions: dict[str, RouteDecision | None],
        changed_prefixes: set[Prefix],
    ) -> None:
        """Decide about one Service again, and add the changes to `decisions` and `changed_prefixes`."""
        service, previous = view.services.get(key), self._services.pop(key, None)
        old_routes = previous.routes if previous else NO_ROUTES
        decision, routes = None, NO_ROUTES
        if service is not None:
            if last is not None:  # these stay after an exception
                decision, routes = last.decision, last.routes
            with self._boundary.contain(key):
                decision, routes = self._builder.decide(service, view, awaits_kube_proxy=key in self._delayed)
            self._services[key] = _PlannedService(service, view.slices.get(key, ()), routes, decision)
        is_same = previous is not None and (previous.service, old_routes) == (service, routes)
        if is_same and decision == self._last.decisions.get(key):
            return  # only its endpoints have changed, without any effect
        self._update_services_of_prefix(key, old_routes, routes, changed_prefixes)
        decisions[key] = decision

    def _update_delayed(
        self, with_new_pod: AbstractSet[str], view: ClusterView, find_alternatives: Callable[[], Alternatives]
    ) -> set[str]:
        """Decide which routes wait for kube-proxy.  Return the Services whose delay begins or ends."""
        before, self._delayed = self._delayed, set()
        # `staying`: the other nodes that can take new connections, and are not cordoned or unready.
        others = find_alternatives().staying if with_new_pod else NO_SUBSTITUTES
        for key in with_new_pod:
            service, ready_nodes = view.services[key], find_ready_nodes(view.slices.get(key, ()))
            located = _find_addresses_and_pool(service, view, self._options)
            if located and others.any_announces(service, *located, ready_nodes):
                self._delayed.add(key)
        return before ^ self._delayed

    def _update_services_of_prefix(
        self, key: str, before: ServiceRoutes, after: ServiceRoutes, changed_prefixes: set[Prefix]
    ) -> None:
        """Update the Services behind each prefix, and add the affected prefixes to `changed_prefixes`."""
        if before == after:
            return
        old, new = before.prefixes, after.prefixes
        changed_prefixes |= old | new
        for prefix in old - new:
            rest = tuple(other_key for other_key in self._services_of_prefix[prefix] if other_key != key)
            if rest:
                self._services_of_prefix[prefix] = rest
            else:
                del self._services_of_prefix[prefix]
        for prefix in new - old:
            self._services_of_prefix[prefix] = tuple(sorted((*self._services_of_prefix.get(prefix, ()), key)))

    def _update_table(self, peer: BgpPeer, changed_prefixes: Iterable[Prefix]) -> None:
        """Merge the paths of all Services for these prefixes, and update the peer's table."""
        table = self._tables[peer.name]
        changes: dict[Prefix, Path | None] = {}
        for prefix in changed_prefixes:
            path: Path | None = None
            keys = self._services_of_prefix.get(prefix, ())
            for key in () if self._withheld.keys[peer.name].issuperset(keys) else keys:
                service_path = self._services[key].routes.find_path(peer.name, prefix)
                merged = path if service_path is None else merge_paths(path, service_path)
                if merged is not None and fits_into_message(merged):
                    path = merged  # otherwise the shared route would have too many communities
            # A shared prefix stays as it is while one of its Services needs this node.
            if path is not None and self._depreferenced.keys[peer.router].issuperset(keys):
                path = self._depreferenced.make_path(path, internal=peer.is_internal)
            if table.get(prefix) != path:
                changes[prefix] = path
        self._tables[peer.name] = table.with_changes(changes)


class _DepreferencedServices:
    """Tracks the Services for which the routers should prefer other nodes."""

    def __init__(self, peers: Iterable[BgpPeer], options: ServiceOptions, boundary: Boundary) -> None:
        self._options, self._boundary = options, boundary
        self._wanted: set[str] = set()
        """The announced Services whose new connections should avoid this node."""
        self.keys: dict[RouterKey, set[str]] = {peer.router: set() for peer in peers}
        """For each router, those that other nodes can take over there.  Only these are depreferenced."""
        self._cordoned: frozenset[str] = frozenset()
        """All cordoned nodes if this node is one of them; otherwise they do not matter."""
        self._alternatives = Alternatives()
        self._path_cache: dict[tuple[Path, bool], Path] = {}

    def update(
        self,
        node: Node,
        services: Mapping[str, _PlannedService],
        changed: Iterable[str],
        view: ClusterView,
        find_alternatives: Callable[[], Alternatives],
    ) -> set[str]:
        """Review the `changed` Services.  Return all that have entered or left `keys`."""
        cordoned = find_cordoned_nodes(view.nodes) if node.cordoned else frozenset()
        to_review = set(changed) if cordoned == self._cordoned else {*changed, *services}
        self._cordoned = cordoned
        self._wanted -= to_review
        for key in to_review:
            if (planned := services.get(key)) and planned.routes:
                with self._boundary.contain(key):
                    if should_routers_avoid_node(
                        node.name, planned.service, planned.slices, cordoned, self._options
                    ):
                        self._wanted.add(key)
        if self._wanted and (alternatives := find_alternatives()) != self._alternatives:
            self._alternatives = alternatives
            to_review |= self._wanted
        toggled: set[str] = set()
        for router, keys in self.keys.items():
            before, after = keys & to_review, set()
            for key in to_review & self._wanted:
                with self._boundary.contain(key):
                    if self._can_others_take_over(services[key], view, router):
                        after.add(key)
            keys.symmetric_difference_update(before ^ after)
            toggled |= before ^ after
        return toggled

    def _can_others_take_over(self, planned: _PlannedService, view: ClusterView, router: RouterKey) -> bool:
        service, slices = planned.service, planned.slices
        if (located := _find_addresses_and_pool(service, view, self._options)) is None:
            return False
        ips, pool = located
        # `only_on`: with the policy Local, the nodes with a serving pod, ready or not.  Otherwise None.
        only_on = find_nodes_allowed_by_endpoints(service, slices)
        return self._alternatives.can_take_over(
            service, ips, pool, only_on, find_ready_nodes(slices), router=router
        )

    def make_path(self, path: Path, *, internal: bool) -> Path:
        """Return the path with which routers prefer other nodes.  Equal paths share one object."""
        if (path, internal) not in self._path_cache:
            marked = graceful_shutdown_path(path)
            # An iBGP peer obeys the local preference.  An eBGP peer gets none, and may ignore the community.
            longer = replace(marked, prepend=min(path.prepend + 1, MAX_PREPEND))
            self._path_cache[path, internal] = (
                longer if not internal and fits_into_message(longer) else marked
            )
        return self._path_cache[path, internal]


class _WithheldServices:
    """Tracks the Services that a waiting peer does not get yet, because another node announces them."""

    def __init__(self, peers: Iterable[BgpPeer], options: ServiceOptions, boundary: Boundary) -> None:
        self._options, self._boundary = options, boundary
        self._routers = {peer.name: peer.router for peer in peers}
        self.keys: dict[str, set[str]] = {name: set() for name in self._routers}
        """The Services by the name of the peer."""
        self._waiting_peers: AbstractSet[str] = frozenset()
        self._others = NO_SUBSTITUTES

    def update(
        self,
        waiting_peers: AbstractSet[str],
        services: Mapping[str, _PlannedService],
        changed: Iterable[str],
        view: ClusterView,
        find_alternatives: Callable[[], Alternatives],
    ) -> set[str]:
        """Review the `changed` Services.  Return all that have entered or left `keys`."""
        others = find_alternatives().staying if waiting_peers else NO_SUBSTITUTES
        to_review = set(changed)
        if (waiting_peers, others) != (self._waiting_peers, self._others):
            self._waiting_peers, self._others = waiting_peers, others
            to_review.update(services)
        toggled: set[str] = set()
        for name, keys in self.keys.items():
            before, after = keys & to_review, set()
            for key in to_review & services.keys() if name in waiting_peers else ():
                with self._boundary.contain(key):
                    if self._is_announced_by_others(services[key], view, name):
                        after.add(key)
            keys.symmetric_difference_update(before ^ after)
            toggled |= before ^ after
        return toggled

    def _is_announced_by_others(self, planned: _PlannedService, view: ClusterView, peer: str) -> bool:
        service, slices = planned.service, planned.slices
        if planned.decision is None or peer not in planned.decision.peers:
            return False
        located = _find_addresses_and_pool(service, view, self._options)
        is_local = find_nodes_allowed_by_endpoints(service, slices) is not None
        only_on = find_ready_nodes(slices) if is_local else None
        return bool(located and self._others.any_announces(service, *located, only_on, self._routers[peer]))


def _find_addresses_and_pool(
    service: Service, view: ClusterView, options: ServiceOptions
) -> tuple[tuple[Address, ...], Pool] | None:
    result = find_pool_or_obstacle(service, view.configuration, view.node_addresses, options.lb_class)
    return result if isinstance(result, tuple) else None


def _is_empty(bgp: BgpConfiguration | None) -> bool:
    return bgp is not None and bgp.is_empty
