"""Holds what one pass of the allocator (`reconcile.py`) finds out about one Service.

A pass handles the Services that have changed.  Stage 1 (`existing.py`) decides whether each keeps its
addresses.  Stage 2 (`allocate.py`) gives it new ones if necessary.  Stage 3 turns the review into a status
write and Events.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple, TypeAlias

from allocator.addresses.assignment import Assignment
from allocator.addresses.explain.explanation import Explanation
from allocator.addresses.request import AddressRequest
from allocator.events import ServiceEvent
from crier.kube.model.addresses import Address
from crier.kube.model.service import Service


@dataclass(frozen=True, slots=True)
class PassInput:
    """What is the same for all Services of one pass."""

    now: float
    """Unix time."""
    is_first: bool
    """True in the first pass after a start, which restores the last controller's state from annotations."""
    faulty_pools: tuple[str, ...]
    """Names of the pools with errors.  Their last valid version is in use, or only their valid part."""


@dataclass(frozen=True, slots=True)
class Keep:
    """The Service keeps its addresses."""

    wants_second_family: bool = False


@dataclass(frozen=True, slots=True)
class Allocate:
    """The Service needs new addresses."""


@dataclass(frozen=True, slots=True)
class Release:
    """The Service must have no address."""


@dataclass(frozen=True, slots=True)
class KeepWithoutPool:
    """The Service keeps its status for a grace period, although no pool contains its addresses."""


Decision: TypeAlias = Keep | Allocate | Release | KeepWithoutPool


class Turn(NamedTuple):
    """A Service's place among those that need an address.  The oldest sorts first."""

    created: str
    service: str


@dataclass(slots=True)
class ServiceReview:
    """The inputs and results of one pass for one Service."""

    service: Service
    status_addresses: tuple[Address, ...]
    """The addresses in the Service's status."""
    old_assignment: Assignment | None
    """The Service's entry in the allocation table before the pass."""
    request: AddressRequest | None = None
    """None if the Service needs no address, or has a `cluster_ip_error`."""
    cluster_ip_error: str = ""
    """Why the Service's cluster IPs, which determine its IP family, are invalid."""
    decision: Decision = field(default_factory=Keep)
    resolved_request: AddressRequest | None = None
    """The request, including the addresses that the Service requests in spec.externalIPs."""
    follows_external_ips: bool = False
    """True if the Service's addresses come from that field."""
    is_evicted: bool = False
    """True if the Service loses its addresses through an edit of the pools, or its revert."""
    kept_half: Address | None = None
    """The only address of a dual-stack Service from which an edit of the pools took the other."""
    refusal: Explanation | None = None
    """Why the Service does not get all addresses that it needs."""
    is_deferred: bool = False
    """True if its new address is still in another Service's status.  It waits until that is rewritten."""
    awaited_addresses: tuple[Address, ...] = ()
    """If it is pending, the addresses for which it is deferred, or that its refusal names."""
    events: list[ServiceEvent] = field(default_factory=list)
    """The Events to record at once."""
    events_after_write: list[ServiceEvent] = field(default_factory=list)
    """The Events to record once the Service's new status is written."""

    @property
    def old_pool(self) -> str:
        """The pool from which the Service had its addresses before the pass, or ""."""
        return self.old_assignment.pool if self.old_assignment else self.service.allocated_from

    @property
    def is_pending(self) -> bool:
        return self.refusal is not None or self.is_deferred

    @property
    def turn(self) -> Turn:
        return Turn(self.service.created, self.service.key)
