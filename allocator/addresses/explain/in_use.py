"""Explains why a Service does not get an address that another Service or a host has."""

from __future__ import annotations

from dataclasses import replace
from itertools import takewhile
from typing import Final

from allocator.addresses.explain.explanation import Explanation, RefusalReason
from allocator.addresses.refusal import Obstacle, Refusal
from allocator.addresses.request import AddressRequest
from allocator.addresses.reservations import State
from allocator.addresses.sharing import format_service_names
from allocator.addresses.table import AllocationTable
from crier.kube.model.addresses import Address
from crier.policy.node_addresses import NodeAddress

ANOTHER_ADDRESS: Final = "request another address"
ANOTHER_PORT: Final = "give one of the Services another port, or request another address"
ANOTHER_PORT_THAN_NODE: Final = (
    "give the Service another port, or an address that is not a node's; "
    "a listener's port is free again 20 s after it is closed, that of SSH or etcd after 5 min"
)
RESERVE_IN_ROUTER: Final = "request no address, and reserve one in the DHCP server instead"
WAIT_FOR_RELEASE: Final = "wait a few seconds, or request another address"


def explain_in_use(refusal: Refusal, request: AddressRequest, table: AllocationTable) -> Explanation:
    """Explain a refusal that concerns one address."""
    (address,), service = refusal.addresses, request.service
    match refusal.obstacle:
        case Obstacle.OTHER_SHARING_KEY | Obstacle.PORT_IN_USE:
            text = table.explain_sharing_conflict(address, service, request.ports, request.sharing_key)
            if refusal.obstacle is Obstacle.PORT_IN_USE:
                return Explanation(RefusalReason.IN_USE, text, hint=ANOTHER_PORT)
            return _advise_moving_holder(Explanation(RefusalReason.IN_USE, text), request, table)
        case Obstacle.NODE_ENTRY_DENIED | Obstacle.NODE_ENTRY_REVOKED:
            entry, is_new = (
                table.avoided.node_entries[address],
                refusal.obstacle is Obstacle.NODE_ENTRY_DENIED,
            )
            text = entry.explain_refusal(request.listed_ports, is_new=is_new, service=service)
            # If a Service without ports would be allowed, the ports are the only obstacle.
            hint = ANOTHER_ADDRESS if entry.explain_refusal((), is_new=is_new) else ANOTHER_PORT_THAN_NODE
        case Obstacle.LEASE_OF_OTHER:
            text, hint = f'"{address}" is a DHCP lease', RESERVE_IN_ROUTER
        case Obstacle.HOST_HAS_IT:
            text, hint = describe_host(address, table), ANOTHER_ADDRESS
        case _:
            held = takewhile(lambda each: each.state is State.HELD, table.reservations.at(address))
            names = format_service_names(each.service for each in held)
            text, hint = f'"{address}" is still in the status of {names}', WAIT_FOR_RELEASE
    return Explanation(RefusalReason.IN_USE, text, hint=hint)


def describe_host(address: Address, table: AllocationTable) -> str:
    """Return which host has the address, or ""."""
    host = table.find_host(address)
    if isinstance(host, NodeAddress) and host.is_former:
        return f'"{address}" was an address of {host} a few minutes ago, and may return there'
    return f'"{address}" is an address of {host}' if host else ""


def _advise_moving_holder(why: Explanation, request: AddressRequest, table: AllocationTable) -> Explanation:
    """Return the explanation with another remedy, if the only holder of an address has not requested it."""
    for address in () if request.sharing_key.shared_ip_annotation else request.addresses:
        holders = table.services_with(address)
        if len(holders) == 1 and holders[0] not in table.requested.services.get(address, ()):
            hint = f"{holders[0]} has not requested it, so give that Service another address to request"
            return replace(why, hint=hint, holder=holders[0])
    return why
