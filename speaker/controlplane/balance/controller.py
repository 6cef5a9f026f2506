"""Writes the shares of all Services into the kernel, and asks kube-proxies whether they serve.

The data plane decides which nodes are alive, because it notices a failure first.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

import trio

from crier.ops import logs
from crier.ops.metrics import Family, Reported
from crier.ops.wakeup import Wakeup
from speaker.balance import flows, ruleset
from speaker.balance.nftables import Elements, Kernel
from speaker.balance.service_shares import ServiceShares
from speaker.balance.shares import find_portions
from speaker.controlplane import kube_proxy
from speaker.controlplane.balance.growth import Growth
from speaker.controlplane.balance.new_places import NewPlaces
from speaker.controlplane.balance.plan import Place, SharePlanner, Shares
from speaker.controlplane.balance.told_flows import ToldFlows
from speaker.controlplane.dataplane_state import DataPlaneState
from speaker.controlplane.kube_proxy import KubeProxyWatch
from speaker.controlplane.l2_plan import L2Plan
from speaker.ipc.messages import KubeProxyState, MovedFlows

log = logs.get(__name__)

PLACE_INTERVAL: Final = 0.1
"""Seconds between two questions to the kube-proxies of other nodes, while an endpoint there is new."""
LOOK_INTERVAL: Final = 1.0
"""Shortest time in seconds between two looks for flows that other speakers must know."""
LOOK_FACTOR: Final = 30.0
"""A look that needs a second of processor time is repeated only after so many seconds.  A thousand flows take
some 20 ms."""
SETTLE_TIME: Final = 2.0
"""Seconds after a change of the shares in which the looks are more frequent.  Another speaker may change them
a moment earlier or later.  If this node dies then, a connection ends unless the other speaker knows it."""
SETTLE_INTERVAL: Final = 0.1
SETTLE_FACTOR: Final = 10.0
"""As `LOOK_INTERVAL` and `LOOK_FACTOR`, for this time."""
FEW_SPEAKERS: Final = 10
"""With more speakers than this the looks are rarer, because each speaker gets the flows of all others."""
MAX_QUESTIONS: Final = 64
"""Largest number of questions at one time."""


class Balancing:
    """Keeps the shares in the kernel up to date."""

    def __init__(
        self,
        dataplane: DataPlaneState,
        send: Callable[[KubeProxyState | MovedFlows], None],
        changed: Callable[[], None],
        watch: KubeProxyWatch,
    ) -> None:
        """`send` passes a message to the data plane.  `changed` is called if a new plan is necessary."""
        self._kube_proxy = watch
        self._dataplane, self._send, self._changed = dataplane, send, changed
        self._planner = SharePlanner()
        self._new = NewPlaces()
        self._growth = Growth()
        self._node = dataplane.hello.node
        self._kernel = ServiceShares(self._node)
        self._planner.active = self._kernel.are_there()
        self._written: Shares | None = None
        self._problem = ""
        self._able: frozenset[str] = frozenset()
        self._lock = trio.Lock()
        self._wakeup = Wakeup()
        self._reachable: frozenset[str] = frozenset()
        self._told = ToldFlows(self._node)
        self._look_at = self._settled_at = -math.inf
        self._look_soon = Wakeup()

    @property
    def problem(self) -> str:
        """The reason why this node takes no part in balancing; "" if it does."""
        health = self._dataplane.health
        if health is not None and health.balancing:
            return health.balancing
        if self._kube_proxy.works is False:
            host, port = kube_proxy.HEALTH
            return f"no kube-proxy answers on {host}:{port}"
        return self._problem

    def find_portions(self) -> dict[str, dict[str, float]]:
        """Return for each Service the part of its connections that each node gets."""
        return {key: find_portions(weights) for key, weights in self._planner.find_weights().items()}

    def find_portions_of_vips(self) -> dict[str, dict[str, float]]:
        """Do the same for each VIP.  If Services share it, one of them counts."""
        return {port.address: find_portions(share.weights) for port, share in self._planner.shares.items()}

    def metrics(self) -> Iterable[Family]:
        """Yield the metrics.  They have no values while this node answers for no VIP."""
        yield Reported(
            "crier_balance_connections_total",
            "Connections to VIPs of this node, by the node that serves them.",
            "counter",
            lambda: self.read_counters("began"),
            ("served_by",),
        )
        yield Reported(
            "crier_balance_packets_total",
            "Packets for VIPs of this node, by the node that serves them.",
            "counter",
            lambda: self.read_counters("alive"),
            ("served_by",),
        )

    def read_counters(self, name: str) -> Iterable[tuple[tuple[str], float]]:
        """Read how many packets this node has sent to each node.

        `name`: the set that counted them: `alive` for all packets, `began` for the first of each connection.
        """
        try:
            counted = Kernel.read_counters(ruleset.TABLE, name)
        except OSError:
            return []
        names = {ruleset.node_id(member.name): member.name for member in self._dataplane.member_statuses}
        return [((names[node],), float(packets)) for node, (packets, _) in counted.items() if node in names]

    def _find_able(self) -> frozenset[str]:
        """Return the nodes that can serve flows that other nodes pass on."""
        return frozenset(
            member.name
            for member in self._dataplane.member_statuses
            if member.balances and (member.reachable or member.away)
        )

    def has_other_nodes(self) -> bool:
        """Return whether other nodes than before can serve flows, or the shares were not written yet."""
        is_new = self._written is None or self._find_able() != self._able
        return self._dataplane.knows_members and is_new

    async def apply(self, plan: L2Plan) -> None:
        """Write the shares for a new plan, and tell the others the open flows if they need them.

        This comes before the data plane gets the plan.  So if a VIP moves, its new owner first learns its
        open flows.  A speaker that starts leaves the kernel as it is until it knows the other nodes.
        """
        if not self._dataplane.knows_members:
            return
        self._able = able = self._find_able()
        self._planner.plan(plan, able, self._new.waiting)
        before = self._new.waiting
        self._new.update(self._planner.find_places().keys(), trio.current_time())
        if self._new.waiting != before:
            self._planner.plan(plan, able, self._new.waiting)
        if self._planner.shares != self._written or self._new.waiting:
            self._settled_at = trio.current_time() + SETTLE_TIME
            self._look_at = -math.inf
            self._look_soon.set()
        if self._limit_growth() != self._written or self._is_about_to_lose(plan):
            await self._write()

    def _limit_growth(self) -> Shares:
        return self._growth.limit(self._planner.shares, self._written, trio.current_time())

    def _is_about_to_lose(self, plan: L2Plan) -> bool:
        """Return whether the plan places a VIP of this node on another one."""
        ours = {status.address for status in self._dataplane.vip_statuses if status.answering}
        elsewhere = (vip.address for vip in plan.grouped.vips if vip.placed_on not in ("", self._node))
        return not ours.isdisjoint(elsewhere)

    async def _write(self) -> None:
        try:
            async with self._lock:
                shares, answered = self._limit_growth(), self._find_answered()
                found = await trio.to_thread.run_sync(self._write_to_kernel, shares, answered)
        except OSError as problem:
            if self._problem != problem.strerror:
                self._problem = str(problem.strerror)
                log.warning("shares_not_written", why=problem.strerror)
            return
        is_first = self._written is None
        self._written, self._problem = shares, ""
        log.info("shares_written", ports=len(shares))
        if is_first or any(found.values()):
            self._send(self._told.tell_all(answered, found, self._kernel.times, trio.current_time()))

    def _write_to_kernel(self, shares: Shares, answered: frozenset[bytes]) -> dict[str, Elements]:
        """Write the shares, and return the open flows of the VIPs for which this node answers."""
        self._kernel.write(shares)
        return self._kernel.find_flows(answered, self._most_flows, begun=True)

    def _find_answered(self) -> frozenset[bytes]:
        """Return the VIPs whose packets this node gets."""
        return frozenset(
            ip_address(status.address).packed
            for status in self._dataplane.vip_statuses
            if status.answering and not status.stand_in_for
        )

    @property
    def _most_flows(self) -> int:
        """The largest number of flows to tell.  Those of all speakers fit into half of each kernel's set."""
        return min(flows.MAX_FLOWS, ruleset.MAX_FLOWS // 2 // max(1, len(self._reachable)))

    @property
    def _settles(self) -> bool:
        """True while other speakers may have other shares."""
        return trio.current_time() < self._settled_at

    async def _look(self) -> None:
        """Tell the other speakers which flows have been opened."""
        now = trio.current_time()
        reachable = frozenset(member.name for member in self._dataplane.member_statuses if member.reachable)
        if not reachable <= self._reachable:
            self._told.forget()  # a speaker has started, and may have missed a list
            self._look_at = now
        self._reachable = reachable
        if now < self._look_at:
            return
        answered = self._find_answered()
        async with self._lock:
            found, took = await trio.to_thread.run_sync(self._find_open, answered)
        shortest, factor = (SETTLE_INTERVAL, SETTLE_FACTOR) if self._settles else (LOOK_INTERVAL, LOOK_FACTOR)
        self._look_at = now + max(shortest, factor * took) * max(1.0, len(reachable) / FEW_SPEAKERS)
        now, most = trio.current_time(), self._most_flows
        if message := self._told.update(answered, found, self._kernel.times, now, most):
            self._send(message)

    def _find_open(self, answered: frozenset[bytes]) -> tuple[dict[str, Elements], float]:
        """Return the open flows of these VIPs, and the processor time that this took."""
        begin = time.thread_time()
        found = self._kernel.find_flows(answered, self._most_flows)
        return found, time.thread_time() - begin

    def restore(self) -> None:
        """Write the shares again, because another program has deleted them."""
        self._wakeup.set()

    # ------------------------------------------------------------------------------------------------ tasks

    async def run(self) -> None:
        """Ask the kube-proxies, and tell the other speakers the open flows.  Never returns."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._check_own)
            nursery.start_soon(self._look_regularly)
            nursery.start_soon(self._correct_regularly)
            nursery.start_soon(self._check_places)

    async def _check_own(self) -> None:
        while True:
            before = self._kube_proxy.works
            await self._kube_proxy.check()
            if (works := self._kube_proxy.works) is not None and works != before:
                self._send(KubeProxyState(works))
            if self._written and not self._kernel.are_there():
                await self._write()
            await self._wakeup.wait(trio.current_time() + kube_proxy.CHECK_INTERVAL)

    async def _look_regularly(self) -> None:
        while True:
            interval = SETTLE_INTERVAL if self._settles else LOOK_INTERVAL
            await self._look_soon.wait(trio.current_time() + interval)
            if self._written and self._kernel.are_there():
                with suppress(OSError):
                    await self._look()
                if trio.current_time() >= self._growth.ends_at:
                    await self._write()

    async def _correct_regularly(self) -> None:
        """Tell at once if a new connection has the port of an old one that the other speakers know.

        If this node died before the next look, they would send it to the node of the old one.
        """
        while True:
            took = 0.0
            if not self._told.is_empty:
                async with self._lock:  # or a look that is under way tells the old node again
                    begin = time.thread_time()
                    with suppress(OSError):
                        if message := self._told.correct(self._kernel.find_renewed()):
                            self._send(message)
                    took = time.thread_time() - begin
            await trio.sleep(max(SETTLE_INTERVAL, LOOK_FACTOR * took))

    async def _check_places(self) -> None:
        while True:
            await trio.sleep(PLACE_INTERVAL)
            if not self._new.waiting:
                continue
            ports = self._planner.find_places()
            addresses = {member.name: member.address for member in self._dataplane.member_statuses}
            results: dict[Place, bool] = {}

            async def ask(place: Place, host: str, port: int) -> None:
                results[place] = await kube_proxy.is_healthy(host, port, "/")  # noqa: B023

            async with trio.open_nursery() as nursery:
                for place in sorted(self._new.waiting)[:MAX_QUESTIONS]:
                    if place in ports and (host := addresses.get(place.node)):
                        nursery.start_soon(ask, place, host, ports[place])
            before = self._new.waiting
            self._new.answered(results, trio.current_time())
            if self._new.waiting != before:
                self._changed()
