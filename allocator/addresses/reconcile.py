"""Decides which status and annotations each Service must get, from what the API contains.

The Services' statuses are the record of all allocations.  `Allocator` derives the allocation table from them
and does no I/O.  Two rules ensure that only Services that can share an address have it in their statuses:

- First each Service keeps the addresses that it has.  Only then do Services get new ones.  So none gets
  an address from another status, not even after a restart or a change of many Services.
- An address that a Service loses is not given to another Service before the new status of the old Service is
  written (`confirm_write`).

While the controller runs, it does not read again which addresses a Service has, because other load balancers
write into the statuses, too.
"""

from __future__ import annotations

import itertools
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from math import inf
from typing import Final, TypeAlias

from allocator import events
from allocator.addresses.avoided import UNUSABLE, Risk
from allocator.addresses.choose import (
    Choice,
    Refusal,
    RefusalReason,
    asks_for_other_pool,
    check_held,
    choose,
    choose_former,
    choose_in_pool,
    choose_instead,
    exhausted,
    versions_of,
)
from allocator.addresses.external import ExternalAddresses
from allocator.addresses.former import FormerAddresses, is_assignable
from allocator.addresses.request import AddressRequest, read_request
from allocator.addresses.status_write import StatusWrite, addresses_in, plan_status_write
from allocator.addresses.table import AllocationTable, Assignment, Reservation
from allocator.addresses.trials import Trials
from allocator.events import ReportedEvents, ServiceEvent
from crier.kube.model.addresses import Address, Family, Network, family_of_all, valid_addresses
from crier.kube.model.other_hosts import AddressUser
from crier.kube.model.pool import Pool
from crier.kube.model.service import Service
from crier.kube.model.taken_addresses import Taken

NamespaceLabels: TypeAlias = Mapping[str, Mapping[str, str]]
"""The labels of every namespace, by its name."""


@dataclass(frozen=True, slots=True)
class AllocationPlan:
    """The result of one call of `Allocator.reconcile`."""

    writes: tuple[StatusWrite, ...] = ()
    """The status writes.  Those of Services that had addresses before come first."""
    events: tuple[ServiceEvent, ...] = ()
    """Events to record at once, without waiting for a write."""


@dataclass(frozen=True, slots=True)
class _Keep:
    """The Service keeps its addresses."""

    second_family: AddressRequest | None = None
    """The Service's request, if it should also get an address of the other family."""


@dataclass(frozen=True, slots=True)
class _Allocate:
    """The Service needs new addresses."""

    request: AddressRequest


@dataclass(frozen=True, slots=True)
class _Release:
    """The Service must have no address."""


@dataclass(frozen=True, slots=True)
class _KeepWithoutPool:
    """The Service keeps its status for now, although no pool has its addresses."""


_Decision: TypeAlias = _Keep | _Allocate | _Release | _KeepWithoutPool

_NONE_FREE: Final = "no other address is free"
_RELEASES_MAY_HELP: Final = frozenset({RefusalReason.EXHAUSTED, RefusalReason.IN_USE})
_OTHER_POOLS_MAY_HELP: Final = frozenset(RefusalReason) - {
    RefusalReason.IN_USE, RefusalReason.WRONG_FAMILY, RefusalReason.INVALID,
}  # fmt: skip


@dataclass(slots=True)
class _Case:
    """One Service during one call of `reconcile`."""

    service: Service
    recorded: tuple[Address, ...]
    """The addresses in the Service's status."""
    before: Assignment | None
    request: AddressRequest | str
    """Its request, or why its cluster addresses are invalid; "" if it needs no address."""
    decision: _Decision = field(default_factory=_Keep)
    refusal: Refusal | None = None
    resolved: AddressRequest | None = None
    """The request with the addresses of spec.externalIPs that count."""
    deferred: bool = False
    """True if the Service's new address is still in the status of another Service."""
    events: list[ServiceEvent] = field(default_factory=list)
    events_after_write: list[ServiceEvent] = field(default_factory=list)


class Allocator:
    """Decides which addresses each Service gets, keeps or loses.

    Call `reconcile` after each change and at `next_at`, and `confirm_write` after each write.
    """

    def __init__(self, *, lb_class: str = "", namespace: str = "metallb-system") -> None:
        """`namespace`: that of the pools, for the commands in remedies."""
        self.table = AllocationTable()
        self.configured = False
        """True after the first valid pools.  Before that, no Service changes."""
        self._lb_class, self._namespace = lb_class, namespace
        self._namespaces: NamespaceLabels = {}
        self._former = FormerAddresses(self.table)
        self._unserved: dict[str, bool] = {}
        """Services that want more addresses than they have, and whether they are tried again when capacity
        changes."""
        self._capacity_changed = False
        """True if an address became free or shareable since the unserved Services were last tried."""
        self._requests: dict[str, tuple[Service, AddressRequest]] = {}
        """The requests of the unserved Services.  To read a large Service takes milliseconds."""
        self._external = ExternalAddresses()
        self.reported = ReportedEvents()
        self.trials = Trials()
        self._suspected: set[str] = set()
        """The Services whose addresses may have turned out to be unusable since the last reconciliation."""
        self._faulty_pools: tuple[str, ...] = ()
        """Names of the pools with errors.  Their last valid version is in use, or only what is valid."""
        self._held_since: dict[str, tuple[tuple[Address, ...], int]] = {}
        """The addresses of each Service, and a number that grows with each allocation.  In a conflict, the
        Service with the lower number keeps its address."""
        self._sequence = itertools.count()
        self._restoring = True
        """True during the first reconciliation, which reads reservations from the Services' annotations."""

    @property
    def unserved(self) -> Collection[str]:
        return frozenset(self._unserved)

    @property
    def next_at(self) -> float:
        """Unix time at which `reconcile` must be called even if nothing changes."""
        return self._former.next_at

    # ---------------------------------------------------------------------- input

    def use_pools(self, pools: Collection[Pool], faulty_pools: Collection[str], now: float) -> None:
        """Use the valid pools.  As long as all pools have been faulty, no Service changes."""
        if pools or self.configured or not faulty_pools:
            self.configure(pools, now)
        if faulty_pools:
            self.reject(sorted(faulty_pools))

    def configure(self, pools: Collection[Pool], now: float) -> None:
        """Replace the pools.  The caller must reconcile all Services next."""
        self._former.now = now
        for assignment in self.table.configure(pools):
            self._former.handle_pool_removal(assignment.service, assignment.addresses)
        self.configured = True
        self._faulty_pools = self._former.faulty_pools = ()
        self._capacity_changed = True

    def reject(self, faulty_pools: Collection[str]) -> None:
        """Record that these pools have errors.  Services that wait for an address get an event.

        Call it after `configure`.  If no pools were ever in use, the caller must reconcile all Services next.
        """
        if self._faulty_pools != tuple(faulty_pools):
            self._unserved = dict.fromkeys(self._unserved, True)
            self._capacity_changed = True
        self._faulty_pools = self._former.faulty_pools = tuple(faulty_pools)

    def set_namespaces(self, namespaces: NamespaceLabels) -> None:
        """Replace the labels of all namespaces.  The caller must reconcile all Services next."""
        self._namespaces = namespaces
        self._requests.clear()

    def set_node_addresses(self, node_addresses: Mapping[Address, AddressUser]) -> None:
        """Replace the addresses of nodes and other hosts.  No Service gets such an address from now on."""
        self._capacity_changed |= self.table.set_node_addresses(node_addresses)

    def set_suspects(
        self,
        pod_ranges: Mapping[Network, str],
        subnet_addresses: Mapping[Address, str],
        taken: Mapping[Address, Taken],
    ) -> None:
        """Replace the suspect addresses that nodes and speakers report; see `Risk`."""
        self.table.set_pod_ranges(pod_ranges)
        for address in self.table.set_subnet_addresses(subnet_addresses) | self.table.set_taken(taken):
            self._suspected.update(self.table.holders(address))

    def restore(self, reservations: Iterable[Reservation], now: float) -> None:
        """Use the reservations of a previous controller.  Call this before the first `reconcile`."""
        self._former.now = now
        self._former.restore_stored(reservations)

    def confirm_write(self, service: str) -> bool:
        """Record that the Service's status is written.

        Returns whether other Services can get addresses now that were in the old status.
        """
        freed = self.table.set_leaving(service, ())
        self._capacity_changed |= freed
        return freed

    # ------------------------------------------------------------------ reconciling

    def reconcile(
        self,
        services: Mapping[str, Service],
        changed: Collection[str],
        busy: Collection[str] = (),
        *,
        now: float,
    ) -> AllocationPlan:
        """Decide about the changed Services, and about those that wait for an address.

        Args:
            services: all Services, as the API last reported them.
            changed: the keys of Services that changed or disappeared since the last call.
            busy: the keys of Services with a write under way.  They do not change.  The caller must add them
                to `changed` after the write.
            now: Unix time.
        """
        self._former.now = now
        for key in changed:
            self._index_spec_addresses(key, services.get(key))
        if not self.configured:
            waiting = self._explain_missing_pools(services, changed) if self._faulty_pools else ()
            return AllocationPlan(events=tuple(waiting))
        due, freed = self._former.end_timers()
        self._capacity_changed |= freed
        cases: dict[str, _Case] = {}
        self._assess_all(services, {*changed, *due, *self._suspected} - {*busy}, cases)
        self._suspected.clear()
        self._allocate_all(cases)
        while self._capacity_changed:
            self._capacity_changed = False
            again = [
                key
                for key, should_retry in self._unserved.items()
                if should_retry and key not in cases and key not in busy
            ]
            self._assess_all(services, again, cases)
            self._allocate_all(cases)
        self._restoring = False
        return self._plan(cases)

    def _index_spec_addresses(self, key: str, service: Service | None) -> None:
        cluster_ips = valid_addresses(service.cluster_ips if service else ())
        external_ips = valid_addresses(service.external_ips if service else ())
        self._capacity_changed |= self.table.set_spec_addresses(key, cluster_ips, external_ips)

    def _explain_missing_pools(
        self, services: Mapping[str, Service], keys: Collection[str]
    ) -> Iterator[ServiceEvent]:
        """Yield events for the Services that wait for an address while no pool is in use."""
        for key in sorted(keys):
            service = services.get(key)
            waits = service is not None and self._is_ours(service) and _wants_address(service)
            reason = f"no available IPs (no pool can be used{self._name_faulty_pools()})"
            yield from self.reported.replace(key, [events.allocation_failed(key, reason)] if waits else [])

    def _name_faulty_pools(self) -> str:
        return f", because of faults in {', '.join(self._faulty_pools)}" if self._faulty_pools else ""

    # ---------------------------------------------- 1. which addresses Services keep

    def _assess_all(
        self, services: Mapping[str, Service], keys: Collection[str], cases: dict[str, _Case]
    ) -> None:
        """Decide which of these Services keep their addresses.

        Services that are not in `keys` keep their addresses.  So if two Services can no longer share an
        address, the changed Service loses it.
        """
        present: list[_Case] = []
        for key in keys:
            service = services.get(key)
            if service is None or not self._is_ours(service):
                self._forget(key)
            else:
                # Release all assignments before any is made again: Services that change together must not
                # conflict with each other's old assignments.
                before, request = self.table.release(key), self._read(service)
                present.append(_Case(service, addresses_in(service), before, request))
        present.sort(key=self._first_holder_first)
        for case in present:
            key = case.service.key
            cases[key] = case
            if self._restoring:
                self._former.restore(case.service)
                self.trials.restore(case.service)
            case.decision = self._assess(case)
            if isinstance(case.decision, (_Allocate, _Release)) and case.before is not None:
                self._former.reserve_released(key, case.before.addresses)
            self._update_leaving(case)
            self._record_change(case.before, self.table.get(key))
            self._review_trial(case)
        for case in present:  # now all Services have their addresses again, so none of these counts as free
            self._replace_unusable(case)

    def _review_trial(self, case: _Case) -> None:
        """End the trial of the addresses that the Service has lost, or asks for by name."""
        if isinstance(case.decision, _KeepWithoutPool):
            return
        assignment, request = self.table.get(case.service.key), case.resolved
        is_chosen = request is not None and not request.addresses and not request.invalid
        self.trials.keep_only(case.service.key, assignment.addresses if assignment and is_chosen else ())

    def _replace_unusable(self, case: _Case) -> None:
        """Replace the Service's untried addresses that have turned out to be unusable."""
        key, request, avoided = case.service.key, case.resolved, self.table.avoided
        untried, held = self.trials.addresses(key), self.table.get(key)
        unusable = [each for each in untried if UNUSABLE <= avoided.find(each).risk < Risk.CERTAIN]
        if not unusable or held is None or request is None:
            return
        why_stay = self.trials.explain_staying(key, map(avoided.find_mirroring_node, unusable))
        choice = None if why_stay else choose_instead(held, unusable, request, self.table)
        if choice is None or self.table.is_leaving(choice.addresses, key):
            case.events += [avoided.report_kept(key, each, why_stay or _NONE_FREE) for each in unusable]
            self.trials.keep_only(key, set(untried).difference(unusable))
            return
        self._record_change(held, self._assign(request, choice.pool, choice.addresses))
        self._update_leaving(case)
        tried = set(held.addresses) - set(untried)
        self.trials.begin(key, (each for each in choice.addresses if each not in tried), is_move=True)
        case.events += [avoided.report_replaced(key, each, choice.addresses) for each in unusable]
        case.events_after_write = [events.assigned(key, choice.addresses)]

    def _read(self, service: Service) -> AddressRequest | str:
        """Return the value of `_Case.request`."""
        if not service.is_load_balancer or not service.cluster_ips:
            return ""
        known = self._requests.get(service.key)
        if known is not None and known[0] is service:
            return known[1]
        try:
            return read_request(service, self._namespaces.get(service.namespace, {}))
        except ValueError as problem:
            return str(problem)

    def _update_leaving(self, case: _Case) -> None:
        """Update the list of the addresses that the Service's status has, but the Service has lost."""
        assignment = self.table.get(case.service.key)
        kept = assignment.addresses if assignment is not None else ()
        if isinstance(case.decision, _KeepWithoutPool):
            kept = case.recorded
        lost = [address for address in case.recorded if address not in kept]
        self._capacity_changed |= self.table.set_leaving(case.service.key, lost)

    def _record_change(self, before: Assignment | None, after: Assignment | None) -> None:
        """Request another try for the unserved Services if an address was released or can be shared now."""
        if before != after and (before is not None or (after is not None and after.key.sharing)):
            self._capacity_changed = True

    def _is_ours(self, service: Service) -> bool:
        """Return False if the Service's loadBalancerClass belongs to another controller.

        A Service of another type than LoadBalancer has no class.  Crier handles it, to remove its old status.
        """
        return not service.is_load_balancer or (service.load_balancer_class or "") == self._lb_class

    def _forget(self, key: str) -> None:
        """Release the addresses of a Service that was deleted, or that another controller serves now."""
        before = self.table.release(key)
        if before is not None:
            self._former.reserve_released(key, before.addresses)
        self._record_change(before, None)
        self.confirm_write(key)
        self._unserved.pop(key, None)
        self._requests.pop(key, None)
        self.reported.replace(key, ())
        self._held_since.pop(key, None)
        self._external.forget(key)
        self.trials.forget(key, may_return=self.table.reservation(key) is not None)
        self._capacity_changed |= self._former.forget(key)

    def _assess(self, case: _Case) -> _Decision:
        service, key, request = case.service, case.service.key, case.request
        if not service.is_load_balancer or not service.cluster_ips:
            self._capacity_changed |= self._former.forget(key)
            return _Release()
        if isinstance(request, AddressRequest):
            case.events += [events.unknown_annotation(key, text) for text in request.warnings]
        held = case.before.addresses if case.before is not None else case.recorded
        if self._former.keeps_without_pool(service, held):
            return _KeepWithoutPool()
        if not self.table.pools.pools:
            case.events.append(events.allocation_failed(key, "no available IPs (no pool is configured)"))
            return _Release()
        if service.ip_family_policy == "RequireDualStack" and len(service.cluster_ips) < 2:
            case.events.append(events.not_enough_cluster_ips(key, service.cluster_ips))
            return _Release()
        if isinstance(request, str):
            case.events.append(events.no_service_family(key, service.cluster_ips, request))
            return _Release()
        request = case.resolved = self._external.resolve(
            service, request, self.table, case.recorded, starting=self._restoring
        )
        assignment = self._keep_held(case, request)
        if assignment is None:
            return _Allocate(request)
        return self._review_assignment(case, request, assignment)

    def _review_assignment(self, case: _Case, request: AddressRequest, assignment: Assignment) -> _Decision:
        """Decide whether the addresses that a Service may keep are those that it asks for."""
        key = case.service.key
        if request.invalid:
            case.events.append(events.invalid_request(key, request.invalid))
        elif choose_former(request, self.table) is not None or self._requests_other_addresses(
            request, assignment
        ):
            self.table.release(key)
            return _Allocate(request)
        if request.pool and request.pool not in self.table.pools.pools:
            case.events.append(events.unknown_pool(key, request.pool, assignment.pool))
        if not set(assignment.addresses) <= set(case.recorded):
            # The last write did not take effect, or another client has undone it.
            case.events_after_write.append(events.assigned(key, assignment.addresses))
        wants_more = request.prefer_dual and len(assignment.addresses) == 1 and not request.addresses
        return _Keep(request if wants_more and not request.invalid else None)

    def _keep_held(self, case: _Case, request: AddressRequest) -> Assignment | None:
        """Assign the Service's addresses to it again.  Return None if it has none or may not keep them."""
        held = case.before.addresses if case.before is not None else self._find_own(case.recorded, request)
        texts = [text for text in case.service.ingress_ips if text]
        if not held and not texts:
            return None
        try:
            family = family_of_all(held)
        except ValueError as problem:
            case.events.append(events.no_ingress_family(request.service, texts, str(problem)))
            return None
        if not request.accepts(family):
            return None
        pool = check_held(held, request, self.table)
        if isinstance(pool, Refusal):
            case.events.append(events.cleared(request.service, str(pool)))
            return None
        return self._assign(request, pool.name, held)

    def _find_own(self, recorded: tuple[Address, ...], request: AddressRequest) -> tuple[Address, ...]:
        """Return the addresses in a status without those that other load balancers have added."""
        own = tuple(address for address in recorded if self.table.pools.containing(address))
        for addresses in (recorded, own):
            if is_assignable(addresses) and request.accepts(family_of_all(addresses)):
                return addresses
        return recorded

    def _requests_other_addresses(self, request: AddressRequest, current: Assignment) -> bool:
        """Return whether the Service asks for other addresses than it has, or for another pool."""
        if request.addresses and set(request.addresses) != set(current.addresses):
            return True
        return asks_for_other_pool(request, current.pool, self.table)

    def _assign(self, request: AddressRequest, pool: str, addresses: tuple[Address, ...]) -> Assignment:
        key = request.service
        assignment = Assignment(key, pool, addresses, request.ports, request.key)
        self.table.assign(assignment)
        held, _ = self._held_since.get(key, ((), 0))
        if not set(addresses) <= set(held):
            self._held_since[key] = (addresses, next(self._sequence))
        reservation = self.table.reservation(key)
        if reservation is not None and set(reservation.addresses) <= set(addresses):
            self.table.cancel_reservation(key)
        return assignment

    def _first_holder_first(self, case: _Case) -> tuple[bool, float, int, str, str]:
        """Return a sort key.  In a conflict, the first Service in this order keeps its address.

        It is one whose ports and sharing key have not changed.  Of several, it is the one that got its
        address first.  After a restart that is not known, and it is the oldest Service with an address.
        """
        before, request = case.before, case.request
        is_unchanged = (
            before is not None
            and isinstance(request, AddressRequest)
            and before.ports == request.ports
            and replace(before.key, namespace="") == request.key
        )
        _, sequence = self._held_since.get(case.service.key, ((), inf))
        return (not is_unchanged, sequence, *_assigned_first(case.service))

    # ---------------------------------------------------- 2. which addresses are new

    def _allocate_all(self, cases: Mapping[str, _Case]) -> None:
        for case in sorted(cases.values(), key=lambda case: _oldest_first(case.service)):
            match case.decision:
                case _Allocate(request) if self.table.get(request.service) is None:
                    self._allocate(case, request)
                case _Keep(AddressRequest() as request):
                    self._add_second_family(case, request)

    def _allocate(self, case: _Case, request: AddressRequest) -> None:
        leaving = self.table.leaving(request.service)
        self.table.set_leaving(request.service, ())  # a Service can get the addresses in its own status
        choice = choose(request, self.table)
        case.refusal = choice if isinstance(choice, Refusal) else None
        if isinstance(choice, Choice):
            case.deferred = self.table.is_leaving(choice.addresses, request.service)
            if not case.deferred:
                self._begin_trial(case, request, choice)
                self._record_change(None, self._assign(request, choice.pool, choice.addresses))
                case.events_after_write.append(events.assigned(request.service, choice.addresses))
                leaving -= set(choice.addresses)
        self.table.set_leaving(request.service, leaving)

    def _begin_trial(self, case: _Case, request: AddressRequest, choice: Choice) -> None:
        """Begin the trial of new addresses, except those that the Service asks for, or has used before."""
        if request.addresses:
            return
        key, avoided = request.service, self.table.avoided
        used = set(case.recorded).difference(case.service.untried_addresses).union(self.trials.announced(key))
        untried = list(self.trials.addresses(key))
        for address in choice.addresses:
            risk, is_new = avoided.find(address).risk, address not in used
            if risk >= UNUSABLE or (risk > Risk.NONE and is_new and not self.table.holders(address)):
                case.events_after_write.append(avoided.report_kept(key, address, _NONE_FREE))
            if risk < UNUSABLE and is_new:
                untried.append(address)
        self.trials.begin(key, untried if self.trials.expects_probe(case.service, choice.pool) else ())

    def _add_second_family(self, case: _Case, request: AddressRequest) -> None:
        """Add an address of the missing family, from the pool of the address that the Service has."""
        assignment = self.table.get(request.service)
        if assignment is None or len(assignment.addresses) != 1:
            return
        missing = Family.IPV6 if assignment.addresses[0].version == 4 else Family.IPV4
        (version,) = versions_of(missing)
        address = choose_in_pool(assignment.pool, version, request, self.table)
        if address is None:
            case.refusal = exhausted(self.table.pools.pools[assignment.pool], missing)
            return
        case.refusal = None
        case.deferred = self.table.is_leaving((address,), request.service)
        if not case.deferred:
            self._begin_trial(case, request, Choice(assignment.pool, (address,)))
            more = self._assign(request, assignment.pool, (*assignment.addresses, address))
            self._record_change(assignment, more)
            case.events_after_write.append(events.assigned_additional(request.service, address))

    # ------------------------------------------------------------- 3. what to write

    def _plan(self, cases: Mapping[str, _Case]) -> AllocationPlan:
        writes: list[StatusWrite] = []
        new_events: list[ServiceEvent] = []
        for case in sorted(cases.values(), key=lambda case: _assigned_first(case.service)):
            key = case.service.key
            if write := self._plan_write(case):
                writes.append(write)
            self._remember_unserved(case)
            if self.table.get(key) is None and not isinstance(case.decision, _KeepWithoutPool):
                self._held_since.pop(key, None)
            self._explain_refusal(case)
            new_events.extend(self.reported.replace(key, case.events))
        return AllocationPlan(tuple(writes), tuple(new_events))

    def _remember_unserved(self, case: _Case) -> None:
        """Record whether the Service waits for addresses."""
        key, refusal = case.service.key, case.refusal
        if refusal is None and not case.deferred:
            self._unserved.pop(key, None)
            self._requests.pop(key, None)
            return
        should_retry = refusal is None or refusal.reason in _RELEASES_MAY_HELP
        self._unserved[key] = should_retry or self.table.reservation(key) is not None
        if isinstance(case.request, AddressRequest):
            self._requests[key] = case.service, case.request

    def _explain_refusal(self, case: _Case) -> None:
        """Add an event that says why the Service gets no address."""
        if case.refusal is None:
            return
        more = ""
        if self._faulty_pools and case.refusal.reason in _OTHER_POOLS_MAY_HELP:
            more = f"; not all pools are in use{self._name_faulty_pools()}"
        key, why = case.service.key, case.refusal.explain(more)
        if isinstance(case.decision, _Keep):
            case.events.append(events.additional_failed(key, why))
        else:
            remedy = self._blame_faulty_pool(case, case.refusal).find_remedy(key, self._namespace)
            case.events.append(events.allocation_failed(key, why, remedy))

    def _blame_faulty_pool(self, case: _Case, refusal: Refusal) -> Refusal:
        """Return the refusal with another remedy if the Service names a pool that exists, but is invalid."""
        wanted = case.request.pool if isinstance(case.request, AddressRequest) else ""
        if refusal.reason is RefusalReason.UNKNOWN_POOL and wanted in self._faulty_pools:
            return replace(refusal, hint="correct the pool", faulty_pool=wanted)
        return refusal

    def _plan_write(self, case: _Case) -> StatusWrite | None:
        """Return the write that the Service needs, or None if its status is correct."""
        service = case.service
        if isinstance(case.decision, _KeepWithoutPool):
            return None
        return plan_status_write(
            service,
            self.table.get(service.key),
            untried=",".join(map(str, self.trials.addresses(service.key))),
            former=self._former.annotation(service.key),
            events_after_write=case.events_after_write,
        )


def _wants_address(service: Service) -> bool:
    return service.is_load_balancer and bool(service.cluster_ips) and not service.ingress_ips


def _assigned_first(service: Service) -> tuple[int, str, str]:
    return (-sum(1 for text in service.ingress_ips if text), service.created, service.key)


def _oldest_first(service: Service) -> tuple[str, str]:
    return (service.created, service.key)
