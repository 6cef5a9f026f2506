"""Stage 1 of the allocator's pass (`reconcile.py`): decides which Services keep the addresses that they have.

A Service keeps its addresses if a pool still allows them, the Service requests no others, and they conflict
with no other Service.  If two Services can no longer share an address, the one that has changed loses it.

For example, `web` and `dns` share 192.0.2.10, and a user gives `web` the port of `dns`.  The decision in the
`ServiceReview` of `web` becomes `Allocate`, so stage 2 gives it another address.  192.0.2.10 becomes its
*former* address, and is reserved for it.  Had `web` become a ClusterIP Service, the decision would be
`Release`.  Had its pool been deleted, it would be `KeepWithoutPool` for a grace period.

A Service that names a pool which does not exist loses its addresses, unless it has got them under that name.
Only its annotations say so (`AddressRequest.has_used_pool`), so a restart of the controller changes nothing.

Two more sources can name a Service's addresses: a status that is restored from a backup (`restore.py`), and
spec.externalIPs (`external.py`), which counts only for a Service that has no address from elsewhere.
"""

from __future__ import annotations

from dataclasses import replace

from allocator import events
from allocator.addresses.assignment import Assignment, SharingKey
from allocator.addresses.choose import choose_reverted, requests_other_pool
from allocator.addresses.explain.refusals import explain
from allocator.addresses.external import add_external_ips
from allocator.addresses.former import is_one_per_family
from allocator.addresses.refusal import Obstacle, Refusal, check_existing_addresses
from allocator.addresses.renumber import complete_suffixes, move_to_present_prefix
from allocator.addresses.request import AddressRequest
from allocator.addresses.restore import Restores
from allocator.addresses.review import (
    Allocate,
    Decision,
    Keep,
    KeepWithoutPool,
    PassInput,
    Release,
    ServiceReview,
)
from allocator.addresses.state import AllocatorState
from allocator.addresses.status_write import most_addresses_first
from allocator.steps import Steps
from crier.kube.model.addresses import Address, Family, family_of_all
from crier.kube.model.annotations import ALLOCATED_FROM, FROM_EXTERNAL_IPS
from crier.kube.model.pool import Pool


class ExistingAddresses:
    """Checks the addresses of changed Services, and enters the valid ones into the allocation table again."""

    def __init__(self, state: AllocatorState) -> None:
        self._state = state
        self._table = state.table
        self._from_external_ips: set[str] = set()
        """The Services whose addresses match spec.externalIPs.  A tool may remove their annotation."""
        self.restores = Restores(state.table, state.former)

    def forget(self, service: str) -> None:
        """Forget a Service that was deleted."""
        self._from_external_ips.discard(service)
        self.restores.forget(service)

    def decide_all(self, reviews: list[ServiceReview], this_pass: PassInput) -> Steps[None]:
        """Set the decision of each review, and sort the reviews by priority.

        The caller has removed these Services from the table.  All other Services keep their addresses.
        """
        state = self._state

        def decide(review: ServiceReview) -> None:
            key = review.service.key
            state.former.handle_existence(key)
            if this_pass.is_first:  # read what the previous controller has left in the annotations
                state.former.restore_from_annotation(review.service, this_pass.now)
                state.trials.restore(review.service)
            review.decision = self._decide(review, this_pass)
            has_let_go = isinstance(review.decision, Allocate | Release) and key not in self.restores.waiting
            if has_let_go:
                self._reserve_lost(review, this_pass.now)
            # No other Service may get a lost address until it has left this Service's status.
            state.update_pending_release(review)
            self._table.note_if_address_freed(key, review.old_assignment)
            self._end_obsolete_trial(review)

        reviews.sort(key=self._priority)
        yield from state.for_each(reviews, decide)

    def _reserve_lost(self, review: ServiceReview, now: float) -> None:
        if lost := _find_allocated(review):
            old = review.old_assignment
            origin = old.origin if old else review.old_pool
            self._state.former.reserve_lost(
                review.service.key, lost, origin if review.is_evicted else None, now
            )

    def _priority(self, review: ServiceReview) -> tuple[bool, float, int, str, str]:
        """Return a sort key.  In a conflict, the first Service in this order keeps its address.

        Services whose ports and sharing key have not changed come first, in the order in which they got their
        addresses.  After a restart that order is unknown, and the oldest Service with an address wins.
        """
        old, request = review.old_assignment, review.request
        is_unchanged = (
            old is not None
            and request is not None
            and old.ports == request.ports
            and _is_same_key(old.sharing_key, request.sharing_key)
        )
        sequence_number = self._state.sequence_number(review.service.key)
        return (not is_unchanged, sequence_number, *most_addresses_first(review.service))

    def _decide(self, review: ServiceReview, this_pass: PassInput) -> Decision:
        """Return what becomes of the Service's addresses.  Enter them into the table if it may keep them."""
        service, key, request = review.service, review.service.key, review.request
        if not service.is_load_balancer or not service.cluster_ips:
            self._state.former.release_all(key)
            return Release()
        self.restores.note_arrival(service, this_pass)
        if request is not None:
            review.events += [events.unknown_annotation(key, text) for text in request.warnings]
        old = review.old_assignment
        # The status counts at once only for a Service that is not in the table yet, as after a restart.
        present = old.addresses if old else self._follow_prefix(review, review.status_addresses)
        # After a revert of the pools, its former addresses are back, and it needs no grace period.
        can_return = bool(request and present and choose_reverted(request, self._table, present))
        review.is_evicted = can_return or not self._table.pools.pools
        is_kept = self._state.former.keeps_without_pool(
            service, present, this_pass.faulty_pools, this_pass.now
        )
        if is_kept and (this_pass.faulty_pools or not can_return):
            return KeepWithoutPool()
        if not self._table.pools.pools:
            review.events.append(events.allocation_failed(key, "no available IPs (no pool is configured)"))
            return Release()
        if service.ip_family_policy == "RequireDualStack" and len(service.cluster_ips) < 2:
            review.events.append(events.not_enough_cluster_ips(key, service.cluster_ips))
            return Release()
        if request is None:
            review.events.append(events.no_service_family(key, service.cluster_ips, review.cluster_ip_error))
            return Release()
        return self._decide_request(review, self._resolve(review, request, present), present, this_pass.now)

    def _decide_request(
        self, review: ServiceReview, request: AddressRequest, present: tuple[Address, ...], now: float
    ) -> Decision:
        """Decide for a valid Service, while pools exist, whether it keeps its `present` addresses."""
        key, old = review.service.key, review.old_assignment
        review.resolved_request = request
        self._table.set_requested(key, request.addresses)
        self.restores.end_wait_if_unreserved(key)
        if self.restores.is_window_open(key, now):
            in_status = self._find_own(self._follow_prefix(review, review.status_addresses), request)
            is_restored = self.restores.reserve(review, request, in_status, now)
            if is_restored and old and any(self._table.is_meant_for_other(ip, key) for ip in present):
                # Restored Services may have each other's addresses, so one must let go.
                return Allocate()
        assignment = self._assign_again(review, request, now)
        if assignment is None:
            return Allocate()
        return self._compare_with_request(review, request, assignment)

    def _resolve(
        self, review: ServiceReview, request: AddressRequest, present: tuple[Address, ...]
    ) -> AddressRequest:
        """Give a requested IPv6 suffix such as `::240` its pool's prefix, and add spec.externalIPs.

        In Kubernetes that field means "this address, too", so it replaces no address from elsewhere.
        """
        if request.addresses:
            requested = complete_suffixes(request.addresses, self._table.pools)
            request = replace(request, addresses=self._follow_prefix(review, requested))
        key, table = request.service, self._table
        follows = key in self._from_external_ips or FROM_EXTERNAL_IPS in review.service.annotations
        self._from_external_ips.discard(key)
        if not request.external:
            return request
        resolved = add_external_ips(request, table)
        own = {ip for ip in present if table.pools.pool_containing(ip) and not table.belongs_to_node(ip)}
        protected = (set(each.addresses) for each in table.reservations.of(key) if each.state.is_protected)
        own = own or next(protected, set())
        if resolved != request and (follows or own in (set(), set(resolved.addresses))):
            self._from_external_ips.add(key)
        review.follows_external_ips = follows or key in self._from_external_ips
        return resolved if review.follows_external_ips else request

    def _follow_prefix(self, review: ServiceReview, addresses: tuple[Address, ...]) -> tuple[Address, ...]:
        """Renumber the addresses if their pool takes its IPv6 prefix from the LAN, and that has changed."""
        return move_to_present_prefix(addresses, review.old_pool, self._table.pools)

    def _assign_again(self, review: ServiceReview, request: AddressRequest, now: float) -> Assignment | None:
        """Assign the Service's addresses to it again.  Return None if it has none or may not keep them."""
        old = review.old_assignment
        if old:
            addresses = old.addresses
        else:
            addresses = self._find_own(self._follow_prefix(review, review.status_addresses), request)
        status_texts = [text for text in review.service.ingress_ips if text]
        if not addresses and not status_texts:
            return None
        try:
            family = family_of_all(addresses)
        except ValueError as problem:
            review.events.append(events.no_ingress_family(request.service, status_texts, str(problem)))
            return None
        lost = self._state.former.list_involuntary(request.service) if request.family is Family.DUAL else ()
        if any(set(addresses) < set(each.addresses) for each in lost):
            (review.kept_half,) = addresses
        if not review.kept_half and not request.accepts_family(family):
            return None
        pool = check_existing_addresses(addresses, request, self._table, review.old_pool)
        if not isinstance(pool, Refusal):
            return self._state.assign(request, pool.name, addresses)
        why = explain(pool, request, self._table)
        review.events.append(events.assignment_cleared(request.service, str(why)))
        if pool.obstacle is Obstacle.POOL_EXCLUDES_SERVICE:  # or the Service's labels have changed
            review.is_evicted |= not old or old.allowed_by != self._table.pools.pools[pool.pool]
        elif pool.obstacle is Obstacle.IN_NO_POOL:
            review.is_evicted = True
            return self._assign_half(review, request, now) if addresses == _find_allocated(review) else None
        return None

    def _assign_half(self, review: ServiceReview, request: AddressRequest, now: float) -> Assignment | None:
        """Let a Service keep one address if no pool has both any more, preferably of its primary family."""
        for address in sorted(
            _find_allocated(review), key=lambda ip: ip.version not in request.primary.versions
        ):
            pool = check_existing_addresses((address,), request, self._table, review.old_pool)
            if isinstance(pool, Pool) and not requests_other_pool(request, pool.name, self._table):
                self._reserve_lost(review, now)
                review.kept_half = address
                return self._state.assign(request, pool.name, (address,))
        return None

    def _find_own(self, in_status: tuple[Address, ...], request: AddressRequest) -> tuple[Address, ...]:
        """Return the addresses in a status without those that other load balancers have added.

        For example, a single-stack Service has 192.0.2.10 of a pool, and K3s's ServiceLB has added the nodes'
        addresses.  A status with one address per IP family of the Service stays, even if it lies in no pool.
        """
        in_pools = tuple(address for address in in_status if self._table.pools.pool_containing(address))
        for addresses in (in_status, in_pools):
            if is_one_per_family(addresses) and request.accepts_family(family_of_all(addresses)):
                return addresses
        return in_status

    def _compare_with_request(
        self, review: ServiceReview, request: AddressRequest, assignment: Assignment
    ) -> Decision:
        """Decide about a Service that may keep its addresses: it does, unless it requests others."""
        key = review.service.key
        if self._wants_other_addresses(review, request, assignment):
            self._table.release(key)
            return Allocate()
        if request.why_invalid:
            review.events.append(events.invalid_request(key, request.why_invalid))
        if request.pool not in ("", assignment.pool):  # it was renamed
            review.events.append(events.unknown_pool(key, request.pool, assignment.pool))
        if not set(assignment.addresses) <= set(review.status_addresses):
            # The last write did not take effect, or another client has undone it.
            review.events_after_write.append(events.assigned(key, assignment.addresses))
        prefers_more = request.prefer_dual and len(assignment.addresses) == 1 and not request.addresses
        return Keep(wants_second_family=bool(review.kept_half or prefers_more) and not request.why_invalid)

    def _wants_other_addresses(
        self, review: ServiceReview, request: AddressRequest, current: Assignment
    ) -> bool:
        """Return whether the Service can get its former addresses, or requests others or another pool."""
        if choose_reverted(request, self._table, current.addresses) is not None:
            return True
        has, wants = set(current.addresses), set(request.addresses)
        if wants and has != wants and not (review.kept_half and has < wants):
            return True
        return requests_other_pool(request, current.pool, self._table)

    def _end_obsolete_trial(self, review: ServiceReview) -> None:
        """Stop waiting for the ARP probe of addresses that the Service has lost, or requests explicitly."""
        if isinstance(review.decision, KeepWithoutPool):
            return
        key, request = review.service.key, review.resolved_request
        assignment = self._table.assignment_of(key)
        is_automatic = request is not None and not request.addresses and not request.why_invalid
        self._state.trials.end_all_except(key, assignment.addresses if assignment and is_automatic else ())


def _find_allocated(review: ServiceReview) -> tuple[Address, ...]:
    """Return the addresses that this controller or an earlier one has given the Service."""
    if review.old_assignment is not None:
        return review.old_assignment.addresses
    is_ours = ALLOCATED_FROM in review.service.annotations and is_one_per_family(review.status_addresses)
    return review.status_addresses if is_ours else ()


def _is_same_key(in_table: SharingKey, requested: SharingKey) -> bool:
    """Compare sharing keys, without the namespace that a pool adds to forbid sharing across namespaces."""
    return in_table == requested or replace(in_table, namespace="") == requested
