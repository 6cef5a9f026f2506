"""Reserves a Service's *former addresses*, those that it has lost, so that it can get them back.

Clients still use such an address, and `kubectl replace --force` removes a pool or a Service only for a
moment.

- If an edit of the pools takes an address away, it is reserved *exclusively*, and the Service returns to it
  when the edit is reverted.  An annotation of the Service has these reservations, for the next controller.
  After several edits, it takes the address that it had first, so the same pools give it the same address.
  An address that is in no pool any more first stays in the status for a grace period.
- If a Service is deleted or gives up an address, the reservation is not exclusive: the Service prefers the
  address when it needs one.  A Lease contains these reservations (`former_lease.py`).
- A restore creates a Service, and writes its status only afterwards.  These addresses are reserved, too.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import replace
from datetime import UTC, datetime
from typing import Final

from allocator.addresses.assignment import Reservation
from allocator.addresses.table import MAX_PER_SERVICE, AllocationTable
from allocator.timers import ServiceTimers
from crier.kube.model.addresses import Address, family_of_all, parse_address
from crier.kube.model.annotations import ADDRESS_POOL, ALLOCATED_FROM, FORMER_ADDRESSES, MAX_TEXT
from crier.kube.model.service import Service
from crier.kube.model.timestamps import parse_time

ANNOTATION: Final = FORMER_ADDRESSES
POOL_REMOVAL_GRACE_PERIOD: Final = 15.0
"""Seconds for which a Service keeps addresses after their pool was removed.  MetalLB's end-to-end tests
expect that it has addresses of another pool within 30 s."""
RESERVATION_DURATION: Final = 600.0
"""Seconds for which an address stays reserved for the Service that lost it."""
RESTORE_WINDOW: Final = 10.0
"""Seconds in which a new Service's status may be restored, and for which these addresses are reserved."""

_CLOCK_ERROR: Final = 60.0
"""Seconds by which the clocks of two controllers may differ."""
_UNTIL: Final = " until "


class FormerAddresses:
    """Reserves addresses for the Services that lost them.  Times are Unix times."""

    def __init__(self, table: AllocationTable) -> None:
        self._table = table
        self._keep_until: dict[str, float] = {}
        """For each Service that keeps addresses without a pool, the time at which it loses them."""
        self.timers = ServiceTimers()
        """The times at which a Service loses addresses, or its reservation ends."""

    def take_expired(self, now: float) -> set[str]:
        """End the reservations that have expired.  Return the Services of all timers that have ended."""
        due = set(self.timers.take_expired(now))
        for key in due:
            lasting = (each for each in self._table.reservations_of(key) if now < each.until)
            self._table.set_reservations(key, lasting)
        return due

    def handle_pool_removal(self, key: str, addresses: tuple[Address, ...], now: float) -> None:
        """Start a Service's grace period and reserve its addresses, if no pool contains them."""
        if self._lacks_pool(addresses):
            self._keep_until[key] = now + POOL_REMOVAL_GRACE_PERIOD
            self.timers.add(key, self._keep_until[key])
            until = now + POOL_REMOVAL_GRACE_PERIOD + RESERVATION_DURATION
            self.reserve(Reservation(key, addresses, until, exclusive=True, is_in_status=True))

    def keeps_without_pool(
        self,
        service: Service,
        present_addresses: tuple[Address, ...],
        faulty_pools: Collection[str],
        now: float,
    ) -> bool:
        """Return whether the Service keeps its addresses for now, although no pool contains them.

        `present_addresses`: the addresses that the Service has.  This may also start or end its grace period.
        `faulty_pools`: the pools that exist, but have errors.
        """
        if not self._lacks_pool(present_addresses):
            self._keep_until.pop(service.key, None)
            return False
        pool = service.annotations.get(ALLOCATED_FROM, "")
        requested_pool = service.metallb_annotation(ADDRESS_POOL)
        awaits_repair = pool in faulty_pools and requested_pool in ("", pool)
        if awaits_repair or self._awaits_prefix(pool, present_addresses):
            return True
        is_new = service.key not in self._keep_until
        if is_new and pool and pool not in self._table.pools.pools and is_one_per_family(present_addresses):
            # the pool was removed before this controller started
            self.handle_pool_removal(service.key, present_addresses, now)
        return now < self._keep_until.get(service.key, 0.0)

    def _awaits_prefix(self, pool_name: str, addresses: Iterable[Address]) -> bool:
        """Return whether they are from a pool like `::200-::250`, and the LAN's IPv6 prefix is unknown."""
        pool = self._table.pools.pools.get(pool_name)
        return pool is not None and pool.prefix is None and any(map(pool.has_suffix_of, addresses))

    def reserve_lost(self, key: str, addresses: tuple[Address, ...], now: float, *, exclusive: bool) -> None:
        """Reserve addresses that the Service has just lost."""
        self.reserve(Reservation(key, addresses, now + RESERVATION_DURATION, exclusive))

    def handle_assignment(self, key: str, addresses: tuple[Address, ...]) -> None:
        """End the reservation of addresses that a Service has got back.

        If it has had interim addresses since, the reservation lasts as long as theirs, to rank before them.
        """
        if not (reservations := self._table.reservations_of(key)):
            return
        kept: list[Reservation] = []
        for each in reversed(reservations):
            interim_ends = [later.until for later in kept if later.exclusive]
            if not set(each.addresses) <= set(addresses):
                kept.append(each)
            elif each.exclusive and interim_ends and len(each.addresses) == len(addresses):
                kept.append(replace(each, until=max(interim_ends), is_in_status=False))
        self._table.set_reservations(key, reversed(kept))

    def restore_from_lease(self, reservations: Iterable[Reservation], now: float) -> None:
        """Restore the reservations that the previous controller has stored in the Lease."""
        for stored in sorted(reservations, key=lambda each: each.until):
            if stored.until > now:
                until = min(stored.until, now + RESERVATION_DURATION)
                self.reserve(replace(stored, until=until, exclusive=False))

    def restore_from_annotation(self, service: Service, now: float) -> None:
        """Restore the reservations that the previous controller has written into the Service's annotation."""
        for text in filter(None, service.annotations.get(ANNOTATION, "").split(";")[:MAX_PER_SERVICE]):
            try:
                addresses, until = parse_former(text)
            except ValueError:
                continue  # a user has edited the annotation
            # Users can edit the annotation.  With a time far in the future, the reservation would begin anew
            # after each restart of the controller.  So ignore a time that no controller can have written.
            if 0 < until - now <= POOL_REMOVAL_GRACE_PERIOD + RESERVATION_DURATION + _CLOCK_ERROR:
                until = min(until, now + RESERVATION_DURATION)
                self.reserve(Reservation(service.key, addresses, until, exclusive=True))

    def list_exclusive(self, key: str) -> list[Reservation]:
        """Return the reservations of what edits of the pools have taken from a Service, the oldest first."""
        return [each for each in self._table.reservations_of(key) if each.exclusive]

    def format_annotation(self, key: str) -> str:
        """Return the value for the Service's annotation `crier.dev/former-addresses`; "" removes it."""
        text = "".join(f"{format_former(each.addresses, each.until)};" for each in self.list_exclusive(key))
        return text[:MAX_TEXT].rpartition(";")[0]  # the controller reads no longer annotation

    def forget(self, key: str) -> None:
        """Make the reservations of a Service non-exclusive, because it shall not return to them."""
        self._keep_until.pop(key, None)
        weak = (
            replace(each, exclusive=False, is_in_status=False) for each in self._table.reservations_of(key)
        )
        self._table.set_reservations(key, weak)

    def _lacks_pool(self, addresses: Collection[Address]) -> bool:
        return any(self._table.pools.pool_containing(address) is None for address in addresses)

    def reserve(self, reservation: Reservation) -> None:
        self._table.reserve(reservation)
        self.timers.add(reservation.service, reservation.until)


def is_one_per_family(addresses: tuple[Address, ...]) -> bool:
    """Return whether these are one address, or one of each family.

    The status of a Service can have any addresses, because other load balancers write there, too.
    """
    try:
        family_of_all(addresses)  # raises ValueError otherwise
    except ValueError:
        return False
    return True


def format_former(addresses: Iterable[Address], until: float) -> str:
    """Return a value such as `192.0.2.7,2001:db8::7 until 2026-12-24T18:00:00+00:00`."""
    time = datetime.fromtimestamp(until, UTC).isoformat(timespec="seconds")
    return f"{','.join(map(str, addresses))}{_UNTIL}{time}"


def parse_former(text: str) -> tuple[tuple[Address, ...], float]:
    """Return the addresses, and the Unix time until which they are reserved.

    Raises:
        ValueError: the text is not one address, or one address of each family, followed by a time.
    """
    addresses_text, _, time = text.partition(_UNTIL)
    addresses = tuple(parse_address(part) for part in addresses_text.split(",", 2))
    family_of_all(addresses)
    return addresses, parse_time(time)
