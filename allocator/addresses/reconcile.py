"""Decides which addresses each Service gets, keeps or loses.  `allocator/controller.py` does the I/O.

A *pass* handles the Services that have changed, in three stages:

1. Each Service keeps the addresses that it has, if it may (`existing.py`).
2. Only then do Services get new addresses (`allocate.py`).  So no Service gets an address from the status of
   another Service, not even after a restart of the controller or a change of many Services.
3. The differences between the allocation table and the statuses become writes (`status_write.py`).

An address that a Service loses goes to no other Service until the old Service's new status is written
(`confirm_write`).  So two statuses never contain the same address, unless the Services can share it.

A Service is *pending* while it lacks an address.  If it has lost addresses, others get them last
(`former.py`).  A new address is on *trial* until a speaker has sent an ARP probe for it.  A
`ServiceReview` collects the results of one pass for one Service.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from heapq import merge
from itertools import chain, groupby
from math import inf
from typing import TypeAlias

from allocator import events
from allocator.addresses.allocate import ExpectsProbe, NewAddresses
from allocator.addresses.dhcp import LeaseKey
from allocator.addresses.existing import ExistingAddresses
from allocator.addresses.node_addresses import find_reserved_node_addresses
from allocator.addresses.pending import PendingServices, explain_no_valid_pool
from allocator.addresses.request import read_request
from allocator.addresses.reservations import Reservation
from allocator.addresses.review import KeepWithoutPool, PassInput, ServiceReview
from allocator.addresses.state import AllocatorState
from allocator.addresses.status_write import (
    StatusWrite,
    addresses_in_status,
    most_addresses_first,
    plan_status_write,
)
from allocator.events import ReportedEvents, ServiceEvent
from allocator.steps import Steps, run_at_once
from crier.kube.model.addresses import Address, Network, parse_valid_addresses
from crier.kube.model.bgppeer import BgpPeerObject
from crier.kube.model.node import Node
from crier.kube.model.node_facts import NodeFacts
from crier.kube.model.pool import Pool
from crier.kube.model.service import Service
from crier.kube.model.taken_addresses import Taken
from crier.ops.containment import Failures
from crier.policy.cluster_networks import find_pod_ranges, find_subnet_addresses
from crier.policy.common_mistakes import explain_useless_on_node_address
from crier.policy.node_addresses import NodeAddress
from crier.policy.node_entries import NodeEntry, keep_lost_entries
from crier.policy.node_subnets import find_node_subnets
from crier.policy.other_hosts import AddressUser, find_other_hosts
from crier.policy.taken_addresses import merge_unexpired_taken, taken_expires_at

NamespaceLabels: TypeAlias = Mapping[str, Mapping[str, str]]
"""The labels of every namespace, by its name."""


@dataclass(frozen=True, slots=True)
class AllocationPlan:
    """The result of one pass."""

    writes: tuple[StatusWrite, ...] = ()
    """The status writes.  The writes of Services that had addresses before come first."""
    events: tuple[ServiceEvent, ...] = ()
    """Events to record at once, without waiting for a write."""


class Allocator:
    """Allocates the addresses of all Services of one loadBalancerClass.

    Call `reconcile` after each change and at `next_at`, and `confirm_write` after each write.  The methods
    that end in `_in_steps` can be interrupted (`allocator/steps.py`).  Until such a method has finished, the
    table is incomplete, and the caller must call no other method.
    """

    def __init__(
        self,
        *,
        lb_class: str = "",
        namespace: str = "metallb-system",
        expects_probe: ExpectsProbe = lambda _service, _pool: True,
        failures: Failures | None = None,
    ) -> None:
        """Start without pools.  `namespace` is where the pools are, for the commands that Events suggest.

        `expects_probe` says whether a speaker will probe a Service's address.  If not, it gets no trial.
        """
        self._state = AllocatorState(failures or Failures())
        self.table = self._state.table
        self.trials = self._state.trials
        self.reported_events = ReportedEvents()
        self.has_valid_pools = False
        """True after the first valid pools.  Before that, no Service changes."""
        self._lb_class = lb_class
        self._namespaces: NamespaceLabels = {}
        self._former = self._state.former
        """Keeps and reserves the addresses that Services have lost, for example with their pool."""
        self._faulty_pools: tuple[str, ...] = ()
        self._existing = ExistingAddresses(self._state)
        self._new = NewAddresses(self._state, expects_probe)
        self._pending = PendingServices(namespace, self.table)
        self._to_recheck: set[str] = set()
        """The Services that the next pass must include, although they themselves have not changed."""
        self._copies: Mapping[Address, str] = {}
        """The addresses that a program has put on a node, now or lately, each with that node."""
        self._lease_problems: Mapping[str, str] = {}
        self._is_first_pass = True
        """The first pass also restores reservations and trials from the Services' annotations."""

    @property
    def pending(self) -> Collection[str]:
        """The Services that need more addresses than they have."""
        return frozenset(self._pending.services)

    @property
    def awaited_leases(self) -> Mapping[str, LeaseKey]:
        """The DHCP lease for which each pending Service waits, if it waits for one."""
        return self._pending.awaited_leases

    @property
    def next_at(self) -> float:
        """Unix time at which `reconcile` must be called even if nothing changes."""
        return self._former.timers.next_at if self.has_valid_pools else inf

    # ---------------------------------------------------------------------- input

    def use_pools_in_steps(
        self, pools: Collection[Pool], faulty_pools: Collection[str], now: float
    ) -> Steps[None]:
        """Replace the pools by the valid ones.  The caller must reconcile all Services next.

        `faulty_pools`: names of the pools with errors.  If no pool has ever been valid, no Service changes.
        """
        are_all_faulty = bool(faulty_pools) and not pools
        if self.has_valid_pools or not are_all_faulty:
            without_pool = yield from self.table.configure_in_steps(pools)
            for assignment in without_pool:
                self._former.handle_pool_removal(
                    assignment.service, assignment.addresses, assignment.origin, now
                )
                yield
            self.has_valid_pools, self._faulty_pools = True, ()
        if faulty_pools:
            self.set_faulty_pools(sorted(faulty_pools))

    def configure(self, pools: Collection[Pool], now: float) -> None:
        """Replace the pools, none of which has errors.  The caller must reconcile all Services next."""
        run_at_once(self.use_pools_in_steps(pools, (), now))

    def set_faulty_pools(self, faulty_pools: Collection[str]) -> None:
        """Record that these pools have errors, so that the Events of pending Services name them."""
        if self._faulty_pools != tuple(faulty_pools):
            self._faulty_pools = tuple(faulty_pools)
            self._to_recheck.update(self._pending.services)

    def set_namespaces(self, namespaces: NamespaceLabels) -> None:
        """Replace the labels of all namespaces.  The caller must reconcile the affected Services next."""
        self._namespaces = namespaces
        self._pending.clear_cache()

    def set_nodes(
        self,
        nodes: Mapping[str, Node],
        leases: Collection[NodeFacts],
        peers: Iterable[BgpPeerObject],
        now: float,
    ) -> float:
        """Replace what is known about nodes and other hosts.  Return the Unix time of its next expiry."""
        node_addresses, next_expiry = find_reserved_node_addresses(nodes.values(), leases, now)
        self.set_node_addresses({**find_other_hosts(leases, peers), **node_addresses})
        subnets = chain.from_iterable(find_node_subnets(nodes, leases).values())
        taken = merge_unexpired_taken((lease.taken for lease in leases), now)
        subnet_addresses = find_subnet_addresses(nodes.values(), subnets)
        self.set_suspect_addresses(find_pod_ranges(nodes.values()), subnet_addresses, taken)
        return min([next_expiry, *map(taken_expires_at, taken.values())])

    def set_node_addresses(self, node_addresses: Mapping[Address, AddressUser]) -> None:
        """Replace the addresses of nodes and other hosts.  The search for free addresses skips them."""
        for address in node_addresses.keys() ^ self.table.avoided.hosts.keys():
            self._to_recheck.update(self.table.services_with(address))  # an address on trial is replaced
        self.table.set_node_addresses(node_addresses)
        self._copies = {
            ip: node for ip in node_addresses if (node := self.table.avoided.find_node_with_copy(ip))
        }
        self.trials.suspects &= set(self._copies.values())

    def _free_skipped_addresses(self, now: float) -> None:
        """Free the former addresses of each node that copies those of Services.  They will not return."""
        table, hosts = self.table, self.table.avoided.hosts
        if former := [
            ip for ip in self._copies if isinstance(host := hosts.get(ip), NodeAddress) and host.is_former
        ]:
            copying = {
                node
                for ip, node in self._copies.items()
                if table.services_with(ip) or any(now < each.until for each in table.reservations.at(ip))
            }
            if freed := {ip for ip in former if self._copies[ip] in copying}:
                table.set_node_addresses({ip: host for ip, host in hosts.items() if ip not in freed})

    def set_node_entries(self, entries: Mapping[Address, NodeEntry]) -> None:
        """Replace the nodes' own addresses that pools offer on purpose, so that Services may get them."""
        # An address that its node no longer reports stays in the list, marked as dangerous.  Otherwise it
        # would be announced like any other, although another host may have it now.
        entries = keep_lost_entries(self.table.avoided.node_entries, entries, self.table.pools)
        if changed := self.table.set_node_entries(entries):
            self._to_recheck.update(self._pending.services, *map(self.table.services_with, changed))

    def set_suspect_addresses(
        self,
        pod_ranges: Mapping[Network, str],
        subnet_addresses: Mapping[Address, str],
        taken: Mapping[Address, Taken],
    ) -> None:
        """Replace the addresses that may be in use, which Services get last.

        These are the nodes' podCIDRs, the network and broadcast addresses of their subnets, and the addresses
        at which a host has replied to an ARP probe (`taken`).
        """
        self.table.set_pod_ranges(pod_ranges)
        for address in self.table.set_subnet_addresses(subnet_addresses) | self.table.set_taken(taken):
            self._to_recheck.update(self.table.services_with(address))

    def restore_reservations(self, reservations: Iterable[Reservation], now: float) -> None:
        """Use the reservations that the previous controller has stored in the Kubernetes Lease.

        Call this before the first pass.
        """
        self._former.restore_from_lease(reservations, now)

    def confirm_write(self, service: str) -> None:
        """Record that a Service's status is written.  Other Services can now get the addresses it lost."""
        self.table.set_pending_release(service, ())

    # ------------------------------------ input from the feature that manages the DHCP leases of pools

    def set_lease_problems(self, problems: Mapping[str, str]) -> bool:
        """Replace the reasons why Services get no DHCP lease or no renewal.  Return whether a pass is due."""
        changed = {service for service, _ in problems.items() ^ self._lease_problems.items()}
        self._lease_problems = problems
        self._to_recheck |= changed
        return bool(self._to_recheck)

    def keep_leased_address(self, address: Address, why: str) -> None:
        """End the trial of an address that may be in use, because its DHCP lease gets no other one."""
        for service in self.table.services_with(address):
            self.trials.give_up(service, why)
            self._to_recheck.add(service)

    # ---------------------------------------------------------------------- a pass

    def reconcile(
        self,
        services: Mapping[str, Service],
        changed: Collection[str],
        busy: Collection[str] = (),
        *,
        now: float,
    ) -> AllocationPlan:
        """Run `reconcile_in_steps` without a pause."""
        return run_at_once(self.reconcile_in_steps(services, changed, busy, now=now))

    def reconcile_in_steps(
        self, services: Mapping[str, Service], changed: Collection[str], busy: Collection[str], *, now: float
    ) -> Steps[AllocationPlan]:
        """Run one pass over the changed Services, and over the pending ones that can use a freed address.

        Args:
            services: all Services, by `namespace/name`.  No argument may change until the pass has ended.
            changed: the Services that have changed or disappeared since the last pass.
            busy: the Services with an unfinished write.  The pass skips them, so the caller must add them
                to `changed` after the write.
            now: Unix time.
        """
        this_pass = PassInput(now, self._is_first_pass, self._faulty_pools)
        changed = {*changed, *self._state.boundary.take_failed()}
        for key in changed:
            self._index_spec_addresses(key, services.get(key))
            yield
        if not self.has_valid_pools:
            return AllocationPlan(events=self._explain_missing_pools(services, changed))
        expired = self._former.take_expired(now)
        keys = {*changed, *expired, *self._to_recheck}.difference(busy)
        self._to_recheck.clear()
        self._pending.leave_queues(keys)
        reviews = yield from self._review_existing(services, keys, this_pass)
        yield from self._new.allocate_all(reviews.values())
        # An allocation can free or share further addresses, so repeat until nothing changes.
        while freed := self.table.take_freed_addresses():
            yield from self._offer(freed, reviews, services, busy, this_pass)
        self._is_first_pass = False
        return (yield from self._plan_writes(reviews.values()))

    def _offer(
        self,
        freed: Collection[Address],
        reviews: dict[str, ServiceReview],
        services: Mapping[str, Service],
        busy: Collection[str],
        this_pass: PassInput,
    ) -> Steps[None]:
        """Offer freed addresses to the Services of `reviews`, and to pending ones, which it adds to them."""

        def add_reviews(keys: Iterable[str]) -> Steps[None]:
            if new := [key for key in keys if key not in reviews and key not in busy]:
                reviews.update((yield from self._review_existing(services, new, this_pass)))

        returning = self.table.reservations.find_returning(freed)
        yield from add_reviews(returning | self._pending.find_waiting_for(freed))
        others = yield from self._new.allocate_claimed(reviews.values())
        queues = self._pending.list_turns(freed, lambda key: key in reviews and reviews[key].is_pending)
        for (_, key), _ in groupby(merge((each.turn for each in others), *queues)):
            yield from add_reviews([key])
            yield from self._new.allocate_all([reviews[key]] if key in reviews else [])

    def load(self, services: Mapping[str, Service], now: float) -> None:
        """Enter what the Services have, request and have had into the table, and allocate nothing."""
        for key, service in services.items():
            self._index_spec_addresses(key, service)
        keys, this_pass = (
            {*services, *self._former.take_expired(now)},
            PassInput(now, True, self._faulty_pools),
        )
        run_at_once(self._review_existing(services, keys, this_pass))
        self._is_first_pass = False

    def _index_spec_addresses(self, key: str, service: Service | None) -> None:
        """Tell the table a Service's cluster IPs and external IPs, which other Services should not get."""
        cluster_ips = parse_valid_addresses(service.cluster_ips if service else ())
        external_ips = parse_valid_addresses(service.external_ips if service else ())
        self.table.set_spec_addresses(key, cluster_ips, external_ips)

    def _explain_missing_pools(
        self, services: Mapping[str, Service], keys: Collection[str]
    ) -> tuple[ServiceEvent, ...]:
        """Return the new Events for Services without an address, if pools exist but none is valid."""
        if not self._faulty_pools:
            return ()
        new_events: list[ServiceEvent] = []
        for key in sorted(keys):
            service = services.get(key)
            is_pending = service is not None and self._is_ours(service) and _lacks_address(service)
            applying = [explain_no_valid_pool(key, self._faulty_pools)] if is_pending else []
            new_events += self.reported_events.replace_and_list_new(key, applying)
        return tuple(new_events)

    def _review_existing(
        self, services: Mapping[str, Service], keys: Collection[str], this_pass: PassInput
    ) -> Steps[dict[str, ServiceReview]]:
        """Run stage 1 for these Services.  Return the reviews of those that still exist."""
        reviews: list[ServiceReview] = []
        for key in keys:
            service = services.get(key)
            if (
                service is None
                or not self._is_ours(service)
                or self._existing.restores.is_replacement(service)
            ):
                with self._state.boundary.contain(key):
                    self._forget(key, this_pass.now)
            if service is not None and self._is_ours(service):
                # Release all assignments before any is made again: Services that change together must not
                # conflict with each other's old assignments.
                reviews.append(ServiceReview(service, addresses_in_status(service), self.table.release(key)))
            yield
        yield from self._state.for_each(reviews, self._read_request)
        yield from self._existing.decide_all(reviews, this_pass)
        yield from self._state.for_each(reviews, self._review_trial)
        self._free_skipped_addresses(this_pass.now)
        return {review.service.key: review for review in reviews}

    def _review_trial(self, review: ServiceReview) -> None:
        """Start a trial if DHCP has given a Service another address, and replace one that has failed."""
        self._new.try_new_lease_address(review)
        self._new.replace_unusable(review)

    def _is_ours(self, service: Service) -> bool:
        """Return False if the Service's loadBalancerClass belongs to another controller.

        A Service of another type than LoadBalancer has no class.  Crier handles it, to remove its old status.
        """
        return not service.is_load_balancer or (service.load_balancer_class or "") == self._lb_class

    def _read_request(self, review: ServiceReview) -> None:
        service = review.service
        if service.is_load_balancer and service.cluster_ips:
            cached = self._pending.find_cached_request(service)
            try:
                review.request = cached or read_request(service, self._namespaces.get(service.namespace, {}))
            except ValueError as problem:
                review.cluster_ip_error = str(problem)
        self.table.set_requested(service.key, review.request.addresses if review.request else ())

    def _forget(self, key: str, now: float) -> None:
        """Release the addresses of a Service that was deleted, or that another controller serves now."""
        assignment = self.table.release(key)
        self._former.handle_absence(key, assignment.addresses if assignment else (), now)
        self.table.set_requested(key, ())
        self.table.note_if_address_freed(key, assignment)
        self.confirm_write(key)
        self._pending.forget(key)
        self.reported_events.replace_and_list_new(key, ())
        self._state.forget_sequence_number(key)  # its place in the order in which Services got addresses
        self._existing.forget(key)
        # If the Service returns while its addresses are reserved, those that were announced get no new trial.
        self.trials.forget(key, may_return=bool(self.table.reservations.of(key)))

    def _plan_writes(self, reviews: Iterable[ServiceReview]) -> Steps[AllocationPlan]:
        """Run stage 3: collect the writes and the new Events, and remember the pending Services."""
        writes: list[StatusWrite] = []
        new_events: list[ServiceEvent] = []

        def plan(review: ServiceReview) -> None:
            key, write = review.service.key, None
            # During the grace period after its pool's removal, a Service is not in the table.  A write would
            # therefore clear the status that it shall keep.
            if not isinstance(review.decision, KeepWithoutPool):
                write = self._plan_write(review)
                if self.table.assignment_of(key) is None:
                    self._state.forget_sequence_number(key)
            self._pending.update(review)
            review.events += self._explain_problems(review)
            new_events.extend(self.reported_events.replace_and_list_new(key, review.events))
            if write:
                writes.append(write)

        yield from self._state.for_each(
            sorted(reviews, key=lambda each: most_addresses_first(each.service)), plan
        )
        return AllocationPlan(tuple(writes), tuple(new_events))

    def _explain_problems(self, review: ServiceReview) -> Iterator[ServiceEvent]:
        """Yield the Events that say why a Service lacks an address, or why its DHCP lease is in danger.

        Also warn of the annotations that cannot apply to its address.
        """
        key, refusal = review.service.key, review.refusal
        if (entries := self.table.avoided.node_entries) and (assignment := self.table.assignment_of(key)):
            for text in explain_useless_on_node_address(review.service, assignment.addresses, entries):
                yield events.unknown_annotation(key, text)
        lease_problem = self._lease_problems.get(key, "")
        if refusal is not None and refusal.awaited_lease is not None:
            yield events.lease_awaited(key, refusal.awaited_lease.pool, lease_problem)
        elif refusal is not None:
            yield self._pending.explain_refusal(review, refusal, self._faulty_pools)
        elif lease_problem and review.old_assignment is not None:
            yield events.lease_not_renewed(key, lease_problem)

    def _plan_write(self, review: ServiceReview) -> StatusWrite | None:
        key, mark = review.service.key, "true" if review.follows_external_ips else ""
        assignment, request = self.table.assignment_of(key), review.request
        return plan_status_write(
            review.service,
            assignment,
            requested_pool=request.pool if request and (assignment or request.has_used_pool) else "",
            # Values of annotations: the addresses on trial, and those of a deleted pool that stay reserved.
            untried=",".join(map(str, self.trials.untried_addresses(key))),
            former=self._former.format_annotation(key),
            from_external_ips=mark if review.resolved_request else None,
            events_after_write=review.events_after_write,
        )


def _lacks_address(service: Service) -> bool:
    return service.is_load_balancer and bool(service.cluster_ips) and not service.ingress_ips
