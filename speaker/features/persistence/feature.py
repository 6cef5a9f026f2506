"""Attaches connection persistence and `--balance` to the control plane.

Persistence forwards the packets of an open connection to its old node after the VIP has moved.  `--balance`
also spreads new connections over the nodes.  One BPF program does both, and `ProgramManager` runs it.  The
control plane calls the methods of `Feature`, which this class passes on.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain

import trio
from msgspec.structs import replace

from crier.documents.speaker_documents import SpeakerDocument
from crier.election.cluster_state import ClusterView
from crier.net.conntrack import FlowTuple
from crier.ops.metrics import Family
from crier.ops.pacing import sleep_until_tick
from speaker.controlplane.feature import Context, Feature, NodeWeights
from speaker.controlplane.l2.plan import L2Plan
from speaker.controlplane.status import events
from speaker.features.persistence import local_sharing
from speaker.features.persistence.manager import ProgramManager
from speaker.features.persistence.report import Report
from speaker.features.persistence.scope import find_scope
from speaker.ipc.messages import FailingPorts


class ConnectionPersistence(Feature):
    """Runs the BPF program that forwards each open connection to its node after a VIP has moved."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._plan = L2Plan()
        self.manager = ProgramManager(
            context.settings,
            context.dataplane,
            list_bgp_vips=lambda: chain.from_iterable(context.bgp.announced.values()),
            send=context.send,
            record=context.record_event,
            on_ready=context.replan,  # releases the routes that `may_announce_routes` has held back
        )
        self._report = Report(context.settings, context.dataplane, self.manager)

    async def start(self, nursery: trio.Nursery) -> None:
        nursery.start_soon(self.manager.run)
        nursery.start_soon(self._warn_of_local_sharing)

    def handle_plan(self, plan: L2Plan, view: ClusterView) -> None:
        self._plan = plan
        if self.manager.balancer is not None:
            self.manager.balancer.set_nodes(view.nodes)
        if view.configuration is not None:
            node = view.nodes.get(self._context.settings.node_name)
            has_routers = self._context.bgp.has_peers(node)
            # The scope: the interfaces that get packets for VIPs, and the VIPs that `crier drain` took away.
            self.manager.set_scope(find_scope(view.configuration, node, has_routers=has_routers))
            self.manager.set_plan(plan)

    def handle_members(self) -> None:
        self.manager.update()

    def handle_interfaces(self) -> None:
        self.manager.update()

    def handle_vip_statuses(self) -> None:
        self.manager.update()

    def may_announce_routes(self) -> bool:
        """Hold routes back until the program works: a new route brings other nodes' connections here."""
        return self.manager.is_ready

    def list_metrics(self) -> Iterable[Family]:
        return self._report.metrics()

    def add_status(self, document: SpeakerDocument) -> SpeakerDocument:
        return replace(
            document,
            # `keeping` is the name of connection persistence in the JSON of `/status`.
            keeping=self._report.describe_persistence(document.keeping.connections),
            balancing=self._report.describe_balancing(),
        )

    async def count_connections(self) -> dict[str, int] | None:
        return await self.manager.count_connections()

    def handle_failing_ports(self, failing: FailingPorts) -> None:
        self.manager.retest_peer(failing)

    def find_weights(self, service: str) -> NodeWeights:
        """Return the nodes that get a Service's new connections, with weights; none without `--balance`."""
        return self.manager.balancer.find_weights(service) if self.manager.balancer else ()

    def is_provisional(self, flow: FlowTuple) -> bool:
        return self.manager.program is not None and self.manager.program.is_provisional(flow)

    def find_persistent_peers(self) -> frozenset[str]:
        """Return the nodes that would forward the open connections of a VIP back to this node."""
        program = self.manager.program
        works = self._context.settings.keep_connections and self.manager.is_program_working
        # If the table of flows was full lately, this node may not recognize all of its connections.
        if not works or program is None or program.was_flow_table_full():
            return frozenset()
        # The nodes that run the program, and have returned a test frame to this node.
        return self.manager.paths.find_reached_nodes()

    async def _warn_of_local_sharing(self) -> None:
        """Record an Event for each Service with `crier.dev/share-local` that this node cannot serve.

        That annotation lets Services with externalTrafficPolicy Local share a VIP although their pods are on
        different nodes, which works only with `--balance`.
        """
        context, sharing, balancer = self._context, local_sharing.LocalSharing(), self.manager.balancer
        while True:
            await sleep_until_tick(local_sharing.REVIEW_INTERVAL)
            node = local_sharing.NodeState(
                name=context.settings.node_name,
                in_layer2=context.announced_in_layer2,
                in_bgp=context.bgp.announced,
                has_program=self.manager.is_program_working,
                find_weights=balancer.find_weights if balancer else None,
            )
            for service, why in sharing.find_new_problems(self._plan, node):
                context.record_event(events.sharing_fails(service, why))
