"""Finds the Services whose status another load balancer writes, too, such as K3s's ServiceLB.

Crier's controller, which allocates the addresses, writes an Event when another program changes
`status.loadBalancer`.  Events outlive the fault, so this module decides which of them still count.
"""

from __future__ import annotations

from typing import Final

from crier.diagnosis.legacy_messages import read_summary
from crier.election.own_addresses import find_status_addresses_in_pools
from crier.inspect.cluster import ClusterState
from crier.kube.model.pool import PoolIndex, read_pools
from crier.kube.model.timestamps import format_time

EVENT_REASONS: Final = ("StatusOverwritten", "StatusShared")
"""Reasons of the controller's Events about another program that writes into the status of a Service."""
MAX_EVENT_AGE: Final = 600.0
"""Seconds for which such an Event counts, if the status now has addresses that are not Crier's."""
FRESH_EVENT_AGE: Final = 15.0
"""Seconds for which such an Event counts in any case.  Both programs write in turn, so the status can be
correct at the moment.
"""


def find_overwritten_services(cluster: ClusterState, pools: PoolIndex) -> dict[str, str]:
    """Return the affected Services by `namespace/name`, each with a text from the controller's Event."""
    oldest_valid, oldest_fresh = (
        format_time(cluster.read_at - seconds) for seconds in (MAX_EVENT_AGE, FRESH_EVENT_AGE)
    )
    pool_errors = read_pools(cluster.pools.values()).errors
    if pool_errors:  # the controller uses an earlier version of that pool, whose addresses are unknown here
        oldest_valid = oldest_fresh
    overwritten: dict[str, str] = {}
    for event in cluster.events:
        service = cluster.services.get(event.about)
        if service is None or event.reason not in EVENT_REASONS or event.last < oldest_valid:
            continue
        if (
            event.last >= oldest_fresh
            or find_status_addresses_in_pools(service, pools) != service.ingress_ips
        ):
            overwritten[event.about] = f"another load balancer writes its status: {read_summary(event)}"
    return overwritten
