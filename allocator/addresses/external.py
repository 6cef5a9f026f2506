"""Reads the addresses that a Service requests in spec.externalIPs.

Programs such as Envoy Gateway request an address there.  Others list the nodes' own addresses, which are no
request.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace

from allocator.addresses.choose import find_exclusion
from allocator.addresses.request import AddressRequest, RequestError, check_requested
from allocator.addresses.table import AllocationTable
from crier.kube.model.addresses import Address
from crier.kube.model.service import Service


def resolve_external(request: AddressRequest, table: AllocationTable) -> AddressRequest:
    """Return the request with the addresses of spec.externalIPs that lie in one of the Service's pools.

    loadBalancerIPs and loadBalancerIP go first.
    """
    if not request.external or request.addresses or request.invalid:
        return request
    addresses = tuple(
        address
        for address in dict.fromkeys(request.external)
        if not table.belongs_to_node(address)
        and (pool := table.pools.containing(address)) is not None
        and request.pool in ("", pool.name)
        and not find_exclusion(pool, request)
    )
    try:
        check_requested(addresses)
    except RequestError as problem:
        return replace(request, invalid=f"spec.externalIPs: {problem}")
    return replace(request, addresses=addresses)


class ExternalAddresses:
    """Decides whether spec.externalIPs counts as a request.

    It does not if a Service already has another address when the controller starts.  An earlier version may
    have chosen it, and an update must not take it away.  The next edit of the field counts again.
    """

    def __init__(self) -> None:
        self._ignored: dict[str, tuple[str, ...]] = {}

    def resolve(
        self,
        service: Service,
        request: AddressRequest,
        table: AllocationTable,
        in_status: Collection[Address],
        *,
        is_first_pass: bool,
    ) -> AddressRequest:
        """Return the request with the addresses that count.  `in_status`: those in the Service's status."""
        resolved = resolve_external(request, table)
        if is_first_pass and in_status and resolved is not request and {*resolved.addresses} != {*in_status}:
            self._ignored[service.key] = service.external_ips
        return request if self._ignored.get(service.key) == service.external_ips else resolved

    def forget(self, service: str) -> None:
        self._ignored.pop(service, None)
