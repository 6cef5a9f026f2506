"""Runs the worker while a pool has gateways, or the node has rules for former ones.  Reports its state."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing
from typing import TYPE_CHECKING, Final

import trio

from crier.election.cluster_state import ClusterView
from crier.inspect.speaker_documents import GatewayStatus
from crier.kube.model.pool import PoolObject
from crier.ops import logs
from crier.ops.pacing import Wakeup
from speaker.controlplane.status import events
from speaker.installation import Installation
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.settings import Settings

if TYPE_CHECKING:
    from speaker.features.symmetric_routing.plan import ReturnPath
    from speaker.features.symmetric_routing.worker import Worker

log = logs.get(__name__)

CHECK_INTERVAL: Final = 2.0
"""Seconds between two checks of the gateways, and that no other program has deleted a rule or a route."""


class SymmetricRouting:
    """The task for `crier.dev/gateways`.  It loads the `Worker` only when there is work."""

    def __init__(
        self,
        settings: Settings,
        dataplane: DataPlaneState,
        *,
        record: Callable[[events.Event], None],
        on_paths: Callable[[Sequence[ReturnPath]], None] | None,
    ) -> None:
        self._settings, self._dataplane, self._record, self._on_paths = settings, dataplane, record, on_paths
        self._installation = Installation.of(settings)
        self._due = Wakeup()
        self._view: ClusterView | None = None
        self._pools: dict[str, PoolObject] = {}
        """Those with the annotation."""
        self._annotations: dict[str, str] = {}
        self.statuses: tuple[GatewayStatus, ...] = ()

    def wake(self) -> None:
        """Note a change of this node's interfaces."""
        self._due.set()

    def set_view(self, view: ClusterView, pools: Iterable[PoolObject]) -> None:
        self._pools = {pool.name: pool for pool in pools if pool.gateways}
        annotations = {name: pool.gateways for name, pool in self._pools.items()}
        if self._view is None or (self._view.configuration, self._annotations) != (
            view.configuration,
            annotations,
        ):
            self.wake()
        self._view, self._annotations = view, annotations

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run until cancelled.  With `--remove-bpf`, remove everything before this counts as started."""
        if self._settings.remove_bpf:
            await self._remove()
            task_status.started()
            return
        task_status.started()
        while True:
            await self._due.wait()
            if self._has_work():
                with closing(self._make_worker()) as worker:
                    while self._has_work():
                        await self._update(worker)
                        await self._due.wait(trio.current_time() + CHECK_INTERVAL)

    def _has_work(self) -> bool:
        return bool(self._annotations or self.statuses) or os.path.exists(self._installation.return_path_file)

    def _make_worker(self) -> Worker:
        from speaker.features.symmetric_routing.worker import Worker  # other speakers need no memory for it

        return Worker(self._settings, self._installation)

    async def _remove(self) -> None:
        if self._has_work():
            try:
                with closing(self._make_worker()) as worker:
                    await worker.remove()
            except OSError as problem:
                log.warning("return_paths_not_removed", error=problem)

    async def _update(self, worker: Worker) -> None:
        view, own = self._view, self._dataplane.addresses
        if view is None or own is None:  # the rules of the previous speaker stay
            return
        before, self.statuses = self.statuses, await worker.update(self._annotations, view, own)
        if self._on_paths is not None:
            self._on_paths(worker.paths)
        for each in self.statuses:
            if each not in before:
                log.info("gateway_state", pool=each.pool, gateway=each.gateway, state=each.state)
                if each.problem and (pool := self._pools.get(each.pool)):
                    self._record(events.gateway_unusable(pool, self._settings.node_name, each))
