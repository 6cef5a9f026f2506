"""Keeps the Services that wait for any address of their pools in queues, the oldest first.

The Services of one queue have the same `Need`, so if one of them is refused, those behind it would be
refused, too.  A freed address therefore costs a few attempts, however many Services wait.

A Service with a sharing key is in two queues: for an unused address, and for an address of its key.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator
from typing import NamedTuple

from allocator.addresses.choose import group_automatic_pools
from allocator.addresses.request import AddressRequest
from allocator.addresses.review import Turn
from allocator.addresses.table import AllocationTable
from crier.kube.model.addresses import Address, Family


class Need(NamedTuple):
    """What decides whether a Service gets an address, apart from its own reservations."""

    pools: frozenset[str]
    shared_ip_annotation: str
    """The key of the addresses that the Service waits to share; "" if it waits for an unused address."""
    details: Hashable


def list_needs(request: AddressRequest, table: AllocationTable) -> tuple[Need, ...]:
    """Return the needs of a pending Service that names no address."""
    present, key = table.assignment_of(request.service), request.sharing_key
    if name := present.pool if present else request.pool:
        pools = [table.pools.pools[name]] if name in table.pools.pools else []
    else:
        pools = [pool for group in group_automatic_pools(request, table) for pool in group]
    names = frozenset(pool.name for pool in pools)
    # A DHCP lease is for one Service, and a node's own address depends on the Service's ports.
    is_unique = any(pool.uses_dhcp or table.list_node_entries(pool.name, (4, 6)) for pool in pools)
    details = (
        request.family,
        request.prefer_dual,
        present and present.addresses[0].version,
        is_unique and request.service,
    )
    if not key.shared_ip_annotation:
        return (Need(names, "", details),)
    sharing = (details, key, request.ports, request.namespace)
    # A dual-stack Service may need an unused address of one family, and share that of the other.
    unused = Need(names, "", sharing if request.family is Family.DUAL else details)
    return unused, Need(names, key.shared_ip_annotation, sharing)


class WaitingQueues:
    """The queue of each need."""

    def __init__(self, table: AllocationTable) -> None:
        self._table = table
        self._queues: dict[str, dict[Need, list[Turn]]] = {}
        """By `Need.shared_ip_annotation`.  Each queue is sorted."""
        self._places: dict[str, tuple[Turn, Collection[Need]]] = {}
        """The turn and the needs of each Service."""

    def add(self, turn: Turn, needs: Collection[Need]) -> None:
        """Add a Service that is in no queue."""
        self._places[turn.service] = turn, needs
        for need in needs:
            insort(self._queues.setdefault(need.shared_ip_annotation, {}).setdefault(need, []), turn)

    def discard(self, service: str) -> None:
        if service not in self._places:
            return
        turn, needs = self._places.pop(service)
        for need in needs:
            queues = self._queues[need.shared_ip_annotation]
            del queues[need][bisect_left(queues[need], turn)]
            if not queues[need]:
                del queues[need]
            if not queues:
                del self._queues[need.shared_ip_annotation]

    def list_turns(self, freed: Iterable[Address], is_refused: Callable[[str], bool]) -> list[Iterator[Turn]]:
        """Return an iterator for each queue that may use one of the addresses.

        It ends when the caller asks for the turn after that of a refused Service.
        """
        if not self._queues:
            return []
        pools_by_annotation: dict[str, set[str]] = {}
        for address in freed:
            if pool := self._table.pools.pool_containing(address):
                for annotation in ("", self._table.find_shared_ip_annotation(address)):
                    pools_by_annotation.setdefault(annotation, set()).add(pool.name)
        return [
            _iterate_until(is_refused, queue)
            for annotation, pools in pools_by_annotation.items()
            for need, queue in self._queues.get(annotation, {}).items()
            if not pools.isdisjoint(need.pools)
        ]


def _iterate_until(is_refused: Callable[[str], bool], queue: list[Turn]) -> Iterator[Turn]:
    index = 0
    while index < len(queue):
        yield (turn := queue[index])
        if is_refused(turn.service):
            return
        index = bisect_right(queue, turn)  # a deleted Service may have left the queue meanwhile
