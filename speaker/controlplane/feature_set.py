"""Loads the control plane's optional features when they are configured, and calls their hooks.

A *feature* is a part of the speaker, such as egress or DHCP, that is imported only if needed.  Its
`FeatureEntry` says when, and which other features it needs.  A `ClusterView` has the cluster's objects at one
moment, and the speaker *plans* its VIPs and routes from each new one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial

import msgspec
import trio

from crier.documents.move_tests import Tally, Verdict
from crier.documents.port_clients import Port
from crier.documents.speaker_documents import SpeakerDocument
from crier.election.cluster_state import ClusterView
from crier.election.reasons import pools_offer_node_addresses
from crier.kube.model.pool import Pool, ResolvePools
from crier.net.conntrack import FlowTuple
from crier.ops.containment import Failures
from crier.ops.feature_runner import FeatureRunner
from crier.ops.metrics import Family
from crier.ops.pacing import Wakeup
from speaker import feature_list
from speaker.controlplane.feature import Context, Feature, NodeWeights, keep_pools
from speaker.feature_list import FeatureEntry, Situation
from speaker.installation import Installation


class _Runner(FeatureRunner[Feature]):
    def __init__(
        self, entry: FeatureEntry, context: Context, failures: Failures, needs: Sequence[_Runner]
    ) -> None:
        super().__init__(entry.name, entry.safe_state, failures, needs)
        self._entry, self._context = entry, context
        self._unguarded_resolver: ResolvePools | None = keep_pools
        self._resolver = keep_pools

    def _create(self, *needed: Feature) -> Feature | None:
        feature_class = feature_list.import_class(self._entry.controlplane)
        return feature_class(self._context, *needed) if feature_class else None

    async def _start(self, feature: Feature, nursery: trio.Nursery) -> None:
        await feature.start(nursery)

    def _catch_up(self) -> None:
        self.call(lambda feature: feature.handle_members(), None)
        self.call(lambda feature: feature.handle_interfaces(), None)
        self.call(lambda feature: feature.handle_vip_statuses(), None)
        self.call(lambda feature: feature.handle_speaker_pods(), None)
        self.call(lambda feature: feature.handle_node_leases(), None)
        self.call(lambda feature: feature.handle_bgp_sessions(), None)
        self._context.replan()

    async def _fall_back(self) -> None:
        self._context.replan()  # the feature may have held routes or pools back
        if self._entry.fallback and (
            fall_back := feature_list.import_class(f"fallbacks:{self._entry.fallback}")
        ):
            await fall_back(self._context, *(each.feature for each in self._needs))

    def find_pool_resolver(self) -> ResolvePools | None:
        """Return the feature's resolver, as the same object until it changes.  A failure keeps the last."""
        resolver = self.call(lambda feature: feature.find_pool_resolver(), self._unguarded_resolver)
        if resolver is None:
            return None
        if resolver is not self._unguarded_resolver:
            self._unguarded_resolver, self._resolver = resolver, partial(self._resolve, resolver)
        return self._resolver

    def _resolve(self, resolver: ResolvePools, pools: Iterable[Pool]) -> tuple[Pool, ...]:
        pools = tuple(pools)
        with self.contain():
            return tuple(resolver(pools))
        return pools

    def adjust_view(self, view: ClusterView) -> ClusterView:
        return self.call(lambda feature: feature.adjust_view(view), view)

    def add_status(self, document: SpeakerDocument) -> SpeakerDocument:
        return self.describe("status", lambda feature: feature.add_status(document), document)


class FeatureSet:
    """The loaded features.  Its queries combine their results.  No feature's exception passes through it."""

    def __init__(self, context: Context, failures: Failures) -> None:
        self._context, self._failures = context, failures
        self._runners: dict[FeatureEntry, _Runner] = {}
        self._unstarted: list[_Runner] = []
        self._start_due = Wakeup()
        self._adjusted_last_view: list[Feature] = []
        self._has_routing_rules = Installation.of(context.settings).return_path_file.exists()
        self.load_configured()

    def __iter__(self) -> Iterator[Feature]:
        """Yield the features that work."""
        return filter(None, (runner.feature for runner in self._runners.values()))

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
            has_routing_rules=self._has_routing_rules,
        )
        for entry in feature_list.FEATURES:
            if entry not in self._runners and entry.is_configured(situation):
                self._load(entry)

    def _load(self, entry: FeatureEntry) -> _Runner:
        """Create a feature after those that it needs."""
        if entry not in self._runners:
            runner = _Runner(entry, self._context, self._failures, [self._load(each) for each in entry.needs])
            runner.load()
            self._runners[entry] = runner
            self._unstarted.append(runner)
            self._start_due.set()
            self._context.replan()  # the feature has seen no plan yet
        return self._runners[entry]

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
            await nursery.start(self._unstarted.pop(0).run)

    def notify(self, hook: Callable[[Feature], None]) -> None:
        """Call a hook of each feature."""
        for runner in self._runners.values():
            runner.call(hook, None)

    def find_pool_resolver(self) -> ResolvePools | None:
        """Return the function with which a feature adds addresses to pools; None while they are unknown.

        Without such a feature, it is `keep_pools`, which changes nothing.
        """
        resolvers = (runner.find_pool_resolver() for runner in self._runners.values())
        return next((resolver for resolver in resolvers if resolver is not keep_pools), keep_pools)

    def adjust_view(self, view: ClusterView) -> ClusterView:
        for runner in self._runners.values():
            view = runner.adjust_view(view)
        before, self._adjusted_last_view = self._adjusted_last_view, list(self)
        # A feature that comes or goes can change Services that the view does not list as changed.
        return view if before == self._adjusted_last_view else replace(view, changes=None)

    def may_announce_routes(self) -> bool:
        return all(
            each.call(lambda feature: feature.may_announce_routes(), default=True)
            for each in self._runners.values()
        )

    def find_persistent_peers(self) -> frozenset[str]:
        """Return the nodes that would forward a moved VIP's open connections back to this node."""
        peers = frozenset[str]()
        for runner in self._runners.values():
            peers |= runner.call(lambda feature: feature.find_persistent_peers(), peers)
        return peers

    def is_provisional(self, flow: FlowTuple) -> bool:
        return any(
            each.call(lambda feature: feature.is_provisional(flow), default=False)
            for each in self._runners.values()
        )

    def take_client_attempts(self) -> Mapping[Port, Tally]:
        attempts: Mapping[Port, Tally] = {}
        for runner in self._runners.values():
            attempts = attempts or runner.call(lambda feature: feature.take_client_attempts(), attempts)
        return attempts

    def list_metrics(self) -> Iterator[Family]:
        for runner in self._runners.values():
            yield from runner.read_metrics(lambda feature: feature.list_metrics())

    def add_status(self, document: SpeakerDocument) -> SpeakerDocument:
        for runner in self._runners.values():
            document = runner.add_status(document)
        return msgspec.structs.replace(document, failures=self._failures.current)

    async def count_connections(self) -> dict[str, int] | None:
        """Return the open connections by VIP, from the first feature that knows them."""
        for runner in list(self._runners.values()):  # another feature may be loaded during the await
            with runner.contain_report("connection count"):
                if runner.feature and (counts := await runner.feature.count_connections()) is not None:
                    return counts
        return None

    async def end_connections(self) -> None:
        for runner in list(self._runners.values()):
            with runner.contain_report("end of the connections"):
                if runner.feature:
                    await runner.feature.end_connections()

    async def judge_move(self, service: str, node: str) -> Verdict:
        """Return the verdict of the first feature that can test a Service's move to another node."""
        verdict = Verdict.UNTESTED
        for runner in list(self._runners.values()):
            if runner.feature and verdict is Verdict.UNTESTED:
                with runner.contain_report("test of a move"):
                    verdict = await runner.feature.judge_move(service, node)
        return verdict

    def find_weights(self, service: str) -> NodeWeights:
        """Return the nodes over which a feature balances the Service, with their weights; () if none does."""
        weights: NodeWeights = ()
        for runner in self._runners.values():
            weights = weights or runner.describe("weights", lambda each: each.find_weights(service), weights)
        return weights
