"""Gives the controller's own allocator what was read, for `crier pools` and `crier check`.  Does no I/O."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from itertools import groupby
from typing import Final, Literal

from allocator.addresses.address_range import AddressRange
from allocator.addresses.reconcile import Allocator
from allocator.addresses.reservations import Reservation
from allocator.addresses.table import AllocationTable
from allocator.steps import run_at_once
from crier.diagnosis.observer import read_node_entries
from crier.inspect.cluster import ClusterState
from crier.inspect.reader import ReadOptions
from crier.kube.model.addresses import Address
from crier.kube.model.annotations import ALLOCATED_FROM
from crier.kube.model.errors import Problem
from crier.kube.model.pool import Pool, read_pools
from crier.policy.dynamic_pools import resolve_pools

OF_ALLOCATION: Final = ReadOptions(
    kinds=frozenset({"ipaddresspools", "leases", "nodes", "bgppeers"}), speakers=False
)
"""What `configure` needs."""


@dataclass(frozen=True, slots=True)
class RangeLine:
    """Consecutive addresses of a pool that have the same state."""

    first: str
    """The first address."""
    last: str
    """The last address."""
    state: Literal["held", "reserved", "requested", "skipped", "free"]
    """Services get a `free` address before any other."""
    services: tuple[str, ...] = ()
    """The Services that hold them, had them, or request them."""
    why: str = ""
    """Why they are skipped; for free ones, the exceptions."""
    until: float = 0.0
    """Unix time at which a reservation ends; otherwise 0."""


def configure(
    allocator: Allocator, cluster: ClusterState, pools: Iterable[Pool], problems: Iterable[Problem]
) -> None:
    """Give the allocator these pools, and what the cluster knows about the LAN."""
    resolved, faulty = resolve_pools(cluster.dynamic_pools, pools), {each.name for each in problems}
    run_at_once(allocator.use_pools_in_steps(resolved, faulty, cluster.read_at))
    allocator.set_nodes(cluster.nodes, cluster.leases, cluster.peers, cluster.read_at)
    allocator.set_node_entries(read_node_entries(cluster, allocator.table.pools))


def load_table(cluster: ClusterState, reservations: Iterable[Reservation]) -> AllocationTable:
    """Return the table that a controller builds at its start."""
    served = (each for each in cluster.services.values() if ALLOCATED_FROM in each.annotations)
    allocator = Allocator(lb_class=next((each.load_balancer_class or "" for each in served), ""))
    pools, problems = read_pools(cluster.pools.values())
    # The user may not be allowed to read the namespaces, whose labels `allocation` needs.
    configure(allocator, cluster, (replace(each, allocation=None) for each in pools), problems)
    allocator.restore_reservations(reservations, cluster.read_at)
    allocator.load(cluster.services, cluster.read_at)
    return allocator.table


def list_ranges(
    table: AllocationTable, pool: str, now: float, only: Address | None = None
) -> Iterator[RangeLine]:
    """Yield the state of all addresses of a pool, or of only one."""
    for part in table.ranges_of(pool):
        spans = _split(part, part.list_taken())
        if only is not None:
            spans = iter(
                [(int(only),) * 2]
                if only.version == part.version and part.start <= int(only) <= part.end
                else []
            )
        lines = (_describe(table, part, *span, now) for span in spans)
        for _, group in groupby(lines, key=lambda each: (each.state, each.services, each.why, each.until)):
            first, *others = group
            yield replace(first, last=others[-1].last) if others else first


def count_free(table: AllocationTable, part: AddressRange, now: float) -> int:
    """Return the number of free addresses of a range, with those whose reservation is only a memory."""
    remembered = (_describe(table, part, number, number, now) for number in part.list_claimed())
    return part.count_free() + sum(each.state == "free" for each in remembered)


def _split(part: AddressRange, taken: Iterable[int]) -> Iterator[tuple[int, int]]:
    """Yield each taken address, and the gaps between them, as the first and the last number."""
    position = part.start
    for number in taken:
        if position < number:
            yield position, number - 1
        yield number, number
        position = number + 1
    if position <= part.end:
        yield position, part.end


def _describe(table: AllocationTable, part: AddressRange, first: int, last: int, now: float) -> RangeLine:
    address = part.address(first)
    span = str(address), str(part.address(last))
    if holders := table.services_with(address) or table.list_releasing(address):
        return RangeLine(*span, "held", holders)
    if requesters := table.requested.services.get(address):
        return RangeLine(*span, "requested", tuple(sorted(requesters)))
    reservations = list(table.reservations.at(address))
    if recent := [each for each in reservations if now < each.until]:
        services = tuple(sorted({each.service for each in recent}))
        return RangeLine(*span, "reserved", services, until=max(each.until for each in recent))
    if why := table.avoided.reason_to_avoid(address).what:
        return RangeLine(*span, "skipped", why=why)
    if first == last and table.pools.pool_that_may_allocate(address) is None:
        return RangeLine(*span, "skipped", why="avoidBuggyIPs")
    if reservations:
        services = tuple(sorted({each.service for each in reservations}))
        return RangeLine(*span, "free", services, "had it, so others get it last")
    return RangeLine(*span, "free", why="except .0 and .255" if part.skip_buggy and first < last else "")
