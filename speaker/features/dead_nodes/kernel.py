"""Brings the nftables table and conntrack in line with a plan.

When a plan no longer permits redirected connections, they end in three steps, because a proxy would keep them
in a pool for good: the rules reset them, their clients get a prompt, and the remaining entries are deleted.
Until then, the redirect is *closing*, and the table stays.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Container, Mapping
from contextlib import suppress
from functools import partial
from math import inf
from typing import Final

import trio

from crier.kube.model.incidents import Connections
from crier.net import conntrack, prompts
from crier.net.conntrack import FlowTuple
from crier.net.nftables import lease
from crier.net.nftables.ruleset import Table
from crier.net.nftables.table import KernelTable
from crier.ops import logs
from crier.ops.pacing import Wakeup
from speaker.features.dead_nodes import flows, rules
from speaker.features.dead_nodes.plan import Frontend, Kind, Plan
from speaker.features.dead_nodes.port_pods import Backend
from speaker.features.dead_nodes.rounds import Orphans, Rounds

log = logs.get(__name__)

REPLY_TIME: Final = 0.2
"""Seconds that a proxy on this node gets to reply to a prompt."""
CENSUS_INTERVAL, CENSUS_PAUSE = 10.0, 100
"""The pause between two searches for the connections that may finish: at least so many seconds, and at least
this multiple of a search's duration."""


class Kernel:
    """Owns the table.  One task calls its methods, and another runs `follow_flows`."""

    def __init__(
        self,
        table_name: str,
        request_write: Callable[[], None],
        report: Callable[[str, str, Connections], None],
    ) -> None:
        """`report` gets the numbers of the connections that were affected because of a node, by Service."""
        self._report = report
        self._uncounted: dict[Frontend, str] = {}
        """The redirects that have ended, each with the node of its pod."""
        self._kernel, self._request_write = KernelTable(table_name), request_write
        self.has_table = False
        self._plan = Plan()
        """The plan that was written last."""
        self._lease_ends_at = inf
        self.lapses = 0
        """How often the lease has ended while the plan had detours."""
        self._closing: frozenset[Frontend] = frozenset()
        self._table: tuple[object, Table] | None = None
        """The inputs and the result of the last `make_table`."""
        self._flows_due = Wakeup()
        self._rounds, self._orphans = Rounds(), Orphans()
        self._census_at = inf
        self.finished: frozenset[Backend] = frozenset()
        """The pods whose redirected connections were allowed to finish, and have done so."""
        self._problem = ""

    async def remove_leftovers(self) -> None:
        """End the redirected connections of a speaker that has crashed, and remove its table."""
        with suppress(OSError):  # usually, there is no table
            keys = await trio.to_thread.run_sync(self._read_keys, rules.REDIRECTED_SETS)
            self.has_table, self._closing = True, frozenset(map(rules.decode_redirected, keys))
            await self._remove()

    async def take_heard(self) -> list[bytes]:
        """Return the watched addresses that have sent a packet since the last call.  Raises OSError."""
        return await trio.to_thread.run_sync(self._take_heard) if self._plan.watched else []

    async def write(self, plan: Plan, node: rules.Node) -> None:
        """Write a plan and renew the lease, or remove a table that is not needed.  Raises OSError."""
        before, redirected = self._plan, plan.list_redirected()
        closing = (self._closing | before.list_redirected()) - redirected
        had_table, self.has_table = self.has_table, bool(plan.detours or plan.watched or closing)
        if self.has_table:
            await trio.to_thread.run_sync(self._write, plan, closing, node)
        elif had_table:
            self._table = None
            await trio.to_thread.run_sync(self._kernel.remove)
        # `follow_flows` may have closed redirects meanwhile, so `closing` is outdated.
        self._plan, self._closing = plan, (self._closing | before.list_redirected()) - redirected
        self._note_lease(before)
        self._schedule_work(before, plan)

    def _note_lease(self, before: Plan) -> None:
        """Report if this write came too late.  Flows may have gone to avoided pods meanwhile."""
        now = trio.current_time()
        if before.detours and now > self._lease_ends_at:
            self.lapses += 1
            log.warning(
                "detour_lapsed", nodes=sorted(before.nodes), seconds=round(now - self._lease_ends_at, 1)
            )
            self._rounds.start_again(now)
        self._lease_ends_at = now + rules.LEASE_TIME

    def _schedule_work(self, before: Plan, plan: Plan) -> None:
        now, finishing = trio.current_time(), plan.list_finishing()
        self._rounds.handle_plan(before, plan, now)
        self.finished &= {(each.address, each.port) for each in finishing}
        if finishing - before.list_finishing():
            self._census_at = now
        for frontend, detour in before.detours.items() if plan is not before else ():
            if detour.kind is Kind.POD and detour.backends and frontend not in plan.detours:
                self._uncounted[frontend] = before.watched.get(frontend.address, "")
        if self._closing or self._uncounted or now >= self._find_next_work():
            self._flows_due.set()

    def handle_gone_nodes(self, gone: Container[str]) -> None:
        """Note which nodes are still gone.  Call this after `write`: no rule may redirect a prompt."""
        self._orphans.handle_gone_nodes(gone, trio.current_time())
        if self._orphans.due_at < inf:
            self._flows_due.set()

    async def close(self) -> None:
        try:
            await self._remove()
        except OSError as error:
            log.debug("table_not_removed", error=error.strerror, expires_in=rules.LEASE_TIME)
        self._kernel.close()

    async def follow_flows(self, is_provisional: Callable[[FlowTuple], bool]) -> None:
        """Run beside the writes of the table, because reading a large conntrack table takes seconds."""
        while True:
            await self._flows_due.wait(self._find_next_work())
            try:
                await self._apply_detours(is_provisional)
                await self._count_redirected()
                await self._close_redirects()
                await self._find_finished()
            except OSError as problem:
                if str(problem) != self._problem:
                    log.warning("flows_not_moved", error=str(problem))
                self._problem = str(problem)
            if orphans := self._orphans.take_due(trio.current_time()):
                await trio.to_thread.run_sync(prompts.prompt_servers, map(FlowTuple.reverse, orphans))

    def _find_next_work(self) -> float:
        return min(self._rounds.due_at, self._orphans.due_at, self._census_at)

    async def _apply_detours(self, is_provisional: Callable[[FlowTuple], bool]) -> None:
        """Make a round through conntrack, if one is due."""
        if trio.current_time() < self._rounds.due_at:
            return
        plan, is_first = self._plan, self._rounds.is_first
        apply = partial(flows.apply_detours, plan.detours, is_last=self._rounds.begin())
        try:
            remainder = await trio.to_thread.run_sync(apply)
            self._orphans.add(remainder.orphans, plan.watched)
            if provisional := [each for each in remainder.unreplied if is_provisional(each.original)]:
                await trio.to_thread.run_sync(conntrack.delete_entries, provisional)
                remainder.moved.update(each.reply.source for each in provisional)
        except OSError:
            self._rounds.handle_failure(trio.current_time())
            raise
        self._rounds.handle_success(trio.current_time(), prompted=remainder.prompted)
        self._problem = ""
        for node, count in _sum_by_node(remainder.moved, plan.watched).items():
            self._report(node, "", Connections(moved=count))
        for (pod, frontend), count in (+remainder.reset).items() if is_first else ():
            self._report(plan.watched.get(pod, ""), plan.owners.get(frontend, ""), Connections(reset=count))

    async def _count_redirected(self) -> None:
        """Count when a redirect ends.  Conntrack keeps a closed connection for two minutes."""
        ended, self._uncounted = self._uncounted, {}
        if ended:
            by_pod = await trio.to_thread.run_sync(flows.count_redirected, ended.keys())
            nodes = {frontend.address: node for frontend, node in ended.items()}
            for node, count in _sum_by_node(by_pod, nodes).items():
                self._report(node, "", Connections(redirected=count))

    async def _find_finished(self) -> None:
        if (started_at := trio.current_time()) < self._census_at:
            return
        finishing = self._plan.list_finishing()
        self._census_at = started_at + CENSUS_INTERVAL if finishing else inf
        if finishing:
            unused = await trio.to_thread.run_sync(flows.find_unused, finishing)
            pause = CENSUS_PAUSE * (trio.current_time() - started_at)
            self._census_at = max(self._census_at, started_at + pause)
            self.finished = frozenset((each.address, each.port) for each in unused)
            self._request_write()

    async def _remove(self) -> None:
        await self.write(Plan(), rules.Node())
        await self._close_redirects()
        await self.write(Plan(), rules.Node())

    async def _close_redirects(self) -> None:
        if not (closing := self._closing):
            return
        if entries := await trio.to_thread.run_sync(flows.prompt_redirected, closing):
            await trio.sleep(REPLY_TIME)
            await trio.to_thread.run_sync(conntrack.delete_entries, entries)
        self._closing -= closing
        self._request_write()

    def _write(self, plan: Plan, closing: frozenset[Frontend], node: rules.Node) -> None:
        if self._table is None or self._table[0] != (plan, closing, node):
            self._table = (plan, closing, node), rules.make_table(plan, closing, node)
        self._kernel.write(lease.renew(self._table[1]))

    def _read_keys(self, names: tuple[str, ...]) -> list[bytes]:
        return [key for name in names for key in self._kernel.read_keys(name)]

    def _take_heard(self) -> list[bytes]:
        if heard := self._read_keys(rules.HEARD_SETS):
            for name in rules.HEARD_SETS:
                self._kernel.refill(name, ())
        return heard


def _sum_by_node(by_pod: Mapping[bytes, int], nodes: Mapping[bytes, str]) -> Counter[str]:
    sums = Counter[str]()
    for pod, count in by_pod.items():
        sums[nodes.get(pod, "")] += count
    return +sums
