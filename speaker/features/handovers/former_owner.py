"""Confirms that clients which get no replies on a VIP's new owner got replies on this node, the former owner.

For two minutes after a move, the *probation*, the new owner lists such clients in the field `unanswered` of
the Service's ServiceL2Status, as in `TCP/443/198.51.100.7`.  But anybody can forge SYNs that stay unanswered.
So this node looks the clients up in its conntrack, and the controller moves the VIP back only if it finds
one.  A TCP connection counts only with a complete handshake, which nobody can forge for another host.
"""

from __future__ import annotations

import math
import struct
from collections.abc import Collection, Iterable
from contextlib import suppress
from ipaddress import ip_address
from typing import Final, NamedTuple

import trio

from crier.kube.model.states import ANSWERED_BEFORE_ANNOTATION, ServiceL2Status
from crier.net.netlink import BadNetlink
from crier.ops.pacing import Wakeup
from speaker.controlplane.feature import Context
from speaker.controlplane.l2.plan import ServiceChange
from speaker.features.handovers import statuses
from speaker.features.handovers.probation import PROBATION_TIME, describe_client, read_move_by_controller
from speaker.features.handovers.vip_flows import PROTOCOL_NAMES, is_answered, read_entries

POLL_INTERVAL: Final = 0.2
"""Seconds between two looks at the ServiceL2Statuses, while a VIP of this node is on probation elsewhere."""
PAUSE_FACTOR: Final = 10
"""The pause after a look is at least this many times as long as the look, because conntrack is large."""


class _Departed(NamedTuple):
    """A Service that has just left this node."""

    addresses: tuple[str, ...]
    probation_ends: float


class FormerOwner:
    """Answers the reports about the Services that have just left this node."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._departed: dict[str, _Departed] = {}
        """By `namespace/name`."""
        self._checked: dict[str, tuple[str, ...]] = {}
        """The clients that were last looked up for each of them."""
        self._wakeup = Wakeup()

    def handle_changes(self, changes: Iterable[ServiceChange]) -> None:
        for change in changes:
            move = read_move_by_controller(change)  # None also for a user's choice, which is never undone
            has_left_this_node = move is not None and move.old_node == self._context.settings.node_name
            if has_left_this_node and change.after is not None:
                self._departed[change.key] = _Departed(
                    change.after.addresses, trio.current_time() + PROBATION_TIME
                )
                self._checked.pop(change.key, None)
                self._wakeup.set()

    async def run(self) -> None:
        """Answer the reports until cancelled."""
        while True:
            started_at = trio.current_time()
            self._departed = {
                key: each for key, each in self._departed.items() if started_at < each.probation_ends
            }
            self._checked = {key: each for key, each in self._checked.items() if key in self._departed}
            if not self._departed:
                await self._wakeup.wait(math.inf)
                continue
            if reports := self._list_new_reports():
                await self._answer(reports)
            await trio.sleep(max(POLL_INTERVAL, PAUSE_FACTOR * (trio.current_time() - started_at)))

    def _list_new_reports(self) -> list[ServiceL2Status]:
        """Return the statuses with new clients, unless they have the confirmation `answered_before_by`."""
        return [
            status
            for status in self._context.cluster.l2_statuses.objects.values()
            if status.unanswered and not status.answered_before_by and status.service_key in self._departed
            if status.unanswered != self._checked.get(status.service_key)
        ]

    async def _answer(self, reports: Collection[ServiceL2Status]) -> None:
        vips = {status.name: self._departed[status.service_key].addresses for status in reports}
        clients = {client for status in reports for client in status.unanswered}
        all_vips = {vip for each in vips.values() for vip in each}
        served = await trio.to_thread.run_sync(find_served, all_vips, clients, abandon_on_cancel=True)
        confirmation = {ANSWERED_BEFORE_ANNOTATION: self._context.settings.node_name}
        for status in reports:
            was_served = any((vip, each) in served for vip in vips[status.name] for each in status.unanswered)
            # If the write fails, the report stays unchecked, and is answered again.
            if not was_served or await statuses.annotate(self._context, status, confirmation):
                self._checked[status.service_key] = status.unanswered


def find_served(vips: Collection[str], clients: Collection[str]) -> set[tuple[str, str]]:
    """Return those pairs of a VIP and a client for which conntrack has a flow with a reply.  Blocks."""
    served: set[tuple[str, str]] = set()
    with suppress(OSError, BadNetlink, struct.error):  # for example without the capability NET_ADMIN
        for vip, entry in read_entries(vips):
            flow = entry.original
            if is_answered(entry):
                source = str(ip_address(flow.source))
                client = describe_client(PROTOCOL_NAMES[flow.protocol], flow.destination_port, source)
                if client in clients:
                    served.add((vip, client))
    return served
