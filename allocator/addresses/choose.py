"""Chooses the addresses for one Service, without changing the allocation table.

First the pool, as in MetalLB: that of the addresses that the Service names, the one that it names, or the
first with a free address.  Pools whose serviceAllocation matches come first, by priority.  Then the address
(`choose_in_pool`): the one that the Service had, a free one, and last one that another had or requests.

The only exception is `choose_reverted`, which undoes an edit of the pools.

The best address has the lowest `Risk` that another host uses it.  For example, one in a podCIDR is better
than one at which a host has replied to an ARP probe.  A search skips all from `request.refused_risk` on.

Three kinds of pool entries are special:

- `192.0.2.7/32` is a *node entry* if a node has this address.  Services may use the node's free ports.
- `::200-::250` are *suffixes* in the LAN's IPv6 prefix.  They are unusable until a node reports the prefix.
- `0.0.0.0/32` stands for addresses from the LAN's DHCP server, so the Service must wait for a lease.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from itertools import takewhile
from math import inf

from allocator.addresses.assignment import Assignment
from allocator.addresses.avoided import UNUSABLE, Risk
from allocator.addresses.dhcp import LeaseKey, find_lease
from allocator.addresses.refusal import Obstacle, Refusal, check_held, check_new_addresses, check_pool
from allocator.addresses.request import AddressRequest
from allocator.addresses.table import MAX_REUSE_RISK, AllocationTable
from crier.kube.model.address_ranges import is_suffix
from crier.kube.model.addresses import Address, Family, family_of_all
from crier.kube.model.pool import Pool


@dataclass(frozen=True, slots=True)
class Choice:
    """The addresses that a Service can get, and their pool."""

    pool: str
    addresses: tuple[Address, ...]


def requests_other_pool(request: AddressRequest, pool: str, table: AllocationTable) -> bool:
    """Return whether the Service names another pool than `pool`, or wants DHCP and `pool` has none."""
    if request.wants_dhcp and not table.pools.pools[pool].uses_dhcp:
        return True
    is_renamed = request.has_used_pool and request.pool not in table.pools.pools
    return request.pool not in ("", pool) and not is_renamed


def choose_addresses(request: AddressRequest, table: AllocationTable) -> Choice | Refusal:
    """Choose addresses for a Service that has none, or return why it gets none."""
    if request.why_invalid:
        return Refusal(Obstacle.INVALID_REQUEST)
    if reverted := choose_reverted(request, table):
        return reverted
    if request.addresses:
        return _choose_requested(request, table)
    if request.wants_dhcp and (refusal := _check_dhcp_request(request, table)):
        return refusal
    if isinstance(choice := _choose_automatically(request, table), Refusal):
        return choice
    # The address is free within seconds, so that is no reason for another pool.
    return check_held(choice.addresses, request, table) or choice


def choose_second_address(
    assignment: Assignment, request: AddressRequest, table: AllocationTable
) -> Choice | Refusal:
    """Choose both addresses for a dual-stack Service that has one.  They must be from the same pool."""
    if request.addresses:
        return _choose_requested(request, table)
    pool, version = table.pools.pools[assignment.pool], 6 if assignment.addresses[0].version == 4 else 4
    if address := choose_in_pool(pool.name, version, request, table):
        # IPv4 comes first, but with PreferDualStack MetalLB appends the new address.
        both = (
            (*assignment.addresses, address)
            if version == 6 or request.prefer_dual
            else (address, *assignment.addresses)
        )
        return check_held((address,), request, table) or Choice(pool.name, both)
    if version == 6:
        return Refusal(Obstacle.NO_IPV6_LEFT, pool.name)
    return _refuse_until_leased(pool, request, table) or Refusal(Obstacle.NO_IPV4_LEFT, pool.name)


def _check_dhcp_request(request: AddressRequest, table: AllocationTable) -> Refusal | None:
    """Return the refusal if the Service's IP family or the pools rule out the DHCP lease that it requests."""
    pools = table.pools.pools
    if request.family is Family.IPV6:
        return Refusal(Obstacle.DHCP_FOR_IPV6)
    if request.pool in pools and not pools[request.pool].uses_dhcp:
        return Refusal(Obstacle.POOL_WITHOUT_DHCP)
    if not any(pool.uses_dhcp for pool in pools.values()):
        return Refusal(Obstacle.NO_POOL_WITH_DHCP)
    return None


def _choose_automatically(request: AddressRequest, table: AllocationTable) -> Choice | Refusal:
    """Choose for a Service that requests no particular address.

    An address that no other host is likely to have wins even if it is in a pool of lower priority.
    """
    choice = _choose_from_named_pool(request, table) if request.pool else _choose_any(request, table)
    if isinstance(choice, Refusal):
        return choice
    risk = _find_risk(choice.addresses, table)
    if Risk.NONE < risk < request.refused_risk:
        # Choose again without addresses of this risk.  The risk falls with each recursion.
        safer = _choose_automatically(replace(request, refused_risk=risk), table)
        # A lower risk is not worth the loss of the second IP family.
        if isinstance(safer, Choice) and len(safer.addresses) >= len(choice.addresses):
            return safer
    return choice


def _find_risk(addresses: Iterable[Address], table: AllocationTable) -> Risk:
    return max(table.avoided.reason_to_avoid(address).risk for address in addresses)


def choose_replacement(
    assignment: Assignment, unusable: Collection[Address], request: AddressRequest, table: AllocationTable
) -> Choice | None:
    """Return the Service's addresses with others in place of the unusable ones; None if there are none.

    A Service that loses all its addresses may get another pool.
    """
    request = replace(request, refused_risk=UNUSABLE)
    if kept := tuple(address for address in assignment.addresses if address not in unusable):
        choice = choose_second_address(
            replace(assignment, addresses=kept), replace(request, prefer_dual=False), table
        )
    else:
        choice = _choose_automatically(request, table)
    return None if isinstance(choice, Refusal) or check_held(choice.addresses, request, table) else choice


def choose_in_pool(
    pool: str, version: int, request: AddressRequest, table: AllocationTable
) -> Address | None:
    """Return the best address of one IP version that the Service can get from a pool, or None."""
    if version == 4 and table.pools.pools[pool].uses_dhcp:
        leased = find_lease(table.pools.pools[pool], request, table)
        # A `LeaseKey` names a DHCP lease that a speaker has yet to get.
        if leased is None or isinstance(leased, LeaseKey):
            return None
        return leased if table.avoided.reason_to_avoid(leased).risk < request.refused_risk else None
    node_entries = [
        address
        for address in table.list_node_entries(pool, [version])
        if isinstance(check_new_addresses((address,), request, table), Pool)
    ]
    service, ports, key = request.service, request.ports, request.sharing_key
    for former in (ip for each in table.reservations.list_preferred(service) for ip in each.addresses):
        # Meanwhile a host may have taken the address.
        is_safe = former.version == version and _find_risk((former,), table) <= MAX_REUSE_RISK
        is_first = is_safe and not table.reservations.find_rival(former, service)
        if former in node_entries or (is_first and table.is_available(former, pool, service, ports, key)):
            return former
    free = table.find_best_address(pool, version, service, ports, key, below=request.refused_risk)
    # A node's own address is the last choice, because it has no failover.
    return free or next(iter(node_entries), None)


def _refuse_until_leased(pool: Pool, request: AddressRequest, table: AllocationTable) -> Refusal | None:
    """Return the refusal for a Service that lacks only a DHCP lease to use the pool; otherwise None."""
    if not pool.uses_dhcp or request.family is Family.IPV6:
        return None
    needs_ipv6 = request.family is Family.DUAL and not request.prefer_dual
    if needs_ipv6 and choose_in_pool(pool.name, 6, request, table) is None:
        return None
    lease = find_lease(pool, request, table)
    if not isinstance(lease, LeaseKey):
        return None
    return Refusal(Obstacle.AWAITS_LEASE, pool.name, awaited_lease=lease)


def choose_reverted(
    request: AddressRequest, table: AllocationTable, present: Collection[Address] = ()
) -> Choice | None:
    """Return protected addresses of the Service that are back in the pool that had them.

    It leaves its `present` addresses only for older ones.
    """
    if request.addresses or request.why_invalid:
        return None
    for lost in takewhile(
        lambda each: set(each.addresses) != set(present), table.reservations.of(request.service)
    ):
        if not lost.state.is_protected or not request.accepts_family(family_of_all(lost.addresses)):
            continue
        pool = check_new_addresses(lost.addresses, request, table)
        if isinstance(pool, Refusal) or requests_other_pool(request, pool.name, table):
            continue
        if lost.is_from(pool, is_requested=request.pool == pool.name):
            return Choice(pool.name, lost.addresses)
    return None


def _choose_requested(request: AddressRequest, table: AllocationTable) -> Choice | Refusal:
    """Choose exactly the addresses that the Service requests, or refuse them."""
    if family_of_all(request.addresses) is not request.family:
        return Refusal(Obstacle.WRONG_FAMILY)
    # A requested address that is still a bare suffix belongs to a pool whose prefix is not known yet.
    for suffix_pool in map(table.pools.pool_with_suffix_of, filter(is_suffix, request.addresses)):
        if suffix_pool is not None and suffix_pool.prefix is None:
            return Refusal(Obstacle.NO_IPV6_LEFT, suffix_pool.name)
    pool = check_new_addresses(request.addresses, request, table)
    if isinstance(pool, Refusal):
        return pool
    for address in request.addresses:
        # An unused DHCP lease belongs to the Service for which it was requested.
        if address in pool.leases.values() and not table.services_with(address):
            return Refusal(Obstacle.LEASE_OF_OTHER, pool.name, (address,))
    if request.pool and request.pool != pool.name:
        return Refusal(Obstacle.IN_OTHER_POOL, pool.name)
    return Choice(pool.name, request.addresses)


def _choose_from_named_pool(request: AddressRequest, table: AllocationTable) -> Choice | Refusal:
    pool = table.pools.pools.get(request.pool)
    if pool is None:
        return Refusal(Obstacle.UNKNOWN_POOL)
    if refusal := check_pool(pool, request):
        return refusal
    if choice := _choose_among([pool], request, table):
        return choice
    return _refuse_until_leased(pool, request, table) or Refusal(Obstacle.NAMED_POOL_FULL, pool.name)


def _choose_any(request: AddressRequest, table: AllocationTable) -> Choice | Refusal:
    for pools in group_automatic_pools(request, table):
        if outcome := _choose_or_await_lease(pools, request, table):
            return outcome
    return Refusal(Obstacle.ALL_POOLS_FULL)


def list_candidate_pools(request: AddressRequest, table: AllocationTable) -> list[Pool]:
    """Return the pools in the order of their names; for a Service that wants DHCP, only those that use it."""
    return [pool for _, pool in sorted(table.pools.pools.items()) if pool.uses_dhcp or not request.wants_dhcp]


def group_automatic_pools(request: AddressRequest, table: AllocationTable) -> tuple[list[Pool], list[Pool]]:
    """Return the pools whose serviceAllocation matches, by priority, and those without serviceAllocation."""
    automatic = [
        pool
        for pool in list_candidate_pools(request, table)
        if (pool.auto_assign or request.wants_dhcp) and not check_pool(pool, request)
    ]
    # The sort is stable, so pools of one priority stay in the order of their names.
    matching = sorted((pool for pool in automatic if pool.allocation is not None), key=_priority)
    return matching, [pool for pool in automatic if pool.allocation is None]


def _priority(pool: Pool) -> float:
    """Return the sort key of a pool.  Priority 0 means that none is set, so such a pool comes last."""
    return pool.allocation.priority if pool.allocation and pool.allocation.priority else inf


def _choose_or_await_lease(
    pools: Sequence[Pool], request: AddressRequest, table: AllocationTable
) -> Choice | Refusal | None:
    """Choose among the pools, in their order.  Wait for a pool's DHCP lease rather than use a later pool."""
    for count, pool in enumerate(pools, 1):
        if waiting := _refuse_until_leased(pool, request, table):
            return _choose_among(pools[:count], request, table) or waiting
    return _choose_among(pools, request, table)


def _choose_among(pools: Sequence[Pool], request: AddressRequest, table: AllocationTable) -> Choice | None:
    """Choose from the first pool that has an address of each wanted family.

    If there is none and one address is enough, choose from the first pool that has one address.
    """
    for pool in pools:
        if choice := _choose_from(pool, request.family, request, table):
            return choice
    if request.family is Family.DUAL and request.prefer_dual:
        secondary = Family.IPV4 if request.primary is Family.IPV6 else Family.IPV6
        for family in (request.primary, secondary):
            for pool in pools:
                if choice := _choose_from(pool, family, request, table):
                    return choice
    return None


def _choose_from(
    pool: Pool, family: Family, request: AddressRequest, table: AllocationTable
) -> Choice | None:
    addresses: list[Address] = []
    for version in family.versions:
        address = choose_in_pool(pool.name, version, request, table)
        if address is None:
            return None
        addresses.append(address)
    return Choice(pool.name, tuple(addresses))
