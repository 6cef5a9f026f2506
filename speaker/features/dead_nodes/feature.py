"""Attaches the avoidance of dead nodes to the control plane.  While no node is gone, its tasks sleep."""

from __future__ import annotations

from collections.abc import Iterator
from math import inf
from typing import Final

import msgspec
import trio

from crier.election.cluster_state import ClusterView
from crier.inspect.speaker_documents import AvoidedPods, SpeakerDocument
from crier.kube.model.pool import PoolIndex
from crier.net.kube_proxy import fetch_masquerade_mark, fetch_time_of_last_change
from crier.net.nftables import lease
from crier.net.nftables.ruleset import Table
from crier.net.nftables.table import KernelTable
from crier.ops import logs
from crier.ops.metrics import Family, unlabeled_metric
from crier.ops.pacing import Wakeup, sleep_as_long_as_worked
from speaker.controlplane.feature import Context, Feature
from speaker.controlplane.l2.plan import L2Plan
from speaker.controlplane.status import events
from speaker.features.dead_nodes import flows
from speaker.features.dead_nodes.absences import Absences
from speaker.features.dead_nodes.plan import Inputs, Plan, make_plan
from speaker.features.dead_nodes.rules import LEASE_TIME, make_table
from speaker.installation import Installation

log = logs.get(__name__)

RENEW_INTERVAL: Final = 1.0
"""Seconds between two writes of an unchanged table, which renew its lease and repair it."""
MAX_PROXY_LAG: Final = 2.0
"""Seconds by which kube-proxy may learn of a change later than this speaker."""
ZONE_LABEL: Final = "topology.kubernetes.io/zone"


class DeadNodeAvoidance(Feature):
    """Sends new flows for VIPs past the pods of nodes that are gone."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._absences = Absences(context.settings.node_name)
        self._kernel = KernelTable(Installation.of(context.settings).dead_nodes_table)
        self._update_due, self._deletion_due = Wakeup(), Wakeup()
        self._pools = PoolIndex(())
        self._gone: dict[str, bool] = {}
        self._is_outdated = False
        """True if the inputs of `_wanted` have changed."""
        self._wanted = Plan()
        self._masquerade_mark: int | None = None
        self._table: Table | None = None
        """The rules for `_wanted`, once they have been built."""
        self._problem = ""
        self._in_effect = Plan()

    async def start(self, nursery: trio.Nursery) -> None:
        nursery.start_soon(self._keep_table_current)
        nursery.start_soon(self._delete_flows)

    def handle_members(self) -> None:
        if self._context.dataplane.knows_members:
            self._absences.handle_members(self._context.dataplane.member_statuses)
            self._review_nodes()

    def handle_plan(self, plan: L2Plan, view: ClusterView) -> None:  # noqa: ARG002
        if view.configuration is not None:
            self._pools = view.configuration.pools
        self._review_nodes()
        if self._gone:
            self._request_plan()

    def add_status(self, document: SpeakerDocument) -> SpeakerDocument:
        avoided = AvoidedPods(tuple(sorted(self._in_effect.nodes)), tuple(sorted(self._in_effect.services)))
        return msgspec.structs.replace(document, avoided_pods=avoided)

    def list_metrics(self) -> Iterator[Family]:
        yield unlabeled_metric(
            "crier_speaker_avoided_pods",
            "Pod addresses to which this node sends no new connections, because their node is dead.",
            lambda: len({pod for each in self._in_effect.detours.values() for pod in each.avoided}),
        )

    def _review_nodes(self) -> None:
        cluster = self._context.cluster
        gone = self._absences.find_gone(
            cluster.nodes.objects, trio.current_time(), is_current=cluster.is_current
        )
        if gone != self._gone:
            self._gone = gone
            self._request_plan()

    def _request_plan(self) -> None:
        self._is_outdated = True
        self._update_due.set()

    async def _keep_table_current(self) -> None:
        try:
            while True:
                renew_at = trio.current_time() + RENEW_INTERVAL if self._wanted.detours else inf
                await self._update_due.wait(renew_at)
                started_at = trio.current_time()
                self._review_nodes()
                if self._is_outdated:
                    await self._plan()
                await (self._write() if self._wanted.detours else self._remove())
                await sleep_as_long_as_worked(started_at)
        finally:
            with trio.CancelScope(shield=True):
                await self._remove()
            self._kernel.close()

    async def _plan(self) -> None:
        self._is_outdated = False
        plan = await trio.to_thread.run_sync(make_plan, self._collect_inputs()) if self._gone else Plan()
        if plan != self._wanted:
            self._wanted, self._table = plan, None

    def _collect_inputs(self) -> Inputs:
        cluster, settings = self._context.cluster, self._context.settings
        own_node = cluster.nodes.objects.get(settings.node_name)
        return Inputs(
            node=settings.node_name,
            zone=own_node.labels.get(ZONE_LABEL, "") if own_node else "",
            gone=self._gone,
            services=dict(cluster.services.objects),
            slices=tuple(cluster.slices.objects.values()),
            pools=self._pools,
            lb_class=settings.lb_class,
        )

    async def _write(self) -> None:
        self._masquerade_mark = self._masquerade_mark or await fetch_masquerade_mark()
        if self._masquerade_mark is None:
            await self._remove("no kube-proxy shows its configuration on this node")
        elif await self._is_behind_kube_proxy():
            await self._remove("kube-proxy knows changes that this speaker cannot read from the API")
        else:
            try:
                await trio.to_thread.run_sync(self._write_table, self._masquerade_mark)
            except OSError as problem:
                await self._remove(f"nftables: {problem.strerror}")
            else:
                self._note_in_effect(self._wanted)

    async def _is_behind_kube_proxy(self) -> bool:
        """Return whether only this speaker has lost the API.  Its source ranges may then admit too many."""
        cluster = self._context.cluster
        heard_at = max(cluster.services.heard_at, cluster.slices.heard_at)
        return not cluster.is_current and await fetch_time_of_last_change() > heard_at + MAX_PROXY_LAG

    def _write_table(self, masquerade_mark: int) -> None:
        self._table = self._table or make_table(self._wanted.detours, masquerade_mark)
        self._kernel.write(lease.renew(self._table))

    async def _remove(self, problem: str = "") -> None:
        """Remove the table.  `problem`: why, if it is still wanted."""
        if problem and problem != self._problem:
            log.warning("dead_nodes_not_avoided", nodes=sorted(self._wanted.nodes), reason=problem)
        if self._masquerade_mark is not None:
            try:
                await trio.to_thread.run_sync(self._kernel.remove)
            except OSError as error:
                log.debug("table_not_removed", error=error.strerror, expires_in=LEASE_TIME)
        self._masquerade_mark, self._problem = None, problem
        self._note_in_effect(Plan())

    def _note_in_effect(self, plan: Plan) -> None:
        before, self._in_effect = self._in_effect, plan
        if plan is before:
            return
        if not plan.detours.items() <= before.detours.items():
            self._deletion_due.set()
        if plan.nodes != before.nodes:
            log.info("avoided_nodes_changed", nodes=sorted(plan.nodes), services=len(plan.services))
        for node in filter(self._context.dataplane.should_report_node, sorted(plan.nodes - before.nodes)):
            self._context.record_event(events.pods_avoided(node))

    async def _delete_flows(self) -> None:
        """Run beside the writes of the table, because reading a large conntrack table takes seconds."""
        while True:
            await self._deletion_due.wait()
            try:
                await trio.to_thread.run_sync(flows.delete_unreplied, self._in_effect.detours)
            except OSError as problem:
                log.warning("unreplied_flows_not_deleted", error=str(problem))
