"""Attaches the prompts for waiting clients to the control plane."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from collections.abc import Set as AbstractSet
from itertools import chain
from typing import Final

import trio

from crier.election.cluster_state import ClusterView
from crier.election.moves import find_ready_nodes
from crier.kube.model.incidents import Connections
from crier.net import prompts
from crier.net.packets import ip_to_bytes
from crier.ops import logs
from crier.ops.metrics import Family, unlabeled_metric
from crier.ops.pacing import Wakeup, sleep_until_tick
from speaker.controlplane.feature import Context, Feature
from speaker.controlplane.l2.plan import L2Plan, PlannedService
from speaker.features.persistence.feature import ConnectionPersistence
from speaker.features.waiting_clients import closing, lists
from speaker.features.waiting_clients.backups import Backups
from speaker.features.waiting_clients.lists import Request, Update, VipPort
from speaker.features.waiting_clients.sharing import Sharing
from speaker.ipc.messages import FromPeer, NotSent, SendToPeer

log = logs.get(__name__)

SCAN_INTERVAL: Final = 2.5
"""Seconds between two searches for new connections, and so the greatest age of one that no backup knows."""
QUIET_SCAN_INTERVAL: Final = 30.0
"""The same while the BPF program counts no new flow."""
FINISHING_TIME: Final = 0.4
"""Seconds that running requests get before this node ends its connections.  With the prompts that follow,
this must fit into the speaker's stop."""
SERVER_PROMPT_PAUSES: Final = (0.5, 1.0, 3.0)
"""Seconds before each prompt for the servers after this node's return, while its peers test their paths."""


class WaitingClients(Feature):
    """Shares this node's connections with its backups, and is a backup for other nodes."""

    def __init__(self, context: Context, persistence: ConnectionPersistence) -> None:
        self._context, self._persistence, self._me = context, persistence.manager, context.settings.node_name
        self._sharing = Sharing(self._me)
        self._backups = Backups(self._me, is_restarted=context.dataplane.hello.controlplane_starts > 1)
        self._plan = L2Plan()
        self._prompts_due, self._servers_due, self._closing_due = Wakeup(), Wakeup(), Wakeup()
        self._was_asked_to_close = False

    async def start(self, nursery: trio.Nursery) -> None:
        nursery.start_soon(self._share_connections)
        nursery.start_soon(self._prompt_clients)
        nursery.start_soon(self._prompt_servers)
        nursery.start_soon(self._close_on_request)

    def handle_plan(self, plan: L2Plan, view: ClusterView) -> None:
        before, self._plan, node = self._plan, plan, view.nodes.get(self._me)
        is_asked_to_close = node is not None and node.should_close_connections
        if is_asked_to_close and not self._was_asked_to_close:
            self._closing_due.set()
        self._was_asked_to_close = is_asked_to_close
        if vips := {port.vip for port in self._backups.list_waiting_ports()}:
            changed = (each for change in plan.list_changes(before) for each in (change.before, change.after))
            if any(ip_to_bytes(address) in vips for each in changed if each for address in each.addresses):
                self._prompts_due.set()

    def handle_members(self) -> None:
        if (report := self._context.dataplane.members) is not None:
            self._send(self._backups.handle_members(report.members, report.absences, report.own_side))
            self._prompts_due.set()

    def handle_peer_message(self, message: FromPeer | NotSent) -> None:
        if isinstance(message, NotSent):
            self._sharing.handle_lost_list(message.node)
            return
        try:
            decoded = lists.decode(message.payload)
        except lists.BadList as problem:
            log.debug("connection_list_unreadable", why=str(problem))
            return
        match decoded:
            case Update(sender) if not self._backups.handle_update(decoded):
                self._send([(sender, Request(self._me))])
            case Request(sender, has_prompted):
                self._sharing.handle_lost_list(sender)
                if has_prompted:
                    self._servers_due.set()

    def list_metrics(self) -> Iterator[Family]:
        yield unlabeled_metric(
            "crier_speaker_shared_connections",
            "TCP connections of this node that peers know, to reset their idle clients after its death.",
            self._sharing.count_shared,
        )

    async def end_connections(self) -> None:
        await self._close(has_time=False)

    async def _close(self, *, has_time: bool) -> None:
        vips = {ip_to_bytes(address) for each in self._plan.services.values() for address in each.addresses}
        connections = await trio.to_thread.run_sync(closing.find, vips, self._persistence.tables)
        if not (count := max(len(connections.entries), len(connections.keys))):
            return
        await trio.sleep(FINISHING_TIME)
        log.info("ending_connections", connections=count)
        await trio.to_thread.run_sync(closing.forget, connections, self._persistence.tables)
        started_at = trio.current_time()
        for delay in prompts.schedule_rounds(count if has_time else 1):
            await trio.sleep_until(started_at + delay)
            await trio.to_thread.run_sync(closing.prompt_both_ends, connections)
        if has_time:  # a speaker that stops writes no further report
            counts = await trio.to_thread.run_sync(connections.count_by_port)
            self._report(self._context.settings.node_name, counts)

    def _report(self, node: str, counts: Mapping[VipPort, int]) -> None:
        """Tell the record of incidents whose clients are prompted because of a node."""
        services = {port: planned.service.key for port, planned in _find_services(self._plan, counts.keys())}
        for port, count in counts.items():
            self._context.report_connections(node, services.get(port, ""), Connections(prompted=count))

    def _send(self, messages: Iterable[tuple[str, lists.Message]]) -> None:
        for node, message in messages:
            self._context.send(SendToPeer(node, lists.encode(message)))

    async def _share_connections(self) -> None:
        added, scanned_at = -1, 0.0
        while True:
            await sleep_until_tick(SCAN_INTERVAL)
            program, now = self._persistence.program, trio.current_time()
            if program is None or not self._persistence.is_program_working:
                continue
            added_before, added = added, program.read_counters().added
            may_have_changed = added != added_before or now >= scanned_at + QUIET_SCAN_INTERVAL
            if may_have_changed or self._sharing.has_connections:
                near = self._context.find_persistent_peers()
                self._sharing.handle_members(self._context.dataplane.member_statuses, near)
            if may_have_changed or self._sharing.needs_complete_list:
                scanned_at = now
                await self._scan()

    async def _scan(self) -> None:
        if (tables := self._persistence.tables) is None:
            return
        try:
            scan = await trio.to_thread.run_sync(
                lists.scan, tables.list_own_keys(), self._sharing.begin_scan()
            )
        except OSError as problem:
            log.debug("connections_not_listed", error=problem.strerror)
            return
        self._send(self._sharing.end_scan(scan))

    async def _prompt_clients(self) -> None:
        while True:
            await self._prompts_due.wait(self._backups.find_next_deadline())
            now = trio.current_time()
            if waiting := self._backups.list_waiting_ports():
                found = _find_services(self._plan, waiting)
                self._backups.handle_pods({port: find_ready_nodes(each.slices) for port, each in found}, now)
            for node, clients in self._backups.take_first_prompts(now).items():
                self._report(node, {port: lists.count([(port, each)]) for port, each in clients.items()})
            if due := self._backups.take_due(now):
                log.info("prompting_clients", connections=sum(lists.count(each.items()) for each in due))
                replies = chain.from_iterable(map(lists.list_replies, due))
                await trio.to_thread.run_sync(prompts.prompt_clients, replies)

    async def _prompt_servers(self) -> None:
        while True:
            await self._servers_due.wait()
            for pause in SERVER_PROMPT_PAUSES:
                await trio.sleep(pause)
                if (tables := self._persistence.tables) is not None:
                    await trio.to_thread.run_sync(closing.prompt_own_servers, tables)

    async def _close_on_request(self) -> None:
        while True:
            await self._closing_due.wait()
            await self._close(has_time=True)


def _find_services(plan: L2Plan, ports: AbstractSet[VipPort]) -> Iterator[tuple[VipPort, PlannedService]]:
    """Yield those of these ports that belong to a Service, each with that Service."""
    for planned in plan.services.values():
        numbers = [port.port for port in planned.service.ports if port.protocol == "TCP"]
        own = {VipPort(vip, number) for vip in map(ip_to_bytes, planned.addresses) for number in numbers}
        for port in own & ports:
            yield port, planned
