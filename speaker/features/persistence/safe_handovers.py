"""Decides which of this node's VIPs can move to the node of their pods without a reset.  Does no I/O.

If all ready pods of a Service are on another node, the controller moves its VIPs there
(`allocator/placement/pod_moves.py`), but only if the speaker that has them reports the handover as *safe*:

- Connection persistence works between the two nodes, so open connections stay on this node.
- Or the VIPs are *idle*: they have no connections (`idle_vips.py`).  That can change at any moment, so the
  controller acts only on a new report, and the speaker renews it, less often as it gets older.

`handover_reporter.py` writes the reports into the annotations of the ServiceL2Statuses.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Mapping
from typing import Final, NamedTuple

from crier.election.cluster_state import ClusterView
from crier.election.pod_nodes import PodNodes
from crier.kube.model.annotations import NODE_ANNOTATION
from crier.kube.model.timestamps import format_time
from speaker.controlplane.l2.plan import L2Plan
from speaker.ipc.availability import Availability

RENEWAL_SHARE: Final = 0.25
"""A report of idle VIPs is renewed after this share of the time for which they have been idle."""
MAX_RENEWAL_INTERVAL: Final = 60.0


class Handover(NamedTuple):
    """The move of one Service's VIPs to the node of its pods."""

    service: str
    addresses: tuple[str, ...]
    target: str


class HandoverReport(NamedTuple):
    """The fields `safe_handover_to` and `idle_at` of a ServiceL2Status."""

    target: str = ""
    idle_at: str = ""


class _IdlePeriod(NamedTuple):
    since: float
    reported_at: float


class SafeHandovers:
    """Tracks the Services that are placed on this node while all their ready pods are on another one."""

    def __init__(self, node: str) -> None:
        self.pod_nodes: dict[str, str] = {}
        """These Services, each with the node of its pods.  Services that a user has placed are left out."""
        self._node = node
        self._plan = L2Plan()
        self._view_number: int | None = None
        self._idle: dict[str, _IdlePeriod] = {}

    def update_plan(self, plan: L2Plan, view: ClusterView) -> None:
        """Read the Services that have changed since the last plan."""
        changed = view.changed_services(self._view_number)
        self._plan, self._view_number = plan, view.number
        for key in view.services.keys() | self.pod_nodes.keys() if changed is None else changed:
            self.pod_nodes.pop(key, None)
            service = view.services.get(key)
            if service is None or service.is_pinned or service.annotations.get(NODE_ANNOTATION) != self._node:
                continue
            if (pod_node := PodNodes.of(view.slices.get(key, ())).ready_node) not in ("", self._node):
                self.pod_nodes[key] = pod_node

    def list_possible(self, announced: Container[str], nodes: Availability) -> Iterator[Handover]:
        """Yield the handovers that the speakers would carry out if the controller requested them.

        `announced`: the Services that this node announces.
        """
        for key, target in self.pod_nodes.items():
            planned = self._plan.services.get(key)
            # Without `placed_on`, MetalLB's election is in use, and speakers ignore the controller.
            if key not in announced or planned is None or not planned.vips or not planned.placed_on:
                continue
            vip = planned.vips[0]
            network_id = self._plan.grouped.groups[vip.group].network_id
            is_preferred = any(target in tier for tier in self._plan.find_candidates(vip).tiers[:1])
            if (
                is_preferred
                and nodes.can_respond(target, network_id)
                and nodes.judge(target, network_id).verdict
            ):
                yield Handover(key, planned.addresses, target)

    def report_idle(self, idle: list[Handover], now: float) -> Mapping[str, HandoverReport]:
        """Return the reports for these handovers, whose VIPs are idle.  `now`: the Unix time."""
        earlier, self._idle = self._idle, {}
        reports = {}
        for service, _, target in idle:
            since, reported_at = earlier.get(service, (now, now))
            if abs(now - reported_at) >= min(RENEWAL_SHARE * (now - since), MAX_RENEWAL_INTERVAL):
                reported_at = now
            self._idle[service] = _IdlePeriod(since, reported_at)
            reports[service] = HandoverReport(target, format_time(reported_at))
        return reports
