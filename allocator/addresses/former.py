"""Reserves a Service's *former addresses*, those that it has lost, so that it can get them back.

Clients still use such an address, and `kubectl replace --force` removes a pool or a Service only for a
moment.

- If an edit of the pools takes an address away, it is *protected* for `RESERVATION_DURATION`, and the Service
  returns to it when the edit is reverted.  After several edits, it takes the address that it had first, so
  the same pools give it the same address.  An address that is in no pool any more first stays in the status
  for a grace period.  An annotation of the Service has these reservations, for the next controller.
- Only the protection expires.  As long as the Service exists, it prefers the address whenever it needs one.
- If a Service gives up an address, it prefers that, too, and so does the successor of a deleted Service for
  `RESERVATION_DURATION`.  A Lease contains these reservations (`former_lease.py`).

    HELD -> EVICTED -> REMEMBERED                      while the Service exists
    JUST_DELETED -> DELETED -> forgotten               or RELEASED, if the Service is created again
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Collection, Iterable
from dataclasses import replace
from datetime import UTC, datetime
from itertools import takewhile
from typing import Final, NamedTuple

from allocator.addresses.reservations import RESERVATION_DURATION, Kind, Reservation
from allocator.addresses.table import AllocationTable
from allocator.timers import ServiceTimers
from crier.kube.model.addresses import Address, family_of_all, parse_address
from crier.kube.model.annotations import ADDRESS_POOL, ALLOCATED_FROM, FORMER_ADDRESSES, MAX_TEXT
from crier.kube.model.service import Service
from crier.kube.model.timestamps import parse_time

ANNOTATION: Final = FORMER_ADDRESSES
POOL_REMOVAL_GRACE_PERIOD: Final = 15.0
"""Seconds for which a Service keeps addresses after their pool was removed.  MetalLB's end-to-end tests
expect that it has addresses of another pool within 30 s."""
DELETION_GRACE_PERIOD: Final = 15.0
"""Seconds for which the Services that were already waiting leave the address of a deleted one alone."""
REPAIR_WINDOW: Final = 15.0
"""Seconds within which pools that are created one after the other count as one repair."""
RESTORE_WINDOW: Final = 10.0
"""Seconds in which a new Service's status may be restored, and for which these addresses are reserved."""
MAX_PER_SERVICE: Final = 10
"""Largest number of reservations of one Service."""
MAX_DELETED: Final = 10_000
"""Largest number of deleted Services whose addresses are remembered.  The oldest is forgotten first."""

_CLOCK_ERROR: Final = 60.0
"""Seconds by which the clocks of two controllers may differ."""
_UNTIL: Final = " until "


class _Repair(NamedTuple):
    ends_at: float
    better: set[tuple[Address, ...]]
    """The former addresses that the Service prefers to those that it has just got."""


class FormerAddresses:
    """Reserves addresses for the Services that lost them.  Times are Unix times."""

    def __init__(self, table: AllocationTable) -> None:
        self._table = table
        self._keep_until: dict[str, float] = {}
        """For each Service that keeps addresses without a pool, the time at which it loses them."""
        self._repairs: dict[str, _Repair] = {}
        self._deleted: OrderedDict[str, None] = OrderedDict()
        """The deleted Services that have reservations, in the order of their deletion."""
        self.timers = ServiceTimers()
        """The times at which a Service loses addresses, or a reservation changes its kind or ends."""

    def take_expired(self, now: float) -> set[str]:
        """End the protections that have expired.  Return the Services of all timers that have ended."""
        due = set(self.timers.take_expired(now))
        for key in due:
            if key in self._repairs and self._repairs[key].ends_at <= now:
                del self._repairs[key]
            self._table.set_reservations(key, (_age(each, now) for each in self._table.reservations.of(key)))
        return due

    def handle_pool_removal(self, key: str, addresses: tuple[Address, ...], now: float) -> None:
        """Start a Service's grace period and reserve its addresses, if no pool contains them."""
        if self._lacks_pool(addresses):
            self._keep_until[key] = now + POOL_REMOVAL_GRACE_PERIOD
            self.timers.add(key, self._keep_until[key])
            until = now + POOL_REMOVAL_GRACE_PERIOD + RESERVATION_DURATION
            self._reserve(Reservation(key, addresses, until, Kind.HELD), now)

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

    def reserve_lost(self, key: str, addresses: tuple[Address, ...], kind: Kind, now: float) -> None:
        """Reserve addresses that the Service has just lost."""
        self._reserve(Reservation(key, addresses, now + RESERVATION_DURATION, kind), now)

    def reserve_restored(self, key: str, addresses: tuple[Address, ...], now: float) -> None:
        """Make the addresses in a restored status the only ones that the Service moves to."""
        self.release_all(key)
        self._reserve(Reservation(key, addresses, now + RESTORE_WINDOW, Kind.HELD), now)

    def open_repair_window(self, key: str, new: tuple[Address, ...], now: float) -> None:
        """Let a Service that gets `new` addresses after having none still return to better ones for a moment.

        `kubectl apply` creates one pool after the other, and the Service's own may be the last.
        """
        if better := tuple(takewhile(lambda each: each.addresses != new, self.list_involuntary(key))):
            self._repairs[key] = _Repair(now + REPAIR_WINDOW, {each.addresses for each in better})
            self.timers.add(key, now + REPAIR_WINDOW)

    def list_awaited(self, key: str) -> list[Reservation]:
        """Return the unprotected reservations to which a Service returns while its window is open."""
        if (repair := self._repairs.get(key)) is None:
            return []
        remembered = (each for each in self.list_involuntary(key) if each.kind is Kind.REMEMBERED)
        return [each for each in remembered if each.addresses in repair.better]

    def protect_again(self, key: str, addresses: tuple[Address, ...], now: float) -> None:
        """Make a Service return to addresses of `list_awaited`, as after an early repair."""
        del self._repairs[key]
        self._reserve(Reservation(key, addresses, now + REPAIR_WINDOW, Kind.EVICTED), now)

    def handle_existence(self, key: str) -> None:
        """Keep the reservations of a Service for as long as it exists."""
        self._deleted.pop(key, None)
        self._change_kinds(key, {Kind.DELETED}, Kind.RELEASED)

    def release_all(self, key: str) -> None:
        """End the protection of a Service's former addresses, because it shall not move back to them."""
        self._keep_until.pop(key, None)
        self._change_kinds(key, {Kind.HELD, Kind.EVICTED, Kind.REMEMBERED}, Kind.RELEASED)

    def handle_absence(self, key: str, addresses: tuple[Address, ...], now: float) -> None:
        """Reserve the last `addresses` of a Service that is gone, and forget those that have expired."""
        awaited = self.list_involuntary(key)
        held = next((each.addresses for each in awaited if each.kind is Kind.HELD), ())
        self._keep_until.pop(key, None)
        self._change_kinds(key, set(Kind) - {Kind.JUST_DELETED}, Kind.DELETED)
        if addresses or held:
            self.reserve_lost(key, addresses or held, Kind.JUST_DELETED, now)
        elif awaited:  # it may have waited for hours, and its successor shall go on waiting
            self.reserve_lost(key, awaited[0].addresses, Kind.DELETED, now)
        lasting = [each for each in self._table.reservations.of(key) if now < each.until]
        self._table.set_reservations(key, lasting)
        if not lasting:
            self._deleted.pop(key, None)
            return
        self._deleted[key] = None
        if len(self._deleted) > MAX_DELETED:
            self._table.set_reservations(self._deleted.popitem(last=False)[0], ())

    def _change_kinds(self, key: str, old: Collection[Kind], new: Kind) -> None:
        if reservations := self._table.reservations.of(key):
            changed = (replace(each, kind=new) if each.kind in old else each for each in reservations)
            self._table.set_reservations(key, changed)

    def handle_assignment(self, key: str, addresses: tuple[Address, ...]) -> None:
        """End the reservation of addresses that a Service has got back.

        If it has had interim addresses since, the reservation lasts as long as theirs, to rank before them.
        """
        if not (reservations := self._table.reservations.of(key)):
            return
        kept: list[Reservation] = []
        for each in reversed(reservations):
            interim_ends = [later.until for later in kept if later.kind.is_protected]
            if not set(each.addresses) <= set(addresses):
                kept.append(each)
            elif each.kind.is_protected and interim_ends and len(each.addresses) == len(addresses):
                kept.append(replace(each, until=max(interim_ends), kind=Kind.EVICTED))
        self._table.set_reservations(key, reversed(kept))

    def restore_from_lease(self, reservations: Iterable[Reservation], now: float) -> None:
        """Restore the reservations that the previous controller has stored in the Lease."""
        for stored in sorted(reservations, key=lambda each: each.until):
            # The Lease has no kinds.  The first pass shows which of the Services exist.
            until = min(stored.until, now + RESERVATION_DURATION)
            self._reserve(replace(stored, until=until, kind=Kind.JUST_DELETED), now)

    def restore_from_annotation(self, service: Service, now: float) -> None:
        """Restore the reservations that the previous controller has written into the Service's annotation."""
        for text in filter(None, service.annotations.get(ANNOTATION, "").split(";")[:MAX_PER_SERVICE]):
            try:
                addresses, until = parse_former(text)
            except ValueError:
                continue  # a user has edited the annotation
            # Users can edit the annotation.  With a time far in the future, the reservation would begin anew
            # after each restart of the controller.  So ignore a time that no controller can have written.
            if until - now <= POOL_REMOVAL_GRACE_PERIOD + RESERVATION_DURATION + _CLOCK_ERROR:
                until = min(until, now + RESERVATION_DURATION)
                self._reserve(Reservation(service.key, addresses, until, Kind.EVICTED), now)

    def list_involuntary(self, key: str) -> list[Reservation]:
        """Return the reservations of what edits of the pools have taken from a Service, the best first."""
        return [each for each in self._table.reservations.list_preferred(key) if each.kind.is_involuntary]

    def format_annotation(self, key: str) -> str:
        """Return the value for the Service's annotation `crier.dev/former-addresses`; "" removes it."""
        entries = {each: format_former(each.addresses, each.until) for each in self.list_involuntary(key)}
        while len(";".join(entries.values())) >= MAX_TEXT:  # the controller reads no longer annotation
            entries.popitem()
        return ";".join(entries[each] for each in self._table.reservations.of(key) if each in entries)

    def _lacks_pool(self, addresses: Collection[Address]) -> bool:
        return any(self._table.pools.pool_containing(address) is None for address in addresses)

    def _reserve(self, new: Reservation, now: float) -> None:
        """Add a reservation.  It replaces one for the same addresses, in its place if both are protected."""
        key, new = new.service, _age(new, now)
        by_addresses = {each.addresses: each for each in self._table.reservations.of(key)}
        if old := by_addresses.get(new.addresses):
            if not (old.kind.is_protected and new.kind.is_protected):
                del by_addresses[new.addresses]
        elif len(by_addresses) >= MAX_PER_SERVICE:
            del by_addresses[self._table.reservations.list_preferred(key)[-1].addresses]
        self._table.set_reservations(key, (by_addresses | {new.addresses: new}).values())
        if new.kind is Kind.JUST_DELETED:
            self.timers.add(key, _end_of_grace_period(new))
        if new.kind is not Kind.REMEMBERED:
            self.timers.add(key, new.until)


def _age(reservation: Reservation, now: float) -> Reservation:
    """Return the reservation with the kind that it has at this time."""
    if reservation.kind.is_protected and reservation.until <= now:
        return replace(reservation, kind=Kind.REMEMBERED)
    if reservation.kind is Kind.JUST_DELETED and _end_of_grace_period(reservation) <= now:
        return replace(reservation, kind=Kind.DELETED)
    return reservation


def _end_of_grace_period(reservation: Reservation) -> float:
    return reservation.until - RESERVATION_DURATION + DELETION_GRACE_PERIOD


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
    """Return the addresses, and the Unix time until which they are protected.

    Raises:
        ValueError: the text is not one address, or one address of each family, followed by a time.
    """
    addresses_text, _, time = text.partition(_UNTIL)
    addresses = tuple(parse_address(part) for part in addresses_text.split(",", 2))
    family_of_all(addresses)
    return addresses, max(0.0, parse_time(time))  # `format_former` cannot write each earlier time
