"""Defines the *reservations*, the addresses that Services have lost, and indexes them.

`former.py` makes reservations, and changes their `Kind` as time passes.  The allocation table (`table.py`)
asks the index which addresses a Service must not get, and which it gets last.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from enum import IntEnum
from itertools import chain
from math import inf
from typing import Final

from crier.kube.model.addresses import Address

RESERVATION_DURATION: Final = 600.0
"""Seconds for which a lost address is protected, and for which that of a deleted Service is remembered."""


class Kind(IntEnum):
    """Why an address is reserved.  In a pool without a free address, a Service takes the lowest kind."""

    DELETED = 0
    """The Service was deleted.  One of the same name prefers the address."""
    RELEASED = 1
    """The Service gave the address up, for example with its type.  It prefers it when it needs one."""
    REMEMBERED = 2
    """The protection of `EVICTED` has ended.  The Service returns to the address when it needs one."""
    JUST_DELETED = 3
    """`DELETED` in the grace period, in which Services that were already waiting do not get the address."""
    EVICTED = 4
    """An edit of the pools took the address away.  The Service returns to it as soon as it can, and another
    one gets it only by request."""
    HELD = 5
    """`EVICTED`, but the Service still counts as the holder, so that not even a request gets the address."""

    @property
    def is_protected(self) -> bool:
        return self >= Kind.EVICTED

    @property
    def is_involuntary(self) -> bool:
        """True if the Service has not caused the loss.  Its annotation stores these, and a Lease the rest."""
        return self.is_protected or self is Kind.REMEMBERED


@dataclass(frozen=True, slots=True)
class Reservation:
    """Addresses that a Service has lost, and shall get back."""

    service: str
    addresses: tuple[Address, ...]
    until: float
    """Unix time at which the protection ends, usually `RESERVATION_DURATION` after the loss."""
    kind: Kind


class ReservationIndex:
    """All reservations, by Service and by address.  Thousands can be for one shared address."""

    def __init__(self) -> None:
        self.changes = 0
        """Number of times that the reservations of a Service have changed."""
        self.waiting_since: dict[str, float] = {}
        """For each pending Service, the Unix time since which it has lacked an address."""
        self._by_service: dict[str, tuple[Reservation, ...]] = {}
        self._by_address: dict[Address, dict[Kind, dict[Reservation, None]]] = {}

    def __iter__(self) -> Iterator[Reservation]:
        return chain.from_iterable(self._by_service.values())

    def __bool__(self) -> bool:
        return bool(self._by_service)

    @property
    def services(self) -> Iterable[str]:
        return self._by_service.keys()

    @property
    def addresses(self) -> Iterable[Address]:
        return self._by_address.keys()

    def of(self, service: str) -> tuple[Reservation, ...]:
        """Return the reservations of a Service, the oldest first."""
        return self._by_service.get(service, ())

    def at(self, address: Address) -> Iterator[Reservation]:
        """Return the reservations of an address, the highest kind first."""
        by_kind = self._by_address.get(address, {})
        return chain.from_iterable(by_kind[kind] for kind in sorted(by_kind, reverse=True))

    def find_strongest(self, address: Address) -> Reservation | None:
        """Return the newest of an address's reservations of the highest kind."""
        by_kind = self._by_address.get(address) if self._by_address else None  # hashing an address is slow
        return next(reversed(by_kind[max(by_kind)])) if by_kind else None

    def find_blocking(self, address: Address, service: str, *, is_requested: bool) -> Reservation | None:
        """Return the reservation that keeps a Service from getting the address, if there is one."""
        by_kind = self._by_address.get(address)
        if not by_kind:
            return None
        own = max((each.kind for each in self.of(service) if address in each.addresses), default=Kind.DELETED)
        for kind in (Kind.HELD,) if is_requested else (Kind.HELD, Kind.EVICTED):
            if kind in by_kind and not own.is_protected:
                return next(reversed(by_kind[kind]))
        if Kind.JUST_DELETED in by_kind and own is not Kind.JUST_DELETED:
            last = next(reversed(by_kind[Kind.JUST_DELETED]))
            if self.waiting_since.get(service, inf) + RESERVATION_DURATION <= last.until:
                return last
        return None

    def list_preferred(self, service: str) -> list[Reservation]:
        """Return the reservations of a Service in the order in which it wants their addresses.

        The latest loss comes first, and a protected one before all others.  But an address that the Service
        had only while an earlier one was protected is an *interim* address, and ranks after that one.
        """
        reservations = self.of(service)
        if len(reservations) < 2:
            return list(reservations)
        series: list[list[Reservation]] = []
        for each in (each for each in reservations if each.kind.is_involuntary):
            if series and each.until - series[-1][-1].until < RESERVATION_DURATION:
                series[-1].append(each)
            else:
                series.append([each])
        series += [[each] for each in reservations if not each.kind.is_involuntary]
        series.sort(key=lambda losses: (losses[-1].kind.is_protected, losses[-1].until))
        return list(chain.from_iterable(reversed(series)))

    def put(self, service: str, reservations: Iterable[Reservation]) -> set[Reservation]:
        """Replace the reservations of a Service.  Return those that have begun or ended."""
        before, after = self._by_service.pop(service, ()), tuple(dict.fromkeys(reservations))
        if after:
            self._by_service[service] = after
        if before == after:
            return set()
        self.changes += 1
        for new in (each for each in after if each not in before):
            for address in new.addresses:
                self._by_address.setdefault(address, {}).setdefault(new.kind, {})[new] = None
        for ended in (each for each in before if each not in after):
            for address in ended.addresses:
                by_kind = self._by_address[address]
                del by_kind[ended.kind][ended]
                if not by_kind[ended.kind]:
                    del by_kind[ended.kind]
                if not by_kind:
                    del self._by_address[address]
        return {*before} ^ {*after}
