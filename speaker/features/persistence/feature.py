"""Attaches connection persistence and `--balance` to the control plane."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain

import trio
from msgspec.structs import replace

from crier.election.cluster_state import ClusterView
from crier.inspect.speaker_documents import SpeakerDocument
from crier.ops.metrics import Family
from speaker.controlplane.feature import Context, Feature, NodeWeights
from speaker.controlplane.l2.plan import L2Plan
from speaker.controlplane.status import events
from speaker.features.persistence import local_sharing
from speaker.features.persistence.duties import find_duties
from speaker.features.persistence.keeper import Keeper
from speaker.features.persistence.report import Report


class ConnectionPersistence(Feature):
    """Runs the BPF program that forwards each open connection to its node after a VIP has moved."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._plan = L2Plan()
        self.keeper = Keeper(
            context.settings,
            context.dataplane,
            find_routed=lambda: chain.from_iterable(context.bgp.announced.values()),
            send=context.send,
            record=context.record_event,
            on_ready=context.replan,
        )
        self._report = Report(context.settings, context.dataplane, self.keeper)

    async def start(self, nursery: trio.Nursery) -> None:
        nursery.start_soon(self.keeper.run)
        nursery.start_soon(self._warn_of_local_sharing)

    def handle_plan(self, plan: L2Plan, view: ClusterView) -> None:
        self._plan = plan
        if view.configuration is not None:
            node = view.nodes.get(self._context.settings.node_name)
            has_routers = self._context.bgp.has_peers(node)
            self.keeper.set_duties(find_duties(view.configuration, node, has_routers=has_routers))
            self.keeper.set_plan(plan)

    def handle_members(self) -> None:
        self.keeper.update()

    def handle_interfaces(self) -> None:
        self.keeper.update()

    def handle_vip_statuses(self) -> None:
        self.keeper.update()

    def may_announce_routes(self) -> bool:
        """A new route moves other nodes' connections here, so wait until the program can find them."""
        return self.keeper.is_ready

    def list_metrics(self) -> Iterable[Family]:
        return self._report.metrics()

    def add_status(self, document: SpeakerDocument) -> SpeakerDocument:
        return replace(
            document,
            keeping=self._report.describe_keeping(document.keeping.connections),
            balancing=self._report.describe_balancing(),
        )

    async def count_connections(self) -> dict[str, int] | None:
        return await self.keeper.count_connections()

    def find_weights(self, service: str) -> NodeWeights:
        return self.keeper.spreading.find_weights(service) if self.keeper.spreading else ()

    async def _warn_of_local_sharing(self) -> None:
        """Record an Event for each Service with `crier.dev/share-local` that this node cannot serve."""
        context, sharing, spreading = self._context, local_sharing.LocalSharing(), self.keeper.spreading
        while True:
            await trio.sleep(local_sharing.REVIEW_INTERVAL)
            node = local_sharing.NodeState(
                context.settings.node_name,
                context.announced.services,
                context.bgp.announced,
                self.keeper.works,
                spreading.find_weights if spreading else None,
            )
            for service, why in sharing.review(self._plan.services, node):
                context.record_event(events.sharing_fails(service, why))
