"""Chooses the addresses for one Service, without changing the allocation table.

`choose_addresses` takes the first of these that applies:

1. The addresses that the Service had lately, if it may have them, and names no address or other pool.
2. The addresses that the Service names, or a refusal.
3. The best free address of the pool that it names, or a refusal.
4. The best free address of any pool: first of those whose serviceAllocation matches, by priority.

The best address has the lowest `Risk` that another host uses it.  For example, one in a podCIDR is better
than one at which a host has replied to an ARP probe.  A search skips all from `request.refused_risk` on.

Three kinds of pool entries are special:

- `192.0.2.7/32` is a *node entry* if a node has this address.  Services may use the node's free ports.
- `::200-::250` are *suffixes* in the LAN's IPv6 prefix.  They are unusable until a node reports the prefix.
- `0.0.0.0/32` stands for addresses from the LAN's DHCP server, so the Service must wait for a lease.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from itertools import takewhile
from math import inf
from typing import Final

from allocator.addresses.assignment import Assignment
from allocator.addresses.avoided import UNUSABLE, Risk
from allocator.addresses.dhcp import LeaseKey, find_lease
from allocator.addresses.exhaustion import (
    refuse_all_pools,
    refuse_exhausted,
    refuse_named_pool,
)
from allocator.addresses.refusal import (
    Refusal,
    RefusalReason,
    check_new_addresses,
    check_pool,
    explain_pool_exclusion,
)
from allocator.addresses.request import BY_DHCP, AddressRequest
from allocator.addresses.table import MAX_REUSE_RISK, AllocationTable
from crier.kube.model.address_ranges import is_suffix
from crier.kube.model.addresses import Address, Family, family_of_all, format_quoted_list
from crier.kube.model.errors import MAX_SHOWN
from crier.kube.model.pool import Pool
from crier.ops.text import escape_and_cut

RESERVE_IN_ROUTER: Final = "request no address, and reserve one in the DHCP server instead"


@dataclass(frozen=True, slots=True)
class Choice:
    """The addresses that a Service can get, and their pool."""

    pool: str
    addresses: tuple[Address, ...]


def requests_other_pool(request: AddressRequest, pool: str, table: AllocationTable) -> bool:
    """Return whether the Service names another pool than `pool`, or wants DHCP and `pool` has none.

    A pool that does not exist does not count, because a pool can be renamed.
    """
    if request.wants_dhcp and not table.pools.pools[pool].uses_dhcp:
        return True
    return request.pool != pool and request.pool in table.pools.pools


def choose_addresses(request: AddressRequest, table: AllocationTable) -> Choice | Refusal:
    """Choose addresses for a Service that has none, or explain why it gets none."""
    if request.why_invalid:
        return Refusal(RefusalReason.INVALID, request.why_invalid)
    if former := choose_former_addresses(request, table):
        return former
    if request.addresses:
        return _choose_requested(request, table)
    if request.wants_dhcp and (refusal := _check_dhcp_request(request, table)):
        return refusal
    return _choose_automatically(request, table)


def _check_dhcp_request(request: AddressRequest, table: AllocationTable) -> Refusal | None:
    """Return the refusal if the Service's IP family or the pools rule out the DHCP lease that it requests."""
    text, pools = f"{BY_DHCP} requests an IPv4 address by DHCP", table.pools.pools
    if request.family is Family.IPV6:
        return Refusal(RefusalReason.WRONG_FAMILY, f"{text}, but the ipFamily of the service is ipv6")
    if request.pool in pools and not pools[request.pool].uses_dhcp:
        hint = f"name a pool with the entry {BY_DHCP}/32, or request no address"
        return Refusal(RefusalReason.WRONG_POOL, f"{text}, which pool {request.pool} does not use", hint=hint)
    if not any(pool.uses_dhcp for pool in pools.values()):
        hint = f"create an IPAddressPool with the entry {BY_DHCP}/32 for DHCP, or request no address"
        return Refusal(RefusalReason.NOT_ALLOWED, f"{text}, which no pool uses", hint=hint)
    return None


def _choose_automatically(request: AddressRequest, table: AllocationTable) -> Choice | Refusal:
    """Choose for a Service that requests no particular address.

    An address that no other host is likely to have, and that is not meant for another Service, wins even if
    it is in a pool of lower priority.
    """
    choice = _choose_from_named_pool(request, table) if request.pool else _choose_any(request, table)
    if isinstance(choice, Refusal):
        return choice
    risk = _find_risk(choice, table)
    if Risk.NONE < risk < request.refused_risk:
        # Choose again without addresses of this risk.  The risk falls with each recursion.
        safer = _choose_automatically(replace(request, refused_risk=risk), table)
        # A lower risk is not worth the loss of the second IP family.
        if isinstance(safer, Choice) and len(safer.addresses) >= len(choice.addresses):
            return safer
    if not request.spares_others and any(
        table.is_meant_for_other(ip, request.service) for ip in choice.addresses
    ):
        free = _choose_automatically(replace(request, spares_others=True), table)
        if isinstance(free, Choice) and len(free.addresses) >= len(choice.addresses):
            return free if _find_risk(free, table) <= risk else choice
    return choice


def _find_risk(choice: Choice, table: AllocationTable) -> Risk:
    return max(table.avoided.reason_to_avoid(address).risk for address in choice.addresses)


def choose_replacement(
    assignment: Assignment, unusable: Collection[Address], request: AddressRequest, table: AllocationTable
) -> Choice | None:
    """Return the Service's addresses with others in place of the unusable ones; None if there are none.

    A Service that loses all its addresses may get another pool.
    """
    request = replace(request, refused_risk=UNUSABLE)
    if all(address in unusable for address in assignment.addresses):
        choice = _choose_automatically(request, table)
        return choice if isinstance(choice, Choice) else None
    addresses: list[Address] = []
    for address in assignment.addresses:
        if address not in unusable:
            addresses.append(address)
        elif free := choose_in_pool(assignment.pool, address.version, request, table):
            addresses.append(free)
        else:
            return None
    return Choice(assignment.pool, tuple(addresses))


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
    for address in node_entries:
        if address in table.list_former_addresses(request.service):
            return address  # the Service gets the address back that it has lost
    free = table.find_best_address(
        pool,
        version,
        request.service,
        request.ports,
        request.sharing_key,
        below=request.refused_risk,
        spares_others=request.spares_others,
    )
    # A node's own address is the last choice, because it has no failover.
    return free or next(iter(node_entries), None)


def refuse_until_leased(pool: Pool, request: AddressRequest, table: AllocationTable) -> Refusal | None:
    """Return the refusal for a Service that lacks only a DHCP lease to use the pool; otherwise None."""
    if not pool.uses_dhcp or request.family is Family.IPV6:
        return None
    needs_ipv6 = request.family is Family.DUAL and not request.prefer_dual
    if needs_ipv6 and choose_in_pool(pool.name, 6, request, table) is None:
        return None
    lease = find_lease(pool, request, table)
    if not isinstance(lease, LeaseKey):
        return None
    return Refusal(RefusalReason.EXHAUSTED, f"no DHCP lease in pool {pool.name}", awaited_lease=lease)


def choose_former_addresses(
    request: AddressRequest, table: AllocationTable, present: Collection[Address] = ()
) -> Choice | None:
    """Return addresses that the Service had lately, and can have again.

    It leaves its `present` addresses only for an older exclusive reservation.  Without addresses, the newest
    of its other reservations counts, too, if an automatic choice could have the same result.
    """
    reservations = table.reservations_of(request.service)
    if not reservations or request.addresses or request.why_invalid:
        return None
    older = takewhile(lambda each: set(each.addresses) != set(present), reservations)
    exclusive = [each for each in older if each.exclusive]
    others = [each for each in reversed(reservations) if not present and not each.exclusive]
    for reservation in (*exclusive, *others):
        pool = check_new_addresses(reservation.addresses, request, table)
        if isinstance(pool, Refusal) or requests_other_pool(request, pool.name, table):
            continue
        choice = Choice(pool.name, reservation.addresses)
        if reservation.exclusive and request.accepts_family(family_of_all(choice.addresses)):
            return choice
        if _is_as_good_as_new(choice, pool, request, table):
            return choice
    return None


def _is_as_good_as_new(choice: Choice, pool: Pool, request: AddressRequest, table: AllocationTable) -> bool:
    """Return whether an automatic choice could have this result."""
    is_offered = (request.pool == pool.name if request.pool else pool.auto_assign) and not pool.uses_dhcp
    has_family = family_of_all(choice.addresses) is request.family
    return is_offered and has_family and _find_risk(choice, table) <= MAX_REUSE_RISK


def _choose_requested(request: AddressRequest, table: AllocationTable) -> Choice | Refusal:
    """Choose exactly the addresses that the Service requests, or refuse them."""
    if family_of_all(request.addresses) is not request.family:
        return Refusal(
            RefusalReason.WRONG_FAMILY,
            f"requested loadBalancer IP(s) {format_quoted_list(request.addresses)} "
            f"does not match the ipFamily of the service, which is {request.family.value}",
        )
    # A requested address that is still a bare suffix belongs to a pool whose prefix is not known yet.
    for suffix_pool in map(table.pools.pool_with_suffix_of, filter(is_suffix, request.addresses)):
        if suffix_pool is not None and suffix_pool.prefix is None:
            return refuse_exhausted(suffix_pool, Family.IPV6)
    pool = check_new_addresses(request.addresses, request, table)
    if isinstance(pool, Refusal):
        return _advise_moving_holder(pool, request, table)
    for address in request.addresses:
        # An unused DHCP lease belongs to the Service for which it was requested.
        if address in pool.leases.values() and not table.services_with(address):
            return Refusal(RefusalReason.IN_USE, f'"{address}" is a DHCP lease', hint=RESERVE_IN_ROUTER)
    if request.pool and request.pool != pool.name:
        return Refusal(
            RefusalReason.WRONG_POOL,
            f"requested loadBalancer IP(s) {format_quoted_list(request.addresses)} is not compatible with "
            f"requested address pool {escape_and_cut(request.pool, MAX_SHOWN)}",
            ((pool.name, "has what is requested"),),
        )
    return Choice(pool.name, request.addresses)


def _advise_moving_holder(refusal: Refusal, request: AddressRequest, table: AllocationTable) -> Refusal:
    """Return the refusal with another remedy, if the only holder of an address has not requested it."""
    if (
        refusal.reason is RefusalReason.IN_USE
        and not refusal.hint
        and not request.sharing_key.shared_ip_annotation
    ):
        for address in request.addresses:
            holders = table.services_with(address)
            if len(holders) == 1 and holders[0] not in table.requested.services.get(address, ()):
                hint = f"{holders[0]} has not requested it, so give that Service another address to request"
                return replace(refusal, hint=hint, holder=holders[0])
    return refusal


def _choose_from_named_pool(request: AddressRequest, table: AllocationTable) -> Choice | Refusal:
    pool = table.pools.pools.get(request.pool)
    if pool is None:
        others = tuple((name, "not requested") for name in sorted(table.pools.pools))
        shown = escape_and_cut(request.pool, MAX_SHOWN)
        return Refusal(RefusalReason.UNKNOWN_POOL, f'unknown pool "{shown}"', others)
    if refusal := check_pool(pool, request):
        return refusal
    if choice := _choose_among([pool], request, table):
        return choice
    return refuse_until_leased(pool, request, table) or refuse_named_pool(pool, request, table)


def _choose_any(request: AddressRequest, table: AllocationTable) -> Choice | Refusal:
    """Try pools with a matching serviceAllocation by priority, then pools without serviceAllocation."""
    pools = [
        pool for _, pool in sorted(table.pools.pools.items()) if pool.uses_dhcp or not request.wants_dhcp
    ]
    why_skipped = {pool.name: why for pool in pools if (why := _explain_not_automatic(pool, request))}
    automatic = [pool for pool in pools if pool.name not in why_skipped]
    # The sort is stable, so pools of one priority stay in the order of their names.
    matching = sorted((pool for pool in automatic if pool.allocation is not None), key=_priority)
    unrestricted = [pool for pool in automatic if pool.allocation is None]
    for pool_group in (matching, unrestricted):
        if outcome := _choose_or_await_lease(pool_group, request, table):
            return outcome
    return refuse_all_pools(pools, [*matching, *unrestricted], why_skipped, request, table)


def _explain_not_automatic(pool: Pool, request: AddressRequest) -> str:
    """Return why a Service that names no pool may not get an address from this one, or "" if it may."""
    if exclusion := explain_pool_exclusion(pool, request):
        return exclusion
    return "" if pool.auto_assign or request.wants_dhcp else "autoAssign is false"


def _priority(pool: Pool) -> float:
    """Return the sort key of a pool.  Priority 0 means that none is set, so such a pool comes last."""
    return pool.allocation.priority if pool.allocation and pool.allocation.priority else inf


def _choose_or_await_lease(
    pools: Sequence[Pool], request: AddressRequest, table: AllocationTable
) -> Choice | Refusal | None:
    """Choose among the pools, in their order.  Wait for a pool's DHCP lease rather than use a later pool."""
    for count, pool in enumerate(pools, 1):
        if waiting := refuse_until_leased(pool, request, table):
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
