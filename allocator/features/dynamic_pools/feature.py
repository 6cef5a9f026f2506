"""Keeps the Lease `crier-dynamic-pools` up to date, which has the addresses that pools get from the LAN.

The controller calls `finish_pass` after each of its passes over the Services, and gives the allocator the
pools that `resolve_pools` returns.  These have only addresses that the Lease in the API already has.  So the
speakers and the next controller know the pool of every address in a Service's status.

A pool is *dynamic* if it uses DHCP, or appends its IPv6 suffixes to the LAN's prefix.  The speakers *report*
the DHCP leases and prefixes that they have learned.  The controller's *decision*, a `DynamicState`, has the
prefix of each pool, the DHCP leases that it wants, and the *conflicts*: leased addresses that it has recently
declined because another host uses them.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from math import inf
from typing import Any, Final

import trio

from allocator.events import ServiceEvent
from allocator.feature import NodeSnapshot, PassContext, PassFeature
from allocator.features.dynamic_pools.dhcp_leases import DhcpLeases
from allocator.features.dynamic_pools.prefixes import choose_prefixes
from crier.kube.dynamic_state_watch import DynamicStateWatch
from crier.kube.errors import ApiError
from crier.kube.model.dynamic_pools import (
    STATE_ANNOTATION,
    STATE_LEASE,
    DynamicState,
    LanReport,
    decode_report,
    encode,
)
from crier.kube.model.pool import Pool, PoolObject
from crier.kube.model.service import Service
from crier.kube.resources import LEASES
from crier.ops import logs
from crier.ops.pacing import Wakeup, backoff_seconds
from crier.policy.dynamic_pools import resolve_pools

log = logs.get(__name__)

WRITE_INTERVAL: Final = 0.2
"""Least number of seconds between two writes.  Every speaker reads each of them."""


class DynamicPools(PassFeature):
    """Decides about the addresses of dynamic pools, and publishes them.  It is idle without such a pool."""

    def __init__(self, context: PassContext) -> None:
        super().__init__(context)
        self._api, self._namespace = context.api, context.namespace
        self._watch = DynamicStateWatch(context.api, context.namespace, self._handle_lease)
        self._is_needed = trio.Event()
        """Set once a dynamic pool exists.  Before that, the Lease is not even watched."""
        self._write_due = Wakeup()
        self._wanted: DynamicState | None = None
        """The newest decision; None before the first."""
        self._reports: list[LanReport] = []
        self._dhcp: DhcpLeases | None = None

    @property
    def next_at(self) -> float:
        """The time at which the DHCP leases need another pass."""
        return self._dhcp.next_at if self._dhcp else inf

    @property
    def pool_inputs(self) -> object:
        """The published addresses.  When they change, the controller calls `resolve_pools` again."""
        return self._watch.state.addresses

    def resolve_pools(self, pools: tuple[Pool, ...]) -> tuple[Pool, ...]:
        """Return the pools with their published addresses from the LAN."""
        resolved = resolve_pools(self._watch.state, pools)
        if any(pool.is_dynamic for pool in resolved):
            self._is_needed.set()
        return resolved

    async def start(self, nursery: trio.Nursery, pools: Collection[PoolObject]) -> None:
        """Wait for the previous controller's decision, if one of the pools is dynamic."""
        nursery.start_soon(self._run)
        if any(pool.is_dynamic for pool in pools):
            self._is_needed.set()
            await self._watch.is_read.wait()

    def handle_nodes(self, snapshot: NodeSnapshot, now: float) -> None:  # noqa: ARG002
        """Read the speakers' reports.  The Lease of a dead node stays, so only ready nodes count."""
        nodes = snapshot.nodes
        reporting = (lease for lease in snapshot.leases if lease.lan_report and lease.node in nodes)
        self._reports = [decode_report(lease.lan_report) for lease in reporting if nodes[lease.node].ready]

    def finish_pass(
        self,
        services: Mapping[str, Service],
        changed: Collection[str],  # noqa: ARG002
        now: float,
    ) -> Iterable[ServiceEvent]:
        if self._watch.is_read.is_set() and self._context.allocator.has_valid_pools:
            self._decide(services, now)
        return ()

    def _decide(self, services: Mapping[str, Service], now: float) -> None:
        allocator, namespaces = self._context.allocator, self._context.namespaces
        before = self._wanted or self._watch.state
        pools = allocator.table.pools.pools.values()
        dhcp = self._dhcp = self._dhcp or DhcpLeases(before.leases, before.conflicts)
        # The UID of kube-system identifies the cluster, so that two clusters make up different MAC addresses.
        cluster_id = namespaces["kube-system"].uid if "kube-system" in namespaces else ""
        dhcp.update(allocator, services, self._reports, cluster_id=cluster_id, now=now)
        # The reasons why Services get no DHCP lease become Events, in a further pass.
        if allocator.set_lease_problems(dhcp.problems):
            self._context.request_pass()
        prefixes = choose_prefixes(pools, before.prefixes, self._reports)
        wanted = DynamicState(prefixes, tuple(dhcp.leases.values()), dhcp.limit.conflicts)
        for pool, prefix in wanted.prefixes.items() - before.prefixes.items():
            log.info("pool_prefix_changed", pool=pool, prefix=str(prefix))
        if wanted != self._wanted:
            self._wanted = wanted
            self._write_due.set()

    async def _run(self) -> None:
        """Follow and write the Lease, as soon as a dynamic pool exists.  Never returns."""
        await self._is_needed.wait()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._watch.run)
            failures = 0
            while True:
                await self._write_due.wait()
                try:
                    await self._write()
                    failures = 0
                except ApiError as problem:
                    failures += 1
                    log.warning("dynamic_pools_not_written", error=problem, attempt=failures)
                    self._write_due.set()
                await trio.sleep(WRITE_INTERVAL + (backoff_seconds(failures) if failures else 0.0))

    def _handle_lease(self) -> None:
        self._context.request_pass()
        self._write_due.set()  # another client may have changed or deleted the Lease

    async def _write(self) -> None:
        lease, wanted = self._watch.lease, self._wanted
        if wanted is None or wanted == (lease.state if lease else DynamicState()):
            return
        metadata: dict[str, Any] = {"name": STATE_LEASE, "annotations": {STATE_ANNOTATION: encode(wanted)}}
        if lease is None:
            await self._api.create(LEASES, {"metadata": metadata, "spec": {}}, namespace=self._namespace)
        else:
            body = {"metadata": {**metadata, "resourceVersion": lease.resource_version}, "spec": {}}
            await self._api.replace(LEASES, STATE_LEASE, body, namespace=self._namespace)
