"""Loads the control plane's optional features when they are configured, and holds the loaded ones.

A *feature* is a part of the speaker, such as egress or DHCP, that is imported only if needed.  Its
`FeatureEntry` says when, and which other features it needs.  A `ClusterView` has the cluster's objects at one
moment, and the speaker *plans* its VIPs and routes from each new one.
"""

from __future__ import annotations

from collections.abc import Iterator

import trio

from crier.election.cluster_state import ClusterView
from crier.election.reasons import pools_offer_node_addresses
from crier.inspect.speaker_documents import SpeakerDocument
from crier.kube.model.pool import ResolvePools
from crier.ops import logs
from crier.ops.metrics import Registry
from crier.ops.pacing import Wakeup
from speaker import feature_list
from speaker.controlplane.feature import Context, Feature, NodeWeights, keep_pools
from speaker.feature_list import FeatureEntry, Situation

log = logs.get(__name__)


class FeatureSet:
    """The loaded features.  Iterate over it to call a hook on each; its queries combine their results."""

    def __init__(self, context: Context, metrics: Registry) -> None:
        self._context = context
        self._metrics = metrics
        self._loaded: dict[FeatureEntry, Feature] = {}
        self._missing: set[FeatureEntry] = set()
        """The features that are configured, but not installed."""
        self._unstarted: list[Feature] = []
        self._start_due = Wakeup()
        self.load_configured()

    def __iter__(self) -> Iterator[Feature]:
        return iter(self._loaded.values())

    def load_configured(self, view: ClusterView | None = None) -> None:
        """Load the features that the settings, the objects in the API or the newest view now call for."""
        context, cluster = self._context, self._context.cluster
        # `has_published_med`: an earlier control plane has left a BGP MED in this speaker's gossip metadata.
        situation = Situation(
            context.settings,
            cluster.pools.objects.values(),
            cluster.bgp_peers.objects.values(),
            cluster.own_lease,
            has_published_med=context.dataplane.own_med_bid.med != 0,
            has_node_entries=view is not None and pools_offer_node_addresses(view),
        )
        for entry in feature_list.FEATURES:
            if entry not in self._loaded and entry.is_configured(situation):
                self._load(entry)

    def _load(self, entry: FeatureEntry) -> Feature | None:
        """Create a feature after those that it needs.  Return None if one of them is not installed."""
        if entry in self._loaded or entry in self._missing:
            return self._loaded.get(entry)
        needed = [self._load(each) for each in entry.needs]
        feature_class = None if None in needed else feature_list.import_class(entry.controlplane)
        if feature_class is None:
            self._missing.add(entry)
            log.warning("feature_not_installed", feature=entry.controlplane)
            return None
        feature: Feature = feature_class(self._context, *needed)
        self._loaded[entry] = feature
        for family in feature.list_metrics():
            self._metrics.add(family)
        self._unstarted.append(feature)
        self._start_due.set()
        self._context.replan()  # the feature has seen no plan yet
        return feature

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run the features' tasks until cancelled, also those of features that are loaded later.

        Calls `task_status.started` when the features that are loaded by now have started.
        """
        async with trio.open_nursery() as nursery:
            await self._start_new(nursery)
            task_status.started()
            while True:
                await self._start_due.wait()
                await self._start_new(nursery)

    async def _start_new(self, nursery: trio.Nursery) -> None:
        while self._unstarted:
            await self._unstarted.pop(0).start(nursery)

    def find_pool_resolver(self) -> ResolvePools | None:
        """Return the function with which a feature adds addresses to pools; None while they are unknown.

        Without such a feature, it is `keep_pools`, which changes nothing.
        """
        resolvers = (feature.find_pool_resolver() for feature in self)
        return next((resolver for resolver in resolvers if resolver is not keep_pools), keep_pools)

    def adjust_view(self, view: ClusterView) -> ClusterView:
        for feature in self:
            view = feature.adjust_view(view)
        return view

    def may_announce_routes(self) -> bool:
        return all(feature.may_announce_routes() for feature in self)

    def find_persistent_peers(self) -> frozenset[str]:
        """Return the nodes that would forward a moved VIP's open connections back to this node."""
        return frozenset[str]().union(*(feature.find_persistent_peers() for feature in self))

    def add_status(self, document: SpeakerDocument) -> SpeakerDocument:
        for feature in self:
            document = feature.add_status(document)
        return document

    async def count_connections(self) -> dict[str, int] | None:
        """Return the open connections by VIP, from the first feature that knows them."""
        for feature in list(self):  # another feature may be loaded during the await
            if (counts := await feature.count_connections()) is not None:
                return counts
        return None

    def find_weights(self, service: str) -> NodeWeights:
        """Return the nodes over which a feature balances the Service, with their weights; () if none does."""
        return next(filter(None, (feature.find_weights(service) for feature in self)), ())
