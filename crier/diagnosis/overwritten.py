"""Finds the Services whose status another load balancer writes, or whose annotations a tool removes.

Crier's controller, which allocates the addresses, writes an Event when another program undoes its
writes.  Events outlive the fault, so this module decides which of them still count.
"""

from __future__ import annotations

from typing import Final

from crier.diagnosis.metallb_messages import read_summary
from crier.election.own_addresses import find_status_addresses_in_pools
from crier.inspect.cluster import ClusterState
from crier.kube.model.annotations import ALLOCATED_FROM
from crier.kube.model.announcement import REMOVED_BY
from crier.kube.model.pool import PoolIndex, read_pools
from crier.kube.model.timestamps import format_time

EVENT_REASONS: Final = ("StatusOverwritten", "StatusShared")
"""Reasons of the controller's Events about another program that writes into the status of a Service."""
MAX_EVENT_AGE: Final = 600.0
"""Seconds for which such an Event counts, if the Service still shows the fault."""
FRESH_EVENT_AGE: Final = 15.0
"""Replaces `MAX_EVENT_AGE` if the Service's state can have other causes."""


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
        if REMOVED_BY in event.facts:
            continue
        if find_status_addresses_in_pools(service, pools) != service.ingress_ips:
            overwritten[event.about] = f"another load balancer writes its status: {read_summary(event)}"
        elif not service.ingress_ips and event.last >= oldest_fresh:
            overwritten[event.about] = f"another program removes its address: {read_summary(event)}"
    return overwritten


def find_annotation_removers(cluster: ClusterState) -> dict[str, str]:
    """Return the Services that keep losing the controller's annotations, each with words for the client."""
    oldest_valid = format_time(cluster.read_at - MAX_EVENT_AGE)
    removers: dict[str, str] = {}
    for event in cluster.events:
        service = cluster.services.get(event.about)
        if service is None or REMOVED_BY not in event.facts or event.last < oldest_valid:
            continue
        if not service.placed_on or ALLOCATED_FROM not in service.annotations:
            removers[event.about] = event.facts[REMOVED_BY]
    return removers
