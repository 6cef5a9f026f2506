"""Watches the clients of the VIPs that have just moved to this node, and reports those that get no replies.

A node can pass all tests of other nodes, and still fail real clients, for example by a firewall rule.  So
for two minutes after the controller has moved a Service here, the Service is on *probation*.  This task
samples the clients' *attempts*, their SYNs and UDP datagrams, and looks up in conntrack whether they got a
reply.  If the same port works better through the VIP's former owner (`probation.py`), it lists the clients in
an annotation of the Service's ServiceL2Status.  The former owner confirms that, and the controller moves the
VIP back.  The task sleeps while no Service is on probation.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from contextlib import closing
from typing import Final

import trio

from crier.documents.lan_document import LanConnection
from crier.documents.move_tests import Tally
from crier.kube.model.addresses import parse_valid_addresses
from crier.kube.model.states import ANSWERED_BEFORE_ANNOTATION, UNANSWERED_ANNOTATION
from crier.net.conntrack import FlowTuple
from crier.ops.clock import unix_time
from crier.ops.pacing import Wakeup
from speaker.controlplane.feature import Context
from speaker.controlplane.l2.plan import L2Plan, PlannedService, ServiceChange
from speaker.controlplane.node_tests.ports import count_syns
from speaker.features.handovers import attempts, statuses, target_tests
from speaker.features.handovers.probation import (
    PROBATION_TIME,
    Attempt,
    ClientKind,
    Probation,
    RecentOwners,
    read_move_by_controller,
)
from speaker.features.handovers.safe_handovers import can_take_back
from speaker.ipc.sorted_vips import find_entries

POLL_INTERVAL: Final = 0.1
"""Seconds between two looks for attempts, while there are none."""
REPLY_TIMEOUT: Final = 0.7
"""Seconds after which an attempt has failed.  That is longer than a round trip by satellite, and ends before
the client retransmits its SYN."""
MAX_TESTS: Final = 20
"""Largest number of tests of former owners in one round."""


class ClientWatch:
    """Runs the probation of each Service that Crier has moved to this node."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._plan = L2Plan()
        self._probations: dict[str, Probation] = {}
        self._recent_owners = RecentOwners()
        self._sampler = attempts.AttemptSampler()
        self._watched: Mapping[str, list[str]] = {}
        """The VIPs whose packets are sampled, each with its Services."""
        self._is_outdated = False
        """True if `_watched` may have to change."""
        self._has_reports = False
        self._wakeup = Wakeup()

    def handle_plan(self, plan: L2Plan, changes: Iterable[ServiceChange]) -> None:
        self._plan, node = plan, self._context.settings.node_name
        for change in changes:
            # `move` is None if the Service's node has stayed the same, or if a user has chosen it.
            move, after = read_move_by_controller(change), change.after
            former = self._recent_owners.note_move(change.key, move, trio.current_time()) if move else ()
            if move and after and move.new_node == node and not self._was_failover(after, move.old_node):
                self._probations[change.key] = Probation(former, trio.current_time() + PROBATION_TIME)
            elif after is None or after.placed_on != node:  # the controller has chosen another node
                self._probations.pop(change.key, None)
        self.wake()

    def _was_failover(self, planned: PlannedService, old_node: str) -> bool:
        """Return whether the controller only records a move off a node that is dead, or did not serve."""
        dataplane = self._context.dataplane
        has_failed_tests = old_node in dataplane.list_failed_nodes(planned.addresses)
        return has_failed_tests or not dataplane.availability.is_reachable(old_node)

    def wake(self) -> None:
        self._is_outdated = True
        if self._probations:
            self._wakeup.set()

    async def run(self) -> None:
        """Watch and report until cancelled."""
        with closing(self._sampler):
            while True:
                self._update_watched()
                if flows := self._take_flows():
                    await trio.sleep(REPLY_TIMEOUT)
                    look_up = attempts.look_up_outcomes
                    self._note(await trio.to_thread.run_sync(look_up, flows, abandon_on_cancel=True))
                    await self._test_former_owners()
                if flows or self._has_reports:
                    await self._report()
                is_busy = bool(self._probations) or self._has_reports
                await self._wakeup.wait(trio.current_time() + POLL_INTERVAL if is_busy else math.inf)

    def _update_watched(self) -> None:
        """End the probations that are over, and sample the VIPs of the others once this node has them."""
        now = trio.current_time()
        for key in [key for key, probation in self._probations.items() if now >= probation.until]:
            del self._probations[key]
            self._is_outdated = True
        if not self._is_outdated:
            return
        watched: dict[str, list[str]] = {}
        interfaces: dict[str, tuple[str, ...]] = {}
        for key in self._probations:
            for address in self._plan.services[key].addresses:
                # A shared address may have several statuses.  `announces`: this node's Services.
                for status in find_entries(self._context.dataplane.vip_statuses, address):
                    if key in status.announces:
                        watched.setdefault(address, []).append(key)
                        interfaces[address] = status.interfaces
        self._watched, self._is_outdated = watched, False
        self._sampler.watch(interfaces)

    def _take_flows(self) -> list[FlowTuple]:
        """Return the flows of clients' new attempts.  Skip nodes, whose test SYNs complete no handshake."""
        if not (flows := self._sampler.take()):
            return []
        vips = {address.packed for address in parse_valid_addresses(self._watched)}
        members = (member.address for member in self._context.dataplane.member_statuses)
        listed = (each for node in self._context.cluster.nodes.objects.values() for each in node.internal_ips)
        nodes = {address.packed for address in parse_valid_addresses({*members, *listed})}
        return [flow for flow in flows if flow.destination in vips and flow.source not in nodes]

    def _note(self, found: Iterable[Attempt]) -> None:
        by_service: dict[str, list[Attempt]] = {}
        for attempt in found:
            for key in self._watched.get(attempt.kind.vip, ()):
                if key in self._probations and _may_be_for(self._plan.services[key], attempt):
                    by_service.setdefault(key, []).append(attempt)
        for key, of_service in by_service.items():
            self._probations[key].note_attempts(of_service)

    async def _test_former_owners(self) -> None:
        """Test the ports with failed attempts through the former owners."""

        async def test(key: str, probation: Probation, kind: ClientKind) -> None:
            best = Tally()
            for node in probation.former_owners:
                if best.failures or not best.tries:
                    best = max(
                        best,
                        await self._test_port(key, node, kind),
                        key=lambda each: each.tries - each.failures,
                    )
            probation.note_test(kind, best)

        due = [(key, each, kind) for key, each in self._probations.items() for kind in each.kinds_to_test]
        async with trio.open_nursery() as nursery:
            for arguments in due[:MAX_TESTS]:
                nursery.start_soon(test, *arguments)
        if any(kind.protocol == "TCP" for _, _, kind in due):
            self._sampler.take()  # discard the attempts that began before these tests

    async def _test_port(self, key: str, former_owner: str, kind: ClientKind) -> Tally:
        """Return how a port does through the former owner; without tries if the VIP cannot return there."""
        context, planned = self._context, self._plan.services.get(key)
        if planned is None or not can_take_back(
            self._plan, planned, former_owner, context.dataplane.availability, unix_time()
        ):
            return Tally()
        if kind.protocol != "TCP":  # no test is possible, so the former owner's conntrack decides
            return Tally(tries=1)
        if planned.service.has_source_ranges:  # these may block the SYNs, so the former owner tests itself
            return Tally(tries=1)
        syns = {LanConnection(former_owner, kind.vip, kind.port): count_syns(planned.slices)}
        results = await context.send_test_syns(syns, target_tests.SYN_TIMEOUT)
        return Tally.of(results[0]) if results else Tally()

    async def _report(self) -> None:
        """Make the annotations of this node's ServiceL2Statuses equal to the results of the probations."""
        reports = {key: found for key, each in self._probations.items() if (found := each.unanswered_clients)}
        if not reports and not self._has_reports:
            return
        own = statuses.list_own(self._context)
        self._has_reports = bool(reports) or any(status.unanswered for status in own)
        for status in own:
            if (clients := reports.get(status.service_key, ())) != status.unanswered:
                annotations = {UNANSWERED_ANNOTATION: ",".join(clients)}
                # When the report is removed, remove the former owner's confirmation too.
                annotations |= {} if clients else {ANSWERED_BEFORE_ANNOTATION: ""}
                if not await statuses.annotate(self._context, status, annotations):
                    await trio.sleep(REPLY_TIMEOUT)  # the write has failed; the next round repeats it
                    return


def _may_be_for(planned: PlannedService, attempt: Attempt) -> bool:
    """Return whether an attempt may be for a port of the Service."""
    service, kind = planned.service, attempt.kind
    # `ports` is read only with connection persistence.  Otherwise only `tcp_ports` is known.
    if service.ports:
        return any((port.protocol, port.port) == (kind.protocol, kind.port) for port in service.ports)
    return kind.protocol != "TCP" or kind.port in service.tcp_ports
