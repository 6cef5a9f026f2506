"""Brings the nftables table and conntrack in line with a plan.

A redirect ends in three steps, because a proxy would keep its connections in a pool for good: the rules reset
these connections, their clients get a prompt, and the remaining entries are deleted.  Until then, the
redirect is *closing*, and the table stays.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import inf
from typing import Final

import trio

from crier.net.conntrack import FlowTuple
from crier.net.nftables import lease
from crier.net.nftables.ruleset import Table
from crier.net.nftables.table import KernelTable
from crier.ops import logs
from crier.ops.pacing import Wakeup
from speaker.features.dead_nodes import flows, rules
from speaker.features.dead_nodes.plan import Detour, Frontend, Plan

log = logs.get(__name__)

REPLY_TIME: Final = 0.2
"""Seconds that a proxy on this node gets to reply to a prompt."""
MAX_PROMPTS, PROMPT_INTERVAL = 2, 0.6
"""How often other clients are prompted, because a packet can be lost, and the seconds in between.
Linux replies to at most one prompt in 0.5 s."""


class Kernel:
    """Owns the table.  One task calls its methods, and another runs `follow_flows`."""

    def __init__(self, table_name: str, request_write: Callable[[], None]) -> None:
        self._kernel, self._request_write = KernelTable(table_name), request_write
        self.has_table = False
        self._plan = Plan()
        """The plan that was written last."""
        self._closing: frozenset[Frontend] = frozenset()
        self._table: tuple[object, Table] | None = None
        """The inputs and the result of the last `make_table`."""
        self._flows_due = Wakeup()
        self._has_new_flows = False
        """True if the plan affects flows that no round through conntrack has looked for yet."""
        self._rounds = 0
        """Number of rounds since the first prompt; 0 if no further round is needed."""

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
        self._has_new_flows |= plan is not before and _affects_more_flows(before, plan)
        if self._closing or self._has_new_flows:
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
            await self._flows_due.wait(trio.current_time() + PROMPT_INTERVAL if self._rounds else inf)
            try:
                await self._apply_detours(is_provisional)
                await self._close_redirects()
            except OSError as problem:
                self._rounds = 0
                log.warning("flows_not_moved", error=str(problem))

    async def _apply_detours(self, is_provisional: Callable[[FlowTuple], bool]) -> None:
        """Make one round through conntrack.  The round after the last prompts deletes the entries."""
        if self._has_new_flows:
            self._has_new_flows, self._rounds = False, 0
        is_last = self._rounds == MAX_PROMPTS
        apply = partial(flows.apply_detours, self._plan.detours, is_last=is_last)
        has_prompted, unreplied = await trio.to_thread.run_sync(apply)
        if provisional := [each for each in unreplied if is_provisional(each.original)]:
            await trio.to_thread.run_sync(flows.delete, provisional)
        if is_last:
            self._rounds = 0
        elif has_prompted or self._rounds:
            self._rounds += 1

    async def _remove(self) -> None:
        await self.write(Plan(), rules.Node())
        await self._close_redirects()
        await self.write(Plan(), rules.Node())

    async def _close_redirects(self) -> None:
        if not (closing := self._closing):
            return
        if entries := await trio.to_thread.run_sync(flows.prompt_redirected, closing):
            await trio.sleep(REPLY_TIME)
            await trio.to_thread.run_sync(flows.delete, entries)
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


def _affects_more_flows(before: Plan, after: Plan) -> bool:
    def is_covered(detour: Detour, earlier: Detour | None) -> bool:
        return earlier is not None and detour.avoided <= earlier.avoided and detour.dead <= earlier.dead

    return not all(is_covered(each, before.detours.get(key)) for key, each in after.detours.items())
