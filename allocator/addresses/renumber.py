"""Finds the successor of a Service's address after the LAN has changed the addresses of its pool.

A pool such as `::200-::250` lists only suffixes, the last 64 bits, and follows the LAN's IPv6 prefix.  A
Service keeps its suffix, because firewall rules and DNS updaters refer to it: when the ISP changes the
prefix, 2001:db8:1::200 becomes 2001:db8:2::200.  In a pool that uses DHCP, the successor is the new address
of the same lease.  The allocation table calls `renumber` whenever it gets new pools.
"""

from __future__ import annotations

from collections.abc import Iterable

from crier.kube.model.address_ranges import is_suffix
from crier.kube.model.addresses import Address
from crier.kube.model.pool import PoolIndex


def move_to_present_prefix(
    addresses: Iterable[Address], pool_name: str, pools: PoolIndex
) -> tuple[Address, ...]:
    """Return the addresses, with those of an earlier prefix of the pool moved to its present prefix."""
    pool = pools.pools.get(pool_name)
    if pool is None or pool.prefix is None:
        return tuple(addresses)
    return tuple(each if pools.pool_containing(each) else pool.move_to_prefix(each) for each in addresses)


def renumber(addresses: Iterable[Address], before: PoolIndex, after: PoolIndex) -> tuple[Address, ...]:
    """Return the successors of addresses when the pools `after` replace the pools `before`."""
    successors: list[Address] = []
    for address in addresses:
        old_pool = before.pool_containing(address)
        if old_pool is None or (new_pool := after.pools.get(old_pool.name)) is None:
            successors.append(address)
        # `leases` has the address of each DHCP client, which is a Service or a sharing key.
        elif client := next((name for name, leased in old_pool.leases.items() if leased == address), ""):
            successors.append(new_pool.leases.get(client, address))
        else:
            successors += move_to_present_prefix([address], new_pool.name, after)
    return tuple(successors)


def complete_suffixes(requested: Iterable[Address], pools: PoolIndex) -> tuple[Address, ...]:
    """Return a Service's requested addresses, with the pool's prefix before a suffix such as `::240`."""
    completed: list[Address] = []
    for address in requested:
        pool = pools.pool_with_suffix_of(address) if is_suffix(address) else None
        completed.append(pool.move_to_prefix(address) if pool else address)
    return tuple(completed)
