"""Decides which addresses in a Service's spec.externalIPs count as a request for a load balancer address.

Programs such as Envoy Gateway request an address of a pool in this field.  Other programs list the nodes' own
addresses there, which are no request.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace

from allocator.addresses.refusal import explain_pool_exclusion
from allocator.addresses.request import AddressRequest, RequestError, require_one_per_family
from allocator.addresses.table import AllocationTable
from crier.kube.model.addresses import Address
from crier.kube.model.service import Service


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


class ExternalAddresses:
    """Ignores spec.externalIPs of a Service that already has another address when the controller starts.

    An earlier release may have chosen that address, and an upgrade must not take it away.  The field counts
    again after its next edit.
    """

    def __init__(self) -> None:
        self._ignored: dict[str, tuple[str, ...]] = {}
        """For each such Service, the value of spec.externalIPs that is ignored."""

    def resolve(
        self,
        service: Service,
        request: AddressRequest,
        table: AllocationTable,
        in_status: Collection[Address],
        *,
        is_first_pass: bool,
    ) -> AddressRequest:
        """Return the request with the external IPs that count.  `in_status`: the Service's addresses.

        `is_first_pass`: the controller has just started, and sees the Service for the first time.
        """
        resolved = add_external_ips(request, table)
        # `add_external_ips` returns the same object if the field does not apply.
        if is_first_pass and in_status and resolved is not request and {*resolved.addresses} != {*in_status}:
            self._ignored[service.key] = service.external_ips
        return request if self._ignored.get(service.key) == service.external_ips else resolved

    def forget(self, service: str) -> None:
        self._ignored.pop(service, None)
