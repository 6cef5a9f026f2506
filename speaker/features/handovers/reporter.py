"""Tells the controller which VIPs of this node can move to another node without harm.

A VIP *waits* when it should leave this node, for example after a cordon.  A *handover* is its move to one
*target* node, together with the Services that share the address.  That is *safe* if the target has passed a
test, and if no connection would be reset: either the target forwards open connections back to this node, or
the VIP is *idle* and has none.

Each *round* runs the tests that `SafeHandovers` asks for, and writes the safe handovers into annotations of
the Services' ServiceL2Statuses.  It also tells the data plane which node, the *successor*, gets each of these
VIPs if the speaker stops before they have moved.  The task sleeps while no VIP waits.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Mapping
from typing import Final, NamedTuple

import trio

from crier.documents.move_tests import Verdict
from crier.kube.model.node import Node, list_addresses
from crier.kube.model.states import (
    FAILED_TARGETS_ANNOTATION,
    IDLE_AT_ANNOTATION,
    MOVE_REASON_ANNOTATION,
    SAFE_HANDOVER_ANNOTATION,
    ServiceL2Status,
)
from crier.net.kube_proxy import kube_proxy_mode
from crier.ops.clock import unix_time
from crier.ops.pacing import Wakeup
from speaker.controlplane.feature import Context
from speaker.controlplane.l2.plan import L2Plan, ServiceChange
from speaker.controlplane.node_tests.ports import choose_ports
from speaker.features.handovers import statuses, target_tests
from speaker.features.handovers.idle_vips import IdleVips
from speaker.features.handovers.safe_handovers import Handover, Review, SafeHandovers
from speaker.ipc.messages import Successors

REVIEW_INTERVAL: Final = 2.0
"""Longest time in seconds between two rounds while VIPs wait.  Also the shortest between two scans of
conntrack, and so the time for which an idle VIP has had no client."""
SHORT_INTERVAL: Final = 0.05
"""Seconds between two rounds while a ServiceL2Status is missing, or does not show its report yet."""
MAX_SHORT_INTERVALS: Final = 20
"""Number of such rounds after each change.  Without the API server, the wait would not end."""
SCAN_PAUSE_FACTOR: Final = 50
"""The pause after a scan is at least this many times as long as the scan, because conntrack is large."""
ROUND_TIME_PER_SERVICE: Final = 0.0003
"""Seconds that a round lasts at least for each waiting Service.  Thousands must not take all CPU time."""
BATCH_SIZE: Final = 20
"""Largest number of tests, and of writes, in one round.  A report of idle VIPs gets old while it waits."""


class HandoverReport(NamedTuple):
    """What the annotations of a ServiceL2Status should say.  Its fields explain these."""

    target: str = ""
    reason: str = ""
    idle_at: str = ""
    failed_targets: tuple[str, ...] = ()


class HandoverReporter:
    """Keeps the annotations of this node's ServiceL2Statuses equal to what `SafeHandovers` finds."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self.handovers = SafeHandovers(
            context.settings.node_name,
            planned_moves=context.settings.planned_moves,
            list_doubts=context.dataplane.list_doubts,
        )
        self._idle_vips = IdleVips()
        self._idle_times: Mapping[Handover, str] = {}
        """The handovers whose VIPs were idle in the last scan, each with the time to report (RFC 3339)."""
        self._next_scan_at = -math.inf
        self._successors: Mapping[str, str] = {}
        """What the data plane has got last."""
        self._short_intervals_left = MAX_SHORT_INTERVALS
        self._wakeup = Wakeup()

    def handle_plan(self, plan: L2Plan, nodes: Mapping[str, Node], changes: Iterable[ServiceChange]) -> None:
        self.wake()  # if the last VIP no longer waits, its report must be removed
        self.handovers.update_plan(plan, nodes, changes)
        self.wake()

    def wake(self) -> None:
        if self.handovers.services_to_move:
            self._short_intervals_left = MAX_SHORT_INTERVALS
            self._wakeup.set()

    async def run(self) -> None:
        """Test and report until cancelled.  The first round removes an earlier speaker's reports."""
        while True:
            min_round_time = ROUND_TIME_PER_SERVICE * len(self.handovers.services_to_move)
            next_round_at = trio.current_time() + min_round_time
            review = self._review()
            if review.to_test:
                await self._test(review.to_test[:BATCH_SIZE])
                review = self._review()
            is_done = await self._write_all(await self._make_reports(review))
            await trio.sleep_until(next_round_at)
            await self._wakeup.wait(trio.current_time() + self._find_pause(is_done=is_done))

    def _find_pause(self, *, is_done: bool) -> float:
        """Return the seconds until the next round.  `is_done`: all ServiceL2Statuses are correct."""
        if is_done and not self.handovers.services_to_move:
            return math.inf
        pause = min(REVIEW_INTERVAL, self.handovers.next_test_at - unix_time())
        if (until_scan := self._next_scan_at - trio.current_time()) > 0:
            pause = min(pause, until_scan)
        if not is_done and self._short_intervals_left:
            self._short_intervals_left -= 1
            return min(pause, SHORT_INTERVAL)
        return pause

    def _review(self) -> Review:
        """Choose each waiting VIP's target, and learn which are `passed`, `failed` or still `to_test`."""
        context = self._context
        peers = context.find_persistent_peers() if self.handovers.services_to_move else frozenset()
        review = self.handovers.review(
            context.announced_in_layer2, context.dataplane.availability, peers, unix_time()
        )
        if review.successors != self._successors:
            self._successors = review.successors
            context.send(Successors(review.successors))
        return review

    async def _test(self, handovers: Iterable[Handover]) -> None:
        untested: dict[str, list[Handover]] = {}

        async def test(handover: Handover) -> None:
            # The plan may have changed since the review.  The next review drops such a handover.
            plan = self.handovers.plan
            services = [each for each in map(plan.services.get, handover.services) if each and each.vips]
            ports = choose_ports(services, target_tests.MAX_PORTS)
            verdict = await target_tests.judge_target(self._context, ports, handover.target)
            if verdict is not Verdict.UNTESTED:
                self.handovers.note_test(handover, unix_time(), verdict)
            elif services:
                untested.setdefault(handover.target, []).append(handover)

        async def test_substitutes(target: str) -> None:
            substitutes = self.handovers.list_substitutes(target)
            verdict = await target_tests.judge_by_substitutes(self._context, substitutes, target)
            for handover in untested[target]:
                self.handovers.note_test(handover, unix_time(), verdict)

        async with trio.open_nursery() as nursery:
            for handover in handovers:
                nursery.start_soon(test, handover)
        async with trio.open_nursery() as nursery:
            for target in untested:
                nursery.start_soon(test_substitutes, target)

    async def _make_reports(self, review: Review) -> dict[str, HandoverReport]:
        """Return the report for each Service whose handover is safe, or whose targets fail their tests."""
        needs_idle = set(review.needs_idle)
        await self._scan_if_due(needs_idle)
        reports: dict[str, HandoverReport] = {}
        for handover, reason in review.passed.items():
            report = HandoverReport(handover.target, reason.name, self._idle_times.get(handover, ""))
            if handover not in needs_idle or report.idle_at:
                reports |= dict.fromkeys(handover.services, report)
        for handover in review.failed:
            for service in handover.services:
                report = reports.get(service, HandoverReport())
                reports[service] = report._replace(failed_targets=(*report.failed_targets, handover.target))
        return reports

    async def _scan_if_due(self, handovers: Collection[Handover]) -> None:
        """Find out which of these handovers are safe because their VIPs are idle."""
        started_at = trio.current_time()
        self._idle_times = {each: self._idle_times[each] for each in handovers if each in self._idle_times}
        if not handovers:
            self._idle_vips.forget()
            self.handovers.update_idle_times((), unix_time())
        elif started_at >= self._next_scan_at:
            vips = {address for each in handovers for address in each.addresses}
            idle = await trio.to_thread.run_sync(self._idle_vips.find_idle, vips, abandon_on_cancel=True)
            # A network plugin that replaces kube-proxy may bypass conntrack, and then every VIP looks idle.
            # So trust conntrack only if it has shown a DNAT for a VIP, or if kube-proxy responds.
            own_addresses = list_addresses(
                self._context.cluster.nodes.objects.get(self._context.settings.node_name)
            )
            if idle and not self._idle_vips.has_seen_dnat and not await kube_proxy_mode(own_addresses):
                idle = set()
            found = (each for each in handovers if idle.issuperset(each.addresses))
            self._idle_times = self.handovers.update_idle_times(found, unix_time())
            pause = max(REVIEW_INTERVAL, SCAN_PAUSE_FACTOR * (trio.current_time() - started_at))
            self._next_scan_at = started_at + pause

    async def _write_all(self, reports: Mapping[str, HandoverReport]) -> bool:
        """Update the statuses whose annotations differ from the reports.  Return whether all were correct."""
        own = statuses.list_own(self._context)
        # An empty `HandoverReport` removes the annotations.
        wanted = ((status, reports.get(status.service_key, HandoverReport())) for status in own)
        outdated = [
            (status, report)
            for status, report in wanted
            if report != (status.safe_handover_to, status.move_reason, status.idle_at, status.failed_targets)
        ]
        outdated.sort(key=lambda pair: bool(pair[1].target))  # withdraw wrong reports first
        async with trio.open_nursery() as nursery:
            for status, report in outdated[:BATCH_SIZE]:
                nursery.start_soon(self._write, status, report)
        has_all_statuses = reports.keys() <= {status.service_key for status in own}
        return self._context.cluster.l2_statuses.synced and has_all_statuses and not outdated

    async def _write(self, status: ServiceL2Status, report: HandoverReport) -> None:
        annotations = {
            SAFE_HANDOVER_ANNOTATION: report.target,
            MOVE_REASON_ANNOTATION: report.reason,
            IDLE_AT_ANNOTATION: report.idle_at,
            FAILED_TARGETS_ANNOTATION: ",".join(report.failed_targets),
        }
        if not await statuses.annotate(self._context, status, annotations):
            await trio.sleep(REVIEW_INTERVAL)  # the write has failed, so delay the next round
