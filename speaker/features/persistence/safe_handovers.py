"""Finds the VIPs of this node that could move to the node of their pods.  Does no I/O.

If all ready pods of a Service are on one other node, the controller moves the Service's VIPs there
(`allocator/placement/pod_moves.py`).  It does so only if the speaker that has them reports this *handover* as
*safe*, which means that it resets no connection.

This module lists the handovers that are possible.  Its caller, `handover_reporter.py`, tests for each whether
it is safe, and writes the reports into the ServiceL2Statuses.  There are two ways to be safe:

- The target's BPF program would forward the open connections back to this node (connection persistence).
- The VIPs are *idle*: they have no connections.  That can change at any moment, so the controller acts only
  on a new report.  `report_idle` renews the report's time, less often as the idle period gets longer.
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
    """The node to which the VIPs can move safely; "" for no report."""
    idle_at: str = ""
    """When the VIPs were last reported idle; "" if connection persistence makes the move safe."""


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
        # `changed` is None if the changes are not known.  Then all Services are read.
        for key in view.services.keys() | self.pod_nodes.keys() if changed is None else changed:
            self.pod_nodes.pop(key, None)
            service = view.services.get(key)
            # `NODE_ANNOTATION` names the node on which the Service is placed.  The controller normally writes
            # it.  `is_pinned` means that a user has, and then the controller never moves the Service.
            if service is None or service.is_pinned or service.annotations.get(NODE_ANNOTATION) != self._node:
                continue
            # `ready_node` is "" if there is no ready pod, or if the ready pods are on several nodes.
            if (pod_node := PodNodes.of(view.slices.get(key, ())).ready_node) not in ("", self._node):
                self.pod_nodes[key] = pod_node

    def list_possible(self, announced: Container[str], availability: Availability) -> Iterator[Handover]:
        """Yield the handovers that the speakers would carry out if the controller requested them.

        `announced`: the Services that this node announces.  `availability`: the faults of all nodes.
        """
        for key, target in self.pod_nodes.items():
            planned = self._plan.services.get(key)
            # `placed_on` is the controller's choice of a node.  It is empty while the speakers elect the node
            # as MetalLB does, and then they would ignore a move.
            if key not in announced or planned is None or not planned.vips or not planned.placed_on:
                continue
            vip = planned.vips[0]
            # VIPs with the same L2Advertisements form a group.  Its network ID identifies the set of
            # interfaces on which a node must respond for them.
            network_id = self._plan.grouped.groups[vip.group].network_id
            # The nodes that may have the VIP come in *tiers* of equal preference.  Speakers follow the
            # controller's choice only within the best tier, the first, if there is any.
            is_preferred = any(target in tier for tier in self._plan.find_candidates(vip).tiers[:1])
            # `can_respond`: the target's speaker runs, and has a working interface.  The `verdict` is True
            # only if, in addition, the target's kube-proxy works and its ARP replies reach the LAN.
            if (
                is_preferred
                and availability.can_respond(target, network_id)
                and availability.judge(target, network_id).verdict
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
