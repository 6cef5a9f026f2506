"""Indexes the assignments by address, and decides whether a further Service may share an address.

Services share an address if they use different ports, and their sharing keys match.  Such keys have the same
`group`: the annotation `metallb.io/allow-shared-ip`, and the namespace if the pool shares only within one.
With externalTrafficPolicy Local, the selectors must be equal too, unless both have `crier.dev/share-local`.

The *holders* of an address are the Services that have it.  Thousands can share one, so no check visits them
all.  `AllocationTable` builds a new index when the pools change.
"""

from __future__ import annotations

import bisect
import itertools
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from typing import Final

from allocator.addresses.address_range import AddressRange
from allocator.addresses.assignment import Assignment, SharingKey
from crier.kube.model.addresses import Address
from crier.kube.model.pool import PoolIndex
from crier.kube.model.service import ServicePort

MAX_NAMED: Final = 10
"""Largest number of Services that one message names."""
MAX_PORT_SETS: Final = 64
"""Largest number of entries in `_SharedAddresses.conflict_below`."""


class Conflict(Enum):
    """Why a Service cannot share an address with its holders."""

    KEY = auto()
    PORT = auto()


@dataclass(slots=True)
class _SharedAddresses:
    """The addresses of one IP version whose holders' sharing keys have the same `group`."""

    numbers: list[int] = field(default_factory=list)
    """The addresses as numbers, sorted."""
    conflict_below: dict[tuple[int, frozenset[ServicePort]], int] = field(default_factory=dict)
    """A cache of where to start a search, by the start of an address range and a Service's ports.

    If 100 Services with port 443 have the range's first 100 addresses, the search for the next Service with
    that port starts at the 101st, instead of finding the same 100 conflicts again.
    """


class HolderIndex:
    """Knows the holders of each address, with their ports and sharing keys."""

    def __init__(self, pools: PoolIndex) -> None:
        self._pools = pools
        self._holders: dict[Address, dict[str, Assignment]] = {}
        self._ports: dict[Address, dict[ServicePort, str]] = {}
        """The Service that uses each port of an address."""
        self._keys: dict[Address, Counter[SharingKey]] = {}
        """The sharing keys of the holders of each shared address.  Thousands of holders have only a few."""
        self._shared: dict[tuple[tuple[str, str], int], _SharedAddresses] = {}
        """By `SharingKey.group` and IP version."""

    def __contains__(self, address: Address) -> bool:
        return address in self._holders

    def services_with(self, address: Address) -> tuple[str, ...]:
        return tuple(sorted(self._holders.get(address, ())))

    def find_shared_ip_annotation(self, address: Address) -> str:
        """Return the annotation by which the holders share the address; "" if nobody can share it."""
        return next((key.shared_ip_annotation for key in self._keys.get(address, ())), "")

    def add(self, address: Address, assignment: Assignment) -> bool:
        """Add a holder.  Return whether it is the first holder of the address."""
        holders = self._holders.setdefault(address, {})
        is_first, key = not holders, assignment.sharing_key
        holders[assignment.service] = assignment
        self._ports.setdefault(address, {}).update(dict.fromkeys(assignment.ports, assignment.service))
        if key.shared_ip_annotation:
            self._keys.setdefault(address, Counter())[key] += 1
        if key.shared_ip_annotation and is_first:
            shared = self._shared.setdefault((key.group, address.version), _SharedAddresses())
            bisect.insort(shared.numbers, int(address))
            # Searches must not start beyond the new address, which may have free ports.
            shared.conflict_below = {
                search: min(number, int(address)) for search, number in shared.conflict_below.items()
            }
        return is_first

    def remove(self, address: Address, assignment: Assignment) -> bool:
        """Remove a holder.  Return whether it was the last holder of the address."""
        holders, ports = self._holders[address], self._ports[address]
        del holders[assignment.service]
        for port in assignment.ports:
            del ports[port]
        is_last, key = not holders, assignment.sharing_key
        if is_last:
            del self._holders[address], self._ports[address]
        if key.shared_ip_annotation:
            self._keys[address] -= Counter([key])
            shared = self._shared[key.group, address.version]
            shared.conflict_below.clear()
            if is_last:
                del self._keys[address]
                del shared.numbers[bisect.bisect_left(shared.numbers, int(address))]
            if not shared.numbers:
                del self._shared[key.group, address.version]
        return is_last

    def add_namespace_to_key(self, address: Address, service: str, key: SharingKey) -> SharingKey:
        """Return the key, with the Service's namespace if the address's pool shares only within one."""
        pool = self._pools.pool_containing(address)
        shares_widely = not key.shared_ip_annotation or pool is None or pool.shares_across_namespaces
        namespace = "" if shares_widely else service.partition("/")[0]
        return key if key.namespace == namespace else replace(key, namespace=namespace)

    def find_conflict(
        self, address: Address, service: str, ports: frozenset[ServicePort], key: SharingKey
    ) -> Conflict | None:
        """Return why the Service cannot share the address with its other holders, or None if it can."""
        if address not in self._holders:
            return None
        if self._find_other_key(address, service, key) is not None:
            return Conflict.KEY
        return Conflict.PORT if self._list_used_ports(address, service, ports) else None

    def _find_other_key(self, address: Address, service: str, key: SharingKey) -> SharingKey | None:
        """Return a key of the address's other holders that the Service's key does not match."""
        holders = self._holders.get(address, {})
        other_holder = next((holder for name, holder in holders.items() if name != service), None)
        if other_holder is None:
            return None
        scoped_key, own = self.add_namespace_to_key(address, service, key), holders.get(service)
        # If the only holder does not share, `_keys` has no entry, so use that holder's key.  Skip a key that
        # only the Service itself has, because the new key replaces it.
        for holder_key, count in self._keys.get(address, {other_holder.sharing_key: 1}).items():
            is_only_own = own is not None and own.sharing_key == holder_key and count == 1
            if not is_only_own and not scoped_key.matches(holder_key):
                return holder_key
        return None

    def _list_used_ports(
        self, address: Address, service: str, ports: frozenset[ServicePort]
    ) -> list[ServicePort]:
        """Return those of the ports that other holders of the address use."""
        used = self._ports.get(address, {})
        return (
            []
            if used.keys().isdisjoint(ports)
            else [port for port in ports if used.get(port, service) != service]
        )

    def explain_conflict(
        self, address: Address, service: str, ports: frozenset[ServicePort], key: SharingKey
    ) -> str:
        """Return the text for the conflict that `find_conflict` has found."""
        if (holder_key := self._find_other_key(address, service, key)) is not None:
            scoped_key = self.add_namespace_to_key(address, service, key)
            return self._explain_key_mismatch(address, service, scoped_key, holder_key)
        port = min(self._list_used_ports(address, service, ports))
        return f'port {port} is already in use on "{address}" by {self._ports[address][port]}'

    def _explain_key_mismatch(
        self, address: Address, service: str, key: SharingKey, holder_key: SharingKey
    ) -> str:
        names = format_service_names(name for name in self._holders[address] if name != service)
        if not key.shared_ip_annotation and not holder_key.shared_ip_annotation:
            return f'"{address}" is in use by {names}'
        if replace(key, namespace=holder_key.namespace).matches(holder_key):
            pool = self._pools.pool_containing(address)
            return f'pool {pool and pool.name} does not share "{address}" with another namespace: {names}'
        text = f'"{address}": can\'t change sharing key for "{service}", address also in use by {names}'
        if key.shared_ip_annotation and key.shared_ip_annotation == holder_key.shared_ip_annotation:
            text += (
                ". Their keys are equal, but not their policies: both need externalTrafficPolicy "
                "Cluster, or both Local and equal selectors, or both the annotation crier.dev/share-local"
            )
        return text

    def find_lowest_shareable(
        self,
        address_range: AddressRange,
        below: int,
        service: str,
        ports: frozenset[ServicePort],
        key: SharingKey,
        is_allowed: Callable[[Address], bool],
    ) -> int:
        """Return the lowest address of the range that the Service can share, as a number.

        Return `below` if there is no lower one.  Skip the addresses that `is_allowed` refuses.
        """
        scoped_key = self.add_namespace_to_key(address_range.address(address_range.start), service, key)
        shared = self._shared.get((scoped_key.group, address_range.version))
        if shared is None:
            return below
        search = address_range.start, ports
        start = max(address_range.start, shared.conflict_below.get(search, 0))
        # The cache may skip an address only for a conflict of ports.  Other obstacles depend on the Service.
        has_only_port_conflicts = True
        for number in itertools.islice(shared.numbers, bisect.bisect_left(shared.numbers, start), None):
            if number >= below:
                break
            address = address_range.address(number)
            if self._ports[address].keys().isdisjoint(ports):
                if all(map(scoped_key.matches, self._keys[address])) and is_allowed(address):
                    return number
                has_only_port_conflicts = False
            if has_only_port_conflicts and len(shared.conflict_below) < MAX_PORT_SETS:
                shared.conflict_below[search] = number + 1
        return below


def format_service_names(services: Iterable[str]) -> str:
    """Return the names of at most `MAX_NAMED` Services for a message, sorted."""
    names = list(itertools.islice(services, MAX_NAMED + 1))
    return ",".join(sorted(names[:MAX_NAMED])) + (",..." if len(names) > MAX_NAMED else "")
