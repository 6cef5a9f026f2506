"""Predicts the addresses that Services have after Crier's controller has taken over.  Does no I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Literal

from allocator.addresses.former import POOL_REMOVAL_GRACE_PERIOD
from allocator.addresses.reconcile import Allocator
from allocator.addresses.status_write import addresses_in
from allocator.events import ServiceEvent
from allocator.steps import run_at_once
from crier.kube.model.addresses import Address
from crier.kube.model.annotations import ALLOCATED_FROM, UNTRIED_ANNOTATION
from crier.kube.model.cluster_networks import find_pod_ranges, find_subnet_addresses
from crier.kube.model.errors import find_object
from crier.kube.model.node_addresses import find_node_addresses
from crier.kube.model.other_hosts import AddressUser, find_other_hosts
from crier.kube.model.pool import read_pools
from crier.kube.model.service import Service
from crier_cli.check.preflight.snapshot import Snapshot


@dataclass(frozen=True, slots=True)
class ServiceChange:
    """A Service whose clients would notice the migration."""

    service: str
    change: Literal["loses", "moves", "gains", "unannounced"]
    """`unannounced`: the Service keeps its addresses, but the LAN or a BGP peer no longer learns of one."""
    before: tuple[str, ...]
    after: tuple[str, ...]
    why: str


@dataclass(frozen=True, slots=True)
class Allocation:
    """The Services after the controller has written all its decisions."""

    services: Mapping[str, Service]
    hosts: Mapping[Address, AddressUser]
    """The addresses of nodes and other hosts, which no speaker announces."""
    changes: Mapping[str, ServiceChange]
    """The Services whose addresses change."""


def forecast_addresses(snapshot: Snapshot, lb_class: str) -> Allocation:
    allocator = _make_allocator(snapshot, lb_class)
    settled, events = _settle(allocator, snapshot.services)
    changes: dict[str, ServiceChange] = {}
    for key, service in snapshot.services.items():
        before, after = service.ingress_ips, settled[key].ingress_ips
        had, has = set(addresses_in(service)), set(addresses_in(settled[key]))
        if had < has:
            why = "it waits for an address, and Crier finds one"
            changes[key] = ServiceChange(key, "gains", before, after, why)
        elif had != has or len(before) != len(after):
            why = _explain(events[key])
            changes[key] = ServiceChange(key, "moves" if has - had else "loses", before, after, why)
    return Allocation(settled, allocator.table.avoided.hosts, changes)


def _make_allocator(snapshot: Snapshot, lb_class: str) -> Allocator:
    """Return an allocator that knows what the controller knows before the first speaker has reported."""
    objects = snapshot.configuration
    allocator = Allocator(lb_class=lb_class, namespace=snapshot.namespace)
    pools, problems = read_pools(objects.pools)
    run_at_once(allocator.use_pools_in_steps(pools, set(map(find_object, problems)), now=0.0))
    allocator.set_namespaces(snapshot.namespace_labels)
    allocator.set_node_addresses(
        {**find_other_hosts((), objects.peers), **find_node_addresses(objects.nodes, ())}
    )
    allocator.set_suspects(find_pod_ranges(objects.nodes), find_subnet_addresses(objects.nodes, ()), {})
    return allocator


def _settle(
    allocator: Allocator, given: Mapping[str, Service]
) -> tuple[dict[str, Service], dict[str, list[ServiceEvent]]]:
    """Apply the allocator's writes to a copy of the Services, until it has no more."""
    services, changed = dict(given), set(given)
    events: dict[str, list[ServiceEvent]] = defaultdict(list)
    for now in (0.0, POOL_REMOVAL_GRACE_PERIOD):
        while True:
            plan = allocator.reconcile(services, changed, now=now)
            for event in plan.events:
                events[event.service].append(event)
            for write in plan.writes:
                service = services[write.service]
                notes = {**service.annotations, ALLOCATED_FROM: write.pool, UNTRIED_ANNOTATION: write.untried}
                services[write.service] = replace(service, ingress_ips=write.addresses, annotations=notes)
                allocator.confirm_write(write.service)
            changed = {write.service for write in plan.writes}
            if not changed:
                break
    return services, events


def _explain(events: Iterable[ServiceEvent]) -> str:
    """Return the first reason that the controller would record."""
    reasons = (each.why or each.message for each in events if each.reason != "UnknownAnnotation")
    return next(reasons, "its status does not match the address, pool or IP families that it asks for")
