"""Attaches pod failover to the controller, which then takes the pods of a dead node out of all Services."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from allocator.feature import Leadership, ReplicaFeature
from allocator.features.pod_failover.driver import PodFailover
from allocator.settings import Settings
from crier.documents.speaker_documents import ControllerDocument
from crier.kube.access import SHORT_CONNECTION_TIMEOUT
from crier.kube.client import Api
from crier.ops.metrics import Family


class PodFailoverFeature(ReplicaFeature):
    """Runs `PodFailover`, and shows its state in the controller's metrics and `/status`."""

    def __init__(self, api: Api, settings: Settings) -> None:
        # It gets its own connections, and closes them when a node dies: that node may have run an API server.
        self._failover = PodFailover(api.with_dead_timeout(SHORT_CONNECTION_TIMEOUT), settings)

    async def run(self, leadership: Leadership) -> None:
        await self._failover.run(leadership)

    def list_metrics(self) -> Iterable[Family]:
        return self._failover.metrics()

    def add_status(self, document: ControllerDocument) -> ControllerDocument:
        return replace(
            document,
            down_nodes=self._failover.describe_down_nodes(),
            pod_failover=self._failover.problem,  # the fault that keeps it from working, or ""
            pod_failover_inactive=self._failover.why_inactive,  # the cluster is too old or too small
        )
