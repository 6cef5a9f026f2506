"""Predicts which addresses the Services have after a migration from MetalLB to Crier.  Does no I/O.

For `crier check --cluster`, this module runs the allocator of Crier's controller on a copy of the cluster's
Services, and compares the addresses before and after.  The allocator does no I/O either: `reconcile` returns
the `writes` to Services' statuses, and the Events, that the controller would send.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Literal

from allocator.addresses.former import POOL_REMOVAL_GRACE_PERIOD
from allocator.addresses.reconcile import Allocator
from allocator.addresses.status_write import addresses_in_status
from allocator.events import ServiceEvent
from allocator.steps import run_at_once
from crier.kube.model.addresses import Address
from crier.kube.model.annotations import ALLOCATED_FROM, UNTRIED_ANNOTATION
from crier.kube.model.pool import read_pools
from crier.kube.model.service import Service
from crier.policy.cluster_networks import find_pod_ranges, find_subnet_addresses
from crier.policy.node_addresses import find_node_addresses
from crier.policy.node_entries import find_node_entries
from crier.policy.other_hosts import AddressUser, find_other_hosts
from crier_cli.check.preflight.snapshot import Snapshot


@dataclass(frozen=True, slots=True)
class ServiceChange:
    """A Service whose clients would notice the migration."""

    service: str
    """The Service, as `namespace/name`."""
    change: Literal["loses", "moves", "gains", "unannounced"]
    """What happens to its addresses.  `unannounced`: they stay, but the LAN or a BGP peer no longer learns of
    one.
    """
    before: tuple[str, ...]
    """Its addresses now."""
    after: tuple[str, ...]
    """Its addresses after the migration."""
    why: str
    """The reason for the change."""


@dataclass(frozen=True, slots=True)
class Allocation:
    """The Services after the controller has written all its decisions."""

    services: Mapping[str, Service]
    hosts: Mapping[Address, AddressUser]
    """The addresses of nodes and other hosts, which Crier never announces."""
    changes: Mapping[str, ServiceChange]
    """The Services whose addresses change."""


def forecast_addresses(snapshot: Snapshot, lb_class: str) -> Allocation:
    """Return the Services as Crier's controller would leave them, if it serves the loadBalancerClass
    `lb_class`.
    """
    allocator = _make_allocator(snapshot, lb_class)
    final_services, events = _apply_all_writes(allocator, snapshot.services)
    changes: dict[str, ServiceChange] = {}
    for key, service in snapshot.services.items():
        before, after = service.ingress_ips, final_services[key].ingress_ips
        old, new = set(addresses_in_status(service)), set(addresses_in_status(final_services[key]))
        # The Service keeps all its addresses, and gets more.
        if old < new:
            why = "it waits for an address, and Crier finds one"
            changes[key] = ServiceChange(key, "gains", before, after, why)
        # The lengths differ if the status loses an entry that is no IP address, such as a host name.
        elif old != new or len(before) != len(after):
            why = _explain(events[key])
            changes[key] = ServiceChange(key, "moves" if new - old else "loses", before, after, why)
    return Allocation(final_services, allocator.table.avoided.hosts, changes)


def _make_allocator(snapshot: Snapshot, lb_class: str) -> Allocator:
    """Return an allocator that knows what the API shows, but nothing that Crier's pods on the nodes report
    later.
    """
    objects = snapshot.configuration
    allocator = Allocator(lb_class=lb_class, namespace=snapshot.namespace)
    pools, problems = read_pools(objects.pools)
    faulty_pools = {problem.name for problem in problems}
    run_at_once(allocator.use_pools_in_steps(pools, faulty_pools, now=0.0))
    allocator.set_namespaces(snapshot.namespace_labels)
    # Each `()` and `None` below takes the place of the Leases in which Crier's pods describe their nodes.
    allocator.set_node_addresses(
        {**find_other_hosts((), objects.peers), **find_node_addresses(objects.nodes, ())}
    )
    # Node entries are the nodes' own addresses that a pool lists, so that Services may use them.
    allocator.set_node_entries(find_node_entries(allocator.table.pools, objects.nodes, None, objects.peers))
    # These addresses are allocated last: pod CIDRs, and network and broadcast addresses.  The `{}` would have
    # those for which another host has replied to an ARP probe, which only Crier's pods can know.
    allocator.set_suspect_addresses(
        find_pod_ranges(objects.nodes), find_subnet_addresses(objects.nodes, ()), {}
    )
    return allocator


def _apply_all_writes(
    allocator: Allocator, given: Mapping[str, Service]
) -> tuple[dict[str, Service], dict[str, list[ServiceEvent]]]:
    """Apply the allocator's writes to a copy of the Services, until it has no more.

    A second round skips ahead in time, to when a Service loses an address that is in no pool.  Return the
    Services, and the Events that each would get.
    """
    services, changed = dict(given), set(given)
    events: dict[str, list[ServiceEvent]] = defaultdict(list)
    for now in (0.0, POOL_REMOVAL_GRACE_PERIOD):
        while True:
            plan = allocator.reconcile(services, changed, now=now)
            for event in plan.events:
                events[event.service].append(event)
            for write in plan.writes:
                service = services[write.service]
                # Like the controller, note the pool, and the new addresses that no ARP probe has tested yet.
                annotations = {
                    **service.annotations,
                    ALLOCATED_FROM: write.pool,
                    UNTRIED_ANNOTATION: write.untried,
                }
                services[write.service] = replace(
                    service, ingress_ips=write.addresses, annotations=annotations
                )
                allocator.confirm_write(write.service)
            changed = {write.service for write in plan.writes}
            if not changed:
                break
    return services, events


def _explain(events: Iterable[ServiceEvent]) -> str:
    """Return the reason in the first Event about a Service's address.  A warning of a typo is no reason."""
    reasons = (each.why or each.message for each in events if each.reason != "UnknownAnnotation")
    return next(reasons, "its status does not match the address, pool or IP families that it asks for")
