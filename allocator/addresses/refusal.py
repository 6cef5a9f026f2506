"""Checks whether a Service may have particular addresses, and defines the `Refusal` that says why not.

For example, `web` requests 192.0.2.10, which `dns` has.  That is refused as `IN_USE`, unless both have the
same sharing key and different ports.  The refusal becomes an Event, whose text starts with MetalLB's.

A pool can offer a node's own address, such as `192.0.2.7/32`.  At such a *node entry*, a Service may use only
the ports that the node does not need.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Final

from allocator.addresses.dhcp import LeaseKey
from allocator.addresses.request import AddressRequest
from allocator.addresses.table import AllocationTable
from allocator.events import NO_POOL
from crier.kube.model.addresses import Address, format_quoted_list
from crier.kube.model.pool import Pool
from crier.ops.remedies import Remedy, edit_service, kubectl_edit_command

ANOTHER_ADDRESS: Final = "request another address"
ANOTHER_PORT: Final = "give one of the Services another port, or request another address"
ANOTHER_PORT_THAN_NODE: Final = (
    "give the Service another port, or an address that is not a node's; "
    "a listener's port is free again 20 s after it is closed, that of SSH or etcd after 5 min"
)
ONE_POOL: Final = "both addresses must be in one pool: request others, or move one into the other's pool"
BUGGY_ADDRESS: Final = "request another address, or set avoidBuggyIPs of its pool to false"


class RefusalReason(Enum):
    """Reasons why a Service gets no address, each with its usual remedy."""

    EXHAUSTED = "add addresses to the pool"
    UNKNOWN_POOL = "name an existing pool in its annotation metallb.io/address-pool"
    NOT_ALLOWED = "request an address of an IPAddressPool, or add this one to a pool"
    NOT_COMPATIBLE = "correct spec.serviceAllocation of the pool"
    IN_USE = "request another address, or let both Services share it (docs/guides/address-pools.md)"
    WRONG_FAMILY = "request addresses of its ipFamilies"
    INVALID = "correct the request in its annotations or in spec.loadBalancerIP"
    WRONG_POOL = "request an address of the pool that the annotation names"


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
    holder: str = ""
    """Another Service that the user should edit instead, because it could have any address."""

    def find_remedy(self, service: str, namespace: str) -> Remedy:
        """Return the change that ends the refusal, with a kubectl command for it.

        `service`: the Service, as `namespace/name`.  `namespace`: the namespace of the pools.
        """
        what = self.hint or self.reason.value
        if self.hint == NO_POOL:  # there is no pool to edit
            return Remedy(what)
        pool = self.faulty_pool
        return Remedy(
            what,
            kubectl_edit_command("ipaddresspool", namespace, pool)
            if pool
            else edit_service(self.holder or service),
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


def check_pool(pool: Pool, request: AddressRequest) -> Refusal | None:
    exclusion = explain_pool_exclusion(pool, request)
    if not exclusion:
        return None
    text = f"pool {pool.name} not compatible for ip assignment: {exclusion}"
    return Refusal(RefusalReason.NOT_COMPATIBLE, text, faulty_pool=pool.name)


def check_existing_addresses(
    addresses: Sequence[Address], request: AddressRequest, table: AllocationTable
) -> Refusal | Pool:
    """Check the addresses that a Service has.  Return their pool, or why the Service may not keep them."""
    pool = table.pools.pool_that_may_allocate_all(addresses)
    if pool is None:
        text = f"{format_quoted_list(addresses)} is not allowed in config"
        missing, hint = tuple(_missing_in_pools(addresses, table)), _advise_on_addresses(addresses, table)
        return Refusal(RefusalReason.NOT_ALLOWED, text, missing, hint)
    # A mistake in the pool's serviceAllocation must not take addresses away from Services that have them.
    is_invalid = pool.allocation is not None and pool.allocation.invalid
    if not is_invalid and (refusal := check_pool(pool, request)):
        return refusal
    service, key = request.service, request.sharing_key
    for address in addresses:
        if conflict := table.explain_sharing_conflict(address, service, request.ports, key):
            # If there is no conflict without ports, the sharing keys match, and another port is the remedy.
            may_share = not table.explain_sharing_conflict(address, service, ports=frozenset(), key=key)
            return Refusal(RefusalReason.IN_USE, conflict, hint=ANOTHER_PORT if may_share else "")
    return _check_node_entries(addresses, request, table, is_new=False) or pool


def check_new_addresses(
    addresses: Sequence[Address], request: AddressRequest, table: AllocationTable
) -> Refusal | Pool:
    """Check addresses that a Service does not have yet.  Return their pool, or why it may not get them.

    Also refuse addresses that belong to a host or are reserved for another Service.
    """
    pool = check_existing_addresses(addresses, request, table)
    if isinstance(pool, Refusal):
        return pool
    # Check the pool again, because an invalid serviceAllocation does refuse new addresses.
    if refusal := check_pool(pool, request) or _check_node_entries(addresses, request, table, is_new=True):
        return refusal
    for address in addresses:
        # `tcp_ports` allows one exception: a Service with the API server's port may get its address.
        if obstacle := table.explain_host_or_reservation(
            address, request.service, request.tcp_ports, is_requested=bool(request.addresses)
        ):
            return Refusal(RefusalReason.IN_USE, obstacle, hint=ANOTHER_ADDRESS)
    return pool


def _check_node_entries(
    addresses: Iterable[Address], request: AddressRequest, table: AllocationTable, *, is_new: bool
) -> Refusal | None:
    """Return the refusal if one of the addresses is a node's own, and the Service may not get or keep it."""
    for entry in filter(None, map(table.avoided.node_entries.get, addresses)):
        # The obstacle is a port that the node needs, or a danger such as an address that moves between nodes.
        # `request.ports` would be empty for a Service that shares no address, so use `listed_ports`.
        if obstacle := entry.explain_refusal(request.listed_ports, is_new=is_new, service=request.service):
            # If a Service without ports would be allowed, the ports are the only obstacle.
            is_about_ports = not entry.explain_refusal((), is_new=is_new)
            hint = ANOTHER_PORT_THAN_NODE if is_about_ports else ANOTHER_ADDRESS
            return Refusal(RefusalReason.IN_USE, obstacle, hint=hint)
    return None


def _advise_on_addresses(addresses: Sequence[Address], table: AllocationTable) -> str:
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
