"""Delays a Service's route (externalTrafficPolicy Local) until kube-proxy knows its first pod on this node.

The speaker and kube-proxy learn of a ready pod separately.  kube-proxy writes its rules up to a second later,
and much later if its watch hangs after an outage.  Until then it drops the packets that a route attracts.
It says on the Service's `healthCheckNodePort` whether it has a pod, as it does for a cloud's load balancer.

A speaker that starts cannot tell which pods are new, and routers may still use its predecessor's routes.
So such a route waits only after kube-proxy has counted no pod.

The route planner omits the route of a waiting Service only while another node announces that Service.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice
from typing import Final, NamedTuple

import trio

from crier.election.candidates import find_nodes_allowed_by_endpoints
from crier.election.cluster_state import ClusterView
from crier.election.moves import find_ready_nodes
from crier.net import kube_proxy
from crier.ops.pacing import Wakeup

CHECK_INTERVAL: Final = 0.1
MAX_CHECKS: Final = 32
"""The number of Services in one round of health checks."""
MAX_WAIT: Final = 30.0
"""Seconds after which the route is announced anyway, because the health check may be wrong."""


class _HealthCheck(NamedTuple):
    hosts: tuple[str, ...]
    """The node's addresses."""
    port: int
    deadline: float
    delays_route: bool
    """False until the first reply about a pod of unknown age."""


class NewPods:
    """The Services whose first pod on this node kube-proxy has not confirmed yet."""

    def __init__(self, me: str, replan: Callable[[], None]) -> None:
        self._me, self._replan = me, replan
        self._has_pod: dict[str, bool] = {}
        """For each `Local` Service, whether it has a pod on this node."""
        self._checks: dict[str, _HealthCheck] = {}
        self._view_number: int | None = None
        self._has_checks = Wakeup()

    def find_waiting(self, view: ClusterView) -> frozenset[str]:
        """Note the new pods in a state of the cluster, and return all Services that wait for kube-proxy."""
        keys = view.changed_services(self._view_number)
        self._view_number = view.number
        if keys is None:  # the changes are unknown
            keys = view.services.keys() | self._has_pod.keys()
        for key in keys:
            self._update_service(key, view)
        return frozenset(key for key, check in self._checks.items() if check.delays_route)

    def _update_service(self, key: str, view: ClusterView) -> None:
        service, had_pod = view.services.get(key), self._has_pod.pop(key, None)
        slices = view.slices.get(key, ())
        # None: nodes need no pod, as with the policy Cluster.
        if service is None or (pod_nodes := find_nodes_allowed_by_endpoints(service, slices)) is None:
            self._checks.pop(key, None)
            return
        self._has_pod[key] = self._me in pod_nodes
        if not self._has_pod[key]:
            self._checks.pop(key, None)
        elif had_pod is None and self._me not in find_ready_nodes(slices):
            return  # kube-proxy counts no terminating pod, but still serves its connections
        elif not had_pod and service.health_check_node_port and (node := view.nodes.get(self._me)):
            self._checks[key] = _HealthCheck(
                node.internal_ips[:2],
                service.health_check_node_port,
                deadline=trio.current_time() + MAX_WAIT,
                delays_route=had_pod is False,
            )
            self._has_checks.set()

    async def run(self) -> None:
        """Ask kube-proxy about the waiting Services, until cancelled."""
        while True:
            while not self._checks:
                await self._has_checks.wait()
            async with trio.open_nursery() as nursery:
                for key, check in islice(self._checks.items(), MAX_CHECKS):
                    nursery.start_soon(self._ask_kube_proxy, key, check)
            await trio.sleep(CHECK_INTERVAL)

    async def _ask_kube_proxy(self, key: str, check: _HealthCheck) -> None:
        """End the wait unless the reply is "no pod".  Some replacements of kube-proxy never reply."""
        if check.delays_route:
            lacks_pod = await kube_proxy.has_local_endpoint(check.hosts, check.port) is False
        else:
            lacks_pod = await kube_proxy.counts_no_local_endpoints(check.hosts, check.port)
        if self._checks.get(key) is not check:  # the pod has gone meanwhile
            return
        del self._checks[key]
        delays_route = lacks_pod and trio.current_time() < check.deadline
        if delays_route:  # at the end, so that all Services get their turn
            self._checks[key] = check._replace(delays_route=True)
        if delays_route != check.delays_route:
            self._replan()
