"""Reports in a Lease the nodes that the data plane has found to be down.

The controller then takes the pods of such a node out of all Services
(`allocator/features/pod_failover/driver.py`).
"""

from __future__ import annotations

import math
from typing import Final

from crier.kube import resources
from crier.kube.access import SHORT_CONNECTION_TIMEOUT
from crier.kube.errors import NotFound
from crier.kube.model.errors import DecodeError
from crier.kube.model.names import speaker_object_name
from crier.kube.model.node_report import NodeReport, report_document
from crier.ops import logs
from crier.ops.clock import unix_time
from speaker.api_writer import Writer
from speaker.controlplane.feature import Context
from speaker.features.pod_failover.lost_nodes import choose_nodes_to_report, update_report
from speaker.own_lease import write_lease

log = logs.get(__name__)

FIELD_MANAGER: Final = "crier-speaker"


class NodeReportWriter(Writer):
    """Keeps the report.  The base class calls `write` after each `wake`, and again after an error."""

    kind = resources.LEASES.kind

    def __init__(self, context: Context) -> None:
        # The dead node may have run the API server to which this speaker is connected, and a write would then
        # hang.  So each report uses a new connection, with a short timeout.
        api = context.api.with_dead_timeout(SHORT_CONNECTION_TIMEOUT)
        super().__init__(api, context.settings, context.count_api_error)
        self._dataplane = context.dataplane
        self._nodes, self._list_speakers = context.cluster.nodes, context.cluster.speaker_nodes
        self._down_since: dict[str, float] = {}
        self._written: tuple[str, dict[str, float], bool] | None = None
        """The UID of the speaker's Node, the reported nodes and `is_chosen`, as this process wrote them; None
        before the first write."""
        self._chosen: frozenset[str] | None = None
        """In a large cluster, the nodes that this speaker reports; None for all."""
        self._is_read = False
        """True once the report that an earlier process has left in the Lease has been read."""

    def update(self) -> None:
        """Read the gossip members, because they or the speakers' pods have changed."""
        self._chosen = choose_nodes_to_report(self._node, self._list_speakers())
        members, absences = self._dataplane.member_statuses, self._dataplane.absences
        self._down_since = update_report(
            self._down_since, members, self._nodes.objects, unix_time(), self._chosen, absences=absences
        )
        self.wake()

    async def write(self) -> float:
        """Write the report if it has changed.  Return the time of the next check: only after `wake`."""
        if not self._is_read:
            # A previous process may have reported nodes that gossip has forgotten since.
            earlier = await self._read()
            self._down_since = earlier | self._down_since
            self._is_read = True
            self.update()
        node = self._nodes.objects.get(self._node)
        if node is None:
            return math.inf  # the Node was deleted, and Kubernetes deletes the Lease with it
        # The first Lease is written before any failure.  So the controller notices at once if a speaker may
        # not write, or runs without --pod-failover.
        # `is_chosen` tells the controller that only some speakers report each node, as in a large cluster.
        down, is_chosen = self._down_since, self._chosen is not None
        if (node.uid, down, is_chosen) != self._written:
            log.info("down_nodes_reported", nodes=sorted(down))
            lease = report_document(self._node, node.uid, down, unix_time(), is_chosen=is_chosen)
            try:
                await write_lease(self._api, self._settings, lease, FIELD_MANAGER)
            finally:
                self._api.close()
            self._written = node.uid, down, is_chosen
        return math.inf

    async def _read(self) -> dict[str, float]:
        """Return the nodes that the Lease lists as down, each with the Unix time."""
        try:
            lease = await self._api.get(
                resources.LEASES, speaker_object_name(self._node), namespace=self._namespace
            )
            return dict(NodeReport.decode(lease).down)
        except NotFound:
            return {}
        except DecodeError as problem:
            log.warning("report_unreadable", error=problem)
            return {}
