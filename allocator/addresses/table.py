"""The allocation table: which Service has which address of the pools, and which addresses are free.

`reconcile.py` changes the table, and `choose.py` searches it.  An address is in use if it is

- *assigned*: a Service has it.  Further Services may share it (`sharing.py`).
- *reserved* for the Service that lost it (`reservations.py`).
- *requested* by a Service that cannot have it yet.
- *pending release*: a Service has lost it, but it is still in that Service's status in the API.
- *avoided*, because a node or another host has it, or may have it (`avoided.py`).

Each address has a `Risk` that another host uses it, from NONE to CERTAIN.  A pool is cut into ranges of one
base risk.  If a podCIDR covers the upper half of the pool 192.0.2.0/24, that half is a range with the risk
POD_RANGE, and is used second.  If a printer replies at 192.0.2.9, that address has a higher risk than its
range, so it is avoided, and used last.  The gateway's address, with the risk CERTAIN, is never used.

The table also notices when an address may have become free or shareable.  The allocator asks for that with
`take_freed_addresses`, and then tries the Services again that can use them (`pending.py`).
"""

from __future__ import annotations

import bisect
import itertools
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Final

from allocator.addresses.address_range import AddressRange, Claim, make_ranges
from allocator.addresses.assignment import Assignment, SharingKey
from allocator.addresses.avoided import AvoidedAddresses, Risk, ServiceAddresses
from allocator.addresses.renumber import renumber
from allocator.addresses.reservations import Reservation, ReservationIndex, State
from allocator.addresses.sharing import Conflict, HolderIndex
from allocator.steps import Steps, run_at_once
from crier.kube.model.addresses import Address, Network, family_of_all, format_quoted_list
from crier.kube.model.other_hosts import OtherHost
from crier.kube.model.pool import Pool, PoolIndex
from crier.kube.model.service import ServicePort
from crier.kube.model.taken_addresses import Taken
from crier.policy.node_addresses import NodeAddress
from crier.policy.node_entries import NodeEntry
from crier.policy.other_hosts import AddressUser

MAX_REUSE_RISK: Final = Risk.EXTERNAL_IP
"""The highest risk at which a Service still gets its former address back, or shares an assigned one: the
address is in a podCIDR or in spec.externalIPs, but no host is known to have it."""


class AssignmentError(ValueError):
    """The assignment is not allowed.  The table did not change."""


@dataclass(frozen=True, slots=True)
class Usage:
    """Number of distinct addresses of a pool that are in use."""

    ipv4: int = 0
    ipv6: int = 0


class AllocationTable:
    """All assignments of addresses to Services, of which no two conflict, and all reservations."""

    def __init__(self, pools: Iterable[Pool] = ()) -> None:
        self._assignments: dict[str, Assignment] = {}
        """All assignments, by Service.  Only `assign` and `release` change them and the indexes below."""
        self._holders = HolderIndex(PoolIndex(()))
        """The Services that have each address (its *holders*), with their ports and sharing keys."""
        self._ranges: dict[str, list[AddressRange]] = {}
        """The address ranges of each pool, by its name."""
        self._ordered_ranges: dict[int, list[AddressRange]] = {4: [], 6: []}
        """The ranges of all pools, by IP version, sorted by their first address."""
        self.reservations = ReservationIndex()
        """Only `set_reservations` changes them."""
        self.requested = ServiceAddresses()
        """The addresses that Services name.  Only `set_requested` changes it."""
        self.avoided = AvoidedAddresses()
        self._pod_ranges: Mapping[Network, str] = {}
        """The podCIDRs of all nodes, each with its node."""
        self._releasing_services: dict[Address, set[str]] = {}
        """For each address that is pending release, the Services in whose status it still is."""
        self._pending_release: dict[str, frozenset[Address]] = {}
        """The same addresses by Service."""
        self._freed: set[Address] = set()
        self._pools = PoolIndex(())
        self.configure(pools)

    # ---------------------------------------------------------------------- reading

    @property
    def pools(self) -> PoolIndex:
        return self._pools

    @property
    def assignments(self) -> Mapping[str, Assignment]:
        """All assignments by Service.  Do not change this mapping."""
        return self._assignments

    def assignment_of(self, service: str) -> Assignment | None:
        return self._assignments.get(service)

    def services_with(self, address: Address) -> tuple[str, ...]:
        return self._holders.services_with(address)

    def find_shared_ip_annotation(self, address: Address) -> str:
        return self._holders.find_shared_ip_annotation(address)

    def ranges_of(self, pool: str) -> Sequence[AddressRange]:
        return self._ranges.get(pool, ())

    def usage(self, pool: str) -> Usage:
        counts = {4: 0, 6: 0}
        for address_range in self._ranges.get(pool, ()):
            counts[address_range.version] += address_range.in_use
        return Usage(counts[4], counts[6])

    def find_sharing_conflict(
        self, address: Address, service: str, ports: frozenset[ServicePort], key: SharingKey
    ) -> Conflict | None:
        """Return why the Service cannot share the address with the Services that have it; None if it can."""
        return self._holders.find_conflict(address, service, ports, key)

    def explain_sharing_conflict(
        self, address: Address, service: str, ports: frozenset[ServicePort], key: SharingKey
    ) -> str:
        """Return the text for the conflict that `find_sharing_conflict` has found."""
        return self._holders.explain_conflict(address, service, ports, key)

    def is_dhcp_address(self, address: Address) -> bool:
        """Return whether a DHCP server has granted the address."""
        pool = self._pools.pool_containing(address) if address.version == 4 else None
        return pool is not None and pool.uses_dhcp

    def belongs_to_node(self, address: Address) -> bool:
        return isinstance(self.avoided.hosts.get(address), NodeAddress)

    def list_node_entries(self, pool: str, versions: Container[int]) -> list[Address]:
        """Return the nodes' own addresses of these IP versions that a pool offers, the lowest first."""
        entries = (each for each in self.avoided.node_entries if each.version in versions)
        offered = (ip for ip in entries if (owner := self._pools.pool_containing(ip)) and owner.name == pool)
        return sorted(offered, key=int)

    def find_host(self, address: Address, tcp_ports: Iterable[int] = ()) -> AddressUser | None:
        """Return the host that has the address, if that keeps a Service from getting it.

        `tcp_ports`: the Service's ports, which show whether it is in front of the API server.
        """
        host = self.avoided.hosts.get(address)
        if host is None or address in self.avoided.node_entries:  # `refusal.py` checks a node entry's ports
            return None
        is_vip = isinstance(host, OtherHost) and self._is_api_server_vip(address, host, tcp_ports)
        return None if is_vip else host

    def is_meant_for_other(self, address: Address, service: str) -> bool:
        """Return whether a host has the address, or another Service may return to it."""
        return bool(self.find_host(address) or self.reservations.find_rival(address, service))

    def _is_api_server_vip(self, address: Address, host: OtherHost, tcp_ports: Iterable[int]) -> bool:
        """Return whether the address is the API server's VIP, which a Service provides on purpose.

        That holds for a Service with the API server's port.  Once a Service has the VIP, others may share it.
        `host.ports` are the API server's ports, and are empty for a gateway or a BGP peer.
        """
        return host.is_api_server_on(tcp_ports) or (bool(host.ports) and address in self._holders)

    @property
    def taken(self) -> Mapping[Address, Taken]:
        """The addresses at which a speaker's ARP probe has found another host."""
        return self.avoided.taken

    def describe_address_of_host(self, pool: Pool) -> str:
        """Return an example of the pool's addresses that a host has, and no Service; "" if there is none."""
        for address_range in self._ranges.get(pool.name, ()):
            for number, reason in address_range.avoided.items():
                if reason.risk is Risk.CERTAIN and address_range.address(number) not in self._holders:
                    return f'"{address_range.address(number)}" is {reason.what}'
        return ""

    def find_best_address(
        self,
        pool: str,
        version: int,
        service: str,
        ports: frozenset[ServicePort],
        key: SharingKey,
        *,
        below: Risk = Risk.CERTAIN,
    ) -> Address | None:
        """Return the best address of the pool for a Service, of those with a risk below `below`, or None.

        1. For each base risk, from the lowest up: the first free or shareable address; else the one with the
           weakest `Claim`, which another Service had or requests; else a shareable one that is reserved.
        2. An avoided address, the lowest risk first.
        """
        ranges = [each for each in self._ranges.get(pool, ()) if each.version == version]

        def find_lowest(risk: Risk, is_barred: Callable[[Address], object]) -> Address | None:
            """Return the first address that the Service can share, or that is free and has this risk."""

            def may_share(address: Address) -> bool:
                return self.avoided.reason_to_avoid(address).risk <= MAX_REUSE_RISK and not is_barred(address)

            for each in ranges:
                free = each.lowest_free() if each.risk is risk else None
                lowest = each.end + 1 if free is None else free
                if key.shared_ip_annotation:
                    lowest = self._holders.find_lowest_shareable(each, lowest, service, ports, key, may_share)
                if lowest <= each.end:
                    return each.address(lowest)
            return None

        for risk in sorted({each.risk for each in ranges if each.risk < below}):
            if address := find_lowest(risk, lambda each: self.is_meant_for_other(each, service)):
                return address
            if address := _find_weakest_claimed(each for each in ranges if each.risk is risk):
                return address
            if self.reservations and (address := find_lowest(risk, self.find_host)):
                return address
        avoided = _list_avoided(ranges, below)
        return next((each for each in avoided if self.is_available(each, pool, service, ports, key)), None)

    def is_available(
        self, address: Address, pool: str, service: str, ports: frozenset[ServicePort], key: SharingKey
    ) -> bool:
        """Return whether the address is in the pool, no host has it, and the Service may share it."""
        owner = self._pools.pool_that_may_allocate(address)  # None for .0 and .255 with avoidBuggyIPs
        if owner is None or owner.name != pool or self.find_host(address):
            return False
        return not self.find_sharing_conflict(address, service, ports, key)

    # ---------------------------------------------------------------------- writing

    def take_freed_addresses(self) -> set[Address]:
        """Return the addresses that may have become free or shareable since the last call.

        New pools and node entries do not count, because they change what each Service can use.
        """
        freed, self._freed = self._freed, set()
        return freed

    def note_if_address_freed(self, service: str, before: Assignment | None) -> None:
        """Compare a Service's assignment with the one that it had `before`, for `take_freed_addresses`.

        `release` and `assign` cannot tell: the allocator calls both for each edited Service, and mostly
        assigns the same addresses again.
        """
        after = self._assignments.get(service)
        if before is not None and after != before:
            self._freed.update(before.addresses)  # an address or a port may be free
        if after is not None and after != before and after.sharing_key.shared_ip_annotation:
            self._freed.update(after.addresses)  # other Services may share them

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
        pool = self._pools.pool_that_may_allocate_all(assignment.addresses, assignment.pool)
        if pool is None or pool.name != assignment.pool:
            raise AssignmentError(f"{format_quoted_list(assignment.addresses)} is not allowed in config")
        service, ports = assignment.service, assignment.ports
        for address in assignment.addresses:
            if self.find_sharing_conflict(address, service, ports, assignment.sharing_key):
                raise AssignmentError(
                    self.explain_sharing_conflict(address, service, ports, assignment.sharing_key)
                )
        self.release(service)
        # In a pool that shares addresses only within a namespace, the namespace is a part of the key.
        key = self._holders.add_namespace_to_key(assignment.addresses[0], service, assignment.sharing_key)
        assignment = assignment if key == assignment.sharing_key else replace(assignment, sharing_key=key)
        self._assignments[service] = assignment
        for address in assignment.addresses:
            if self._holders.add(address, assignment):  # the first holder
                self._update_range(address, in_use_change=1)

    def release(self, service: str) -> Assignment | None:
        """Remove and return the Service's assignment; None if it has none."""
        assignment = self._assignments.pop(service, None)
        if assignment is not None:
            for address in assignment.addresses:
                if self._holders.remove(address, assignment):  # the last holder
                    self._update_range(address, in_use_change=-1)
        return assignment

    def configure(self, pools: Iterable[Pool]) -> tuple[Assignment, ...]:
        """Run `configure_in_steps` without a pause."""
        return run_at_once(self.configure_in_steps(pools))

    def configure_in_steps(self, pools: Iterable[Pool]) -> Steps[tuple[Assignment, ...]]:
        """Replace the pools.  An assignment moves to the pool that has all its addresses now.

        If a DHCP lease or the LAN's IPv6 prefix has changed, assignments and reservations are renumbered.

        Returns:
            The assignments that were removed, because no pool allows them any more.
        """
        before, self._pools = self._pools, PoolIndex(pools)
        assignments = self._assignments
        self._assignments, self._holders = {}, HolderIndex(self._pools)
        pod_ranges = self.avoided.pod_ranges = self._find_overlapping_pod_ranges()
        self._ranges = {name: make_ranges(pool, pod_ranges) for name, pool in self._pools.pools.items()}
        self._ordered_ranges = {4: [], 6: []}
        for address_range in sorted(itertools.chain(*self._ranges.values()), key=lambda item: item.start):
            self._ordered_ranges[address_range.version].append(address_range)
        blocked = self.reservations.addresses, self._releasing_services, self.requested.services
        for address in itertools.chain(*blocked, self.avoided):
            self._update_range(address)
            yield
        for service in tuple(self.reservations.services):
            moved = (
                replace(each, addresses=renumber(each.addresses, before, self._pools))
                for each in self.reservations.of(service)
            )
            self.set_reservations(service, moved)
            yield
        removed: list[Assignment] = []
        for assignment in assignments.values():
            addresses = renumber(assignment.addresses, before, self._pools)
            pool = self._pools.pool_that_may_allocate_all(addresses, assignment.pool)
            try:
                self.assign(replace(assignment, addresses=addresses, pool=pool.name if pool else ""))
            except AssignmentError:
                removed.append(assignment)
            yield
        return tuple(removed)

    def set_reservations(self, service: str, reservations: Iterable[Reservation]) -> None:
        """Replace the reservations of a Service."""
        for changed in self.reservations.put(service, reservations):
            for address in changed.addresses:
                self._update_range(address)
            # Even if the Service has got them back: those that have waited for them may use another pool now.
            if changed.state is State.HELD and changed not in self.reservations.of(service):
                self._freed.update(changed.addresses)

    def set_requested(self, service: str, addresses: Iterable[Address]) -> None:
        """Replace the addresses that a Service names, which other Services get last."""
        for address in self.requested.put(service, addresses):
            self._update_range(address)

    def set_node_addresses(self, node_addresses: Mapping[Address, AddressUser]) -> None:
        """Replace the addresses of nodes and other hosts.  A Service that already has one keeps it."""
        before, self.avoided.hosts = self.avoided.hosts, node_addresses
        self._freed |= self._update_changed(before, node_addresses) & before.keys()

    def set_node_entries(self, entries: Mapping[Address, NodeEntry]) -> set[Address]:
        """Replace the *node entries*: the nodes' own addresses that a pool offers to Services on purpose.

        Return the addresses whose entry has changed.
        """
        before, self.avoided.node_entries = self.avoided.node_entries, entries
        return self._update_changed(before, entries)

    def set_taken(self, taken: Mapping[Address, Taken]) -> set[Address]:
        """Replace the addresses at which ARP probes have found a host.  Return those that have changed."""
        before, self.avoided.taken = self.avoided.taken, taken
        return self._update_changed(before, taken)

    def set_subnet_addresses(self, addresses: Mapping[Address, str]) -> set[Address]:
        """Replace the network and broadcast addresses of the nodes' subnets.  Return those that changed."""
        before, self.avoided.subnet_addresses = self.avoided.subnet_addresses, addresses
        return self._update_changed(before, addresses)

    def set_pod_ranges(self, pod_ranges: Mapping[Network, str]) -> None:
        """Replace the podCIDRs of the nodes.  `pod_ranges` has the node of each."""
        before, self._pod_ranges = self._pod_ranges, pod_ranges
        if before != pod_ranges and self._find_overlapping_pod_ranges() != self.avoided.pod_ranges:
            self.configure(tuple(self._pools.pools.values()))

    def _find_overlapping_pod_ranges(self) -> dict[Network, str]:
        return {each: node for each, node in self._pod_ranges.items() if self._pools.overlaps(each)}

    def set_spec_addresses(
        self, service: str, cluster_ips: Iterable[Address], external_ips: Iterable[Address]
    ) -> None:
        """Replace the addresses in a Service's spec, which other Services should not get."""
        changed = self.avoided.cluster_ips.put(service, cluster_ips)
        for address in changed | self.avoided.external_ips.put(service, external_ips):
            self._update_range(address)
        # Only a cluster IP can leave a Service without an address.  An external IP is merely chosen last.
        self._freed.update(filter(self._pools.pool_containing, changed))

    def is_still_in_other_status(self, addresses: Iterable[Address], service: str) -> bool:
        """Return whether one of the addresses is still in the status of another Service that has lost it."""
        return any(self._releasing_services.get(address, set()) - {service} for address in addresses)

    def list_releasing(self, address: Address) -> tuple[str, ...]:
        """Return the Services that have lost an address, but still have it in their status."""
        return tuple(sorted(self._releasing_services.get(address, ())))

    def pending_release(self, service: str) -> frozenset[Address]:
        """Return the addresses that the Service has lost, but that are still in its status."""
        return self._pending_release.get(service, frozenset())

    def set_pending_release(self, service: str, addresses: Iterable[Address]) -> None:
        """Replace the addresses of `pending_release`."""
        before, after = self.pending_release(service), frozenset(addresses)
        self._replace_pending_release(service, after)
        self._freed |= before - after

    @contextmanager
    def ignoring_pending_release(self, service: str) -> Iterator[None]:
        """Let a Service get the lost addresses in its own status again.  The others stay pending release."""
        lost = self.pending_release(service)
        self._replace_pending_release(service, frozenset())
        yield
        assignment = self._assignments.get(service)
        self._replace_pending_release(service, lost.difference(assignment.addresses if assignment else ()))

    def _replace_pending_release(self, service: str, addresses: frozenset[Address]) -> None:
        before = self._pending_release.pop(service, frozenset())
        if addresses:
            self._pending_release[service] = addresses
        for address in addresses - before:
            self._releasing_services.setdefault(address, set()).add(service)
            self._update_range(address)
        for address in before - addresses:
            self._releasing_services[address].remove(service)
            if not self._releasing_services[address]:
                del self._releasing_services[address]
            self._update_range(address)

    # ---------------------------------------------------------------------- indexes

    def _update_changed(
        self, before: Mapping[Address, object], after: Mapping[Address, object]
    ) -> set[Address]:
        """Update the ranges after a mapping in `avoided` was replaced.  Return the addresses that differ."""
        changed = {address for address, _ in before.items() ^ after.items()}
        for address in changed:
            self._update_range(address)
        return changed

    def _update_range(self, address: Address, in_use_change: int = 0) -> None:
        """Mark the address as unavailable or free in the pool's range that contains it, if there is one.

        `in_use_change`: the number to add to the range's `in_use`.
        """
        ranges, number = self._ordered_ranges[address.version], int(address)
        index = bisect.bisect_right(ranges, number, key=lambda item: item.start) - 1
        if index < 0 or number > ranges[index].end:
            return
        address_range, reason = ranges[index], self.avoided.reason_to_avoid(address)
        address_range.in_use += in_use_change
        is_avoided = reason.risk > address_range.risk
        if is_avoided:
            address_range.avoided[number] = reason
        else:
            address_range.avoided.pop(number, None)
        is_used = is_avoided or address in self._holders
        claim = None if is_used else self._find_claim(address)
        address_range.set_claim(number, claim)
        if is_used or claim:
            address_range.take(number)
        else:
            address_range.free(number)

    def _find_claim(self, address: Address) -> Claim | None:
        """Return the claim on an address that has no holder."""
        # Hashing an address is slow, so skip empty indexes.
        is_requested = bool(self.requested.services) and address in self.requested.services
        if reservation := self.reservations.find_strongest(address):
            return Claim(reservation.state, is_requested, reservation.until, int(address))
        if is_requested or (self._releasing_services and address in self._releasing_services):
            return Claim(State.REMEMBERED, is_requested, 0.0, int(address))
        return None


def _find_weakest_claimed(ranges: Iterable[AddressRange]) -> Address | None:
    """Return the unused address of these ranges that has the weakest claim."""
    claims = {claim: each for each in ranges if (claim := each.weakest_claim())}
    weakest = min(claims, default=None)
    return claims[weakest].address(weakest.number) if weakest else None


def _list_avoided(ranges: Iterable[AddressRange], below: Risk) -> Iterator[Address]:
    """Return the avoided addresses in the ranges whose risk is below `below`, by risk, then oldest first."""
    avoided = sorted(
        (reason.risk, reason.since, number, address_range)
        for address_range in ranges
        for number, reason in address_range.avoided.items()
        if reason.risk < below
    )
    return (address_range.address(number) for *_, number, address_range in avoided)
