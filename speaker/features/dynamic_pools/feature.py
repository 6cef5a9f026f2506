"""Connects the speaker with the controller for *dynamic pools*, whose addresses come from the LAN.

Such a pool uses DHCP, or has IPv6 *suffixes* that are appended to the LAN's prefix.  The features `dhcp` and
`lan_prefix` learn the DHCP leases and the prefixes.  This module writes their results as a `LanReport` into
this node's Kubernetes Lease.  The controller decides from all reports, and publishes a `DynamicState`, which
has each pool's prefix or DHCP leases.  This module watches it, and gives its addresses to the planner, the
part of the speaker that decides which VIPs to announce.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from functools import partial
from ipaddress import IPv6Network
from typing import NamedTuple
from weakref import WeakSet

import trio

from crier.election.cluster_state import ClusterView
from crier.kube import resources
from crier.kube.dynamic_state_watch import DynamicStateWatch
from crier.kube.model.dynamic_pools import DynamicState, LanReport, LeaseResult, PoolReport, encode
from crier.kube.model.node_facts import LAN_REPORT_ANNOTATION
from crier.kube.model.pool import Pool, ResolvePools
from crier.ops.pacing import Wakeup
from crier.policy.dynamic_pools import resolve_pools
from speaker.api_writer import Writer
from speaker.controlplane.feature import Context, Feature
from speaker.controlplane.l2.plan import L2Plan
from speaker.features.dynamic_pools.interfaces import find_lan_link
from speaker.ipc.messages import LanLink
from speaker.own_lease import annotate_lease


class PoolOnLan(NamedTuple):
    """A dynamic pool, and this node's interface on its LAN."""

    pool: Pool
    link: LanLink


class DynamicPools(Feature):
    """Follows the published addresses of dynamic pools, and reports to the controller.

    The control plane calls each `handle_*` hook when its subject has changed.
    """

    def __init__(self, context: Context) -> None:
        self._context = context
        self._watch = DynamicStateWatch(context.api, context.settings.namespace, self._handle_state)
        self._writer = _ReportWriter(context)
        self._view: ClusterView | None = None
        """The cluster's objects when the planner last ran; None before its first run."""
        self._addresses: object = None
        """The published addresses that the planner has got last.  They are only compared for equality."""
        self._prefixes: Mapping[str, tuple[IPv6Network, ...]] = {}
        self._leases: tuple[LeaseResult, ...] | None = ()
        self._listeners: WeakSet[Wakeup] = WeakSet()
        self.pools: dict[str, PoolOnLan] = {}
        """The dynamic pools for which an L2Advertisement selects an interface of this node, by name."""
        self._resolver: ResolvePools | None = None
        """Adds the published addresses to the pools.  None holds the planner back until they are known,
        because a plan without them would drop their VIPs."""

    @property
    def state(self) -> DynamicState:
        """The controller's newest decision."""
        return self._watch.state

    def add_listener(self, listener: Wakeup) -> None:
        """Set `listener`, while it exists, whenever `pools` or the controller's decision may differ."""
        self._listeners.add(listener)

    def report_prefixes(self, prefixes: Mapping[str, tuple[IPv6Network, ...]]) -> None:
        """Report the IPv6 prefixes that are in use on each interface, by the interface's name."""
        self._prefixes = prefixes
        self._report()

    def report_leases(self, leases: tuple[LeaseResult, ...] | None) -> None:
        """Report the DHCP leases.  None omits the pools with DHCP, so another speaker becomes the client."""
        self._leases = leases
        self._report()

    async def start(self, nursery: trio.Nursery) -> None:
        nursery.start_soon(self._watch.run)
        nursery.start_soon(self._writer.run)

    def handle_plan(self, plan: L2Plan, view: ClusterView) -> None:  # noqa: ARG002
        self._view = view
        self._find_pools()

    def handle_interfaces(self) -> None:
        self._find_pools()

    def handle_node_leases(self) -> None:
        self._writer.wake()  # this node's Kubernetes Lease may be new, or may have lost the report

    def find_pool_resolver(self) -> ResolvePools | None:
        return self._resolver

    def _handle_state(self) -> None:
        """Apply the controller's new decision, and plan again if it changes the addresses of a pool."""
        state = self._watch.state
        if state.addresses != self._addresses:
            self._addresses = state.addresses
            self._resolver = partial(resolve_pools, state)
            self._context.replan()
        self._notify()

    def _find_pools(self) -> None:
        """Update `pools` from the configuration and this node's interfaces, once both are known."""
        view, own = self._view, self._context.dataplane.addresses
        node = view.nodes.get(self._context.settings.node_name) if view else None
        if view is None or view.configuration is None or node is None or own is None:
            return
        pools: dict[str, PoolOnLan] = {}
        for name, pool in view.configuration.pools.pools.items():
            if pool.is_dynamic and (link := find_lan_link(view.configuration.ads_by_pool[name], node, own)):
                pools[name] = PoolOnLan(pool, link)
        if pools != self.pools:
            self.pools = pools
            self._notify()
        self._report()

    def _notify(self) -> None:
        for listener in self._listeners:
            listener.set()

    def _report(self) -> None:
        if self._view is None or self._view.configuration is None:
            return  # the pools are not known yet, so the previous speaker's report stays
        pools = {
            name: PoolReport(link.name, self._prefixes.get(link.name, ()) if pool.suffixes else ())
            for name, (pool, link) in self.pools.items()
            if self._leases is not None or not pool.uses_dhcp
        }
        self._writer.publish(encode(LanReport(pools, self._leases or ())) if pools else "")


class _ReportWriter(Writer):
    """The task that writes the report into an annotation of this node's Lease, and retries after errors."""

    kind = resources.LEASES.kind

    def __init__(self, context: Context) -> None:
        super().__init__(context.api, context.settings, context.count_api_error)
        self._cluster = context.cluster
        self._wanted: str | None = None
        """The annotation's value; None before the first `publish`, when nothing must be written."""

    def publish(self, report: str) -> None:
        """Set the annotation's value; "" removes the annotation."""
        if report != self._wanted:
            self._wanted = report
            self.wake()

    async def write(self) -> float:
        """Patch the Lease if its report differs.  Return infinity: the next call needs a `wake`."""
        lease = self._cluster.own_lease
        if lease is not None and self._wanted not in (None, lease.lan_report):
            await annotate_lease(self._api, self._settings, {LAN_REPORT_ANNOTATION: self._wanted or None})
        return math.inf
