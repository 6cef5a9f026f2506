"""Lets a Service's request wait for the pools and namespace labels that were stored before it.

Each kind has its own watch, so a Service can overtake the pool that the same `kubectl apply` has created just
before.  It would then get an address of another pool, and keep that for good.  So the controller lists the
pools before it decides about a new request.  That costs one round trip, for all requests that have arrived
meanwhile.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from collections.abc import Set as AbstractSet
from itertools import count

import trio

from crier.kube.client import Api
from crier.kube.errors import ApiError
from crier.kube.model.annotations import ADDRESS_POOL, LOAD_BALANCER_IPS
from crier.kube.model.namespace import Namespace
from crier.kube.model.pool import PoolObject
from crier.kube.model.service import Service
from crier.kube.resources import IP_ADDRESS_POOLS, NAMESPACES
from crier.kube.watch import Mirror, catch_up
from crier.ops import logs
from crier.ops.pacing import Wakeup, backoff_seconds

log = logs.get(__name__)


def has_new_request(old: Service | None, new: Service) -> bool:
    """Return whether a Service is new, or has changed something by which its pool is chosen."""
    return old is None or _describe_request(old) != _describe_request(new)


def _describe_request(service: Service) -> tuple[object, ...]:
    named = map(service.metallb_annotation, (ADDRESS_POOL, LOAD_BALANCER_IPS))
    return service.uid, service.type, service.labels, service.load_balancer_ip, service.external_ips, *named


class ConfigCatchUp:
    """Holds Services back until the mirrors of the pools and namespaces are at least as new as they are."""

    def __init__(
        self, api: Api, namespace: str, pools: Mirror[PoolObject], namespaces: Mirror[Namespace]
    ) -> None:
        self._api, self._namespace, self._pools, self._namespaces = api, namespace, pools, namespaces
        self._waiting: dict[str, int] = {}
        """For each Service, the number of the first list that began after its request."""
        self._begun = self._finished = 0
        self._due = Wakeup()

    @property
    def waiting(self) -> AbstractSet[str]:
        return self._waiting.keys()

    def add(self, service: str) -> None:
        self._waiting[service] = self._begun + 1
        self._due.set()

    def remove(self, services: Iterable[str]) -> None:
        for service in services:
            self._waiting.pop(service, None)

    def list_ready(self) -> set[str]:
        """Return the waiting Services for which both mirrors are new enough."""
        return {service for service, number in self._waiting.items() if number <= self._finished}

    async def run(self, changed: Callable[[], None], task_status: trio.TaskStatus[None]) -> None:
        """List the objects once for the first pass, and then whenever a Service waits.  Never returns."""
        await self._list_until_done(())
        task_status.started()
        while True:
            await self._due.wait()
            self._begun += 1
            await self._list_until_done({service.partition("/")[0] for service in self._waiting})
            self._finished = self._begun
            changed()

    async def _list_until_done(self, namespaces: Collection[str]) -> None:
        for failures in count(1):
            try:
                await self._list(namespaces)
            except ApiError as problem:
                log.warning("pools_not_listed", error=problem, attempt=failures)
                await trio.sleep(backoff_seconds(failures))
            else:
                return

    async def _list(self, namespaces: Collection[str]) -> None:
        await catch_up(self._api, IP_ADDRESS_POOLS, self._pools, namespace=self._namespace)
        allocations = (pool.spec.service_allocation for pool in self._pools.objects.values())
        if any(each.namespace_selectors for each in allocations if each is not None):
            name = next(iter(namespaces)) if len(namespaces) == 1 else ""
            await catch_up(self._api, NAMESPACES, self._namespaces, name=name)
