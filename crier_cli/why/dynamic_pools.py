"""Derives the steps of `crier why` for a Service whose pool gets its addresses from the LAN.  Does no I/O.

Such a pool adds the LAN's present IPv6 prefix to a fixed suffix such as `::200`, or leases IPv4 addresses by
DHCP.  A step is one line of the output.  The controller lists the DHCP leases that it wants; a lease's
`grant` is the address from the server, or None so far.  It `is_released` once no Service needs it.
"""

from __future__ import annotations

from collections.abc import Iterator

from crier.diagnosis.finding import Finding, step_finding
from crier.diagnosis.step_names import StepName
from crier.inspect.cluster import ClusterState
from crier.kube.model.addresses import parse_valid_addresses
from crier.kube.model.dynamic_pools import WantedLease
from crier.kube.model.service import Service


def explain_dynamic_addresses(cluster: ClusterState, service: Service) -> Iterator[Finding]:
    """Yield where the Service's addresses come from; nothing if they are fixed."""
    addresses = tuple(parse_valid_addresses(service.ingress_ips))
    prefix = cluster.dynamic_pools.prefixes.get(service.allocated_from)
    if prefix is not None and any(address in prefix for address in addresses):
        text = f"the pool follows the LAN's prefix, now {prefix}; the Service keeps its suffix"
        yield step_finding(StepName.PREFIX, "ok", text)
    for lease in cluster.dynamic_pools.leases:
        is_for_service = lease.grant.address in addresses if lease.grant else lease.service == service.key
        if is_for_service and not lease.is_released:
            yield _describe_lease(lease)


def _describe_lease(lease: WantedLease) -> Finding:
    """Return the step with the MAC address and host name, which users need for a DHCP reservation."""
    identity = f"MAC address {lease.mac}, host name {lease.host_name}"
    origin = f"leased from {lease.grant.server}" if lease.grant else "a lease is requested"
    return step_finding(StepName.DHCP, "ok", f"{origin} for {identity}")
