"""Plans the routes that this node announces to each BGP peer.  Does no I/O.

All nodes that may announce a Service announce it, and the routers distribute the traffic between them (ECMP).
So BGP needs no election.  If this node does not announce a Service, the `RouteDecision` has the reason: an
`Obstacle`, which applies to layer 2 as well, or a `NotRouted`.

A `ClusterView` is a numbered snapshot of the cluster's objects.  A route is a prefix and a `Path`, its BGP
attributes.  A node can ask the routers to avoid it in three ways:

- During `crier drain`, the paths of the drained addresses get the community GRACEFUL_SHUTDOWN (RFC 8326).
- After a cordon, or when its pods terminate, it *yields* a Service: the path gets that community, and a
  longer AS path for routers that ignore it.  It does so only if the *alternatives*, the nodes that would get
  the traffic, reset no connection.  A router that has no other route keeps this one.
- While its kube-proxy is broken, it withdraws each route that a healthy node, a *substitute*, announces too.
  Likewise, it delays the route for a pod that kube-proxy does not know yet (`new_pods.py`).
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field, replace
from typing import TypeVar

from msgspec import Struct

from bgp_lite.prefix import Family, Prefix
from bgp_lite.wire.attributes import DEFAULT_LOCAL_PREF, Path, fits_into_message, graceful_shutdown_path
from crier.election.candidates import ServiceOptions, find_nodes_allowed_by_endpoints
from crier.election.cluster_state import ClusterView, Configuration
from crier.election.moves import find_ready_nodes, should_routers_avoid_node
from crier.election.reasons import NotAnnounceable, Obstacle, Reason, find_pool_or_obstacle
from crier.kube.model.addresses import Address
from crier.kube.model.bgpadvertisement import MAX_PREPEND, BgpAdvertisement
from crier.kube.model.bgppeer import BgpPeer
from crier.kube.model.endpoints import EndpointSlice
from crier.kube.model.errors import oldest_spec_first
from crier.kube.model.node import Node
from crier.kube.model.pool import Pool
from crier.kube.model.service import Service
from crier.policy.other_hosts import AddressUser
from speaker.controlplane.bgp.alternatives import Alternatives
from speaker.controlplane.bgp.config import BgpConfiguration
from speaker.controlplane.bgp.substitutes import NO_SUBSTITUTES, Substitutes

K = TypeVar("K")
V = TypeVar("V")


class NotRouted(Reason):
    """Reasons why this node announces a valid Service to no peer.

    The names of the reasons are MetalLB's, except those of the last six, which MetalLB does not have.
    """

    NOT_SELECTED = "notOwner", "no BGPAdvertisement of its pool selects this node"
    NO_ADVERTISEMENT = "noMatchingAdvertisement", "no BGPAdvertisement of its pool selects its labels"
    NETWORK_UNAVAILABLE = "nodeNetworkUnavailable", "the node's condition NetworkUnavailable is True"
    EXCLUDED = (
        "nodeLabeledExcludeBalancers",
        "the node has the label node.kubernetes.io/exclude-from-external-load-balancers",
    )
    NO_LOCAL_ENDPOINT = (
        "noLocalEndpoints",
        "externalTrafficPolicy is Local and no endpoint on this node is ready or serving",
    )
    NO_ENDPOINT = "noEndpoints", "no endpoint is ready or serving"
    CANNOT_SERVE = "cannotServe", "its kube-proxy does not work, and other nodes announce the Service"
    NEW_POD = (
        "cannotServe",
        "its kube-proxy does not know the new pod yet, and other nodes announce the Service",
    )
    WAITING = "waitingForCommunity", "its BGPAdvertisements name communities that are not defined"
    NO_PEER = "noPeer", "no BGPPeer selects this node"
    OTHER_PEERS = "otherPeers", "its BGPAdvertisements name no BGPPeer of this node"
    OTHER_FAMILY = "otherFamily", "no BGPPeer of this node exchanges routes of its address family"


@dataclass(frozen=True, slots=True)
class RouteDecision:
    """The decision whether this node announces a Service, and to which peers."""

    service: str
    objection: Obstacle | NotRouted | None = None
    """Why this node does not announce the Service.  None if it does, or if only a peer is missing."""
    peers: tuple[str, ...] = ()
    """Sorted names of the peers, including peers without an established session."""
    advertisement_conflicts: tuple[str, ...] = ()
    """The errors of the BGPAdvertisements that are not used for a route, because older ones contradict."""
    is_local: bool = False
    """True if a `Local` Service has an endpoint here but no route.  Only this node can report why."""
    root_cause: Obstacle | NotRouted | None = None
    """The root cause to fix if no node announces the Service; None if only other nodes can know it."""


class RouteTable(dict[Prefix, Path]):
    """The routes for one peer, and the changes since the previous table.

    Do not change a table after its creation.
    """

    __slots__ = ("_changes", "_number", "_previous")
    _numbers = itertools.count(1)

    def __init__(self) -> None:
        super().__init__()
        self._number, self._previous = next(self._numbers), 0
        self._changes: Mapping[Prefix, Path | None] = {}
        """The changes from the table with the number `_previous`.  A reference would keep it in memory."""

    def with_changes(self, changes: Mapping[Prefix, Path | None]) -> RouteTable:
        """Return a table with these changes, or the same table if there are none.

        If the new path of a prefix is None, the prefix is removed.
        """
        if not changes:
            return self
        table = RouteTable()
        table.update(self)
        _apply(table, changes)
        table._previous, table._changes = self._number, changes
        return table

    def changes_since(self, other: Mapping[Prefix, Path]) -> Mapping[Prefix, Path | None] | None:
        """Return the changes from `other` to this table, or None if this table was not made from `other`."""
        return self._changes if isinstance(other, RouteTable) and other._number == self._previous else None


def diff_route_tables(
    before: Mapping[Prefix, Path], after: Mapping[Prefix, Path]
) -> Mapping[Prefix, Path | None]:
    """Return the changes from one table to the other.  None means that the prefix was removed.

    Paths are compared by identity, so an equal path in a new object counts as a change.
    """
    if isinstance(after, RouteTable) and (changes := after.changes_since(before)) is not None:
        return changes
    result: dict[Prefix, Path | None] = dict.fromkeys(before.keys() - after.keys())
    result.update((prefix, path) for prefix, path in after.items() if before.get(prefix) is not path)
    return result


@dataclass(frozen=True, slots=True)
class Routes:
    """The routes that this node announces, for all peers and Services."""

    by_peer: Mapping[str, Mapping[Prefix, Path]] = field(default_factory=dict)
    """The routes for each peer, by the peer's name."""
    decisions: Mapping[str, RouteDecision] = field(default_factory=dict)
    """The decisions by `namespace/name`, without Services of another loadBalancerClass."""


class RoutePlanner:
    """Plans the routes for each new `ClusterView`.

    It decides again only about the Services that a change affects.
    """

    def __init__(self, me: str, options: ServiceOptions) -> None:
        self._me = me
        self._options = options
        self._node = Node(name=me)
        self._bgp: BgpConfiguration | None = None
        self._configuration: Configuration | None = None
        self._node_addresses: Mapping[Address, AddressUser] = {}
        self._peers: tuple[BgpPeer, ...] = ()
        self._substitutes = NO_SUBSTITUTES
        self._alternatives: Alternatives | None = None
        """None unless a Service is in `_should_yield`."""
        self._delayed: set[str] = set()
        """The Services that get no route until kube-proxy knows their new pod."""
        self._should_yield: set[str] = set()
        """The Services whose new connections should avoid this node."""
        self._yielded: set[str] = set()
        """Those of them that other nodes can take over."""
        self._yielding_paths: dict[tuple[Path, bool], Path] = {}
        self._services: dict[str, _PlannedService] = {}
        self._paths: dict[tuple[int, bool, bool], Path] = {}
        self._services_of_prefix: dict[Prefix, tuple[str, ...]] = {}
        """The Services that share each prefix, sorted."""
        self._tables: dict[str, RouteTable] = {}
        self._planned_view_number: int | None = None
        self._last = Routes()

    def plan(
        self,
        view: ClusterView,
        bgp: BgpConfiguration | None,
        substitutes: Substitutes = NO_SUBSTITUTES,
        find_alternatives: Callable[[], Alternatives] = Alternatives,
        with_new_pod: AbstractSet[str] = frozenset(),
    ) -> Routes:
        """Return the routes for the present state of the cluster.

        If several Services share a prefix, the route has the highest local preference and the shortest AS
        path of these Services, and their communities if these fit into one UPDATE.  `substitutes` lists other
        nodes while this node's kube-proxy is broken: a Service that one of them announces gets no route here.
        `with_new_pod`: the Services whose pod this node's kube-proxy does not know yet.  `find_alternatives`
        is called only while there is such a Service, or one that this node should yield.
        """
        everything_changed = self._reset_if_inputs_changed(view, bgp, substitutes)
        # None: the changes are unknown, or everything has changed, so all Services are visited.
        keys = view.changed_services(self._planned_view_number) if not everything_changed else None
        self._planned_view_number = view.number
        if keys is None:
            keys = self._services.keys() | view.services.keys()
        changed_delays = self._update_delayed(with_new_pod, view, find_alternatives)
        keys = keys | changed_delays
        changed_prefixes: set[Prefix] = set()
        decisions: dict[str, RouteDecision | None] = {}  # None removes a Service
        for key in keys:
            if key in changed_delays or self._has_changed(key, view):
                self._plan_service(key, view, decisions, changed_prefixes)
        changed_prefixes |= self._update_yielded(keys, view, find_alternatives)
        if not everything_changed and not decisions and not changed_prefixes:
            return self._last
        for peer in self._peers:
            self._update_table(peer, changed_prefixes)
        self._last = Routes(dict(self._tables), _with_changes(self._last.decisions, decisions))
        return self._last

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
        decisions: dict[str, RouteDecision | None],
        changed_prefixes: set[Prefix],
    ) -> None:
        """Decide about one Service again, and add the changes to `decisions` and `changed_prefixes`."""
        service, previous = view.services.get(key), self._services.pop(key, None)
        old_routes = previous.grouped_routes if previous else ()
        decision, grouped_routes = self._decide(service, view) if service is not None else (None, ())
        if service is not None:
            self._services[key] = _PlannedService(service, view.slices.get(key, ()), grouped_routes)
        is_same = previous is not None and (previous.service, old_routes) == (service, grouped_routes)
        if is_same and decision == self._last.decisions.get(key):
            return  # only its endpoints have changed, without any effect
        self._update_services_of_prefix(key, old_routes, grouped_routes, changed_prefixes)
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
            located = self._find_addresses_and_pool(service, view)
            if located and others.any_announces(service, *located, ready_nodes):
                self._delayed.add(key)
        return before ^ self._delayed

    def _find_addresses_and_pool(
        self, service: Service, view: ClusterView
    ) -> tuple[tuple[Address, ...], Pool] | None:
        result = find_pool_or_obstacle(
            service, view.configuration, view.node_addresses, self._options.lb_class
        )
        return result if isinstance(result, tuple) else None

    def _update_yielded(
        self, changed: Iterable[str], view: ClusterView, find_alternatives: Callable[[], Alternatives]
    ) -> set[Prefix]:
        """Decide which Services this node yields.  Return the prefixes whose route may change.

        `changed`: the Services that may have changed since the last plan.
        """
        node = view.nodes.get(self._me, Node(name=self._me))
        keys = set(changed) if node.cordoned == self._node.cordoned else {*changed, *self._services}
        self._node = replace(self._node, cordoned=node.cordoned)
        self._should_yield -= keys
        self._should_yield.update(key for key in keys if _should_yield(node, self._services.get(key)))
        before, self._alternatives = self._alternatives, find_alternatives() if self._should_yield else None
        if self._alternatives != before:
            keys |= self._should_yield
        yielded = {key for key in keys & self._should_yield if self._can_yield(self._services[key], view)}
        no_longer_yielded = (self._yielded & keys) - yielded
        flipped = (yielded - self._yielded) | no_longer_yielded
        self._yielded -= no_longer_yielded
        self._yielded |= yielded
        remaining = (self._services[key] for key in flipped if key in self._services)
        return {prefix for planned in remaining for prefix in _prefixes(planned.grouped_routes)}

    def _can_yield(self, planned: _PlannedService, view: ClusterView) -> bool:
        """Return whether other nodes can take over a Service that this node announces."""
        service, slices = planned.service, planned.slices
        located = self._find_addresses_and_pool(service, view)
        if self._alternatives is None or located is None:
            return False
        ips, pool = located
        # `only_on`: with the policy Local, the nodes with a serving pod, ready or not.  Otherwise None.
        only_on = find_nodes_allowed_by_endpoints(service, slices)
        return self._alternatives.can_take_over(service, ips, pool, only_on, find_ready_nodes(slices))

    def _reset_if_inputs_changed(
        self, view: ClusterView, bgp: BgpConfiguration | None, substitutes: Substitutes
    ) -> bool:
        """Forget all decisions, and return True, if pools, BGP objects or the node have changed."""
        node = view.nodes.get(self._me, Node(name=self._me))
        has_same_pools = (
            view.configuration is self._configuration and view.node_addresses == self._node_addresses
        )
        has_same_nodes = (
            _find_routing_properties(node) == _find_routing_properties(self._node)
            and substitutes == self._substitutes
        )
        is_unused = _is_empty(bgp) and _is_empty(self._bgp)  # without BGP, the nodes do not matter
        if has_same_pools and (is_unused or (bgp is self._bgp and has_same_nodes)):
            return False
        self._node_addresses, self._substitutes = view.node_addresses, substitutes
        self._reset(node, bgp, view.configuration)
        return True

    def _reset(self, node: Node, bgp: BgpConfiguration | None, configuration: Configuration | None) -> None:
        self._node, self._bgp, self._configuration = node, bgp, configuration
        self._peers = bgp.peers_of(node) if bgp is not None else ()
        self._services.clear()
        self._services_of_prefix.clear()
        self._paths.clear()
        self._should_yield.clear()
        self._yielded.clear()
        self._yielding_paths.clear()
        self._tables = {peer.name: RouteTable() for peer in self._peers}
        self._last = Routes()

    def _decide(self, service: Service, view: ClusterView) -> tuple[RouteDecision | None, _GroupedRoutes]:
        """Decide whether to announce a Service, and return its routes.

        The decision is None if the Service has another loadBalancerClass.
        """
        key = service.key
        result = _find_advertisements(service, view, self._bgp, self._node, self._options)
        if result is NotAnnounceable.OTHER_CLASS:
            return None, ()
        if not isinstance(result, tuple):
            return self._refuse(service, view, result), ()
        if key in self._delayed:
            return RouteDecision(key, NotRouted.NEW_POD), ()
        ips, pool, ads = result
        only_on = find_nodes_allowed_by_endpoints(service, view.slices.get(key, ()))
        if self._substitutes.nodes and self._substitutes.any_announces(service, ips, pool, only_on):
            return RouteDecision(key, NotRouted.CANNOT_SERVE), ()
        return self._route(service, view, ips, ads, is_local=only_on is not None)

    def _route(
        self,
        service: Service,
        view: ClusterView,
        ips: tuple[Address, ...],
        ads: tuple[BgpAdvertisement, ...],
        *,
        is_local: bool,
    ) -> tuple[RouteDecision, _GroupedRoutes]:
        """Return the routes of a Service that this node announces.

        Advertisements that yield the same prefix for a peer share one route.  `ads` has the oldest first, and
        one that contradicts the oldest is overruled.  `is_local`: the Service has externalTrafficPolicy
        Local.
        """
        is_draining = _drains(self._node, ips)
        overruled: set[str] = set()
        grouped_routes: dict[tuple[_Route, ...], list[str]] = {}
        for peer in self._peers:
            paths: dict[Prefix, Path] = {}
            oldest: dict[Prefix, BgpAdvertisement] = {}
            host_routes: dict[Prefix, Prefix] = {}
            for ad, ip in itertools.product(ads, ips):
                if ad.selects_peer(peer.name) and ip.version in peer.versions:
                    prefix = prefix_of(ip, ad.length(ip.version))
                    path = self._path(ad, is_draining=is_draining, internal=peer.is_internal)
                    path, first = _merged(paths.get(prefix), path), oldest.setdefault(prefix, ad)
                    if first is not ad and (why := _find_conflict(ad, first, path)):
                        overruled.add(why)
                        continue
                    paths[prefix] = path
                    if is_local:
                        host_routes.setdefault(prefix_of(ip, ip.max_prefixlen), prefix)
            # Nodes without an endpoint may announce the same aggregate, so only a host route avoids them.
            for host_route, prefix in host_routes.items():
                paths.setdefault(host_route, paths[prefix])
            if paths:
                grouped_routes.setdefault(tuple(paths.items()), []).append(peer.name)
        peers = tuple(sorted(name for names in grouped_routes.values() for name in names))
        if not peers:  # as in MetalLB, a missing peer is no objection
            reason = self._explain_no_peer(ads)
            return replace(self._refuse(service, view, reason), objection=None), ()
        groups = tuple((tuple(names), items) for items, names in grouped_routes.items())
        conflicts = tuple(sorted(overruled))
        return RouteDecision(service.key, peers=peers, advertisement_conflicts=conflicts), groups

    def _refuse(self, service: Service, view: ClusterView, objection: Obstacle | NotRouted) -> RouteDecision:
        """Return the decision not to announce a Service.

        `root_cause` is the cause to show if no node announces the Service.  It stays None if the cluster does
        not use BGP, or if the endpoints are only on other nodes, which know the cause.
        """
        if self._bgp is None or self._bgp.is_empty:
            return RouteDecision(service.key, objection)
        slices = view.slices.get(service.key, ())
        if not _has_endpoint(slices):
            return RouteDecision(service.key, objection, root_cause=NotRouted.NO_ENDPOINT)
        is_local = find_nodes_allowed_by_endpoints(service, slices) is not None
        if is_local and not _has_endpoint(slices, self._me):
            return RouteDecision(service.key, objection)
        return RouteDecision(service.key, objection, is_local=is_local, root_cause=objection)

    def _explain_no_peer(self, ads: Iterable[BgpAdvertisement]) -> NotRouted:
        """Return why these advertisements have yielded no route for any peer."""
        if not self._peers:
            return NotRouted.NO_PEER
        is_named = any(ad.selects_peer(peer.name) for ad in ads for peer in self._peers)
        return NotRouted.OTHER_FAMILY if is_named else NotRouted.OTHER_PEERS

    def _path(self, ad: BgpAdvertisement, *, is_draining: bool, internal: bool) -> Path:
        """Return the path of an advertisement.  All its routes share one object, so comparisons are fast.

        `internal`: True for an iBGP peer.  It would take its own AS number in the AS path for a loop.
        """
        key = id(ad), is_draining, internal and ad.prepend > 0
        path = self._paths.get(key)
        if path is None:
            path = replace(path_of(ad), prepend=0) if internal else path_of(ad)
            path = self._paths[key] = graceful_shutdown_path(path) if is_draining else path
        return path

    def _yield_path(self, path: Path, *, internal: bool) -> Path:
        """Return the path with which routers prefer other nodes.  Equal paths share one object."""
        if (path, internal) not in self._yielding_paths:
            marked = graceful_shutdown_path(path)
            # An iBGP peer obeys the local preference.  An eBGP peer gets none, and may ignore the community.
            longer = replace(marked, prepend=min(path.prepend + 1, MAX_PREPEND))
            self._yielding_paths[path, internal] = (
                longer if not internal and fits_into_message(longer) else marked
            )
        return self._yielding_paths[path, internal]

    def _update_services_of_prefix(
        self, key: str, before: _GroupedRoutes, after: _GroupedRoutes, changed_prefixes: set[Prefix]
    ) -> None:
        """Update the Services behind each prefix, and add the affected prefixes to `changed_prefixes`."""
        if before == after:
            return
        old, new = _prefixes(before), _prefixes(after)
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
            for key in keys:
                service_path = _find_path(self._services[key].grouped_routes, peer.name, prefix)
                merged = path if service_path is None else _merged(path, service_path)
                if merged is not None and fits_into_message(merged):
                    path = merged  # otherwise the shared route would have too many communities
            # A shared prefix stays as it is while one of its Services needs this node.
            if path is not None and self._yielded.issuperset(keys):
                path = self._yield_path(path, internal=peer.is_internal)
            if table.get(prefix) != path:
                changes[prefix] = path
        self._tables[peer.name] = table.with_changes(changes)


_PeerNames = tuple[str, ...]
_Route = tuple[Prefix, Path]
_GroupedRoutes = tuple[tuple[_PeerNames, tuple[_Route, ...]], ...]
"""The routes of one Service, once for each group of peers that get the same ones."""


class _PlannedService(Struct, frozen=True):
    """The routes for a Service, and the objects from which they were made."""

    service: Service
    slices: tuple[EndpointSlice, ...]
    grouped_routes: _GroupedRoutes


def _should_yield(node: Node, planned: _PlannedService | None) -> bool:
    """Return whether the node announces a Service, and is cordoned or has only terminating pods of it.

    The pods matter only for a `Local` Service.  A node with the only ready pod never yields.
    """
    if planned is None or not planned.grouped_routes:
        return False
    return should_routers_avoid_node(node, planned.service, planned.slices)


def _with_changes(old: Mapping[K, V], changes: Mapping[K, V | None]) -> Mapping[K, V]:
    """Return a copy with the changes, or the same object if there are none.  None removes a key."""
    if not changes:
        return old
    result = dict(old)
    _apply(result, changes)
    return result


def _apply(table: dict[K, V], changes: Mapping[K, V | None]) -> None:
    for key, value in changes.items():
        if value is None:
            table.pop(key, None)
        else:
            table[key] = value


def _prefixes(grouped_routes: _GroupedRoutes) -> set[Prefix]:
    return {prefix for _, items in grouped_routes for prefix, _ in items}


def _find_path(grouped_routes: _GroupedRoutes, peer: str, prefix: Prefix) -> Path | None:
    for peers, items in grouped_routes:
        if peer in peers:
            for route_prefix, path in items:
                if route_prefix == prefix:
                    return path
    return None


def _find_advertisements(
    service: Service, view: ClusterView, bgp: BgpConfiguration | None, node: Node, options: ServiceOptions
) -> tuple[tuple[Address, ...], Pool, tuple[BgpAdvertisement, ...]] | Obstacle | NotRouted:
    """Return a Service's addresses, pool and advertisements, or why this node does not announce it.

    The oldest advertisement is first.  The checks have MetalLB's order, so that the reasons are the same.
    """
    result = find_pool_or_obstacle(
        service, view.configuration if bgp is not None else None, view.node_addresses, options.lb_class
    )
    if not isinstance(result, tuple):
        return result
    assert bgp is not None
    ips, pool = result
    node_ads = tuple(ad for ad in bgp.ads_by_pool.get(pool.name, ()) if ad.selects_node(node.labels))
    if not node_ads:
        return NotRouted.NOT_SELECTED
    ads = tuple(ad for ad in node_ads if ad.selects_service(service.labels))
    if not ads:
        return NotRouted.NO_ADVERTISEMENT
    if (reason := _find_why_not_served(service, ips, view, node, options)) is not None:
        return reason
    # `unknown`: the advertisement names communities that no Community object defines.
    usable = tuple(sorted((ad for ad in ads if not ad.unknown), key=oldest_spec_first))
    return (ips, pool, usable) if usable else NotRouted.WAITING


def _find_why_not_served(
    service: Service, ips: tuple[Address, ...], view: ClusterView, node: Node, options: ServiceOptions
) -> NotRouted | None:
    """Return why the node must get no packets for a Service, whatever the advertisements say."""
    if node.network_unavailable:
        return NotRouted.NETWORK_UNAVAILABLE
    # `excluded`: the label exclude-from-external-load-balancers.  `crier drain` sets it last, to withdraw the
    # routes, which must work even with `--ignore-exclude-lb`.
    if node.excluded and (not options.ignore_exclude_lb or _drains(node, ips)):
        return NotRouted.EXCLUDED
    slices = view.slices.get(service.key, ())
    # Not None means the policy Local, with endpoints that name their nodes.
    if find_nodes_allowed_by_endpoints(service, slices) is not None and not _has_endpoint(slices, node.name):
        return NotRouted.NO_LOCAL_ENDPOINT
    if not _has_endpoint(slices):
        return NotRouted.NO_ENDPOINT
    return None


def _find_conflict(ad: BgpAdvertisement, older: BgpAdvertisement, merged: Path) -> str:
    """Return why an advertisement cannot share a route with an older one, or ""."""
    if ad.local_pref != older.local_pref:
        why = f"localPref: invalid local preference {ad.local_pref}: {older.name} has {older.local_pref}"
    elif ad.prepend != older.prepend:
        why = f"asPathPrepend: invalid as path prepend {ad.prepend}: {older.name} has {older.prepend}"
    elif not fits_into_message(merged):
        why = "communities: too many for one route, together with those of older BGPAdvertisements"
    else:
        return ""
    return f"{ad.name}: spec.{why}"


def _has_endpoint(slices: Iterable[EndpointSlice], on: str | None = None) -> bool:
    """Return whether an endpoint is ready or serving.  `on`: a node's name, or None for all nodes."""
    return any(
        endpoint.addresses and (endpoint.ready or endpoint.serving) and on in (None, endpoint.node_name)
        for endpoint_slice in slices
        for endpoint in endpoint_slice.endpoints
    )


def prefix_of(ip: Address, length: int) -> Prefix:
    """Return the network of this prefix length that contains the address."""
    family = Family.IPV4 if ip.version == 4 else Family.IPV6
    if length == ip.max_prefixlen:
        return Prefix(family, bytes((length,)) + ip.packed)
    spare = ip.max_prefixlen - length
    network = (int(ip) >> spare << spare).to_bytes(len(ip.packed), "big")
    # As in BGP's NLRI: the length in bits, and only the bytes that the prefix needs.
    return Prefix(family, bytes((length,)) + network[: (length + 7) // 8])


def path_of(ad: BgpAdvertisement) -> Path:
    """Return the path of an advertisement.  As in FRR mode, a localPref of 0 means that none is set."""
    standard = sorted(value for value in ad.communities if isinstance(value, int))
    large = sorted(value for value in ad.communities if not isinstance(value, int))
    return Path(tuple(standard), tuple(large), ad.local_pref or None, prepend=ad.prepend)


def _is_empty(bgp: BgpConfiguration | None) -> bool:
    return bgp is not None and bgp.is_empty


def _find_routing_properties(node: Node) -> object:
    """Return the properties of a node that decide which routes it has.  A cordon changes only paths."""
    return node.labels, node.network_unavailable, node.drained


def _drains(node: Node, ips: Iterable[Address]) -> bool:
    return bool(node.drained) and any(node.is_drained_of(str(ip)) for ip in ips)


def _merged(one: Path | None, other: Path) -> Path:
    """Return the path for a prefix that two advertisements or Services share."""
    if one is None or one == other:
        return other
    if 0 in (one.local_pref, other.local_pref):
        # Only a drained path has the local preference 0.  If one Service of a shared prefix is drained,
        # routers must avoid the whole prefix.
        return graceful_shutdown_path(_combine_attributes(one, other))
    return _combine_attributes(one, other)


def _combine_attributes(one: Path, other: Path) -> Path:
    highest = max(path.local_pref or DEFAULT_LOCAL_PREF for path in (one, other))
    return Path(
        communities=tuple(sorted({*one.communities, *other.communities})),
        large_communities=tuple(sorted({*one.large_communities, *other.large_communities})),
        local_pref=None if one.local_pref is None and other.local_pref is None else highest,
        prepend=min(one.prepend, other.prepend),
    )
