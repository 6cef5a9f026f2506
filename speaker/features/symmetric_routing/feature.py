"""Attaches symmetric routing to the control plane, and reports the gateways' states.

With `crier.dev/gateways` on a pool, replies from the pool's VIPs leave by that gateway and not by the default
route.  A gateway that is in use on this node is a *return path*. The `Worker` writes the routing rules for
them.  It runs while a pool has gateways, or while the node still has rules for former ones.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from contextlib import closing
from typing import Final

import trio
from msgspec.structs import replace

from crier.documents.speaker_documents import GatewayStatus, SpeakerDocument
from crier.election.cluster_state import ClusterView
from crier.kube.model.pool import PoolObject
from crier.ops import logs
from crier.ops.pacing import Wakeup
from speaker.controlplane.feature import Context, Feature
from speaker.controlplane.l2.plan import L2Plan
from speaker.controlplane.status import events
from speaker.features.symmetric_routing.plan import ReturnPath
from speaker.features.symmetric_routing.worker import Worker
from speaker.installation import Installation

log = logs.get(__name__)

CHECK_INTERVAL: Final = 2.0
"""Seconds between two checks of the gateways, and that no other program has deleted a rule or a route."""


class SymmetricRouting(Feature):
    """Sends the replies from a pool through the pool's gateway, and repairs the rules that do so."""

    def __init__(self, context: Context) -> None:
        self._settings, self._dataplane, self._cluster = context.settings, context.dataplane, context.cluster
        self._record = context.record_event
        self._installation = Installation.of(context.settings)
        self._path_listener: Callable[[Sequence[ReturnPath]], None] = lambda _: None
        self._due = Wakeup()
        self._view: ClusterView | None = None
        self._pools: dict[str, PoolObject] = {}
        """The pools that have gateways, by name."""
        self._annotations: dict[str, str] = {}
        """The value of `crier.dev/gateways` on each of these pools."""
        self.statuses: tuple[GatewayStatus, ...] = ()

    def set_path_listener(self, listener: Callable[[Sequence[ReturnPath]], None]) -> None:
        """Call `listener` with the return paths in the kernel, after each round of the worker."""
        self._path_listener = listener

    async def start(self, nursery: trio.Nursery) -> None:
        """Start the worker's task.  `--remove-bpf` uninstalls Crier, so then remove the rules instead."""
        if self._settings.remove_bpf:
            await self._remove()
        else:
            nursery.start_soon(self._run)

    def handle_plan(self, plan: L2Plan, view: ClusterView) -> None:  # noqa: ARG002
        if view.configuration is None:  # no valid pools and L2Advertisements have been read yet
            return
        self._pools = {pool.name: pool for pool in self._cluster.pools.objects.values() if pool.gateways}
        annotations = {name: pool.gateways for name, pool in self._pools.items()}
        has_new_config = self._view is None or self._view.configuration != view.configuration
        if has_new_config or annotations != self._annotations:
            self._due.set()
        self._view, self._annotations = view, annotations

    def handle_interfaces(self) -> None:
        self._due.set()

    def add_status(self, document: SpeakerDocument) -> SpeakerDocument:
        return replace(document, gateways=self.statuses)

    async def _run(self) -> None:
        while True:
            await self._due.wait()
            if self._has_work():
                with closing(Worker(self._settings, self._installation)) as worker:
                    while self._has_work():
                        await self._update(worker)
                        await self._due.wait(trio.current_time() + CHECK_INTERVAL)

    def _has_work(self) -> bool:
        """Return True if a pool has gateways, or if rules may be left: then their state file exists."""
        return bool(self._annotations or self.statuses) or os.path.exists(self._installation.return_path_file)

    async def _remove(self) -> None:
        if self._has_work():
            try:
                with closing(Worker(self._settings, self._installation)) as worker:
                    await worker.remove()
            except OSError as problem:
                log.warning("return_paths_not_removed", error=problem)

    async def _update(self, worker: Worker) -> None:
        """Run one round of the worker, and report the gateways whose status has changed."""
        # The cluster's pools and nodes, and this node's interfaces and subnets.
        view, own = self._view, self._dataplane.addresses
        if view is None or own is None:  # the rules of the previous speaker stay
            return
        before, self.statuses = self.statuses, await worker.update(self._annotations, view, own)
        self._path_listener(worker.paths)
        for each in self.statuses:
            if each not in before:
                log.info("gateway_state", pool=each.pool, gateway=each.gateway, state=each.state)
                if each.problem and (pool := self._pools.get(each.pool)):
                    self._record(events.gateway_unusable(pool, self._settings.node_name, each))
