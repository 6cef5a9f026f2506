"""Finds the Services whose status another load balancer writes, too."""

from __future__ import annotations

from typing import Final

from crier.diagnosis.legacy_messages import read_summary
from crier.election.own_addresses import find_own_addresses
from crier.inspect.cluster import ClusterState
from crier.kube.model.pool import PoolIndex, read_pools
from crier.kube.model.timestamps import format_time

REASONS: Final = ("StatusOverwritten", "StatusShared")
"""Reasons of the controller's Events about another program that writes into the status of a Service."""
RECENT: Final = 600.0
"""Seconds for which such an Event counts, while the status has something else than Crier's addresses."""
FIGHT: Final = 15.0
"""Seconds for which it counts in any case.  Both programs write in turn, so the status can be right now."""


def find_overwritten(cluster: ClusterState, pools: PoolIndex) -> dict[str, str]:
    """Return these Services, by `namespace/name`, with what the controller says about it."""
    since, just = (format_time(cluster.at - seconds) for seconds in (RECENT, FIGHT))
    _, pool_errors = read_pools(cluster.pools.values())
    if pool_errors:  # the controller uses an earlier version of that pool, whose addresses are unknown here
        since = just
    found: dict[str, str] = {}
    for event in cluster.events:
        service = cluster.services.get(event.about)
        if service is None or event.reason not in REASONS or event.last < since:
            continue
        if event.last >= just or find_own_addresses(service, pools) != service.ingress_ips:
            found[event.about] = f"another load balancer writes its status: {read_summary(event)}"
    return found
