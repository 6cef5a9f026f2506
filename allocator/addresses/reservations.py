"""Defines the *reservations*, the addresses that Services have lost, and indexes them.

A reservation only orders the free addresses of a pool: other Services get its address last, but at once.  So
it never decides their pool.  `former.py` makes and ends reservations.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from enum import IntEnum
from itertools import chain, takewhile
from typing import Final

from crier.kube.model.addresses import Address
from crier.kube.model.pool import Pool

RESERVATION_DURATION: Final = 600.0
"""Seconds in which an edit of the pools can be reverted, and for which a deleted Service is remembered."""
GRACE_PERIOD: Final = 15.0
"""Seconds for which a deleted pool may be about to return, as with `kubectl replace --force`.
MetalLB's end-to-end tests expect that a Service has addresses of another pool within 30 s."""


class State(IntEnum):
    """Why an address is reserved.  In a pool without a free address, a Service takes the lowest state."""

    REMEMBERED = 0
    """The Service gave the address up or was deleted, or another state has ended.  This lasts as long as the
    Service exists, and else until `Reservation.until`."""
    EVICTED = 1
    """An edit of the pools took the address away."""
    HELD = 2
    """The Service still has the address in its status, although no pool allows that."""

    @property
    def is_protected(self) -> bool:
        """True if the Service returns to the address as soon as it can, even from another one."""
        return self is not State.REMEMBERED


@dataclass(frozen=True, slots=True)
class Reservation:
    """Addresses that a Service has lost."""

    service: str
    addresses: tuple[Address, ...]
    until: float
    """Unix time, `RESERVATION_DURATION` after the loss."""
    state: State
    origin: str | None = None
    """The pool from which an edit took them, as `name_origin` writes it; "" if it is unknown.  None if the
    Service has caused the loss."""

    @property
    def is_involuntary(self) -> bool:
        """True if an edit of the pools took them.  The Service's annotation has these, a Lease the rest."""
        return self.origin is not None

    def is_from(self, pool: Pool, *, is_requested: bool) -> bool:
        """Return whether this pool had the addresses.  One that has since lost `autoAssign` is another."""
        is_offered = pool.auto_assign or is_requested
        return self.origin == f"{pool.name}/manual" or (is_offered and self.origin in (pool.name, ""))


def name_origin(pool: Pool) -> str:
    return pool.name if pool.auto_assign else f"{pool.name}/manual"


class ReservationIndex:
    """All reservations, by Service and by address.  Thousands can be for one shared address."""

    def __init__(self) -> None:
        self.changes = 0
        """Number of times that the reservations of a Service have changed."""
        self._by_service: dict[str, tuple[Reservation, ...]] = {}
        self._by_address: dict[Address, dict[State, dict[Reservation, None]]] = {}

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
        """Return the reservations of an address, the highest state first."""
        by_state = self._by_address.get(address, {})
        return chain.from_iterable(by_state[state] for state in sorted(by_state, reverse=True))

    def find_strongest(self, address: Address) -> Reservation | None:
        """Return the newest of an address's reservations of the highest state."""
        by_state = self._by_address.get(address) if self._by_address else None  # hashing an address is slow
        return next(reversed(by_state[max(by_state)])) if by_state else None

    def find_rival(self, address: Address, service: str) -> Reservation | None:
        """Return the reservation of an address whose state is the highest, and higher than the Service's."""
        if (strongest := self.find_strongest(address)) is None:
            return None
        own = (each.state for each in self.of(service) if address in each.addresses)
        return strongest if strongest.state > max(own, default=State.REMEMBERED) else None

    def find_returning(self, freed: Iterable[Address]) -> set[str]:
        """Return the Services that would leave their addresses for one of these."""
        reservations = (takewhile(lambda each: each.state.is_protected, self.at(ip)) for ip in freed)
        return {each.service for each in chain.from_iterable(reservations)}

    def is_held_by_other(self, address: Address, service: str) -> bool:
        return (rival := self.find_rival(address, service)) is not None and rival.state is State.HELD

    def list_preferred(self, service: str) -> list[Reservation]:
        """Return the reservations of a Service in the order in which it wants their addresses.

        The protected ones come first, from the oldest on, so that the revert of several edits restores the
        address from before them all.  The others follow from the latest loss on.
        """
        reservations = self.of(service)
        others = (each for each in reversed(reservations) if not each.state.is_protected)
        protected = (each for each in reservations if each.state.is_protected)
        return [*protected, *sorted(others, key=lambda each: -each.until)]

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
                self._by_address.setdefault(address, {}).setdefault(new.state, {})[new] = None
        for ended in (each for each in before if each not in after):
            for address in ended.addresses:
                by_state = self._by_address[address]
                del by_state[ended.state][ended]
                if not by_state[ended.state]:
                    del by_state[ended.state]
                if not by_state:
                    del self._by_address[address]
        return {*before} ^ {*after}
