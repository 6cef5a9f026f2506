"""Contains the table of allocated addresses: which Service has which address, and which ports it uses there.

A free address is found in the same time however many addresses are in use.  For this purpose, each range of a
pool knows its lowest free address, and the table lists the shared addresses by sharing key.
"""

from __future__ import annotations

import bisect
import itertools
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from allocator.addresses.address_range import AddressRange, make_ranges
from allocator.addresses.avoided import AvoidedAddresses, Risk
from crier.kube.model.addresses import Address, Network, family_of_all, quoted
from crier.kube.model.node_addresses import NodeAddress
from crier.kube.model.other_hosts import AddressUser, OtherHost
from crier.kube.model.pool import Pool, PoolIndex
from crier.kube.model.service import ServicePort
from crier.kube.model.taken_addresses import Taken


class AssignmentError(ValueError):
    """The assignment is not allowed.  The table did not change."""


@dataclass(frozen=True, slots=True)
class SharingKey:
    """Two Services can share an address only if their keys match."""

    sharing: str = ""
    """Value of the annotation `allow-shared-ip`; "" if the Service does not share its addresses."""
    backend: str = ""
    """The pod selector if externalTrafficPolicy is Local, else ""."""
    namespace: str = ""
    """The Service's namespace if the pool forbids sharing across namespaces, else ""."""
    any_backend: bool = False
    """True with the annotation `crier.dev/share-local`."""

    @property
    def group(self) -> tuple[str, str]:
        return self.sharing, self.namespace

    def matches(self, other: SharingKey) -> bool:
        """Equal backends always match, so Services that share an address can opt in one after the other."""
        backends_match = self.backend == other.backend or (self.any_backend and other.any_backend)
        return bool(self.sharing) and self.group == other.group and backends_match


NO_KEY: Final = SharingKey()
"""The key of a Service that does not share its addresses."""
MAX_RESERVATIONS: Final = 10_000
"""Largest number of reservations.  This limits the memory for Services that were deleted a few minutes
ago."""
MAX_NAMED: Final = 10
"""Largest number of Services that one text names.  Thousands can share an address."""
MAX_PORT_SETS: Final = 64
"""Largest number of search limits that are kept for one sharing key, in `_Shareable.conflict_below`."""
FAMILIAR_RISK: Final = Risk.EXTERNAL_IP
"""The highest risk that does not count against an address that the Service has had, or can share."""


@dataclass(frozen=True, slots=True)
class Assignment:
    """The addresses and ports that one Service holds."""

    service: str
    """The Service, as `namespace/name`."""
    pool: str
    addresses: tuple[Address, ...]
    """One address, or one of each family, in the order in which the Service's status has them."""
    ports: frozenset[ServicePort] = frozenset()
    key: SharingKey = NO_KEY


@dataclass(frozen=True, slots=True)
class Reservation:
    """Addresses that are reserved for the Service that lost them."""

    service: str
    addresses: tuple[Address, ...]
    until: float
    """Unix time at which the reservation ends."""
    exclusive: bool
    """True if no other Service can get the addresses.  If False, another Service can get them if it asks for
    exactly these addresses, or if its pool has no other address left."""


@dataclass(frozen=True, slots=True)
class Usage:
    """Number of distinct addresses of a pool that are in use."""

    ipv4: int = 0
    ipv6: int = 0


@dataclass(slots=True)
class _Shareable:
    """The addresses that Services with one sharing key hold."""

    numbers: list[int] = field(default_factory=list)
    """The addresses as numbers, sorted."""
    conflict_below: dict[tuple[int, frozenset[ServicePort]], int] = field(default_factory=dict)
    """Where to start the search for an address that a Service can share.  The key is the start of an address
    range, and the Service's ports.  On each shared address of the range below this number, one of these ports
    is in use."""


class AllocationTable:
    """All assignments of addresses to Services.  No two of them conflict."""

    def __init__(self, pools: Iterable[Pool] = ()) -> None:
        self._assignments: dict[str, Assignment] = {}
        """All assignments, by Service.  Only `assign` and `release` change them and the indexes below."""
        self._holders: dict[Address, dict[str, Assignment]] = {}
        self._ports: dict[Address, dict[ServicePort, str]] = {}
        self._keys: dict[Address, Counter[SharingKey]] = {}
        """The keys of the holders of each shared address.  Thousands of holders have only a few."""
        self._shareable: dict[tuple[tuple[str, str], int], _Shareable] = {}
        """The addresses that Services share, by sharing key and IP version."""
        self._ranges: dict[str, list[AddressRange]] = {}
        self._ordered_ranges: dict[int, list[AddressRange]] = {4: [], 6: []}
        self._reservations: dict[str, Reservation] = {}
        """The reservation of each Service."""
        self.reservation_changes = 0
        """Number of reservations that were made or ended."""
        self._reserved: dict[Address, dict[str, Reservation]] = {}
        """For each address, its reservations by Service.  If several Services shared the address, each can
        have one."""
        self.avoided = AvoidedAddresses()
        self._pod_ranges: Mapping[Network, str] = {}
        self._leaving: dict[Address, set[str]] = {}
        """Addresses that are still in the status of Services that have lost them, with these Services."""
        self._lost: dict[str, frozenset[Address]] = {}
        """The same addresses by Service."""
        self._index = PoolIndex(())
        self.configure(pools)

    # ---------------------------------------------------------------------- reading

    @property
    def pools(self) -> PoolIndex:
        return self._index

    @property
    def assignments(self) -> Mapping[str, Assignment]:
        """All assignments by Service.  Do not change this mapping."""
        return self._assignments

    def get(self, service: str) -> Assignment | None:
        return self._assignments.get(service)

    def holders(self, address: Address) -> tuple[str, ...]:
        return tuple(sorted(self._holders.get(address, ())))

    def usage(self, pool: str) -> Usage:
        counts = {4: 0, 6: 0}
        for address_range in self._ranges.get(pool, ()):
            counts[address_range.version] += address_range.in_use
        return Usage(counts[4], counts[6])

    def find_conflict(
        self, address: Address, service: str, ports: frozenset[ServicePort], key: SharingKey
    ) -> str:
        """Return why the Service cannot share the address with the Services that have it, or "" if it can."""
        holders = self._holders.get(address, {})
        other = next((holder for name, holder in holders.items() if name != service), None)
        if other is None:
            return ""
        scoped, own = self._scoped(address, service, key), holders.get(service)
        for held, count in self._keys.get(address, {other.key: 1}).items():
            is_only_own = own is not None and own.key == held and count == 1
            if not is_only_own and not scoped.matches(held):
                return self._explain_other_key(address, service, key, held)
        taken = self._ports[address]
        if taken.keys().isdisjoint(ports):
            return ""
        conflicts = [port for port in ports if taken.get(port, service) != service]
        if not conflicts:
            return ""
        return f'port {min(conflicts)} is already in use on "{address}" by {taken[min(conflicts)]}'

    def _explain_other_key(self, address: Address, service: str, key: SharingKey, held: SharingKey) -> str:
        """Return why the Service's `key` does not admit it to an address whose holders have `held`."""
        names = _some(name for name in self._holders[address] if name != service)
        wanted = self._scoped(address, service, key)
        if replace(wanted, namespace=held.namespace).matches(held):
            pool = self._index.containing(address)
            return f'pool {pool and pool.name} does not share "{address}" with another namespace: {names}'
        text = f'can\'t change sharing key for "{service}", address also in use by {names}'
        if key.sharing and key.sharing == held.sharing:
            text += (
                ". Their keys are equal, but not their policies: both need externalTrafficPolicy "
                "Cluster, or both Local and equal selectors, or both the annotation crier.dev/share-local"
            )
        return text

    def belongs_to_node(self, address: Address) -> bool:
        return isinstance(self.avoided.hosts.get(address), NodeAddress)

    def find_obstacle(self, address: Address, service: str, tcp_ports: Iterable[int] = ()) -> str:
        """Return why a Service that does not have the address yet cannot get it, or "" if it can.

        `tcp_ports`: those of a Service that asks for this address by name.
        """
        match self.avoided.hosts.get(address):
            case NodeAddress(is_former=True) as node:
                return f'"{address}" was an address of {node} a few minutes ago, and may return there'
            case OtherHost() as host if host.is_behind(tcp_ports) or (
                host.ports and address in self._holders
            ):
                pass  # the API server gets its address from a Service on purpose, and others may share it
            case NodeAddress() | OtherHost() as user:
                return f'"{address}" is an address of {user}'
        reservations = self._reserved.get(address, {})
        if service not in reservations and any(
            reservation.exclusive for reservation in reservations.values()
        ):
            return f'"{address}" is reserved for {_some(reservations)}, which had it a few minutes ago'
        return ""

    @property
    def taken(self) -> Mapping[Address, Taken]:
        """The addresses at which a probe has found another host."""
        return self.avoided.taken

    def explain_skipped(self, pool: Pool) -> str:
        """Return an example of the pool's addresses that no Service has or gets; "" if there is none."""
        for address_range in self._ranges.get(pool.name, ()):
            for number, reason in address_range.avoided.items():
                if reason.risk is Risk.CERTAIN and address_range.address(number) not in self._holders:
                    return f'"{address_range.address(number)}" is {reason.what}'
        return ""

    def lowest(
        self,
        pool: str,
        version: int,
        service: str,
        ports: frozenset[ServicePort],
        key: SharingKey,
        *,
        below: Risk = Risk.CERTAIN,
    ) -> Address | None:
        """Choose an address of the pool whose risk is below this one; None if there is none.

        The first choice is the address that the Service had before.  The second choice is the lowest address
        that is free or can be shared, in the order of the pool's networks.  Then comes an address that is
        reserved for another Service, but not exclusively, or that is still in another one's status.  Suspect
        addresses are last, in the order of their risks.
        """
        ranges = [each for each in self._ranges.get(pool, ()) if each.version == version]

        def find_available(addresses: Iterable[Address], risk: Risk) -> Address | None:
            for address in addresses:
                if (
                    address.version == version
                    and self._is_available(address, pool, service, ports, key)
                    and self.avoided.find(address).risk <= risk
                ):
                    return address
            return None

        reservation = self._reservations.get(service)
        if reservation and (former := find_available(reservation.addresses, FAMILIAR_RISK)):
            return former
        for risk in sorted({each.risk for each in ranges if each.risk < below}):
            for address_range in ranges:
                free = address_range.lowest_free() if address_range.risk is risk else None
                best = address_range.end + 1 if free is None else free
                if key.sharing:
                    best = self._lowest_shareable(address_range, best, service, ports, key)
                if best <= address_range.end:
                    return address_range.address(best)
            if lost := find_available(itertools.chain(self._reserved, self._leaving), risk):
                return lost
        return find_available(_list_suspects(ranges, below), below)

    def _is_available(
        self, address: Address, pool: str, service: str, ports: frozenset[ServicePort], key: SharingKey
    ) -> bool:
        owner = self._index.locate(address)
        if owner is None or owner.name != pool or self.find_obstacle(address, service):
            return False
        return not self.find_conflict(address, service, ports, key)

    def _lowest_shareable(
        self,
        address_range: AddressRange,
        below: int,
        service: str,
        ports: frozenset[ServicePort],
        key: SharingKey,
    ) -> int:
        """Return the lowest address that the Service can share, or `below` if no lower one exists."""
        scoped = self._scoped(address_range.address(address_range.start), service, key)
        shareable = self._shareable.get((scoped.group, address_range.version))
        if shareable is None:
            return below
        start = max(address_range.start, shareable.conflict_below.get((address_range.start, ports), 0))
        first = bisect.bisect_left(shareable.numbers, start)
        only_conflicts = True
        for number in itertools.islice(shareable.numbers, first, None):
            if number >= below:
                break
            address = address_range.address(number)
            if self._ports[address].keys().isdisjoint(ports):
                if (
                    all(map(scoped.matches, self._keys[address]))
                    and self.avoided.find(address).risk <= FAMILIAR_RISK
                    and not self.find_obstacle(address, service)
                ):
                    return number
                only_conflicts = False
            if only_conflicts and len(shareable.conflict_below) < MAX_PORT_SETS:
                shareable.conflict_below[address_range.start, ports] = number + 1
        return below

    # ---------------------------------------------------------------------- writing

    def assign(self, assignment: Assignment) -> None:
        """Record an assignment.  It replaces the previous assignment of the Service.

        Raises:
            AssignmentError: there is more than one address of a family, the pool does not have all addresses,
                or another Service has one of them and cannot share it with this Service.
        """
        try:
            family_of_all(assignment.addresses)
        except ValueError as problem:
            raise AssignmentError(str(problem)) from None
        pool = self._index.locate_all(assignment.addresses)
        if pool is None or pool.name != assignment.pool:
            raise AssignmentError(f"{quoted(assignment.addresses)} is not allowed in config")
        service = assignment.service
        for address in assignment.addresses:
            if conflict := self.find_conflict(address, service, assignment.ports, assignment.key):
                raise AssignmentError(conflict)
        self.release(service)
        key = self._scoped(assignment.addresses[0], service, assignment.key)
        assignment = assignment if key == assignment.key else replace(assignment, key=key)
        self._assignments[service] = assignment
        for address in assignment.addresses:
            self._enter(address, assignment)

    def release(self, service: str) -> Assignment | None:
        """Remove and return the Service's assignment; None if it has none."""
        assignment = self._assignments.pop(service, None)
        if assignment is not None:
            for address in assignment.addresses:
                self._leave(address, assignment)
        return assignment

    def configure(self, pools: Iterable[Pool]) -> tuple[Assignment, ...]:
        """Replace the pools.  An assignment moves to the pool that has all its addresses now.

        Returns:
            The assignments that were removed, because no pool allows them any more.
        """
        self._index = PoolIndex(pools)
        assignments = self._assignments
        self._assignments, self._holders, self._ports, self._keys, self._shareable = {}, {}, {}, {}, {}
        pod_ranges = self.avoided.pod_ranges = self._find_overlapping_pod_ranges()
        self._ranges = {name: make_ranges(pool, pod_ranges) for name, pool in self._index.pools.items()}
        self._ordered_ranges = {4: [], 6: []}
        for address_range in sorted(itertools.chain(*self._ranges.values()), key=lambda item: item.start):
            self._ordered_ranges[address_range.version].append(address_range)
        for address in itertools.chain(self._reserved, self._leaving, self.avoided):
            self._update_range(address)
        removed: list[Assignment] = []
        for assignment in assignments.values():
            pool = self._index.locate_all(assignment.addresses)
            try:
                self.assign(replace(assignment, pool=pool.name if pool else ""))
            except AssignmentError:
                removed.append(assignment)
        return tuple(removed)

    def reserve(self, reservation: Reservation) -> None:
        """Record a reservation.  It replaces the previous reservation of the Service."""
        self.cancel_reservation(reservation.service)
        if len(self._reservations) >= MAX_RESERVATIONS and not reservation.exclusive:
            return
        self._reservations[reservation.service] = reservation
        self.reservation_changes += 1
        for address in reservation.addresses:
            self._reserved.setdefault(address, {})[reservation.service] = reservation
            self._update_range(address)

    @property
    def reservations(self) -> Mapping[str, Reservation]:
        """All reservations by Service.  Do not change this mapping."""
        return self._reservations

    def reservation(self, service: str) -> Reservation | None:
        return self._reservations.get(service)

    def cancel_reservation(self, service: str) -> bool:
        """Remove the Service's reservation.  Return whether an address may have become free."""
        reservation = self._reservations.pop(service, None)
        self.reservation_changes += reservation is not None
        for address in reservation.addresses if reservation else ():
            del self._reserved[address][service]
            if not self._reserved[address]:
                del self._reserved[address]
                self._update_range(address)
        return reservation is not None

    def set_node_addresses(self, node_addresses: Mapping[Address, AddressUser]) -> bool:
        """Replace the addresses of nodes and other hosts.  A Service that already has one keeps it.

        Returns whether an address has left its node.  It may be free now, or reserved for another reason.
        """
        before, self.avoided.hosts = self.avoided.hosts, node_addresses
        self._follow(before, node_addresses)
        return not before.items() <= node_addresses.items()

    def set_taken(self, taken: Mapping[Address, Taken]) -> set[Address]:
        """Replace the taken addresses.  Return those that have changed."""
        before, self.avoided.taken = self.avoided.taken, taken
        return self._follow(before, taken)

    def set_subnet_addresses(self, addresses: Mapping[Address, str]) -> set[Address]:
        """Replace the result of `find_subnet_addresses`.  Return the addresses that have changed."""
        before, self.avoided.subnet_addresses = self.avoided.subnet_addresses, addresses
        return self._follow(before, addresses)

    def set_pod_ranges(self, pod_ranges: Mapping[Network, str]) -> None:
        """Replace the result of `find_pod_ranges`."""
        before, self._pod_ranges = self._pod_ranges, pod_ranges
        if before != pod_ranges and self._find_overlapping_pod_ranges() != self.avoided.pod_ranges:
            self.configure(tuple(self._index.pools.values()))

    def _find_overlapping_pod_ranges(self) -> dict[Network, str]:
        return {each: node for each, node in self._pod_ranges.items() if self._index.overlaps(each)}

    def set_spec_addresses(
        self, service: str, cluster_ips: Iterable[Address], external_ips: Iterable[Address]
    ) -> bool:
        """Replace the addresses in a Service's spec.  Return whether one in a pool may have become free."""
        changed = self.avoided.cluster_ips.put(service, cluster_ips)
        for address in changed | self.avoided.external_ips.put(service, external_ips):
            self._update_range(address)
        return any(map(self._index.containing, changed))

    def is_leaving(self, addresses: Iterable[Address], service: str) -> bool:
        """Return whether one of the addresses is still in the status of another Service that has lost it."""
        return any(self._leaving.get(address, set()) - {service} for address in addresses)

    def leaving(self, service: str) -> frozenset[Address]:
        """Return the addresses that the Service has lost, but that are still in its status."""
        return self._lost.get(service, frozenset())

    def set_leaving(self, service: str, addresses: Iterable[Address]) -> bool:
        """Replace the result of `leaving`.  Return whether an address is no longer in it.

        Another Service can get such an address only after the new status of the old Service was written.
        """
        before, after = self._lost.pop(service, frozenset()), frozenset(addresses)
        if after:
            self._lost[service] = after
        for address in before ^ after:
            services = self._leaving.setdefault(address, set())
            services ^= {service}
            if not services:
                del self._leaving[address]
            self._update_range(address)
        return not before <= after

    # ---------------------------------------------------------------------- indexes

    def _follow(self, before: Mapping[Address, object], after: Mapping[Address, object]) -> set[Address]:
        """Update the ranges after a change of `avoided`.  Return the addresses that differ."""
        changed = {address for address, _ in before.items() ^ after.items()}
        for address in changed:
            self._update_range(address)
        return changed

    def _scoped(self, address: Address, service: str, key: SharingKey) -> SharingKey:
        """Return the sharing key for this address.

        It contains the Service's namespace if the pool forbids sharing across namespaces.
        """
        pool = self._index.containing(address)
        shares_widely = not key.sharing or pool is None or pool.shares_across_namespaces
        namespace = "" if shares_widely else service.partition("/")[0]
        return key if key.namespace == namespace else replace(key, namespace=namespace)

    def _enter(self, address: Address, assignment: Assignment) -> None:
        holders = self._holders.setdefault(address, {})
        if not holders:
            self._update_range(address, used=1)
            if assignment.key.sharing:
                shareable = self._shareable.setdefault((assignment.key.group, address.version), _Shareable())
                bisect.insort(shareable.numbers, int(address))
                shareable.conflict_below = {
                    ports: min(number, int(address)) for ports, number in shareable.conflict_below.items()
                }
        holders[assignment.service] = assignment
        if assignment.key.sharing:
            self._keys.setdefault(address, Counter())[assignment.key] += 1
        self._ports.setdefault(address, {}).update(dict.fromkeys(assignment.ports, assignment.service))

    def _leave(self, address: Address, assignment: Assignment) -> None:
        holders = self._holders[address]
        del holders[assignment.service]
        if assignment.key.sharing:
            self._keys[address] -= Counter([assignment.key])
        ports = self._ports[address]
        for port in assignment.ports:
            del ports[port]
        shareable = self._shareable.get((assignment.key.group, address.version), _Shareable())
        shareable.conflict_below.clear()
        if not holders:
            del self._holders[address], self._ports[address]
            self._update_range(address, used=-1)
            if assignment.key.sharing:
                del self._keys[address]
                del shareable.numbers[bisect.bisect_left(shareable.numbers, int(address))]
                if not shareable.numbers:
                    del self._shareable[assignment.key.group, address.version]

    def _update_range(self, address: Address, used: int = 0) -> None:
        """Mark the address as taken or free in the pool's range that contains it, if there is one.

        `used`: the number to add to the range's `in_use`.
        """
        ranges, number = self._ordered_ranges[address.version], int(address)
        index = bisect.bisect_right(ranges, number, key=lambda item: item.start) - 1
        if index < 0 or number > ranges[index].end:
            return
        address_range, reason = ranges[index], self.avoided.find(address)
        address_range.in_use += used
        is_avoided = reason.risk > address_range.risk
        if is_avoided:
            address_range.avoided[number] = reason
        else:
            address_range.avoided.pop(number, None)
        if is_avoided or address in self._holders or address in self._reserved or address in self._leaving:
            address_range.take(number)
        else:
            address_range.free(number)


def _list_suspects(ranges: Iterable[AddressRange], below: Risk) -> Iterator[Address]:
    """Return the avoided addresses of ranges of one family whose risk is below this one, the best first."""
    suspects = sorted(
        (reason.risk, reason.since, number, address_range)
        for address_range in ranges
        for number, reason in address_range.avoided.items()
        if reason.risk < below
    )
    return (address_range.address(number) for *_, number, address_range in suspects)


def _some(services: Iterable[str]) -> str:
    """Return the names of the first Services, sorted."""
    names = list(itertools.islice(services, MAX_NAMED + 1))
    return ",".join(sorted(names[:MAX_NAMED])) + (",..." if len(names) > MAX_NAMED else "")
