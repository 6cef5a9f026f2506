"""Runs `--balance`, with which the owner of a VIP spreads new connections over all nodes that can serve them.

`plan.py` computes each node's *share* of a port's connections.  This module supplies its inputs: the nodes
that accept test connections (`paths.py`), and the new endpoints that their kube-proxy does not serve yet,
which it polls by HTTP (`new_endpoints.py`).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from crier.ops.pacing import Wakeup
from speaker.controlplane import kube_proxy
from speaker.controlplane.l2.plan import L2Plan
from speaker.features.persistence.kernel.shares import Shares, Weights
from speaker.features.persistence.new_endpoints import NewEndpoints
from speaker.features.persistence.paths import Paths
from speaker.features.persistence.plan import ServiceOnNode, SharePlanner
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import VipStatuses

HEALTH_CHECK_INTERVAL: Final = 0.1
"""Seconds between two requests to the kube-proxy of a node with a new endpoint."""
MAX_HEALTH_CHECKS: Final = 64
"""Largest number of such requests at one time."""


class Balancer:
    """Plans each node's share of a Service's new connections, for `--balance`."""

    def __init__(self, dataplane: DataPlaneState, paths: Paths, changed: Callable[[], None]) -> None:
        """Start without shares.  `changed` is called when `plan` would have another result."""
        self._dataplane, self._paths, self._changed = dataplane, paths, changed
        self._planner = SharePlanner(dataplane.hello.node)
        self._new_endpoints = NewEndpoints()
        self._deciding_plan: L2Plan | None = None
        """The newest plan that has changed anything that the shares depend on."""
        self._plan_inputs: tuple[object, ...] = ()
        self._test_inputs: tuple[object, ...] = ()
        self._statuses: VipStatuses | None = None
        self._owners: dict[str, str | None] = {}
        self._checks_due = Wakeup()

    def plan(self, plan: L2Plan, *, serves: bool) -> Shares:
        """Return the shares of all ports.  `serves`: this node may get new connections itself."""
        me = frozenset([self._dataplane.hello.node] if serves else [])
        versions = frozenset(":" in each.address for each in self._dataplane.own_addresses)
        if self._statuses is not self._dataplane.vips:
            self._statuses = self._dataplane.vips
            self._owners = {status.address: status.owner for status in self._dataplane.vip_statuses}
        if self._planner.read_plan(plan) or self._deciding_plan is None:
            self._deciding_plan = plan
        # A plan can name new ports to test and new endpoints to wait for, and these can change the plan.
        while True:
            test_inputs = self._plan_inputs, versions, self._owners
            # The eligible nodes of a changed Service are known only after `SharePlanner.plan`.
            is_planned = self._plan_inputs[:1] == (self._deciding_plan,)
            if is_planned and self._test_inputs != test_inputs:
                self._test_inputs = test_inputs
                self._paths.set_ports(self._planner.find_test_ports(versions, self._owners))
            serving = self._paths.find_serving() | me
            if self._plan_inputs == (self._deciding_plan, serving, self._new_endpoints.waiting):
                return self._planner.shares
            self._plan_inputs = self._deciding_plan, serving, self._new_endpoints.waiting
            self._planner.plan(plan, serving, self._new_endpoints.waiting)
            self._new_endpoints.update(self._planner.find_health_check_ports().keys(), trio.current_time())
            self._checks_due.set()

    def find_weights(self, service: str) -> Weights:
        """Return the nodes that get the connections of a Service, and their weights."""
        return self._planner.find_weights(service)

    async def run(self) -> None:
        """Poll the kube-proxies of nodes with new endpoints.  Never returns."""
        while True:
            if not self._new_endpoints.waiting:
                await self._checks_due.wait()
                continue
            await trio.sleep(HEALTH_CHECK_INTERVAL)
            ports = self._planner.find_health_check_ports()
            addresses = {member.name: member.address for member in self._dataplane.member_statuses}
            results: dict[ServiceOnNode, bool] = {}

            async def check(endpoint: ServiceOnNode, host: str, port: int) -> None:
                results[endpoint] = await kube_proxy.is_healthy(host, port, "/")  # noqa: B023

            async with trio.open_nursery() as nursery:
                for endpoint in sorted(self._new_endpoints.waiting)[:MAX_HEALTH_CHECKS]:
                    if endpoint in ports and (host := addresses.get(endpoint.node)):
                        nursery.start_soon(check, endpoint, host, ports[endpoint])
            before = self._new_endpoints.waiting
            self._new_endpoints.handle_health_checks(results, trio.current_time())
            if self._new_endpoints.waiting != before:
                self._changed()
