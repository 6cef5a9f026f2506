"""Attaches pod failover to the control plane.  `report_writer.py` does the work.

Kubernetes needs most of a minute to notice a dead node.  Speakers notice it by gossip much earlier, and
report it in their Leases.  The control plane calls the `handle_*` methods after each change.
"""

from __future__ import annotations

import trio

from crier.election.cluster_state import ClusterView
from speaker.controlplane.feature import Context, Feature
from speaker.controlplane.l2.plan import L2Plan
from speaker.features.pod_failover.report_writer import NodeReportWriter


class PodFailover(Feature):
    """Reports dead nodes to the controller, which then takes their pods out of the Services."""

    def __init__(self, context: Context) -> None:
        self.writer = NodeReportWriter(context)
        self._knows_nodes = trio.Event()
        """Set at the first plan of the VIPs, by when the Nodes have been read from the API."""

    async def start(self, nursery: trio.Nursery) -> None:
        async def start_when_nodes_are_known() -> None:
            await self._knows_nodes.wait()
            await self.writer.run()

        nursery.start_soon(start_when_nodes_are_known)

    def handle_plan(self, plan: L2Plan, view: ClusterView) -> None:  # noqa: ARG002
        self._knows_nodes.set()
        self.writer.wake()  # this node's UID may be new, and the Lease has it as its owner reference

    def handle_members(self) -> None:
        self.writer.update()

    def handle_speaker_pods(self) -> None:
        """Check again: in a large cluster, the list of speakers decides which few of them report a node."""
        self.writer.update()
