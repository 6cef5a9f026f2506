"""Decides whether this node announces one Service by BGP, and builds its routes.  Does no I/O.

All nodes that may announce a Service do so, and the routers spread the traffic over them (ECMP).  For
example, `web` has 192.0.2.200, and its BGPAdvertisement has the community 65000:1.  Each BGPPeer of this node
then gets the prefix 192.0.2.200/32 with a `Path`, the route's BGP attributes, that has this community.  While
`crier drain` moves the address off this node, the path also has GRACEFUL_SHUTDOWN (RFC 8326).
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import NamedTuple

from bgp_lite.prefix import Family, Prefix
from bgp_lite.wire.attributes import DEFAULT_LOCAL_PREF, Path, fits_into_message, graceful_shutdown_path
from crier.election.candidates import ServiceOptions, find_nodes_allowed_by_endpoints
from crier.election.cluster_state import ClusterView
from crier.election.reasons import NamedObstacle, NotAnnounceable, Obstacle, find_pool_or_obstacle
from crier.kube.model.addresses import Address
from crier.kube.model.bgpadvertisement import BgpAdvertisement
from crier.kube.model.endpoints import has_usable_endpoint
from crier.kube.model.errors import Problem, oldest_spec_first
from crier.kube.model.node import Node
from crier.kube.model.pool import Pool
from crier.kube.model.service import Service
from speaker.controlplane.bgp.config import BgpConfiguration
from speaker.controlplane.bgp.substitutes import Substitutes


class NotRouted(NamedObstacle):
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
    """Why this node does not announce the Service.  None if it does, or if only a peer is missing.  An
    `Obstacle`, such as an address outside all pools, rules out layer 2 as well."""
    peers: tuple[str, ...] = ()
    """Sorted names of the peers, including peers without an established session."""
    advertisement_conflicts: tuple[Problem, ...] = ()
    """The errors of the BGPAdvertisements that are not used for a route, because older ones contradict."""
    is_local: bool = False
    """True if a `Local` Service has an endpoint here but no route.  Only this node can report why."""
    root_cause: Obstacle | NotRouted | None = None
    """The root cause to fix if no node announces the Service; None if only other nodes can know it."""


class _PeerGroup(NamedTuple):
    """Peers that get the same routes for a Service."""

    peers: tuple[str, ...]
    routes: tuple[tuple[Prefix, Path], ...]


class ServiceRoutes(tuple[_PeerGroup, ...]):
    """The routes of one Service for all peers; empty if this node does not announce it."""

    __slots__ = ()

    @property
    def prefixes(self) -> set[Prefix]:
        return {prefix for group in self for prefix, _ in group.routes}

    def find_path(self, peer: str, prefix: Prefix) -> Path | None:
        for group in self:
            if peer in group.peers:
                return dict(group.routes).get(prefix)
        return None


NO_ROUTES = ServiceRoutes()


class RouteBuilder:
    """Builds the routes of single Services.  Create a new one when an argument of the constructor changes.

    `substitutes`: while this node's kube-proxy is broken, the healthy nodes.  A Service that one of them
    announces gets no route here.
    """

    def __init__(
        self, node: Node, bgp: BgpConfiguration | None, substitutes: Substitutes, options: ServiceOptions
    ) -> None:
        self.node, self.bgp, self.substitutes, self._options = node, bgp, substitutes, options
        self.peers = bgp.peers_of(node) if bgp is not None else ()
        self._path_cache: dict[tuple[int, bool, bool], Path] = {}

    def decide(
        self, service: Service, view: ClusterView, *, awaits_kube_proxy: bool
    ) -> tuple[RouteDecision | None, ServiceRoutes]:
        """Decide whether to announce a Service, and return its routes.

        The decision is None for another loadBalancerClass.  The checks have MetalLB's order, so that the
        reasons are the same.  `awaits_kube_proxy`: kube-proxy does not know the Service's new pod yet.
        """
        configuration = view.configuration if self.bgp is not None else None
        located = find_pool_or_obstacle(service, configuration, view.node_addresses, self._options.lb_class)
        if located is NotAnnounceable.OTHER_CLASS:
            return None, NO_ROUTES
        if not isinstance(located, tuple):
            return self._refuse(service, view, located), NO_ROUTES
        ips, pool = located
        ads = self._select_advertisements(service, ips, pool, view)
        if isinstance(ads, NotRouted):
            return self._refuse(service, view, ads), NO_ROUTES
        if awaits_kube_proxy:
            return RouteDecision(service.key, NotRouted.NEW_POD), NO_ROUTES
        slices = view.slices.get(service.key, ())
        only_on = find_nodes_allowed_by_endpoints(service, slices)
        if self.substitutes.nodes and self.substitutes.any_announces(service, ips, pool, only_on):
            return RouteDecision(service.key, NotRouted.CANNOT_SERVE), NO_ROUTES
        routes, conflicts = self._build_routes(ips, ads, is_local=only_on is not None)
        if not routes:  # as in MetalLB, a missing peer is no objection
            return replace(self._refuse(service, view, self._explain_no_peer(ads)), objection=None), NO_ROUTES
        peers = tuple(sorted(name for group in routes for name in group.peers))
        return RouteDecision(service.key, peers=peers, advertisement_conflicts=conflicts), routes

    def _select_advertisements(
        self, service: Service, ips: tuple[Address, ...], pool: Pool, view: ClusterView
    ) -> list[BgpAdvertisement] | NotRouted:
        """Return a Service's advertisements, the oldest first, or why this node does not announce it."""
        assert self.bgp is not None
        node_ads = [ad for ad in self.bgp.ads_by_pool.get(pool.name, ()) if ad.selects_node(self.node.labels)]
        if not node_ads:
            return NotRouted.NOT_SELECTED
        ads = [ad for ad in node_ads if ad.selects_service(service.labels)]
        if not ads:
            return NotRouted.NO_ADVERTISEMENT
        if (reason := _find_why_not_served(service, ips, view, self.node, self._options)) is not None:
            return reason
        with_defined_communities = (ad for ad in ads if not ad.unknown)
        return sorted(with_defined_communities, key=oldest_spec_first) or NotRouted.WAITING

    def _build_routes(
        self, ips: tuple[Address, ...], ads: list[BgpAdvertisement], *, is_local: bool
    ) -> tuple[ServiceRoutes, tuple[Problem, ...]]:
        """Return a Service's routes, and the errors of the advertisements that contradict older ones.

        Advertisements with the same prefix for a peer share one route.  `is_local`: the Service has
        externalTrafficPolicy Local.
        """
        is_draining = _is_draining(self.node, ips)
        conflicts: set[Problem] = set()
        peers_by_routes: dict[tuple[tuple[Prefix, Path], ...], list[str]] = {}
        for peer in self.peers:
            paths: dict[Prefix, Path] = {}
            oldest: dict[Prefix, BgpAdvertisement] = {}
            host_routes: dict[Prefix, Prefix] = {}
            for ad, ip in itertools.product(ads, ips):
                if ad.selects_peer(peer.name) and ip.version in peer.versions:
                    prefix = prefix_of(ip, ad.length(ip.version))
                    path = self._path(ad, is_draining=is_draining, internal=peer.is_internal)
                    path, first = merge_paths(paths.get(prefix), path), oldest.setdefault(prefix, ad)
                    if first is not ad and (why := _find_conflict(ad, first, path)):
                        conflicts.add(Problem(ad.name, why))
                        continue
                    paths[prefix] = path
                    if is_local:
                        host_routes.setdefault(prefix_of(ip, ip.max_prefixlen), prefix)
            # Nodes without an endpoint may announce the same aggregate, so only a host route avoids them.
            for host_route, prefix in host_routes.items():
                paths.setdefault(host_route, paths[prefix])
            if paths:
                peers_by_routes.setdefault(tuple(paths.items()), []).append(peer.name)
        groups = (_PeerGroup(tuple(peers), routes) for routes, peers in peers_by_routes.items())
        return ServiceRoutes(groups), tuple(sorted(conflicts))

    def _refuse(self, service: Service, view: ClusterView, objection: Obstacle | NotRouted) -> RouteDecision:
        """Return the decision not to announce a Service.

        `root_cause` is the cause to show if no node announces the Service.  It stays None if the cluster does
        not use BGP, or if the endpoints are only on other nodes, which know the cause.
        """
        if self.bgp is None or self.bgp.is_empty:
            return RouteDecision(service.key, objection)
        slices = view.slices.get(service.key, ())
        if not has_usable_endpoint(slices):
            return RouteDecision(service.key, objection, root_cause=NotRouted.NO_ENDPOINT)
        is_local = find_nodes_allowed_by_endpoints(service, slices) is not None
        if is_local and not has_usable_endpoint(slices, self.node.name):
            return RouteDecision(service.key, objection)
        return RouteDecision(service.key, objection, is_local=is_local, root_cause=objection)

    def _explain_no_peer(self, ads: Iterable[BgpAdvertisement]) -> NotRouted:
        """Return why these advertisements have yielded no route for any peer."""
        if not self.peers:
            return NotRouted.NO_PEER
        is_named = any(ad.selects_peer(peer.name) for ad in ads for peer in self.peers)
        return NotRouted.OTHER_FAMILY if is_named else NotRouted.OTHER_PEERS

    def _path(self, ad: BgpAdvertisement, *, is_draining: bool, internal: bool) -> Path:
        """Return the path of an advertisement.  All its routes share one object, so comparisons are fast.

        `internal`: True for an iBGP peer.  It would take its own AS number in the AS path for a loop.
        """
        key = id(ad), is_draining, internal and ad.prepend > 0
        path = self._path_cache.get(key)
        if path is None:
            path = replace(path_of(ad), prepend=0) if internal else path_of(ad)
            path = self._path_cache[key] = graceful_shutdown_path(path) if is_draining else path
        return path


def _find_why_not_served(
    service: Service, ips: tuple[Address, ...], view: ClusterView, node: Node, options: ServiceOptions
) -> NotRouted | None:
    """Return why the node must get no packets for a Service, whatever the advertisements say."""
    if node.network_unavailable:
        return NotRouted.NETWORK_UNAVAILABLE
    # `excluded`: the label exclude-from-external-load-balancers.  `crier drain` sets it last, to withdraw the
    # routes, which must work even with `--ignore-exclude-lb`.
    if node.excluded and (not options.ignore_exclude_lb or _is_draining(node, ips)):
        return NotRouted.EXCLUDED
    slices = view.slices.get(service.key, ())
    # Not None means the policy Local, with endpoints that name their nodes.
    allowed_nodes = find_nodes_allowed_by_endpoints(service, slices)
    if allowed_nodes is not None and node.name not in allowed_nodes:
        return NotRouted.NO_LOCAL_ENDPOINT
    if not has_usable_endpoint(slices):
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
    return f"spec.{why}"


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


def _is_draining(node: Node, ips: Iterable[Address]) -> bool:
    return bool(node.drained) and any(node.is_drained_of(str(ip)) for ip in ips)


def merge_paths(one: Path | None, other: Path) -> Path:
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
