"""Runs `--balance`, with which the owner of a VIP spreads new connections over all nodes that can serve them.

The *owner* is the node that replies to ARP for the VIP.  Its BPF program forwards each new connection to a
node, by the weights of that VIP and port: its *shares*.  `SharePlanner` computes them from the `L2Plan`, the
list of all Services and their VIPs.  This module supplies the two inputs that need the network:

- A peer *serves* while it accepts test SYNs, which `Paths` sends to its MAC address.  The *test ports* are
  the Service ports that these SYNs go to.  A peer without test ports serves untested.
- A new endpoint of a Service with the policy Local *waits* until its node's kube-proxy reports it on the
  `healthCheckNodePort`, or for five seconds.  `run` polls that port.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from collections.abc import Set as AbstractSet
from typing import Final, NamedTuple

import trio

from crier.kube.model.node import Node
from crier.net import kube_proxy
from crier.ops.pacing import Wakeup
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


class _ShareInputs(NamedTuple):
    """All that the shares depend on."""

    services_version: int
    """Grows with each change of a Service or of the nodes that can change a share."""
    serving: frozenset[str]
    """The nodes that accept forwarded connections, as tests have shown."""
    waiting: AbstractSet[ServiceOnNode]
    """New endpoints that get no connections until their node's kube-proxy knows them."""
    hung: AbstractSet[str]
    """The nodes whose programs seem to stand still.  Their kernels go on accepting test SYNs."""


class _TestInputs(NamedTuple):
    """All that the ports depend on with which this node tests its peers."""

    shares: _ShareInputs
    ip_versions: frozenset[int]
    """The IP versions of this node's addresses."""
    owners: Mapping[str, str | None]
    """The node that owns each VIP."""


class Balancer:
    """Decides each node's share of a Service's new connections, for `--balance`."""

    def __init__(self, dataplane: DataPlaneState, paths: Paths, changed: Callable[[], None]) -> None:
        """Start without shares.

        `dataplane` has the gossip members and the VIPs' owners.  `changed` is called when `plan` would have
        another result.
        """
        self._dataplane, self._paths, self._changed = dataplane, paths, changed
        self._planner = SharePlanner(dataplane.hello.node)
        self._new_endpoints = NewEndpoints()
        self._services_version = 0
        self._share_inputs: _ShareInputs | None = None
        self._test_inputs: _TestInputs | None = None
        """The inputs for which the shares and the test ports were computed last."""
        self._statuses: VipStatuses | None = None
        self._owners: dict[str, str | None] = {}
        self._checks_due = Wakeup()
        self._nodes: Mapping[str, Node] = {}

    def set_nodes(self, nodes: Mapping[str, Node]) -> None:
        self._nodes = nodes

    def plan(self, l2_plan: L2Plan, *, serves: bool) -> Shares:
        """Return the shares of all ports.  `serves`: this node may get new connections itself."""
        if self._planner.read_plan(l2_plan):
            self._services_version += 1
        # Each step can change an input.  Computing the shares finds new endpoints, which then wait.  A peer
        # that gets its first test ports stops serving.  Nothing else changes meanwhile, so the loop ends.
        while True:
            inputs = self._read_share_inputs(serves=serves)
            if inputs != self._share_inputs:
                self._compute_shares(l2_plan, inputs)
            elif not self._update_test_ports(inputs):
                return self._planner.shares

    def _read_share_inputs(self, *, serves: bool) -> _ShareInputs:
        this_node = frozenset([self._dataplane.hello.node] if serves else [])
        serving = this_node | self._paths.find_nodes_taking_new_flows()
        return _ShareInputs(
            self._services_version, serving, self._new_endpoints.waiting, self._dataplane.availability.hung
        )

    def _compute_shares(self, l2_plan: L2Plan, inputs: _ShareInputs) -> None:
        self._share_inputs = inputs
        self._planner.plan(l2_plan, inputs.serving, inputs.waiting, inputs.hung)
        self._new_endpoints.update(self._planner.find_health_check_ports().keys(), trio.current_time())
        self._checks_due.set()

    def _update_test_ports(self, shares: _ShareInputs) -> bool:
        """Choose the Service ports with which `Paths` tests each peer.  Return False if nothing is new."""
        if self._statuses is not self._dataplane.vips:  # the message that contains `vip_statuses`
            self._statuses = self._dataplane.vips
            self._owners = {status.address: status.owner for status in self._dataplane.vip_statuses}
        ip_versions = frozenset(6 if ":" in each.address else 4 for each in self._dataplane.own_addresses)
        inputs = _TestInputs(shares, ip_versions, self._owners)
        if inputs == self._test_inputs:
            return False
        self._test_inputs = inputs
        self._paths.set_ports(self._planner.find_test_ports(ip_versions, self._owners))
        return True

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

            async def check(endpoint: ServiceOnNode, hosts: set[str], port: int) -> None:
                results[endpoint] = bool(await kube_proxy.has_local_endpoint(hosts, port))  # noqa: B023

            async with trio.open_nursery() as nursery:
                for endpoint in sorted(self._new_endpoints.waiting)[:MAX_HEALTH_CHECKS]:
                    if endpoint in ports and (host := addresses.get(endpoint.node)):
                        node = self._nodes.get(endpoint.node)  # gossip has the address of only one IP family
                        hosts = {host, *(node.internal_ips[:2] if node else ())}
                        nursery.start_soon(check, endpoint, hosts, ports[endpoint])
            before = self._new_endpoints.waiting  # a copy
            self._new_endpoints.handle_health_checks(results, trio.current_time())
            if self._new_endpoints.waiting != before:
                self._changed()
