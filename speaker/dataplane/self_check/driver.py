"""Sends the queries of `monitor`, which check that the LAN gets the right answers for each VIP."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Sequence
from typing import Final

import trio

from crier.ops.pacing import Wakeup
from speaker.dataplane.l2.answers import pack
from speaker.dataplane.l2.driver import Layer2Driver
from speaker.dataplane.ownership.core import Ownership
from speaker.dataplane.self_check.control import choose_control
from speaker.dataplane.self_check.monitor import MAX_QUERIES, RECHECK_AFTER, Finding, Query, VipMonitor

FEW_VIPS: Final = 1000
"""If there are more VIPs, new ones wait for their turn."""
ASK_TIME: Final = 10.0
"""Seconds for which `ask` waits for a result."""


class VipChecks:
    def __init__(
        self,
        monitor: VipMonitor,
        ownership: Ownership,
        l2: Layer2Driver,
        found: Callable[[Finding, str | None], None],
    ) -> None:
        """`found` is called with each finding and the node that should answer for the VIP."""
        self._monitor, self._ownership, self._l2, self._found = monitor, ownership, l2, found
        self._asked: dict[str, float] = {}
        """The VIPs of `ask` without a result, and when they were asked for."""
        self.answered: Callable[[], None] = lambda: None
        """Called when there is a result for a VIP of `ask`."""
        self.evaluated: Callable[[], None] = lambda: None
        """Called after each round of answers."""
        self.controlled: frozenset[bytes] = frozenset()
        """The addresses of other nodes for which the last round has asked (`control`)."""
        self.controlled_changed: Callable[[], None] = lambda: None
        """Called before the queries for other addresses leave.  Their answers must pass the filter."""
        self._check_soon = Wakeup()
        self._claimed: frozenset[str] = frozenset()
        self._owners: dict[str, str | None] = {}
        """The owner of each VIP at the last round."""

    async def run(self) -> None:
        """Check with queries which hosts answer for the VIPs, and report faults, until cancelled."""
        while True:
            next_round_at = trio.current_time() + self._monitor.pause()
            await self._check_soon.wait(next_round_at)
            now = trio.current_time()
            if now < next_round_at:
                continue  # the pause is shorter now
            for finding in self._monitor.evaluate(now, self._expected_owner):
                self._found(finding, self._expected_owner(finding.address))
            self.evaluated()
            for address, asked_at in [*self._asked.items()]:
                if (self._monitor.answered_at(address) or 0.0) > asked_at:
                    self.answered()
                elif now < asked_at + ASK_TIME:
                    continue
                del self._asked[address]
            self._check_moved(now)
            if self._ownership.may_answer:
                speakers = len(self._ownership.peers.reachable or ()) or 1
                addresses, is_mine = self._ownership.addresses(), self._ownership.is_witness
                chosen = self._monitor.choose(addresses, now, speakers, is_mine)
                self._send([*filter(None, map(self._make_query, chosen))], now)

    def check_stand_in(self, owner: str, now: float) -> None:
        """Check soon that the LAN gets this node's answers for a VIP of `owner`.  A switch may drop them."""
        vips = filter(None, map(self._ownership.vip, self._ownership.addresses()))
        if (vip := next((vip for vip in vips if vip.owner == owner), None)) is not None:
            self._check_as_witness(vip.address, now)

    def _check_as_witness(self, address: str, at: float) -> None:
        if self._ownership.is_witness(address):
            self._monitor.check_soon(address, at)
            self._check_soon.set()

    def check_claimed(self, addresses: Iterable[str], now: float) -> None:
        """Check soon which hosts answer for those of these VIPs that the last call did not contain."""
        before, self._claimed = self._claimed, frozenset(addresses)
        for address in sorted(self._claimed - before):
            self._check_as_witness(address, now)

    def _check_moved(self, now: float) -> None:
        """Check soon who answers for VIPs that are new or have moved, unless these are many."""
        addresses = self._ownership.addresses()
        if len(addresses) > FEW_VIPS:
            return
        vips = {address: self._ownership.vip(address) for address in addresses}
        owners = {address: vip.owner for address, vip in vips.items() if vip is not None}
        moved = [address for address, owner in owners.items() if owner and self._owners.get(address) != owner]
        self._owners = owners
        for address in moved if len(moved) <= MAX_QUERIES else ():
            if self._ownership.is_witness(address):
                self._monitor.check_soon(address, now + RECHECK_AFTER)

    def ask(self, addresses: Iterable[str], now: float) -> None:
        """Check soon which hosts answer for these VIPs, because a user wants to know."""
        for address in itertools.islice(addresses, MAX_QUERIES):
            if self._ownership.vip(address) is not None:
                self._asked[address] = now
                self._monitor.check_soon(address, now)
                self._check_soon.set()

    def _make_query(self, address: str) -> Query | None:
        owner = self._expected_owner(address)
        if owner is None:
            return None
        entries = self._ownership.entries(address)
        candidates = next((entry.candidates for entry in entries if owner in entry.candidates), ())
        here = [entry for entry in entries if self._ownership.me in entry.candidates]
        interfaces = self._ownership.select_interfaces(here or entries)
        if not self._monitor.needs_control(address):
            return Query(address, owner, candidates, interfaces)
        others = (name for name in candidates if name != self._ownership.me)
        control = choose_control(others, self._ownership.peers, self._l2.subnets, interfaces)
        return Query(address, owner, candidates, interfaces, control)

    def _send(self, queries: Sequence[Query], now: float) -> None:
        controls = {(target, query.interfaces) for query in queries for target in query.control}
        if (controlled := frozenset(target.address for target, _ in controls)) != self.controlled:
            self.controlled = controlled
            self.controlled_changed()
        for query in queries:
            if self._l2.query(pack(query.address), query.interfaces):
                self._monitor.sent(query, now)
        for target, interfaces in controls:
            self._l2.query_node(*target, interfaces)

    def _expected_owner(self, address: str) -> str | None:
        """Return the node that should answer for a VIP.

        Return None while this node takes the VIP over or hands it over, and while it answers in place of the
        owner's speaker.
        """
        vip = self._ownership.vip(address)
        if vip is None or vip.stand_in_for:
            return None
        is_owner = vip.owner == self._ownership.me
        return vip.owner if is_owner is self._ownership.owns(address) else None
