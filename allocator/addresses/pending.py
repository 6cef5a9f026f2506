"""Tracks the *pending* Services, which lack an address, and builds the Events that say why.

When an address becomes free, the allocator (`reconcile.py`) tries only the Services that can use it: those
that request it, had it or were told to wait for it, and the first of those that take any address of its pool
(`queues.py`).

In each *pass* of the allocator, a `ServiceReview` collects the results for one Service.  A Service is pending
if its review has a *refusal*, a reason why it gets no address, or if it is *deferred*: the address that it
will get is still in the status of another Service, until the controller has written that status.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import replace
from typing import Final

from allocator import events
from allocator.addresses.avoided import ServiceAddresses
from allocator.addresses.dhcp import LeaseKey
from allocator.addresses.explain.explanation import Explanation, RefusalReason
from allocator.addresses.queues import WaitingQueues, list_needs
from allocator.addresses.request import AddressRequest
from allocator.addresses.review import Keep, ServiceReview, Turn
from allocator.addresses.table import AllocationTable
from allocator.events import ServiceEvent
from crier.kube.model.addresses import Address
from crier.kube.model.service import Service

_RELEASE_MAY_HELP: Final = frozenset({RefusalReason.EXHAUSTED, RefusalReason.IN_USE})
"""The refusals that can end when another Service releases an address."""
_OTHER_POOL_MAY_HELP: Final = frozenset(RefusalReason) - {
    RefusalReason.IN_USE, RefusalReason.WRONG_FAMILY, RefusalReason.INVALID,
}  # fmt: skip
"""The refusals that can end when a user corrects an invalid pool."""
_FAULT_MAY_CAUSE: Final = frozenset({RefusalReason.UNKNOWN_POOL, RefusalReason.EXHAUSTED})
"""The refusals of a Service whose own pool is left out, or has lost addresses to an overlap."""


class PendingServices:
    """The Services that need more addresses than they have."""

    def __init__(self, pool_namespace: str, table: AllocationTable) -> None:
        """Start without Services.  `pool_namespace` appears in the commands that Events suggest."""
        self.awaited_leases: dict[str, LeaseKey] = {}
        """The DHCP lease for which each Service waits."""
        self._pool_namespace, self._table, self._reservations = pool_namespace, table, table.reservations
        self.services: set[str] = set()
        self._by_address = ServiceAddresses()
        """The particular addresses that may help each Service."""
        self._queues = WaitingQueues(table)
        self._requests: dict[str, tuple[Service, AddressRequest]] = {}
        """A cache of the requests of pending Services, because parsing a large Service takes milliseconds."""

    def find_waiting_for(self, freed: Iterable[Address]) -> set[str]:
        """Return the Services that wait for one of these addresses in particular."""
        return {key for address in freed for key in self._by_address.services.get(address, ())}

    def list_turns(self, freed: Iterable[Address], is_refused: Callable[[str], bool]) -> list[Iterator[Turn]]:
        """Return the queues of the Services that would take any of these addresses."""
        return self._queues.list_turns(freed, is_refused)

    def leave_queues(self, changed: Iterable[str]) -> None:
        """Remove Services whose needs may have changed, so that their refusals hold up no other Service."""
        for key in changed:
            self._queues.discard(key)

    def find_cached_request(self, service: Service) -> AddressRequest | None:
        """Return the request of a pending Service if the Service has not changed since it was parsed."""
        cached_service, request = self._requests.get(service.key, (None, None))
        return request if cached_service is service else None

    def clear_cache(self) -> None:
        self._requests.clear()

    def forget(self, service: str) -> None:
        self.services.discard(service)
        self._by_address.put(service, ())
        self._queues.discard(service)
        self._requests.pop(service, None)
        self.awaited_leases.pop(service, None)

    def update(self, review: ServiceReview) -> None:
        """Record whether a Service is pending after this pass, and which freed addresses may help it."""
        key, refusal, request = review.service.key, review.refusal, review.resolved_request
        if request is None or not review.is_pending:
            self.forget(key)
            return
        self.services.add(key)
        # Whatever its refusal, a Service would first get its reserved addresses back, which may become free.
        reserved = (address for each in self._reservations.of(key) for address in each.addresses)
        self._by_address.put(
            key, (*reserved, *request.addresses, *request.external, *review.awaited_addresses)
        )
        self._queues.discard(key)
        if not request.addresses and (refusal is None or refusal.reason in _RELEASE_MAY_HELP):
            self._queues.add(review.turn, list_needs(request, self._table))
        if refusal is not None and refusal.awaited_lease is not None:
            self.awaited_leases[key] = refusal.awaited_lease
        elif refusal is not None:
            self.awaited_leases.pop(key, None)
        if review.request is not None:
            self._requests[key] = review.service, review.request

    def explain_refusal(
        self, review: ServiceReview, refusal: Explanation, faulty_pools: Collection[str]
    ) -> ServiceEvent:
        """Return the Event that says why a Service gets no address, or no second one."""
        suffix = ""
        if faulty_pools and refusal.reason in _OTHER_POOL_MAY_HELP:
            suffix = f"; not all pools are in use, {_blame(faulty_pools)}"
        key, why = review.service.key, refusal.explain(suffix)
        # A Service that keeps its address lacks only that of the other IP family.
        if isinstance(review.decision, Keep) and (kept := review.kept_half):
            why = f'it keeps "{kept}", but lacks an IPv{6 if kept.version == 4 else 4} address: {why}'
        elif isinstance(review.decision, Keep):
            return events.additional_failed(key, why)
        requested_pool = review.request.pool if review.request else ""
        if refusal.reason in _FAULT_MAY_CAUSE and requested_pool in faulty_pools:
            # The pool exists, but is invalid.  So the remedy is to edit the pool instead of the Service.
            refusal = replace(refusal, hint="correct the pool", faulty_pool=requested_pool)
        return events.allocation_failed(key, why, refusal.find_remedy(key, self._pool_namespace))


def explain_no_valid_pool(service: str, faulty_pools: Collection[str]) -> ServiceEvent:
    """Return the Event for a Service that gets no address because every pool has errors."""
    return events.allocation_failed(
        service, f"no available IPs (no pool can be used, {_blame(faulty_pools)})"
    )


def _blame(faulty_pools: Collection[str]) -> str:
    return f"because of faults in {', '.join(faulty_pools)}"
