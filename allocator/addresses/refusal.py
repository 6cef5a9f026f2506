"""Checks whether a Service may have particular addresses.  A `Refusal` says why not, as a code.

For example, `web` requests 192.0.2.10, which `dns` has.  That is refused as `OTHER_SHARING_KEY`, unless both
have the same sharing key.  `explanation.py` writes the text of a refusal.

A pool can offer a node's own address, such as `192.0.2.7/32`.  At such a *node entry*, a Service may use only
the ports that the node does not need.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum, auto

from allocator.addresses.dhcp import LeaseKey
from allocator.addresses.request import AddressRequest
from allocator.addresses.sharing import Conflict
from allocator.addresses.table import AllocationTable
from crier.kube.model.addresses import Address
from crier.kube.model.pool import Pool


class Obstacle(Enum):
    """Why a Service does not get an address."""

    INVALID_REQUEST = auto()
    WRONG_FAMILY = auto()
    UNKNOWN_POOL = auto()
    POOL_EXCLUDES_SERVICE = auto()
    IN_NO_POOL = auto()
    IN_OTHER_POOL = auto()
    """The requested address is not in the requested pool."""
    OTHER_SHARING_KEY = auto()
    PORT_IN_USE = auto()
    NODE_ENTRY_DENIED = auto()
    NODE_ENTRY_REVOKED = auto()
    HOST_HAS_IT = auto()
    HELD = auto()
    """Another Service has lost the address, but may keep it for a few seconds."""
    LEASE_OF_OTHER = auto()
    DHCP_FOR_IPV6 = auto()
    POOL_WITHOUT_DHCP = auto()
    NO_POOL_WITH_DHCP = auto()
    AWAITS_LEASE = auto()
    NO_IPV4_LEFT = auto()
    NO_IPV6_LEFT = auto()
    """One pool counts: that of the Service's other address, or of a requested suffix."""
    NAMED_POOL_FULL = auto()
    ALL_POOLS_FULL = auto()


@dataclass(frozen=True, slots=True)
class Refusal:
    """An obstacle, and what it concerns."""

    obstacle: Obstacle
    pool: str = ""
    addresses: tuple[Address, ...] = ()
    awaited_lease: LeaseKey | None = None
    """The DHCP lease that would give the Service its address."""


def explain_pool_exclusion(pool: Pool, request: AddressRequest) -> str:
    """Return why the pool's serviceAllocation excludes the Service, or "" if it does not."""
    if pool.allocation is None:
        return ""
    return pool.allocation.why_not_allowed(request.namespace, request.namespace_labels, request.labels)


def check_pool(pool: Pool, request: AddressRequest) -> Refusal | None:
    return (
        Refusal(Obstacle.POOL_EXCLUDES_SERVICE, pool.name) if explain_pool_exclusion(pool, request) else None
    )


def check_existing_addresses(
    addresses: tuple[Address, ...], request: AddressRequest, table: AllocationTable, given_by: str = ""
) -> Refusal | Pool:
    """Check the addresses that a Service has from the pool `given_by`.  Return their pool, or the refusal."""
    if given_by and request.pool in table.pools.pools:  # of overlapping pools, the named one counts
        given_by = request.pool
    pool = table.pools.pool_that_may_allocate_all(addresses, given_by)
    if pool is None:
        return Refusal(Obstacle.IN_NO_POOL, addresses=addresses)
    # A mistake in the pool's serviceAllocation must not take addresses away from Services that have them.
    is_invalid = pool.allocation is not None and pool.allocation.invalid
    if not is_invalid and (refusal := check_pool(pool, request)):
        return refusal
    for address in addresses:
        if conflict := table.find_sharing_conflict(
            address, request.service, request.ports, request.sharing_key
        ):
            obstacle = Obstacle.PORT_IN_USE if conflict is Conflict.PORT else Obstacle.OTHER_SHARING_KEY
            return Refusal(obstacle, pool.name, (address,))
    return _check_node_entries(addresses, request, table, is_new=False) or pool


def check_new_addresses(
    addresses: tuple[Address, ...], request: AddressRequest, table: AllocationTable
) -> Refusal | Pool:
    """Check addresses that a Service does not have yet.  Return their pool, or why it may not get them.

    Also refuse addresses that a host has, or that another Service still holds.
    """
    pool = check_existing_addresses(addresses, request, table)
    if isinstance(pool, Refusal):
        return pool
    # Check the pool again, because an invalid serviceAllocation does refuse new addresses.
    if refusal := check_pool(pool, request) or _check_node_entries(addresses, request, table, is_new=True):
        return refusal
    for address in addresses:
        if table.find_host(address, request.tcp_ports):
            return Refusal(Obstacle.HOST_HAS_IT, pool.name, (address,))
    return check_held(addresses, request, table) or pool


def check_held(
    addresses: Iterable[Address], request: AddressRequest, table: AllocationTable
) -> Refusal | None:
    """Return the refusal if an address is still in the status of a Service that is about to lose it."""
    for address in addresses:
        if table.reservations.is_held_by_other(address, request.service):
            return Refusal(Obstacle.HELD, addresses=(address,))
    return None


def _check_node_entries(
    addresses: Iterable[Address], request: AddressRequest, table: AllocationTable, *, is_new: bool
) -> Refusal | None:
    """Return the refusal if one of the addresses is a node's own, and the Service may not get or keep it."""
    for address in addresses:
        entry = table.avoided.node_entries.get(address)
        # The obstacle is a port that the node needs, or a danger such as an address that moves between nodes.
        # `request.ports` would be empty for a Service that shares no address, so use `listed_ports`.
        if entry and entry.explain_refusal(request.listed_ports, is_new=is_new, service=request.service):
            obstacle = Obstacle.NODE_ENTRY_DENIED if is_new else Obstacle.NODE_ENTRY_REVOKED
            return Refusal(obstacle, addresses=(address,))
    return None
