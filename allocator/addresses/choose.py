"""Chooses the addresses for one Service, or explains why it gets none.

The choice depends on the Service's request, the pools and the allocation table, and changes none of them.
The allocator (`allocate.py`) and `crier check` use it.  The texts of refusals start with MetalLB's.

`choose_addresses` takes the first of these that applies:

1. The addresses that the Service lost when their pool was removed, if a pool has them again, and the Service
   names no address and no other pool.  They are *reserved* for it *exclusively* for some minutes.
2. The addresses that the Service names, or a refusal.
3. The best free address of the pool that it names, or a refusal.
4. The best free address of any pool: first of those whose serviceAllocation matches, by priority.

The best address has the lowest `Risk` that another host uses it.  The scale runs from NONE, over "in a pod
range" and "in spec.externalIPs", to UNUSABLE (a host has replied to an ARP probe) and CERTAIN (a node or a
gateway has it).  A search skips addresses from `request.refused_risk` on, which is CERTAIN at first.

Three kinds of pool entries are special:

- `192.0.2.7/32` is a *node entry* if a node has this address.  Services may use the node's free ports.
- `::200-::250` are *suffixes* in the LAN's IPv6 prefix.  They are unusable until a node reports the prefix.
- `0.0.0.0/32` stands for addresses from the LAN's DHCP server, so the Service must wait for a lease.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Enum
from math import inf
from typing import Final

from allocator.addresses.assignment import Assignment
from allocator.addresses.avoided import UNUSABLE, Risk
from allocator.addresses.dhcp import LeaseKey, find_lease
from allocator.addresses.request import BY_DHCP, MAX_SHOWN, AddressRequest
from allocator.addresses.table import AllocationTable
from allocator.events import NO_POOL
from crier.kube.model.address_ranges import is_suffix
from crier.kube.model.addresses import Address, Family, family_of_all, format_quoted_list
from crier.kube.model.pool import Pool
from crier.ops.remedies import Remedy, edit_service, kubectl_edit_command
from crier.ops.text import escape_and_cut

# Remedies that replace the usual one of a `RefusalReason`.
SHARE_OR_ADD: Final = (
    "to share an address, Services need the same key, different ports, and externalTrafficPolicy Cluster (or "
    "Local with equal selectors or crier.dev/share-local); otherwise add addresses to the pool"
)

ANOTHER_ADDRESS: Final = "request another address"
ANOTHER_PORT: Final = "give one of the Services another port, or request another address"
ANOTHER_PORT_THAN_NODE: Final = "give the Service another port, or an address that is not a node's"
ONE_POOL: Final = "both addresses must be in one pool: request others, or move one into the other's pool"
BUGGY_ADDRESS: Final = "request another address, or set avoidBuggyIPs of its pool to false"
RESERVE_IN_ROUTER: Final = "request no address, and reserve one in the DHCP server instead"
NO_PREFIX: Final = "no node reports an IPv6 prefix of the LAN"
PROVIDE_PREFIX: Final = (
    "select the pool in an L2Advertisement, let the router advertise a /64, and let the nodes accept that: "
    "without a network manager, a node that forwards packets needs the sysctl accept_ra=2"
)
"""The remedy for `NO_PREFIX`, which concerns pools like `::200-::250`."""


class RefusalReason(Enum):
    """Reasons why a Service gets no address, each with its usual remedy."""

    EXHAUSTED = "add addresses to the pool"
    UNKNOWN_POOL = "name an existing pool in its annotation metallb.io/address-pool"
    NOT_ALLOWED = "request an address of an IPAddressPool, or add this one to a pool"
    NOT_COMPATIBLE = "correct spec.serviceAllocation of the pool"
    IN_USE = "request another address, or let both Services share it (docs/configuration.md)"
    WRONG_FAMILY = "request addresses of its ipFamilies"
    INVALID = "correct the request in its annotations or in spec.loadBalancerIP"
    WRONG_POOL = "request an address of the pool that the annotation names"


@dataclass(frozen=True, slots=True)
class Choice:
    """The addresses that a Service can get, and their pool."""

    pool: str
    addresses: tuple[Address, ...]


@dataclass(frozen=True, slots=True)
class Refusal:
    """The reason why a Service gets no address, and the remedy."""

    reason: RefusalReason
    text: str
    pools: tuple[tuple[str, str], ...] = ()
    """Each pool that was considered, and why it was not used."""
    hint: str = ""
    """The remedy, if it is not the usual one in the value of `reason`."""
    faulty_pool: str = ""
    """The pool that the user must edit; "" if the user must edit the Service."""
    awaited_lease: LeaseKey | None = None
    """The DHCP lease that would give the Service its address."""

    def find_remedy(self, service: str, namespace: str) -> Remedy:
        """Return the change that ends the refusal, with a kubectl command for it.

        `service`: the Service, as `namespace/name`.  `namespace`: the namespace of the pools.
        """
        what = self.hint or self.reason.value
        if self.hint == NO_POOL:  # there is no pool to edit
            return Remedy(what)
        pool = self.faulty_pool
        return Remedy(
            what, kubectl_edit_command("ipaddresspool", namespace, pool) if pool else edit_service(service)
        )

    def __str__(self) -> str:
        return self.explain()

    def explain(self, suffix: str = "") -> str:
        """Return the whole message: the reason for the refusal, then `suffix`, then the pools.

        The pools are last, because an Event cuts off the end of a long message.
        """
        pools = "; ".join(f"{pool}: {reason}" for pool, reason in self.pools)
        return f"{self.text}{suffix}{f' ({pools})' if pools else ''}"


def explain_pool_exclusion(pool: Pool, request: AddressRequest) -> str:
    """Return why the pool's serviceAllocation excludes the Service, or "" if it does not."""
    if pool.allocation is None:
        return ""
    return pool.allocation.why_not_allowed(request.namespace, request.namespace_labels, request.labels)


def _check_pool(pool: Pool, request: AddressRequest) -> Refusal | None:
    exclusion = explain_pool_exclusion(pool, request)
    if not exclusion:
        return None
    text = f"pool {pool.name} not compatible for ip assignment: {exclusion}"
    return Refusal(RefusalReason.NOT_COMPATIBLE, text, faulty_pool=pool.name)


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

    An address that no other host is likely to have wins, even if it is in a pool of lower priority.
    """
    choice = _choose_from_named_pool(request, table) if request.pool else _choose_any(request, table)
    if isinstance(choice, Refusal):
        return choice
    risk = max(table.avoided.reason_to_avoid(address).risk for address in choice.addresses)
    if Risk.NONE < risk < request.refused_risk:
        # Choose again without addresses of this risk.  The risk falls with each recursion.
        safer = _choose_automatically(replace(request, refused_risk=risk), table)
        # A lower risk is not worth the loss of the second IP family.
        if isinstance(safer, Choice) and len(safer.addresses) >= len(choice.addresses):
            return safer
    return choice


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
        for address in _list_node_entries(pool, table)
        if address.version == version and isinstance(_check_new((address,), request, table), Pool)
    ]
    reservation = table.reservation(request.service)
    for address in node_entries:
        if reservation is not None and address in reservation.addresses:
            return address  # the Service gets the address back that it has lost
    free = table.find_best_address(
        pool, version, request.service, request.ports, request.sharing_key, below=request.refused_risk
    )
    # A node's own address is the last choice, because it has no failover.
    return free or next(iter(node_entries), None)


def _list_node_entries(pool: str, table: AllocationTable) -> list[Address]:
    """Return the nodes' own addresses that a pool offers, the lowest first."""
    in_pool = (
        address
        for address in table.avoided.node_entries
        if (owner := table.pools.pool_containing(address)) is not None and owner.name == pool
    )
    return sorted(in_pool, key=int)


def _check_node_entries(
    addresses: Iterable[Address], request: AddressRequest, table: AllocationTable, *, is_new: bool
) -> Refusal | None:
    """Return the refusal if one of the addresses is a node's own, and the Service may not get or keep it."""
    for entry in filter(None, map(table.avoided.node_entries.get, addresses)):
        # The obstacle is a port that the node needs, or a danger such as an address that moves between nodes.
        # `request.ports` would be empty for a Service that shares no address, so use `listed_ports`.
        if obstacle := entry.explain_refusal(request.listed_ports, is_new=is_new):
            # If a Service without ports would be allowed, the ports are the only obstacle.
            is_about_ports = not entry.explain_refusal((), is_new=is_new)
            hint = ANOTHER_PORT_THAN_NODE if is_about_ports else ANOTHER_ADDRESS
            return Refusal(RefusalReason.IN_USE, obstacle, hint=hint)
    return None


def _refuse_node_entries(
    pools: Iterable[Pool], request: AddressRequest, table: AllocationTable
) -> Refusal | None:
    """Return why the Service does not get the first of the nodes' addresses that these pools offer."""
    for pool in pools:
        for address in _list_node_entries(pool.name, table):
            if address.version in ip_versions_of(request.family):
                checked = _check_new((address,), request, table)
                if isinstance(checked, Refusal):
                    return replace(checked, faulty_pool=pool.name)
    return None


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


def choose_former_addresses(request: AddressRequest, table: AllocationTable) -> Choice | None:
    """Return the addresses that the Service lost when their pool was removed, if it can have them again."""
    reservation = table.reservation(request.service)
    if reservation is None or not reservation.exclusive or request.addresses or request.why_invalid:
        return None
    if not request.accepts_family(family_of_all(reservation.addresses)):
        return None
    pool = _check_new(reservation.addresses, request, table)
    if isinstance(pool, Refusal) or requests_other_pool(request, pool.name, table):
        return None
    return Choice(pool.name, reservation.addresses)


def check_existing_addresses(
    addresses: Sequence[Address], request: AddressRequest, table: AllocationTable
) -> Refusal | Pool:
    """Check the addresses that a Service has.  Return their pool, or why the Service may not keep them."""
    pool = table.pools.pool_that_may_allocate_all(addresses)
    if pool is None:
        text = f"{format_quoted_list(addresses)} is not allowed in config"
        missing, hint = tuple(_missing_in_pools(addresses, table)), _advise_on_pools(addresses, table)
        return Refusal(RefusalReason.NOT_ALLOWED, text, missing, hint)
    # A mistake in the pool's serviceAllocation must not take addresses away from Services that have them.
    is_invalid = pool.allocation is not None and pool.allocation.invalid
    if not is_invalid and (refusal := _check_pool(pool, request)):
        return refusal
    service, key = request.service, request.sharing_key
    for address in addresses:
        if conflict := table.explain_sharing_conflict(address, service, request.ports, key):
            # If there is no conflict without ports, the sharing keys match, and another port is the remedy.
            may_share = not table.explain_sharing_conflict(address, service, ports=frozenset(), key=key)
            return Refusal(RefusalReason.IN_USE, conflict, hint=ANOTHER_PORT if may_share else "")
    return _check_node_entries(addresses, request, table, is_new=False) or pool


def _check_new(
    addresses: Sequence[Address], request: AddressRequest, table: AllocationTable
) -> Refusal | Pool:
    """Check addresses that a Service does not have yet.  Return their pool, or why it may not get them.

    Also refuse addresses that belong to a host or are reserved for another Service.
    """
    pool = check_existing_addresses(addresses, request, table)
    if isinstance(pool, Refusal):
        return pool
    # Check the pool again, because an invalid serviceAllocation does refuse new addresses.
    if refusal := _check_pool(pool, request) or _check_node_entries(addresses, request, table, is_new=True):
        return refusal
    for address in addresses:
        # `tcp_ports` allows one exception: a Service with the API server's port may get its address.
        if obstacle := table.explain_host_or_reservation(address, request.service, request.tcp_ports):
            return Refusal(RefusalReason.IN_USE, obstacle, hint=ANOTHER_ADDRESS)
    return pool


def _advise_on_pools(addresses: Sequence[Address], table: AllocationTable) -> str:
    """Return the remedy for addresses that lie in pools but cannot be assigned; "" if one is in no pool."""
    pools = [pool.name for pool in map(table.pools.pool_containing, addresses) if pool]
    if len(pools) < len(addresses):
        return ""
    return ONE_POOL if len(set(pools)) > 1 else BUGGY_ADDRESS


def _missing_in_pools(addresses: Sequence[Address], table: AllocationTable) -> Iterable[tuple[str, str]]:
    """Yield the name of each pool, and why the Service cannot get all the addresses from it."""
    owners = [(address, table.pools.pool_containing(address)) for address in addresses]
    for name in sorted(table.pools.pools):
        missing = [str(address) for address, pool in owners if pool is None or pool.name != name]
        yield name, f"does not have {', '.join(missing)}" if missing else "avoidBuggyIPs keeps it back"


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
    pool = _check_new(request.addresses, request, table)
    if isinstance(pool, Refusal):
        return pool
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


def _choose_from_named_pool(request: AddressRequest, table: AllocationTable) -> Choice | Refusal:
    pool = table.pools.pools.get(request.pool)
    if pool is None:
        others = tuple((name, "not requested") for name in sorted(table.pools.pools))
        shown = escape_and_cut(request.pool, MAX_SHOWN)
        return Refusal(RefusalReason.UNKNOWN_POOL, f'unknown pool "{shown}"', others)
    if refusal := _check_pool(pool, request):
        return refusal
    if choice := _choose_among([pool], request, table):
        return choice
    if waiting := refuse_until_leased(pool, request, table):
        return waiting
    refusal = replace(refuse_exhausted(pool, request.family), hint=_advise_on_full_pool(pool, request))
    if node_entry_refusal := _refuse_node_entries([pool], request, table):
        hint, faulty_pool = _advise_on_node_entry(node_entry_refusal)
        refusal = replace(refusal, hint=hint, faulty_pool=faulty_pool)
    obstacle = _explain_blocked_pool(pool, request, table)
    return replace(refusal, pools=((pool.name, obstacle),)) if obstacle else refusal


def _explain_blocked_pool(pool: Pool, request: AddressRequest, table: AllocationTable) -> str:
    """Return why a pool's addresses are not free although no Service has them, or ""."""
    if node_entry_refusal := _refuse_node_entries([pool], request, table):
        return node_entry_refusal.text
    is_one_address = len(pool.networks) == 1 and pool.networks[0].num_addresses == 1
    if is_one_address and (
        obstacle := table.explain_host_or_reservation(pool.networks[0].network_address, request.service)
    ):
        return obstacle
    if _has_versions(pool, request.family) and (skipped := table.describe_address_of_host(pool)):
        return f"{_describe_exhaustion(pool, request.family)}, and {skipped}"
    return ""


def _advise_on_full_pool(pool: Pool, request: AddressRequest) -> str:
    """Return the remedy for a pool without a free address; "" if it is the usual one."""
    if _lacks_prefix(pool, request.family):
        return PROVIDE_PREFIX
    return SHARE_OR_ADD if request.sharing_key.shared_ip_annotation else ""


def _advise_on_node_entry(refusal: Refusal) -> tuple[str, str]:
    """Return the remedy for a refused address of a node, and the pool to change ("": the Service).

    The hint shows the cause: the node needs a port, the address is unsafe, or another Service has it.
    """
    if refusal.hint == ANOTHER_PORT_THAN_NODE:
        return refusal.hint, ""
    if refusal.hint == ANOTHER_ADDRESS:
        return "end that cause, or give the pool other addresses", refusal.faulty_pool
    return f"let the Services share the node's address (metallb.io/allow-shared-ip): {SHARE_OR_ADD}", ""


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
    return _refuse_all_pools(pools, [*matching, *unrestricted], why_skipped, request, table)


def _explain_not_automatic(pool: Pool, request: AddressRequest) -> str:
    """Return why a Service that names no pool may not get an address from this one, or "" if it may."""
    if exclusion := explain_pool_exclusion(pool, request):
        return exclusion
    return "" if pool.auto_assign or request.wants_dhcp else "autoAssign is false"


def _priority(pool: Pool) -> float:
    """Return the sort key of a pool.  Priority 0 means that none is set, so such a pool comes last."""
    return pool.allocation.priority if pool.allocation and pool.allocation.priority else inf


def _refuse_all_pools(
    pools: Sequence[Pool],
    usable: Sequence[Pool],
    why_skipped: Mapping[str, str],
    request: AddressRequest,
    table: AllocationTable,
) -> Refusal:
    """Return the refusal with a reason for each pool.  The `usable` ones are full, the others skipped."""
    reasons = dict(why_skipped)
    for pool in usable:
        why_blocked = _explain_blocked_pool(pool, request, table)
        reasons[pool.name] = why_blocked or _explain_shortage(pool, request.family)
    hint, faulty_pool = _find_remedy(pools, usable, request)
    if node_entry_refusal := _refuse_node_entries(usable, request, table):
        hint, faulty_pool = _advise_on_node_entry(node_entry_refusal)
    return Refusal(
        RefusalReason.EXHAUSTED, "no available IPs", tuple(sorted(reasons.items())), hint, faulty_pool
    )


def _choose_or_await_lease(
    pools: Sequence[Pool], request: AddressRequest, table: AllocationTable
) -> Choice | Refusal | None:
    """Choose among the pools, in their order.  Wait for a pool's DHCP lease rather than use a later pool."""
    for count, pool in enumerate(pools, 1):
        if waiting := refuse_until_leased(pool, request, table):
            return _choose_among(pools[:count], request, table) or waiting
    return _choose_among(pools, request, table)


def _find_remedy(pools: Sequence[Pool], usable: Sequence[Pool], request: AddressRequest) -> tuple[str, str]:
    """Return the change that gives the Service an address, and the name of the pool to change.

    `usable`: the pools from which the Service may get an address automatically.
    """
    if full := next((pool for pool in usable if _has_versions(pool, request.family)), None):
        return _advise_on_full_pool(full, request), full.name
    if usable:
        what = "IPv4 and IPv6" if request.family is Family.DUAL else request.family.value
        return f"add {what} addresses to the pool, or change the Service's ipFamilyPolicy", usable[0].name
    manual_pools = (pool for pool in pools if not pool.auto_assign)
    if manual_pool := next((p for p in manual_pools if not explain_pool_exclusion(p, request)), None):
        hint = (
            "set autoAssign: true on the pool, or name it in the Service's annotation metallb.io/address-pool"
        )
        return hint, manual_pool.name
    return (RefusalReason.NOT_COMPATIBLE.value, pools[0].name) if pools else (NO_POOL, "")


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
    for version in ip_versions_of(family):
        address = choose_in_pool(pool.name, version, request, table)
        if address is None:
            return None
        addresses.append(address)
    return Choice(pool.name, tuple(addresses))


def ip_versions_of(family: Family) -> Iterable[int]:
    match family:
        case Family.IPV4:
            return (4,)
        case Family.IPV6:
            return (6,)
        case Family.DUAL:
            return (4, 6)


def refuse_exhausted(pool: Pool, family: Family) -> Refusal:
    """Return the refusal for a Service that can only use this pool, which has no free address."""
    text, shortage = _describe_exhaustion(pool, family), _explain_shortage(pool, family)
    skipped_pools = ((pool.name, shortage),) if shortage != text else ()
    hint = PROVIDE_PREFIX if _lacks_prefix(pool, family) else ""
    return Refusal(RefusalReason.EXHAUSTED, text, skipped_pools, hint, pool.name)


def _lacks_prefix(pool: Pool, family: Family) -> bool:
    return bool(pool.suffixes) and pool.prefix is None and family is not Family.IPV4


def _describe_exhaustion(pool: Pool, family: Family) -> str:
    return f"no available IPs in pool {pool.name} for {family.value} IPFamily"


def _has_versions(pool: Pool, family: Family) -> bool:
    return pool.versions.issuperset(ip_versions_of(family))


def _explain_shortage(pool: Pool, family: Family) -> str:
    if not _has_versions(pool, family):
        return f"has no {family.value} addresses" if family is not Family.DUAL else "is not dual-stack"
    return NO_PREFIX if _lacks_prefix(pool, family) else _describe_exhaustion(pool, family)
