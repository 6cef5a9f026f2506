"""Calls the hooks of the controller's optional features.  No feature's exception passes through here.

The controller's Deployment can have several *replicas*, of which only the elected leader writes.  After each
change of the cluster, the leader runs a *pass*: it gives the changed Services their addresses and nodes.

- `PassFeatures` has the features that take part in each pass, such as dynamic pools.  They run only in the
  leader.  While one has failed, its *fallback* gets its calls.
- `ReplicaFeatures` has those that run in every replica, such as the status page.

Each feature has a *runner*, which replaces its instance after an exception (`crier/ops/feature_runner.py`).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from functools import partial
from itertools import chain

import trio

from allocator import feature_list
from allocator.events import ServiceEvent
from allocator.feature import Leadership, NodeSnapshot, PassContext, PassFeature, ReplicaFeature
from allocator.feature_list import InPass, InReplica
from allocator.settings import Settings
from crier.documents.speaker_documents import ControllerDocument
from crier.kube.client import Api
from crier.kube.model.pool import Pool, PoolObject
from crier.kube.model.service import Service
from crier.ops.containment import Failures, import_optional
from crier.ops.feature_runner import FeatureRunner
from crier.ops.http.server import Handler, Response
from crier.ops.metrics import Family


class _PassRunner(FeatureRunner[PassFeature]):
    """Keeps an instance of a `PassFeature` running, and has its fallback."""

    def __init__(
        self, entry: InPass, context: PassContext, pools: Mapping[str, PoolObject], failures: Failures
    ) -> None:
        super().__init__(entry.name, entry.safe_state, failures)
        self._entry, self._context, self._pools = entry, context, pools
        self.fallback = entry.fallback(context)
        self.instance_in_pass: PassFeature | None = None
        """The instance with which the present pass has begun.  A newer one must wait for the next pass."""
        self.load()

    def _create(self, *_needed: PassFeature) -> PassFeature | None:
        feature_class = import_optional(feature_list.PACKAGE, self._entry.location)
        return feature_class(self._context) if feature_class else None

    async def _start(self, feature: PassFeature, nursery: trio.Nursery) -> None:
        await feature.start(nursery, self._pools.values())

    def _catch_up(self) -> None:
        self._context.request_pass()

    async def _fall_back(self) -> None:
        self._context.request_pass()

    def call_or_fall_back[T](self, hook: Callable[[PassFeature], T]) -> T:
        if self.feature is not None and self.feature is self.instance_in_pass:
            with self.contain():
                return hook(self.feature)
        return hook(self.fallback)

    def resolve_pools(self, pools: tuple[Pool, ...]) -> tuple[Pool, ...]:
        return self.call_or_fall_back(lambda feature: feature.resolve_pools(pools))


class PassFeatures:
    """The features that take part in the allocation.  Its methods combine the hooks of the same names."""

    def __init__(self, context: PassContext, pools: Mapping[str, PoolObject], failures: Failures) -> None:
        entries = (entry for entry in feature_list.FEATURES if isinstance(entry, InPass))
        self._runners = [_PassRunner(entry, context, pools, failures) for entry in entries]
        self._has_new_instances = False
        """True if a feature has failed or returned since the last pass.  It must then see all Services."""
        self._generation = 0
        """Counts these passes.  It is in `pool_inputs`, so the controller resolves the pools again."""

    async def start(self, nursery: trio.Nursery) -> None:
        for runner in self._runners:
            await nursery.start(runner.run)

    def begin_pass(self) -> None:
        """Choose the instances that get all calls of this pass, because a pass must not mix two."""
        self._has_new_instances = any(each.feature is not each.instance_in_pass for each in self._runners)
        self._generation += self._has_new_instances
        for runner in self._runners:
            runner.instance_in_pass = runner.feature

    def _call_all[T](self, hook: Callable[[PassFeature], T]) -> list[T]:
        return [runner.call_or_fall_back(hook) for runner in self._runners]

    @property
    def pool_inputs(self) -> object:
        return self._generation, self._call_all(lambda feature: feature.pool_inputs)

    def resolve_pools(self, pools: tuple[Pool, ...]) -> tuple[Pool, ...]:
        for runner in self._runners:
            pools = runner.resolve_pools(pools)
        return pools

    def handle_nodes(self, snapshot: NodeSnapshot, now: float) -> None:
        self._call_all(lambda feature: feature.handle_nodes(snapshot, now))

    def finish_pass(
        self, services: Mapping[str, Service], changed: Collection[str], now: float
    ) -> list[ServiceEvent]:
        keys = {*changed, *services} if self._has_new_instances else changed
        return list(chain(*self._call_all(lambda feature: list(feature.finish_pass(services, keys, now)))))

    @property
    def next_at(self) -> float:
        return min(self._call_all(lambda feature: feature.next_at))

    def list_warnings(self) -> list[ServiceEvent]:
        return list(chain(*self._call_all(lambda feature: list(feature.list_warnings()))))


class _ReplicaRunner(FeatureRunner[ReplicaFeature]):
    """Keeps an instance of a `ReplicaFeature` running, and passes it the HTTP requests for its paths."""

    leadership: Leadership
    """Set before `run`."""

    def __init__(self, entry: InReplica, api: Api, settings: Settings, failures: Failures) -> None:
        super().__init__(entry.name, entry.safe_state, failures)
        self.entry, self._arguments = entry, (api, settings)
        self._routes: Mapping[str, Handler] = {}
        self.load()

    def _create(self, *_needed: ReplicaFeature) -> ReplicaFeature | None:
        feature_class = import_optional(feature_list.PACKAGE, self.entry.location)
        return feature_class(*self._arguments) if feature_class else None

    async def _start(self, feature: ReplicaFeature, nursery: trio.Nursery) -> None:
        self._routes = feature.list_routes(self.leadership)
        nursery.start_soon(feature.run, self.leadership)

    async def respond(self, path: str) -> Response:
        if self.feature is not None:
            with self.contain():
                response = self._routes[path]()
                return response if isinstance(response, Response) else await response
        return Response.text(f"{self.entry.name} has failed; `crier status` says why", 503)

    def add_status(self, document: ControllerDocument) -> ControllerDocument:
        return self.describe("status", lambda feature: feature.add_status(document), document)


class ReplicaFeatures:
    """The configured features that run in every replica."""

    def __init__(self, api: Api, settings: Settings, failures: Failures) -> None:
        self.failures = failures
        entries = (entry for entry in feature_list.FEATURES if isinstance(entry, InReplica))
        self._runners = [
            _ReplicaRunner(entry, api, settings, failures)
            for entry in entries
            if entry.is_configured(settings)
        ]

    def __iter__(self) -> Iterator[ReplicaFeature]:
        """Yield the features that work."""
        return filter(None, (runner.feature for runner in self._runners))

    async def start(self, nursery: trio.Nursery, leadership: Leadership) -> None:
        for runner in self._runners:
            runner.leadership = leadership
            await nursery.start(runner.run)

    def list_routes(self) -> dict[str, Handler]:
        installed = (runner for runner in self._runners if runner.is_installed)
        return {path: partial(runner.respond, path) for runner in installed for path in runner.entry.paths}

    def list_metrics(self) -> Iterator[Family]:
        for runner in self._runners:
            yield from runner.read_metrics(lambda feature: feature.list_metrics())

    def add_status(self, document: ControllerDocument) -> ControllerDocument:
        for runner in self._runners:
            document = runner.add_status(document)
        return document
