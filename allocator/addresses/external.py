"""Decides which addresses in a Service's spec.externalIPs count as a request for a load balancer address.

Programs such as Envoy Gateway request an address of a pool in this field.  Other programs list the nodes' own
addresses there, which are no request.
"""

from __future__ import annotations

from dataclasses import replace

from allocator.addresses.refusal import explain_pool_exclusion
from allocator.addresses.request import AddressRequest, RequestError, require_one_per_family
from allocator.addresses.table import AllocationTable


def add_external_ips(request: AddressRequest, table: AllocationTable) -> AddressRequest:
    """Return the request with the addresses of spec.externalIPs that lie in one of the Service's pools.

    `request.external` has that field.  The annotation loadBalancerIPs and spec.loadBalancerIP take
    precedence, whether they name `addresses`, request DHCP, or are invalid.
    """
    if not request.external or request.addresses or request.wants_dhcp or request.why_invalid:
        return request
    addresses = tuple(
        address
        for address in dict.fromkeys(request.external)
        if not table.belongs_to_node(address)
        and (pool := table.pools.pool_containing(address)) is not None
        and request.pool in ("", pool.name)
        and not explain_pool_exclusion(pool, request)
    )
    try:
        require_one_per_family(addresses)
    except RequestError as problem:
        return replace(request, why_invalid=f"spec.externalIPs: {problem}")
    return replace(request, addresses=addresses)
