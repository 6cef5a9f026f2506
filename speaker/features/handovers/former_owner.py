"""Confirms that this node, the former owner of a VIP, would serve the clients that fail on the new owner.

For two minutes after a move, the *probation*, the new owner lists such clients in the field `unanswered` of
the Service's ServiceL2Status, as in `TCP/443/198.51.100.7`.  But anybody can forge SYNs that stay unanswered.
So the controller moves the VIP back only if this node has evidence of its own, of either kind:

- Its conntrack shows that one of the clients got replies here.  A TCP connection counts only with a complete
  handshake, which nobody can forge for another host.  A UDP client must have got replies in nearly all its
  flows, so that one-way traffic does not count.  The entries can vanish with their pod, so this node also
  remembers a sample from the time of the move.
- The new owner fails the test of a move on a reported port.

With loadBalancerSourceRanges, the new owner cannot test through this node whether the pods are to blame, and
its own way to them is suspect.  So this node connects to the pods, and confirms nothing once these fail.
"""

from __future__ import annotations

import math
import struct
from collections import Counter
from collections.abc import Collection, Iterable
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

import trio
from msgspec import Struct

from crier.documents.lan_document import LanConnection
from crier.documents.move_tests import Verdict
from crier.kube.model.states import ANSWERED_BEFORE_ANNOTATION, ServiceL2Status
from crier.net.netlink import BadNetlink
from crier.ops.clock import unix_time
from crier.ops.pacing import Wakeup
from speaker.controlplane.feature import Context
from speaker.controlplane.l2.plan import L2Plan, PlannedService, ServiceChange
from speaker.controlplane.node_tests.ports import count_syns, is_testable
from speaker.features.handovers import statuses
from speaker.features.handovers.probation import PROBATION_TIME, describe_client, read_move_by_controller
from speaker.features.handovers.safe_handovers import can_take_back
from speaker.features.handovers.target_tests import SYN_TIMEOUT, judge_until_confirmed
from speaker.features.handovers.vip_flows import PROTOCOL_NAMES, is_answered, read_entries
from speaker.ipc.messages import TcpPort

POLL_INTERVAL: Final = 0.2
"""Seconds between two looks at the ServiceL2Statuses, while a VIP of this node is on probation elsewhere."""
PAUSE_FACTOR: Final = 10
"""The pause after a scan of conntrack, which is large, is at least this many times as long as the scan."""
MAX_CONCURRENT_ANSWERS: Final = 20
MIN_REPLIES_PER_LOSS: Final = 9
SAMPLED_ENTRIES: Final = 10_000
"""Number of conntrack entries that are searched for clients at a move."""


class _Departure(Struct):
    """What this node knows about a Service that has just left it."""

    probation_ends: float
    sampled_clients: list[set[str]] | None = None
    """For each VIP, some of the clients that got replies here; None until conntrack has been read."""
    checked_report: tuple[str, ...] = ()
    have_pods_failed: bool = False


class FormerOwner:
    """Answers the reports about the Services that have just left this node."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._plan = L2Plan()
        self._departed: dict[str, _Departure] = {}
        """By `namespace/name`."""
        self._wakeup = Wakeup()

    def handle_plan(self, plan: L2Plan, changes: Iterable[ServiceChange]) -> None:
        self._plan = plan
        for change in changes:
            move = read_move_by_controller(change)  # None also for a user's choice, which is never undone
            if move is not None and move.old_node == self._context.settings.node_name:
                self._departed[change.key] = _Departure(trio.current_time() + PROBATION_TIME)
                self._wakeup.set()

    async def run(self) -> None:
        """Answer the reports until cancelled."""
        while True:
            now = trio.current_time()
            self._departed = {
                key: each
                for key, each in self._departed.items()
                if now < each.probation_ends and key in self._plan.services
            }
            if not self._departed:
                await self._wakeup.wait(math.inf)
                continue
            reports = self._list_new_reports()
            scan_time = await self._answer(reports) if reports else 0.0
            await self._sample_clients()
            await trio.sleep(max(POLL_INTERVAL, PAUSE_FACTOR * scan_time))

    async def _sample_clients(self) -> None:
        new = [
            (departure, self._plan.services[key].addresses)
            for key, departure in self._departed.items()
            if departure.sampled_clients is None and key in self._plan.services
        ]
        if new:
            vips = {vip for _, addresses in new for vip in addresses}
            served = await trio.to_thread.run_sync(find_served, vips, None, abandon_on_cancel=True)
            for departure, addresses in new:
                departure.sampled_clients = [served[vip] for vip in addresses]

    def _list_new_reports(self) -> list[ServiceL2Status]:
        """Return the statuses with new clients, unless they have the confirmation `answered_before_by`."""
        return [
            status
            for status in self._context.cluster.l2_statuses.objects.values()
            if status.unanswered and not status.answered_before_by and status.service_key in self._departed
            if status.unanswered != self._departed[status.service_key].checked_report
            if self._can_take_back(self._plan.services[status.service_key])
        ]

    def _can_take_back(self, planned: PlannedService) -> bool:
        """Return False if this node must leave the confirmation to another former owner."""
        node, availability = self._context.settings.node_name, self._context.dataplane.availability
        return planned.placed_on != node and can_take_back(
            self._plan, planned, node, availability, unix_time()
        )

    async def _answer(self, reports: Collection[ServiceL2Status]) -> float:
        """Confirm the reports that are right.  Return the seconds that it took to read conntrack."""
        services, started_at = self._plan.services, trio.current_time()
        clients = {client for status in reports for client in status.unanswered}
        vips = {vip for status in reports for vip in services[status.service_key].addresses}
        served = await trio.to_thread.run_sync(find_served, vips, clients, abandon_on_cancel=True)
        scan_time = trio.current_time() - started_at
        confirmation = {ANSWERED_BEFORE_ANNOTATION: self._context.settings.node_name}
        limit = trio.CapacityLimiter(MAX_CONCURRENT_ANSWERS)

        async def answer(status: ServiceL2Status, planned: PlannedService) -> None:
            async with limit:
                departure = self._departed[status.service_key]
                known = [*(served[vip] for vip in planned.addresses), *(departure.sampled_clients or ())]
                was_served = any(each.intersection(status.unanswered) for each in known)
                is_confirmed = was_served or await self._fails_tests(status, planned)
                if planned.service.has_source_ranges:
                    departure.have_pods_failed |= await self._do_pods_fail(status, planned)
                    is_confirmed &= not departure.have_pods_failed
                # If the write fails, the report stays unchecked, and is answered again.
                if not is_confirmed or await statuses.annotate(self._context, status, confirmation):
                    departure.checked_report = status.unanswered

        async with trio.open_nursery() as nursery:
            for status in reports:
                nursery.start_soon(answer, status, services[status.service_key])
        return scan_time

    async def _fails_tests(self, status: ServiceL2Status, planned: PlannedService) -> bool:
        """Return whether the new owner repeatedly does worse than this node on the ports in its report."""
        if not is_testable(planned.service):
            return False
        numbers = _list_reported_ports(status, planned)
        ports = {TcpPort(vip, number): planned for vip in planned.addresses for number in numbers}
        return await judge_until_confirmed(self._context, ports, status.node) is Verdict.FAILED

    async def _do_pods_fail(self, status: ServiceL2Status, planned: PlannedService) -> bool:
        """Return whether the report has TCP ports, and each fails through this node, too."""
        context, ports = self._context, _list_reported_ports(status, planned)
        targets = [
            LanConnection(context.settings.node_name, vip, port)
            for vip in planned.addresses
            for port in ports
        ]
        results = await context.connect_half_open(
            planned.service, targets, SYN_TIMEOUT, count_syns(planned.slices)
        )
        return bool(ports) and {each.port for each in results if each.accepted < each.sent} == set(ports)


def _list_reported_ports(status: ServiceL2Status, planned: PlannedService) -> list[int]:
    return [
        port
        for port in planned.service.tcp_ports
        if any(each.startswith(describe_client("TCP", port, "")) for each in status.unanswered)
    ]


def find_served(vips: Collection[str], clients: Collection[str] | None) -> dict[str, set[str]]:
    """Return for each VIP those of the clients that this node has served; for None, a sample.  Blocks."""
    answered, unanswered = Counter[tuple[str, str]](), Counter[tuple[str, str]]()
    with suppress(OSError, BadNetlink, struct.error):  # for example without the capability NET_ADMIN
        for vip, entry in read_entries(vips, SAMPLED_ENTRIES if clients is None else None):
            flow, protocol = entry.original, PROTOCOL_NAMES[entry.original.protocol]
            if is_answered(entry) or protocol == "UDP":
                client = describe_client(protocol, flow.destination_port, str(ip_address(flow.source)))
                if clients is None or client in clients:
                    (answered if is_answered(entry) else unanswered)[vip, client] += 1
    served: dict[str, set[str]] = {vip: set() for vip in vips}
    for (vip, client), count in answered.items():
        if count >= MIN_REPLIES_PER_LOSS * unanswered[vip, client]:
            served[vip].add(client)
    return served
