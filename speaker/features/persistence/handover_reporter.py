"""Tells the controller which VIPs of this node can move to the node of their pods without a reset.

Such a move, a *handover*, is *safe* in two cases: the target node's BPF program would forward the open
connections back to this node (connection persistence), or the VIPs are *idle*, without any connection.  Each
*review* finds the safe handovers, and writes them into annotations of the Services' ServiceL2Statuses.

The task sleeps while no Service of this node has all its ready pods on one other node.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

import trio

from crier.election.cluster_state import ClusterView
from crier.kube.errors import ApiError, NotFound
from crier.kube.model.states import IDLE_AT_ANNOTATION, SAFE_HANDOVER_ANNOTATION, ServiceL2Status
from crier.kube.resources import SERVICE_L2_STATUSES
from crier.ops import logs
from crier.ops.clock import unix_time
from crier.ops.pacing import Wakeup
from speaker.controlplane.feature import Context
from speaker.controlplane.kube_proxy import kube_proxy_mode
from speaker.controlplane.l2.plan import L2Plan
from speaker.features.persistence.idle_vips import IdleVips
from speaker.features.persistence.safe_handovers import Handover, HandoverReport, SafeHandovers

log = logs.get(__name__)

REVIEW_INTERVAL: Final = 2.0
"""Shortest time in seconds between two reviews, and so the time for which an idle VIP has had no client."""
PAUSE_FACTOR: Final = 50
"""The pause after a review is at least this many times as long as the review, because conntrack is large."""
MAX_WRITES: Final = 20
"""Largest number of writes after one review, because a report of idle VIPs gets old while it waits."""


class HandoverReporter:
    """Keeps the annotations of this node's ServiceL2Statuses equal to what `SafeHandovers` finds."""

    def __init__(self, context: Context, keeps_connections_with: Callable[[], frozenset[str]]) -> None:
        """Prepare the task.

        `keeps_connections_with` returns the nodes that would forward a moved VIP's connections to this node.
        """
        self._context = context
        self._node = context.settings.node_name
        self._keeps_connections_with = keeps_connections_with
        self._handovers = SafeHandovers(self._node)
        self._idle_vips = IdleVips()
        self._wakeup = Wakeup()

    def handle_plan(self, plan: L2Plan, view: ClusterView) -> None:
        self._handovers.update_plan(plan, view)
        # `pod_nodes`: the Services of this node whose ready pods are all on one other node.
        if self._handovers.pod_nodes:
            self._wakeup.set()

    async def run(self) -> None:
        """Review and report until cancelled.  The first review removes an earlier speaker's reports."""
        while True:
            started_at = trio.current_time()
            reports = await self._review()
            pause = max(REVIEW_INTERVAL, PAUSE_FACTOR * (trio.current_time() - started_at))
            is_done = await self._write_all(reports)
            await trio.sleep(pause)
            if is_done and not reports and not self._handovers.pod_nodes:
                self._idle_vips.forget()
                await self._wakeup.wait(math.inf)

    async def _review(self) -> dict[str, HandoverReport]:
        """Return the report for each Service whose handover is safe."""
        context = self._context
        possible = list(
            self._handovers.list_possible(context.announced.services, context.dataplane.availability)
        )
        peers = self._keeps_connections_with() if possible else frozenset()
        reports = {each.service: HandoverReport(each.target) for each in possible if each.target in peers}
        idle = await self._find_idle([each for each in possible if each.target not in peers])
        return {**reports, **self._handovers.report_idle(idle, unix_time())}

    async def _find_idle(self, handovers: list[Handover]) -> list[Handover]:
        if not handovers:
            self._idle_vips.forget()
            return []
        vips = {address for each in handovers for address in each.addresses}
        idle = await trio.to_thread.run_sync(self._idle_vips.scan, vips, abandon_on_cancel=True)
        # A network plugin that replaces kube-proxy may bypass conntrack, and then every VIP looks idle.  So
        # trust conntrack only if it has shown a DNAT for a VIP, or if kube-proxy responds.
        if idle and not self._idle_vips.has_seen_dnat and not await kube_proxy_mode():
            return []
        return [each for each in handovers if idle.issuperset(each.addresses)]

    async def _write_all(self, reports: Mapping[str, HandoverReport]) -> bool:
        """Update the statuses whose annotations differ from the reports.  Return whether all are correct."""
        mirror = self._context.watches.l2_statuses
        own = (status for status in mirror.objects.values() if status.node_label == self._node)
        # An empty `HandoverReport` removes the annotations.
        wanted = ((status, reports.get(status.service_key, HandoverReport())) for status in own)
        outdated = [
            (each, report) for each, report in wanted if report != (each.safe_handover_to, each.idle_at)
        ]
        outdated.sort(key=lambda pair: bool(pair[1].target))  # withdraw wrong reports first
        try:
            for status, report in outdated[:MAX_WRITES]:
                await self._write(status, report)
        except ApiError as problem:
            self._context.count_api_error(SERVICE_L2_STATUSES.kind)
            log.warning("status_not_written", kind=SERVICE_L2_STATUSES.kind, error=problem)
            return False
        return mirror.synced and len(outdated) <= MAX_WRITES

    async def _write(self, status: ServiceL2Status, report: HandoverReport) -> None:
        annotations = {
            SAFE_HANDOVER_ANNOTATION: report.target or None,
            IDLE_AT_ANNOTATION: report.idle_at or None,
        }
        patch = {"metadata": {"annotations": annotations}}
        with suppress(NotFound):  # the VIP has moved
            await self._context.api.patch(SERVICE_L2_STATUSES, status.name, patch, namespace=status.namespace)
