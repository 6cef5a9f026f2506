"""Turns a `Refusal` into the text of an Event, and a remedy."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from allocator.addresses.explain.exhaustion import explain_all_pools, explain_exhausted, explain_named_pool
from allocator.addresses.explain.explanation import Explanation, RefusalReason
from allocator.addresses.explain.in_use import explain_in_use
from allocator.addresses.refusal import Obstacle, Refusal, explain_pool_exclusion
from allocator.addresses.request import BY_DHCP, AddressRequest
from allocator.addresses.table import AllocationTable
from crier.kube.model.addresses import Address, Family, format_quoted_list
from crier.kube.model.errors import MAX_SHOWN
from crier.ops.text import escape_and_cut

ONE_POOL: Final = "both addresses must be in one pool: request others, or move one into the other's pool"
BUGGY_ADDRESS: Final = "request another address, or set avoidBuggyIPs of its pool to false"
_BY_DHCP: Final = f"{BY_DHCP} requests an IPv4 address by DHCP"


def explain(refusal: Refusal, request: AddressRequest, table: AllocationTable) -> Explanation:
    """Explain a refusal.  The table must not have changed since."""
    if refusal.obstacle is Obstacle.ALL_POOLS_FULL:
        return explain_all_pools(request, table)
    return (
        _explain_request(refusal, request, table)
        or _explain_pool(refusal, request, table)
        or explain_in_use(refusal, request, table)
    )


def _explain_request(refusal: Refusal, request: AddressRequest, table: AllocationTable) -> Explanation | None:
    """Explain a request that cannot be met, whichever addresses are free."""
    requested = f"requested loadBalancer IP(s) {format_quoted_list(request.addresses)}"
    named_pool = escape_and_cut(request.pool, MAX_SHOWN)
    pools: tuple[tuple[str, str], ...] = ()
    hint = ""
    match refusal.obstacle:
        case Obstacle.INVALID_REQUEST:
            reason, text = RefusalReason.INVALID, request.why_invalid
        case Obstacle.WRONG_FAMILY:
            reason = RefusalReason.WRONG_FAMILY
            text = f"{requested} does not match the ipFamily of the service, which is {request.family.value}"
        case Obstacle.UNKNOWN_POOL:
            reason, text = RefusalReason.UNKNOWN_POOL, f'unknown pool "{named_pool}"'
            pools = tuple((name, "not requested") for name in sorted(table.pools.pools))
        case Obstacle.IN_OTHER_POOL:
            reason, pools = RefusalReason.WRONG_POOL, ((refusal.pool, "has what is requested"),)
            text = f"{requested} is not compatible with requested address pool {named_pool}"
        case Obstacle.IN_NO_POOL:
            reason = RefusalReason.NOT_ALLOWED
            text = f"{format_quoted_list(refusal.addresses)} is not allowed in config"
            pools = tuple(_missing_in_pools(refusal.addresses, table))
            hint = _advise_on_addresses(refusal.addresses, table)
        case Obstacle.DHCP_FOR_IPV6:
            reason, text = RefusalReason.WRONG_FAMILY, f"{_BY_DHCP}, but the ipFamily of the service is ipv6"
        case Obstacle.POOL_WITHOUT_DHCP:
            reason, text = RefusalReason.WRONG_POOL, f"{_BY_DHCP}, which pool {request.pool} does not use"
            hint = f"name a pool with the entry {BY_DHCP}/32, or request no address"
        case Obstacle.NO_POOL_WITH_DHCP:
            reason, text = RefusalReason.NOT_ALLOWED, f"{_BY_DHCP}, which no pool uses"
            hint = f"create an IPAddressPool with the entry {BY_DHCP}/32 for DHCP, or request no address"
        case _:
            return None
    return Explanation(reason, text, pools, hint)


def _explain_pool(refusal: Refusal, request: AddressRequest, table: AllocationTable) -> Explanation | None:
    """Explain why one pool gives the Service no address."""
    pools, name = table.pools.pools, refusal.pool
    match refusal.obstacle:
        case Obstacle.POOL_EXCLUDES_SERVICE:
            exclusion = explain_pool_exclusion(pools[name], request)
            text = f"pool {name} not compatible for ip assignment: {exclusion}"
            return Explanation(RefusalReason.NOT_COMPATIBLE, text, faulty_pool=name)
        case Obstacle.AWAITS_LEASE:
            text = f"no DHCP lease in pool {name}"
            return Explanation(RefusalReason.EXHAUSTED, text, awaited_lease=refusal.awaited_lease)
        case Obstacle.NO_IPV4_LEFT:
            return explain_exhausted(pools[name], Family.IPV4)
        case Obstacle.NO_IPV6_LEFT:
            return explain_exhausted(pools[name], Family.IPV6)
        case Obstacle.NAMED_POOL_FULL:
            return explain_named_pool(pools[name], request, table)
        case _:
            return None


def _advise_on_addresses(addresses: Sequence[Address], table: AllocationTable) -> str:
    """Return the remedy for addresses that lie in pools but cannot be assigned; "" if one is in no pool."""
    pools = [pool.name for pool in map(table.pools.pool_containing, addresses) if pool]
    if len(pools) < len(addresses):
        return ""
    return ONE_POOL if len(set(pools)) > 1 else BUGGY_ADDRESS


def _missing_in_pools(addresses: Sequence[Address], table: AllocationTable) -> Iterator[tuple[str, str]]:
    """Yield the name of each pool, and why the Service cannot get all the addresses from it."""
    owners = [(address, table.pools.pool_containing(address)) for address in addresses]
    for name in sorted(table.pools.pools):
        missing = [str(address) for address, pool in owners if pool is None or pool.name != name]
        yield name, f"does not have {', '.join(missing)}" if missing else "avoidBuggyIPs keeps it back"
