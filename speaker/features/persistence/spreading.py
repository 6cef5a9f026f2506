"""Plans the shares for `--balance`, and asks other nodes' kube-proxies whether they serve new endpoints."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from crier.ops.pacing import Wakeup
from speaker.controlplane import kube_proxy
from speaker.controlplane.l2.plan import L2Plan
from speaker.features.persistence.kernel.shares import Shares, Weights
from speaker.features.persistence.new_places import NewPlaces
from speaker.features.persistence.paths import Paths
from speaker.features.persistence.plan import Place, SharePlanner
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import VipStatuses

PLACE_INTERVAL: Final = 0.1
"""Seconds between two questions to the kube-proxies of other nodes, while an endpoint there is new."""
MAX_QUESTIONS: Final = 64
"""Largest number of questions at one time."""


class Spreading:
    """Plans each node's share of a Service's new connections, for `--balance`."""

    def __init__(self, dataplane: DataPlaneState, paths: Paths, changed: Callable[[], None]) -> None:
        """`changed` is called if `plan` would have another result."""
        self._dataplane, self._paths, self._changed = dataplane, paths, changed
        self._planner = SharePlanner(dataplane.hello.node)
        self._new = NewPlaces()
        self._planned: tuple[object, ...] = ()
        self._tested: tuple[object, ...] = ()
        self._statuses: VipStatuses | None = None
        self._owners: dict[str, str | None] = {}
        self._places_due = Wakeup()

    def plan(self, plan: L2Plan, *, serves: bool) -> Shares:
        """Return the shares of all ports.  `serves`: this node may have some."""
        me = frozenset([self._dataplane.hello.node] if serves else [])
        versions = frozenset(":" in each.address for each in self._dataplane.own_addresses)
        if self._statuses is not self._dataplane.vips:
            self._statuses = self._dataplane.vips
            self._owners = {status.address: status.owner for status in self._dataplane.vip_statuses}
        # A plan can name new ports to test and new places to wait for, and these can change the plan.
        while True:
            if self._tested != (tested := (self._planned, versions, self._owners)):
                self._tested = tested
                self._paths.set_ports(self._planner.find_test_ports(versions, self._owners))
            able = self._paths.find_serving() | me
            if self._planned == (plan, able, self._new.waiting):
                return self._planner.shares
            self._planned = plan, able, self._new.waiting
            self._planner.plan(plan, able, self._new.waiting)
            self._new.update(self._planner.find_places().keys(), trio.current_time())
            self._places_due.set()

    def find_weights(self, service: str) -> Weights:
        """Return the nodes that get the connections of a Service, and their weights."""
        return self._planner.find_weights(service)

    async def run(self) -> None:
        """Ask the kube-proxies of the places that wait.  Never returns."""
        while True:
            if not self._new.waiting:
                await self._places_due.wait()
                continue
            await trio.sleep(PLACE_INTERVAL)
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
