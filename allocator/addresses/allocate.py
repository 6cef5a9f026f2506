"""Stage 2 of the allocator's pass (`reconcile.py`): gives Services new addresses.

`choose.py` picks an address, and this module enters it into the allocation table.  An address that the
controller has picked is *untried* until a speaker's ARP probe shows that no other host has it (`trials.py`).
If an untried address turns out to be unusable, the Service gets another one.

For example, `web` gets 192.0.2.10, and a printer replies to the probe.  That raises the address's `Risk` of a
conflict to `UNUSABLE`.  In the next pass, `replace_unusable` gives `web` 192.0.2.11, whose trial begins.

Each Service arrives as a `ServiceReview`, in which stage 1 has decided whether it keeps its addresses.  This
stage adds the Events, or the refusal.  It yields after each Service, so that other tasks can run.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from math import inf
from typing import Final, TypeAlias

from allocator import events
from allocator.addresses.avoided import UNUSABLE, Risk
from allocator.addresses.choose import Choice, choose_addresses, choose_replacement, choose_second_address
from allocator.addresses.explain.refusals import explain
from allocator.addresses.refusal import Refusal
from allocator.addresses.request import AddressRequest
from allocator.addresses.review import Allocate, Keep, ServiceReview, Turn
from allocator.addresses.state import AllocatorState
from allocator.steps import Steps
from crier.kube.model.addresses import Address
from crier.kube.model.service import Service
from crier.policy.node_addresses import STOP_COPYING

ExpectsProbe: TypeAlias = Callable[[Service, str], bool]
"""Returns whether a speaker may probe the address that a Service gets from the pool of this name."""

_NONE_FREE: Final = "no other address is free"
_REPLIES_FOR_ALL: Final = (
    "that host replies for each new address; turn off its proxy ARP, or "
    f"in kube-proxy's IPVS mode, set strictARP; {STOP_COPYING}"
)


class NewAddresses:
    """Allocates addresses to the Services that lack some, or whose untried address is unusable."""

    def __init__(self, state: AllocatorState, expects_probe: ExpectsProbe) -> None:
        self._expects_probe = expects_probe
        self._state = state
        self._table = state.table
        self._trials = state.trials

    def allocate_all(self, reviews: Iterable[ServiceReview]) -> Steps[None]:
        """Allocate the addresses that stage 1 has found missing: first the claimed ones, then in turn."""
        others = yield from self.allocate_claimed(reviews)
        yield from self._state.for_each(others, self._allocate)

    def allocate_claimed(self, reviews: Iterable[ServiceReview]) -> Steps[list[ServiceReview]]:
        """Allocate the requested addresses, and then the former ones, the latest loss first.

        Return the other Services that lack an address, the oldest first.
        """
        others: list[ServiceReview] = []

        def allocate_if_claimed(review: ServiceReview) -> None:
            if self._has_claim(review):
                self._allocate(review)
            else:
                others.append(review)

        lacking = sorted(filter(self._may_lack_address, reviews), key=self._rank_claim)
        yield from self._state.for_each(lacking, allocate_if_claimed)
        return sorted(others, key=lambda each: each.turn)

    def _may_lack_address(self, review: ServiceReview) -> bool:
        assignment = self._table.assignment_of(review.service.key)
        if isinstance(review.decision, Keep) and review.decision.wants_second_family:
            return assignment is not None and len(assignment.addresses) == 1
        return isinstance(review.decision, Allocate) and assignment is None

    def _rank_claim(self, review: ServiceReview) -> tuple[float, Turn]:
        losses = (each.until for each in self._table.reservations.of(review.service.key))
        is_request = review.resolved_request and review.resolved_request.addresses
        return -inf if is_request else -max(losses, default=0.0), review.turn

    def _has_claim(self, review: ServiceReview) -> bool:
        """Return whether the Service requests addresses, or would get one that it had."""
        request, reservations = review.resolved_request, self._table.reservations.of(review.service.key)
        if request is None or request.addresses or not reservations:
            return bool(request and request.addresses)
        choice = choose_addresses(request, self._table)
        return isinstance(choice, Choice) and any(
            ip in each.addresses for each in reservations for ip in choice.addresses
        )

    def _allocate(self, review: ServiceReview) -> None:
        """Give a Service the addresses that it lacks, or note in the review why it gets none."""
        key, request, table = review.service.key, review.resolved_request, self._table
        assert request is not None  # stage 1 has decided by it
        present = table.assignment_of(key)
        # The Service may get back an address that it has lost, but that is still in its own status.
        with table.ignoring_pending_release(key):
            choice = (
                choose_second_address(present, request, table)
                if present
                else choose_addresses(request, table)
            )
            review.refusal = explain(choice, request, table) if isinstance(choice, Refusal) else None
            review.awaited_addresses = choice.addresses
            if isinstance(choice, Refusal):
                return
            new = tuple(ip for ip in choice.addresses if not present or ip not in present.addresses)
            # If the address is still in another Service's status, wait until that status is written.
            review.is_deferred = table.is_still_in_other_status(new, key)
            if not review.is_deferred:
                self._begin_trial(review, request, Choice(choice.pool, new))
                self._state.assign_new(request, choice.pool, choice.addresses)
                review.events_after_write.append(
                    events.assigned_additional(key, *new) if present else events.assigned(key, new)
                )

    def _begin_trial(self, review: ServiceReview, request: AddressRequest, choice: Choice) -> None:
        """Mark new addresses as untried, except those that the Service requests by name or has used before.

        Also warn if the Service gets an address that another host may have.
        """
        if request.addresses:
            return
        key, avoided = request.service, self._table.avoided
        in_use = set(review.status_addresses).difference(review.service.untried_addresses)
        used_before = in_use.union(self._trials.last_announced_addresses(key))
        untried = list(self._trials.untried_addresses(key))
        # A node's own address, which a pool offers on purpose, gets no trial: no speaker probes it.
        for address in (chosen for chosen in choice.addresses if chosen not in avoided.node_entries):
            if self._table.is_dhcp_address(address) and address not in in_use:
                untried.append(address)  # whatever its risk, because the DHCP server can grant another
                continue
            is_new = address not in used_before
            if self._needs_warning(address, is_new=is_new):
                review.events_after_write.append(avoided.make_kept_event(key, address, _NONE_FREE))
            if is_new and avoided.reason_to_avoid(address).risk < UNUSABLE:
                untried.append(address)
        self._trials.begin(key, untried if self._expects_probe(review.service, choice.pool) else ())

    def _needs_warning(self, address: Address, *, is_new: bool) -> bool:
        """Return whether a Service gets this address at a risk, only because no better one is free."""
        risk = self._table.avoided.reason_to_avoid(address).risk
        if risk >= UNUSABLE:
            return True
        # A small risk is worth a warning only for the first Service that uses the address.
        return risk > Risk.NONE and is_new and not self._table.services_with(address)

    def try_new_lease_address(self, review: ServiceReview) -> None:
        """Begin a trial if the DHCP lease of a Service has got another address."""
        key, request = review.service.key, review.resolved_request
        assignment, untried = self._table.assignment_of(key), self._trials.untried_addresses(key)
        if assignment is None or request is None or request.addresses:
            return
        old = {*review.status_addresses, *untried, *self._trials.last_announced_addresses(key)}
        new = [ip for ip in assignment.addresses if ip not in old and self._table.is_dhcp_address(ip)]
        if new and self._expects_probe(review.service, assignment.pool):
            self._trials.begin(key, (*untried, *new))

    def replace_unusable(self, review: ServiceReview) -> None:
        """Replace the Service's untried addresses that have turned out to be unusable.

        Call it only when all Services are in the table again.  Otherwise their addresses would count as free.
        """
        key, request = review.service.key, review.resolved_request
        self._trials.set_suspended(key, is_suspended=False)  # set again below if it still waits for DHCP
        unusable = [address for address in self._trials.untried_addresses(key) if self._is_unusable(address)]
        assignment = self._table.assignment_of(key)
        if not unusable or assignment is None or request is None:
            return
        nodes = {node for address in unusable if (node := self._table.avoided.find_node_with_copy(address))}
        self._trials.suspects |= nodes
        if why_futile := self._explain_futile_retry(key, unusable, nodes):
            self._keep_unusable(review, unusable, why_futile)
        elif any(map(self._table.is_dhcp_address, unusable)):
            # Only the DHCP server can replace it.  Until then the trial goes on, so no speaker announces it.
            self._trials.set_suspended(key, is_suspended=True)
        else:
            choice = choose_replacement(assignment, unusable, request, self._table)
            if choice is None or self._table.is_still_in_other_status(choice.addresses, key):
                self._keep_unusable(review, unusable, _NONE_FREE)
            else:
                # A dual-stack Service may keep one address that has passed its trial already.
                proven = set(assignment.addresses).difference(self._trials.untried_addresses(key))
                self._state.assign_new(request, choice.pool, choice.addresses)
                self._state.update_pending_release(review)
                self._trials.begin(key, (new for new in choice.addresses if new not in proven), is_retry=True)
                self._report_replacement(review, unusable, choice)

    def _is_unusable(self, address: Address) -> bool:
        avoided = self._table.avoided
        # Of course a host has a node's own address.  If a pool offers it on purpose, that does not count.
        return avoided.reason_to_avoid(address).risk >= UNUSABLE and address not in avoided.node_entries

    def _explain_futile_retry(self, service: str, unusable: Iterable[Address], nodes: Iterable[str]) -> str:
        """Return why yet another address would not help the Service, or "" if it may."""
        tried = self._trials.list_tried_addresses(service)
        if any(self._table.avoided.is_host_replying_for_all(each, tried) for each in unusable):
            return _REPLIES_FOR_ALL
        return self._trials.explain_futile_retry(service, nodes)

    def _keep_unusable(self, review: ServiceReview, unusable: Sequence[Address], why: str) -> None:
        """End the trial of these addresses with a warning.  The Service keeps them."""
        key = review.service.key
        review.events += [self._table.avoided.make_kept_event(key, address, why) for address in unusable]
        self._trials.end_all_except(key, set(self._trials.untried_addresses(key)).difference(unusable))

    def _report_replacement(self, review: ServiceReview, unusable: Sequence[Address], new: Choice) -> None:
        key, avoided = review.service.key, self._table.avoided
        review.events += [avoided.make_replaced_event(key, address, new.addresses) for address in unusable]
        review.events_after_write = [events.assigned(key, new.addresses)]
