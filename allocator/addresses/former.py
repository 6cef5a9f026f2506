"""Reserves a Service's *former addresses*, those that it has lost.  `reservations.py` has their states.

What an edit of the pools has taken away is stored in an annotation of the Service, for the next controller.
A Lease has the other reservations (`former_lease.py`).
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Collection, Iterable
from dataclasses import replace
from datetime import UTC, datetime
from typing import Final

from allocator.addresses.reservations import GRACE_PERIOD, RESERVATION_DURATION, Reservation, State
from allocator.addresses.table import AllocationTable
from allocator.timers import ServiceTimers
from crier.kube.model.addresses import Address, family_of_all, parse_address
from crier.kube.model.annotations import ADDRESS_POOL, FORMER_ADDRESSES, MAX_TEXT
from crier.kube.model.service import Service
from crier.kube.model.timestamps import parse_time

ANNOTATION: Final = FORMER_ADDRESSES
MAX_PER_SERVICE: Final = 10
"""Largest number of reservations of one Service."""
MAX_DELETED: Final = 10_000
"""Largest number of deleted Services whose addresses are remembered.  The oldest is forgotten first."""

_CLOCK_ERROR: Final = 60.0
"""Seconds by which the clocks of two controllers may differ."""
_UNTIL: Final = " until "
_FROM: Final = ";from "


class FormerAddresses:
    """Reserves addresses for the Services that lost them.  Times are Unix times."""

    def __init__(self, table: AllocationTable) -> None:
        self._table = table
        self._keep_until: dict[str, float] = {}
        """For each Service that keeps addresses without a pool, the time at which it loses them."""
        self._deleted: OrderedDict[str, None] = OrderedDict()
        """The deleted Services that have reservations, in the order of their deletion."""
        self.timers = ServiceTimers()
        """The times at which a Service loses addresses, or a reservation changes its state or ends."""

    def take_expired(self, now: float) -> set[str]:
        """End the states that have expired.  Return the Services of all timers that have ended."""
        due = set(self.timers.take_expired(now))
        for key in due:
            self._table.set_reservations(key, (_age(each, now) for each in self._table.reservations.of(key)))
        return due

    def handle_pool_removal(self, key: str, addresses: tuple[Address, ...], origin: str, now: float) -> None:
        """Reserve addresses that no pool allows any more.  Start a grace period if one is in no pool."""
        lost_at = now
        if self._lacks_pool(addresses):
            lost_at = self._keep_until[key] = now + GRACE_PERIOD
            self.timers.add(key, lost_at)
        self.reserve(Reservation(key, addresses, lost_at + RESERVATION_DURATION, State.HELD, origin), now)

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
        pool = service.allocated_from
        requested_pool = service.metallb_annotation(ADDRESS_POOL)
        awaits_repair = pool in faulty_pools and requested_pool in ("", pool)
        if awaits_repair or self._awaits_prefix(pool, present_addresses):
            return True
        is_new = service.key not in self._keep_until
        if is_new and pool and pool not in self._table.pools.pools and is_one_per_family(present_addresses):
            # the pool was removed before this controller started
            self.handle_pool_removal(service.key, present_addresses, pool, now)
        return now < self._keep_until.get(service.key, 0.0)

    def _awaits_prefix(self, pool_name: str, addresses: Iterable[Address]) -> bool:
        """Return whether they are from a pool like `::200-::250`, and the LAN's IPv6 prefix is unknown."""
        pool = self._table.pools.pools.get(pool_name)
        return pool is not None and pool.prefix is None and any(map(pool.has_suffix_of, addresses))

    def reserve_lost(self, key: str, addresses: tuple[Address, ...], origin: str | None, now: float) -> None:
        """Reserve addresses that the Service has just lost; with an `origin`, to an edit of that pool."""
        state = State.REMEMBERED if origin is None else State.EVICTED
        self.reserve(Reservation(key, addresses, now + RESERVATION_DURATION, state, origin), now)

    def handle_existence(self, key: str) -> None:
        """Keep the reservations of a Service for as long as it exists."""
        self._deleted.pop(key, None)

    def release_all(self, key: str) -> None:
        """End the protection of a Service's former addresses, because it shall not move back to them."""
        self._keep_until.pop(key, None)
        if reservations := self._table.reservations.of(key):
            released = (
                replace(each, state=State.REMEMBERED, origin=None) if each.is_involuntary else each
                for each in reservations
            )
            self._table.set_reservations(key, released)

    def handle_absence(self, key: str, addresses: tuple[Address, ...], now: float) -> None:
        """Reserve the last `addresses` of a Service that is gone, and forget those that have expired."""
        # It may have waited for hours for its pool's repair, and its successor inherits that memory.
        addresses = addresses or next((each.addresses for each in self.list_involuntary(key)), ())
        self.release_all(key)
        if addresses:
            self.reserve(Reservation(key, addresses, now + RESERVATION_DURATION, State.REMEMBERED), now)
        lasting = [each for each in self._table.reservations.of(key) if now < each.until]
        self._table.set_reservations(key, lasting)
        if lasting:
            self._deleted[key] = None
        else:
            self._deleted.pop(key, None)
        if len(self._deleted) > MAX_DELETED:
            self._table.set_reservations(self._deleted.popitem(last=False)[0], ())

    def handle_assignment(self, key: str, addresses: tuple[Address, ...]) -> None:
        """End the reservation of addresses that a Service has got back.

        If it has had interim addresses since, the reservation lasts as long as theirs, to rank before them.
        """
        if not (reservations := self._table.reservations.of(key)):
            return
        kept: list[Reservation] = []
        for each in reversed(reservations):
            interim_ends = [later.until for later in kept if later.state.is_protected]
            if not set(each.addresses) <= set(addresses):
                kept.append(each)
            elif each.state.is_protected and interim_ends and len(each.addresses) == len(addresses):
                kept.append(replace(each, until=max(interim_ends), state=State.EVICTED))
        self._table.set_reservations(key, reversed(kept))

    def restore_from_lease(self, reservations: Iterable[Reservation], now: float) -> None:
        """Restore the reservations that the previous controller has stored in the Lease."""
        for stored in sorted(reservations, key=lambda each: each.until):
            self.reserve(replace(stored, until=min(stored.until, now + RESERVATION_DURATION)), now)
            self.timers.add(stored.service, now)  # the first pass shows which of the Services exist

    def restore_from_annotation(self, service: Service, now: float) -> None:
        """Restore the reservations that the previous controller has written into the Service's annotation."""
        entries, _, pools = service.annotations.get(ANNOTATION, "").partition(_FROM)
        origins = iter(pools.split(","))
        for text in filter(None, entries.split(";")[:MAX_PER_SERVICE]):
            origin = next(origins, "")
            try:
                addresses, until = parse_former(text)
            except ValueError:
                continue  # a user has edited the annotation
            # Users can edit the annotation.  With a time far in the future, the reservation would begin anew
            # after each restart of the controller.  So ignore a time that no controller can have written.
            if until - now <= GRACE_PERIOD + RESERVATION_DURATION + _CLOCK_ERROR:
                until = min(until, now + RESERVATION_DURATION)
                self.reserve(Reservation(service.key, addresses, until, State.EVICTED, origin), now)

    def list_involuntary(self, key: str) -> list[Reservation]:
        """Return the reservations of what edits of the pools have taken from a Service, the best first."""
        return [each for each in self._table.reservations.list_preferred(key) if each.is_involuntary]

    def format_annotation(self, key: str) -> str:
        """Return the value for the Service's annotation `crier.dev/former-addresses`; "" removes it.

        The entries are `ADDRESSES until TIME`, the oldest first.  While one is protected, a last entry such
        as `from lan,public/manual` has the origin of each.
        """
        wanted = self.list_involuntary(key)
        while wanted:
            stored = [each for each in self._table.reservations.of(key) if each in wanted]
            text = ";".join(format_former(each.addresses, each.until) for each in stored)
            if wanted[0].state.is_protected:
                text += _FROM + ",".join(each.origin or "" for each in stored)
            if len(text) < MAX_TEXT:  # the controller reads no longer annotation
                return text
            wanted.pop()
        return ""

    def _lacks_pool(self, addresses: Collection[Address]) -> bool:
        return any(self._table.pools.pool_containing(address) is None for address in addresses)

    def reserve(self, new: Reservation, now: float) -> None:
        """Add a reservation.  It replaces one for the same addresses, in its place if both are protected."""
        key, new = new.service, _age(new, now)
        by_addresses = {each.addresses: each for each in self._table.reservations.of(key)}
        if old := by_addresses.get(new.addresses):
            if not (old.state.is_protected and new.state.is_protected):
                del by_addresses[new.addresses]
            elif old.state is State.HELD:  # it was made when the pool was still known
                new = replace(new, origin=old.origin)
        elif len(by_addresses) >= MAX_PER_SERVICE:
            del by_addresses[self._table.reservations.list_preferred(key)[-1].addresses]
        self._table.set_reservations(key, (by_addresses | {new.addresses: new}).values())
        if now < new.until:
            self.timers.add(key, new.until)


def _age(reservation: Reservation, now: float) -> Reservation:
    """Return the reservation with the state that it has at this time."""
    return replace(reservation, state=State.REMEMBERED) if reservation.until <= now else reservation


def is_one_per_family(addresses: tuple[Address, ...]) -> bool:
    """Return whether these are one address, or one of each family.

    The status of a Service can have any addresses, because other load balancers write there, too.
    """
    return 0 < len(addresses) == len({each.version for each in addresses})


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
