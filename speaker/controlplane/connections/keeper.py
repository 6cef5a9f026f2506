"""Keeps the kernel's rules and sets up to date, and sends the tests that `Paths` asks for.

No decision of the data plane waits for a write.  The kernel is prepared for a take-over before it happens.
"""

from __future__ import annotations

import math
import random
from collections.abc import Callable
from ipaddress import ip_address
from typing import Final

import trio

from crier.net.frame_counters import count_received
from crier.ops import logs
from crier.ops.pacing import Wakeup
from speaker.connections import conntrack
from speaker.connections.ruleset import Rules
from speaker.connections.sets import node_id
from speaker.connections.table import Table, count_connections
from speaker.controlplane.connections.contents import WantedContents
from speaker.controlplane.connections.paths import Paths
from speaker.controlplane.connections.probes import ProbeSocket
from speaker.controlplane.connections.spreading import Spreading
from speaker.controlplane.kube_proxy import KubeProxyWatch
from speaker.controlplane.l2.plan import L2Plan
from speaker.controlplane.status import events
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import ConnectionRules, LanLink, Members
from speaker.settings import Settings

log = logs.get(__name__)

CHECK_INTERVAL: Final = 1.0
"""Seconds between two looks at whether the rules are still there."""
RENEW_INTERVAL: Final = 120
"""Seconds between two renewals of the lease.  At rest, nothing else is committed."""
ANSWER_TIME: Final = 0.02
"""Seconds from a test until its answer is read."""
PATH_TIME: Final = 1.0
"""Longest time in seconds that a node with new rules looks for paths before it attracts packets."""
START_TIME: Final = 5.0
"""Longest time in seconds that it waits for anything."""
NEEDED_TIME: Final = 300
"""With keeping turned off, the rules are deleted when no connection has needed them for so many seconds."""
MAX_FAILURES: Final = 3
"""Number of refused writes in a row after which the table is replaced.  It may be another version's."""
RETRY_INTERVAL: Final = 60.0
"""Seconds between two attempts if the kernel refuses that, too."""


class Keeper:
    """Does nothing until the data plane has reported an interface."""

    def __init__(
        self,
        settings: Settings,
        dataplane: DataPlaneState,
        kube_proxy: KubeProxyWatch,
        *,
        send: Callable[[ConnectionRules], None],
        record: Callable[[events.Event], None],
        on_ready: Callable[[], None],
    ) -> None:
        """`send` passes a message to the data plane.  `record` sends a Kubernetes Event."""
        self._settings, self._dataplane, self._kube_proxy = settings, dataplane, kube_proxy
        self._send, self._record, self._on_ready = send, record, on_ready
        self._node = dataplane.hello.node
        self.paths = Paths(self._node, settings.connection_wait, random.SystemRandom())
        self._write_due, self._test_due = Wakeup(), Wakeup()
        self.spreading = Spreading(dataplane, self.paths, self._write_due.set) if settings.balance else None
        self.table: Table | None = None
        self.error: OSError | None = None
        """The reason why the kernel refuses the rules."""
        self.links: tuple[LanLink, ...] = ()
        self.is_ready = True
        """False while this node must attract no packets, because it could not find their connections yet."""
        self._has_begun = self._works = self._serves = False
        self._ready_at = self._renew_at = self._needed_until = math.inf
        self._told: ConnectionRules | None = None
        self._plan: L2Plan | None = None
        self._members: Members | None = None
        self._wanted = WantedContents(self.paths)
        self._failures = 0

    # ------------------------------------------------------------------------------------------------ inputs

    def set_plan(self, plan: L2Plan) -> None:
        if self._plan is None:
            self._ready_at = trio.current_time() + START_TIME
        self._plan = plan
        self._write_due.set()

    def update(self) -> None:
        """Apply the newest reports of the data plane."""
        state = self._dataplane
        self._update_links()
        if state.knows_members and state.members is not None and state.members is not self._members:
            if self._members is None:
                self._ready_at = min(self._ready_at, trio.current_time() + PATH_TIME)
            self._members = state.members
            self.paths.set_members(state.members.members, state.members.macs, trio.current_time())
        self._write_due.set()
        self._test_due.set()

    def _update_links(self) -> None:
        links = tuple(link for link in self._dataplane.links if not conntrack.comes_first(link.is_bridge))
        if links != self.links:
            self.links = links
            self.paths.set_links(links)
            self._renew_at = -math.inf
            self._test_due.set()
        if links and self._dataplane.hello.membership and not self._has_begun:
            self._begin()

    def _begin(self) -> None:
        """Go on with the rules of an earlier speaker, or let the data plane wait for new ones."""
        self._has_begun = True
        try:
            self.table = table = Table()
        except OSError as problem:
            self._fail(problem)
            return
        self._works = table.works()
        if self._works:
            ready = table.read("ready")
            self.paths.restore(table.read("macs"), ready)
            self._serves = any(key[4:10] == node_id(self._node) for key in ready)
            self._wanted.sets = {name: table.read(name) for name in self._wanted.sets}
        self._needed_until = trio.current_time() + NEEDED_TIME if self._works else -math.inf
        self.is_ready = self._works or not self._settings.keep_connections
        self._tell()

    def _fail(self, problem: OSError) -> None:
        if self._settings.keep_connections and str(problem) != str(self.error):
            log.warning("connections_not_kept", why=problem.strerror)
        self.error = problem

    def _tell(self) -> None:
        spreads = self._works and self._serves and self.spreading is not None
        if (message := ConnectionRules(self.is_ready, self._works, spreads)) != self._told:
            self._told = message
            self._send(message)

    async def count_connections(self) -> dict[str, int] | None:
        """Return the number of open connections that this node serves, by VIP; None if it is unknown."""
        try:
            found = await trio.to_thread.run_sync(count_connections) if self._works else None
        except OSError:
            return None
        return None if found is None else {str(ip_address(vip)): number for vip, number in found.items()}

    # ------------------------------------------------------------------------------------------------- tasks

    async def run(self) -> None:
        """Run until cancelled, or until the rules are turned off.  The rules outlive this process."""
        while self.table is None:
            await self._write_due.wait()
        table, probes = self.table, ProbeSocket()
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._test_paths, table, probes)
                if self.spreading is not None:
                    nursery.start_soon(self.spreading.run)
                while await self._write(table):
                    self._check_ready()
                    self._tell()
                    if self._failures > MAX_FAILURES:
                        await trio.sleep(RETRY_INTERVAL)
                    until = trio.current_time() + CHECK_INTERVAL
                    await self._write_due.wait(until if self.is_ready else min(until, self._ready_at))
                nursery.cancel_scope.cancel()
            self._works = False
            self._tell()
        finally:
            self.table = None
            table.close()
            probes.close()

    def _check_ready(self) -> None:
        if not self.is_ready:
            has_paths = self._works and self._wanted.has_paths and not self.paths.find_unreached()
            self.is_ready = has_paths or self.error is not None or trio.current_time() >= self._ready_at
            if self.is_ready:
                self._on_ready()

    @property
    def _can_test(self) -> bool:
        return self._works and self._members is not None

    async def _test_paths(self, table: Table, probes: ProbeSocket) -> None:
        while True:
            await self._test_due.wait(self.paths.next_deadline() if self._can_test else math.inf)
            self._read_answers(table, probes)  # late ones
            version = self.paths.version
            frames = {link.index: count_received({link.name}) for link in self.paths.find_doubted()}
            tests = self.paths.tick(trio.current_time(), frames) if self._can_test else []
            for test in tests:
                probes.send(test, self._dataplane.own_addresses)
            if self.paths.version != version:
                self._write_due.set()
            if tests:
                await trio.sleep(ANSWER_TIME)
                self._read_answers(table, probes)

    def _read_answers(self, table: Table, probes: ProbeSocket) -> None:
        if self.paths.is_waiting:
            version = self.paths.version
            for test in self.paths.answered(map(int.from_bytes, table.read("heard")), trio.current_time()):
                probes.send(test, self._dataplane.own_addresses, ends=True)
            if self.paths.version != version:
                self._write_due.set()

    async def _write(self, table: Table) -> bool:
        """Write what has changed.  Return False if the rules are turned off, and gone."""
        now, keeps = trio.current_time(), self._settings.keep_connections
        self._update_links()  # a network plugin may have turned the filter of bridges on
        try:
            if not keeps and now >= self._needed_until and not table.read("needed"):
                await trio.to_thread.run_sync(table.delete)
                return False
            if self._works and self.links and now < self._renew_at and not table.works():
                self._works = False
                self._record(events.rules_restored(self._node))
            if self._works:
                await self._commit(table)  # first the nodes: one of them may have failed just now
            if self._plan is not None and self.links and (self._works or keeps):
                await self._list_services(self._plan)
                await (self._commit(table) if self._works else self._create(table))
        except OSError as problem:
            self._failures += 1
            self._works = self._works and self._failures < MAX_FAILURES
            self._fail(problem)
        else:
            self._failures, self.error = 0, None
        return True

    async def _list_services(self, plan: L2Plan) -> None:
        self._wanted.update_vips(plan)
        if self._members is not None:
            version = self.paths.version
            self._wanted.update_owners(self._dataplane, trio.current_time())
            await self._wanted.update_shares(
                self.spreading.plan(plan, serves=self._serves) if self.spreading else {}
            )
            if self.paths.version != version:
                self._test_due.set()

    async def _create(self, table: Table) -> None:
        """Write new rules.  Until they have the older connections, they know no node, and so deny none."""
        rules, own = self._describe(), self.paths.list_elements(serves=False)["own"]
        vips = {name: self._wanted.sets[name] for name in ("vips4", "vips6")}
        await trio.to_thread.run_sync(table.delete)
        await trio.to_thread.run_sync(table.write, rules, {**vips, "own": own}, self._lease)
        await trio.to_thread.run_sync(table.adopt, rules.open_time)
        self._works = True
        log.info("connections_kept", interfaces=[link.name for link in self.links])
        await self._commit(table)
        self._test_due.set()

    @property
    def _lease(self) -> int:
        """The rules work longer than a node keeps its VIPs without its speaker."""
        return self._settings.stand_in_time + 2 * RENEW_INTERVAL

    def _describe(self) -> Rules:
        return Rules(
            tuple((link.index, link.name) for link in self.links),
            conntrack.read_open_time(),
            self._wanted.tables.sizes if self.spreading else (),
            0 if self._settings.keep_connections else NEEDED_TIME,
        )

    async def _commit(self, table: Table) -> None:
        if self._kube_proxy.works is not None:
            self._serves = self._kube_proxy.works and self.spreading is not None
        if self._members is not None:
            self._wanted.update_nodes(serves=self._serves)
        now, rules, links = trio.current_time(), self._describe(), self.links
        lease = self._lease if now >= self._renew_at else 0
        if lease or not table.has(rules, self._wanted.sets):
            await trio.to_thread.run_sync(table.write, rules, dict(self._wanted.sets), lease)
            if lease and links == self.links:
                self._renew_at = now + RENEW_INTERVAL
