"""Groups the VIPs that must be on the same node.

One node has all addresses of a Service, and Services can share an address.  So `crier drain`, `undrain` and
`rebalance` move a whole group at a time.
"""

from __future__ import annotations

from dataclasses import dataclass
from itertools import chain

from crier.election.shared_addresses import SharedAddresses
from crier.inspect.cluster import ClusterState


@dataclass(frozen=True, slots=True)
class AddressGroup:
    """VIPs that move together: all addresses of one Service, and of each Service that shares one of them."""

    addresses: tuple[str, ...]
    services: tuple[str, ...]

    def __str__(self) -> str:
        return f"{', '.join(self.addresses)} ({', '.join(self.services)})"


def address_groups(cluster: ClusterState) -> tuple[AddressGroup, ...]:
    """Group the VIPs of the cluster.  Every VIP is in exactly one group."""
    addresses: dict[str, list[str]] = {}
    for address, services in cluster.services_by_vip.items():
        for service in services:
            addresses.setdefault(service, []).append(address)
    # `shared.groups` yields the sets of Services that are linked by shared addresses, also indirectly.
    shared = SharedAddresses()
    for service, service_addresses in addresses.items():
        shared.put(service, tuple(service_addresses))
    groups = sorted(sorted(group) for group in shared.groups(cluster.services_by_vip))
    return tuple(
        AddressGroup(tuple(sorted(set(chain(*(addresses[service] for service in group))))), tuple(group))
        for group in groups
    )
