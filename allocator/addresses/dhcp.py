"""Finds the IPv4 address of a Service in a pool that gets its addresses by DHCP (entry `0.0.0.0/32`).

Such a pool has no free addresses: each is the lease of one *client*, and `pool.leases` maps the clients to
their addresses.  A client is a Service, or all Services with the same sharing key (the annotation
`metallb.io/allow-shared-ip`).  If the client has no lease yet, the Service waits, and
`allocator/features/dynamic_pools/` lets a speaker request one.  `choose.py` calls `find_lease`.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from typing import NamedTuple

from allocator.addresses.request import AddressRequest
from allocator.addresses.table import AllocationTable
from crier.kube.model.addresses import Address
from crier.kube.model.pool import Pool


class LeaseKey(NamedTuple):
    """Identifies a DHCP lease."""

    pool: str
    client: str


def find_lease(pool: Pool, request: AddressRequest, table: AllocationTable) -> Address | LeaseKey | None:
    """Return the Service's address in the pool, or the lease that it must wait for.

    Return None if each lease that the Service could use has an address that other Services have, and cannot
    share with it.
    """
    service, key = request.service, request.sharing_key

    def is_usable(address: Address) -> bool:
        return table.is_available(address, pool.name, service, request.ports, key)

    # A Service with a sharing key first tries to share an address that other Services have.
    in_use = sorted(filter(table.services_with, pool.leases.values())) if key.shared_ip_annotation else []
    if shareable := next(filter(is_usable, in_use), None):
        return shareable
    for client in _list_clients(pool, request):
        address = pool.leases.get(client)
        if address is not None and is_usable(address):
            return address
        # The client has no lease yet, or one with an unusable address that no Service has.  The Service waits
        # until a reservation of that address ends, or until it is declined and the server grants another.
        if address is None or not table.services_with(address):
            return LeaseKey(pool.name, client)
    return None


def _list_clients(pool: Pool, request: AddressRequest) -> Iterator[str]:
    """Yield the clients whose lease the Service may use: that of its sharing key, then its own.

    The Service needs its own lease if its ports conflict with those on the shared address.
    """
    if annotation := request.sharing_key.shared_ip_annotation:
        scope = "" if pool.shares_across_namespaces else request.namespace
        digest = hashlib.sha256(f"{scope}/{annotation}".encode(errors="replace")).hexdigest()
        yield f"shared:{digest[:16]}"
    yield request.service
