"""Decodes and validates IPAddressPools: the addresses for Services, and which Services may use them.

`PoolObject` is the object as the API has it, `read_pools` turns it into a valid `Pool`, and `PoolIndex` finds
the pool of an address.

A *dynamic* pool gets addresses from the LAN: the entry `::200-::250` means these last 64 bits (*suffixes*) in
the LAN's IPv6 prefix, and `0.0.0.0/32` means DHCP leases.  `read_pools` omits these addresses, and
`crier/policy/dynamic_pools.py` adds them.

The `...Wire` structs mirror the needed fields of the API's JSON.  A parser appends each error to `problems`.
"""

from __future__ import annotations

import bisect
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from ipaddress import IPv4Address, IPv6Address, IPv6Network, ip_network
from itertools import islice
from typing import Final, TypeAlias

import msgspec

from crier.kube.model.address_ranges import (
    DHCP_ENTRY,
    FORMS,
    SUFFIX_MASK,
    ClaimedAddresses,
    is_suffix,
    is_suffix_entry,
    parse_networks,
)
from crier.kube.model.addresses import Address, Network
from crier.kube.model.annotations import (
    ALERT_UNANNOUNCED,
    GATEWAYS_ANNOTATION,
    MAX_LEASES_ANNOTATION,
    MAX_NAMESPACE_LEASES_ANNOTATION,
    SHARE_ACROSS_NAMESPACES,
    read_value,
)
from crier.kube.model.errors import Parsed, Problem, oldest_spec_first, parse_object, quote
from crier.kube.model.selector import Selector, SelectorWire, any_matches, list_duplicates, parse_selectors
from crier.kube.model.wire import NO_LABELS, ConfigMetaWire, ObjectDecoder, SpecObject

MAX_NETWORKS: Final = 65536
"""Limit for the networks of all pools together. A range of addresses can consist of many networks."""
DEFAULT_MAX_LEASES, DEFAULT_MAX_NAMESPACE_LEASES = 32, 10
"""The limits for the DHCP leases of one pool.  The range of a home router has about 100 to 200 addresses."""


class _AllocationWire(msgspec.Struct, frozen=True, rename="camel"):
    priority: int | None = None
    namespaces: tuple[str, ...] | None = None
    namespace_selectors: tuple[SelectorWire, ...] | None = None
    service_selectors: tuple[SelectorWire, ...] | None = None


class _SpecWire(msgspec.Struct, frozen=True, rename="camel"):
    addresses: tuple[str, ...] | None = None
    auto_assign: bool | None = None
    avoid_buggy_ips: bool | None = msgspec.field(default=None, name="avoidBuggyIPs")
    service_allocation: _AllocationWire | None = None


class Counters(msgspec.Struct, frozen=True, gc=False):
    """The status of an IPAddressPool: how many addresses are assigned and available; -1 if it is unknown."""

    assigned_ipv4: int = msgspec.field(default=-1, name="assignedIPv4")
    assigned_ipv6: int = msgspec.field(default=-1, name="assignedIPv6")
    available_ipv4: int = msgspec.field(default=-1, name="availableIPv4")
    available_ipv6: int = msgspec.field(default=-1, name="availableIPv6")


@dataclass(frozen=True, slots=True, kw_only=True)
class PoolObject(SpecObject[_SpecWire]):
    """An IPAddressPool as the API returns it. Its values can be invalid."""

    resource_version: str = ""
    counters: Counters | None = None
    document: bytes = field(default=b"", compare=False, repr=False)
    """The JSON of the object. The controller needs it to replace the status."""
    has_suffixes: bool = False
    """True if an entry like `::200-::250` needs the LAN's IPv6 prefix."""

    kind, _decoder = "IPAddressPool", ObjectDecoder(ConfigMetaWire, _SpecWire, Counters)

    @property
    def alerts_unannounced(self) -> bool:
        return read_value(self.annotations, ALERT_UNANNOUNCED, default=True)

    @property
    def gateways(self) -> str:
        """The annotation with the routers for replies to clients.  A mistake in it leaves the pool valid."""
        return self.annotations.get(GATEWAYS_ANNOTATION, "")

    @property
    def uses_dhcp(self) -> bool:
        return DHCP_ENTRY in (self.spec.addresses or ())

    @property
    def is_dynamic(self) -> bool:
        return self.has_suffixes or self.uses_dhcp

    def without_status(self) -> PoolObject:
        """Return a copy for the key of a cache, because the status changes with each allocation."""
        return replace(self, resource_version="", counters=None, document=b"")

    @classmethod
    def decode(cls, data: bytes) -> PoolObject:
        """Decode the JSON of an IPAddressPool. Raises DecodeError if it is invalid."""
        meta, spec, counters = cls._decoder.decode(data)
        return cls._of(
            meta,
            spec,
            resource_version=meta.resource_version or "",
            # All counters are unknown until the controller has written the status.
            counters=None if counters == Counters() else counters,
            document=data,
            has_suffixes=any(map(is_suffix_entry, spec.addresses or ())),
        )


@dataclass(frozen=True, slots=True)
class Allocation:
    """Selects the Services that may use a pool (`spec.serviceAllocation`)."""

    priority: int = 0
    """Pools with a lower priority are used first, and pools with 0 last."""
    namespaces: frozenset[str] = frozenset()
    namespace_selectors: tuple[Selector, ...] = ()
    service_selectors: tuple[Selector, ...] = ()
    invalid: bool = False
    """True if there are errors. Then Services keep their addresses, and none gets a new one."""

    def why_not_allowed(
        self, namespace: str, namespace_labels: Mapping[str, str], service_labels: Mapping[str, str]
    ) -> str:
        """Return the reason why a Service may not use the pool, or "" if it may."""
        if self.invalid:
            return "has errors in its serviceAllocation"
        if (self.namespaces or self.namespace_selectors) and not (
            namespace in self.namespaces
            or any(selector.matches(namespace_labels) for selector in self.namespace_selectors)
        ):
            return f'is not for namespace "{namespace}"'
        if not any_matches(self.service_selectors, service_labels):  # without selectors, all Services match
            return "no serviceSelector matches the service's labels"
        return ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Pool:
    """An IPAddressPool whose values are valid."""

    name: str
    networks: tuple[Network, ...]
    """All addresses of the pool, in the order of the spec. A range like `192.0.2.1-192.0.2.9` is split into
    networks."""
    auto_assign: bool = True
    """If False, only Services that request this pool or one of its addresses may use it."""
    avoid_buggy_ips: bool = False
    """If True, never allocate an IPv4 address that ends in .0 or .255."""
    allocation: Allocation | None = None
    shares_across_namespaces: bool = True
    """If False, Services of different namespaces may not share an address."""
    labels: Mapping[str, str] = field(default=NO_LABELS)
    items: tuple[tuple[Network, ...], ...] = ()
    """The networks of the pool, grouped by the entries of `spec.addresses` that contain them."""
    overlapping: tuple[Network, ...] = ()
    """The networks of the spec that an older pool has, wholly or in part.  `networks` lacks those parts."""
    since: str = field(default="", compare=False)
    """Time of the last change of its spec (RFC 3339)."""
    suffixes: tuple[Network, ...] = ()
    """The entries like `::200-::250`.  `networks` has these suffixes in the `prefix`."""
    prefix: IPv6Network | None = None
    """The LAN's IPv6 prefix; None if the pool has no suffixes, or no node has reported a prefix."""
    uses_dhcp: bool = False
    """True if the pool gets its IPv4 addresses from a DHCP server."""
    leases: Mapping[str, IPv4Address] = field(default_factory=dict, hash=False)
    """The address of each DHCP client: a Service, or Services that share it.  `networks` has them, too."""
    max_leases: int = DEFAULT_MAX_LEASES
    max_namespace_leases: int = DEFAULT_MAX_NAMESPACE_LEASES

    @property
    def is_dynamic(self) -> bool:
        return bool(self.suffixes) or self.uses_dhcp

    @property
    def versions(self) -> set[int]:
        """The IP versions of the pool's addresses, including those that the LAN has yet to provide."""
        listed: set[int] = {network.version for network in (*self.networks, *self.suffixes)}
        return listed | {4} if self.uses_dhcp else listed

    def has_suffix_of(self, address: Address) -> bool:
        """Return whether the last 64 bits of an IPv6 address are among the pool's suffixes."""
        suffix = IPv6Address(int(address) & SUFFIX_MASK)
        return address.version == 6 and any(suffix in network for network in self.suffixes)

    def move_to_prefix(self, address: Address) -> Address:
        """Return the pool's address with the same suffix; the address itself if the pool has none."""
        if self.prefix is None or not self.has_suffix_of(address):
            return address
        return self.prefix[int(address) & SUFFIX_MASK]


ResolvePools: TypeAlias = Callable[[Iterable[Pool]], tuple[Pool, ...]]
"""A function that adds the addresses from the LAN to the dynamic ones among the pools."""


def ends_in_0_or_255(address: Address) -> bool:
    """Return True for an IPv4 address that ends in .0 or .255. Some old devices refuse such addresses."""
    return isinstance(address, IPv4Address) and int(address) & 0xFF in (0x00, 0xFF)


class PoolIndex:
    """Finds the pool that contains an address, fast even with many pools. Pools do not overlap."""

    __slots__ = ("_ends", "_pools", "_starts", "pools")

    def __init__(self, pools: Iterable[Pool]) -> None:
        self.pools: Mapping[str, Pool] = {pool.name: pool for pool in pools}
        # For each IP version, three parallel lists, sorted by start: each network's first address, last
        # address and pool.
        self._starts: dict[int, list[int]] = {4: [], 6: []}
        self._ends: dict[int, list[int]] = {4: [], 6: []}
        self._pools: dict[int, list[Pool]] = {4: [], 6: []}
        spans = sorted(
            (network.version, int(network.network_address), int(network.broadcast_address), pool.name)
            for pool in self.pools.values()
            for network in pool.networks
        )
        for version, start, end, name in spans:
            self._starts[version].append(start)
            self._ends[version].append(end)
            self._pools[version].append(self.pools[name])

    def pool_containing(self, address: Address) -> Pool | None:
        """Return the pool that contains the address, or None.

        Some addresses in a pool must not be allocated, for example with `avoid_buggy_ips`. This method also
        finds their pool, and `pool_that_may_allocate` does not.
        """
        version, number = address.version, int(address)
        at = bisect.bisect_right(self._starts[version], number) - 1
        if at < 0 or number > self._ends[version][at]:
            return None
        return self._pools[version][at]

    @property
    def lan_prefixes(self) -> set[IPv6Network]:
        """The LANs' IPv6 prefixes that the pools with suffixes use at present."""
        return {pool.prefix for pool in self.pools.values() if pool.prefix is not None}

    def pool_with_suffix_of(self, address: Address) -> Pool | None:
        """Return the pool whose suffixes contain the last 64 bits of the address, or None."""
        return next((pool for pool in self.pools.values() if pool.has_suffix_of(address)), None)

    def lists_as_single_address(self, address: Address) -> bool:
        """Return whether an entry of a pool's `spec.addresses` is exactly this address, as `192.0.2.7/32`."""
        pool = self.pool_that_may_allocate(address)
        return pool is not None and (ip_network(address),) in pool.items

    def overlaps(self, network: Network) -> bool:
        """Return whether a pool contains an address of this network."""
        version, first = network.version, int(network.network_address)
        at = bisect.bisect_right(self._starts[version], int(network.broadcast_address)) - 1
        return at >= 0 and self._ends[version][at] >= first

    def pool_that_may_allocate(self, address: Address, given_by: str = "") -> Pool | None:
        """Return the pool from which the controller may allocate this address, or None."""
        pool = self.pools.get(given_by)
        if pool is None or not any(address in network for network in pool.overlapping):
            pool = self.pool_containing(address)
        return None if pool is None or (pool.avoid_buggy_ips and ends_in_0_or_255(address)) else pool

    def pool_that_may_allocate_all(self, addresses: Sequence[Address], given_by: str = "") -> Pool | None:
        """Return the pool from which the controller may allocate all these addresses, or None.

        `given_by`: the pool from which a Service has them.  They stay in it although another pool overlaps.
        """
        pools = [self.pool_that_may_allocate(address, given_by) for address in addresses]
        if not pools or any(pool is None or pool is not pools[0] for pool in pools):
            return None
        return pools[0]


def read_pools(objects: Iterable[PoolObject]) -> Parsed[Pool]:
    """Return what can be used of the IPAddressPools, sorted by name, and all errors.

    An invalid entry of `spec.addresses` is left out, and so is a pool without valid entries. If several pools
    have a free address, it belongs to the pool that has not changed for the longest time.  These pools also
    come first for `MAX_NETWORKS`.
    """
    problems: list[Problem] = []
    pools: dict[str, Pool] = {}
    claimed, room = ClaimedAddresses(), MAX_NETWORKS
    for source in sorted(objects, key=oldest_spec_first):
        pool = parse_object(source, partial(_parse_pool, room=room), problems)
        pool = _claim(claimed, pool, room, problems)
        room -= min(room, max(sum(map(len, pool.items)), len(pool.networks) + len(pool.suffixes)))
        if pool.networks or pool.overlapping or pool.is_dynamic:
            pools[pool.name] = pool
    return Parsed(tuple(pools[name] for name in sorted(pools)), tuple(problems))


def _claim(claimed: ClaimedAddresses, pool: Pool, room: int, problems: list[Problem]) -> Pool:
    """Return the pool without the addresses that an older pool has.  Each overlap is an error."""
    overlapping: list[Network] = []

    def list_free_parts(networks: Iterable[Network]) -> Iterator[Network]:
        for network in networks:
            errors_before, parts = len(problems), claimed.add(network, pool.name, problems)
            if len(problems) > errors_before:
                overlapping.append(network)
            yield from parts

    # One overlap can split a network into a hundred parts.
    networks = tuple(islice(list_free_parts(pool.networks), room))
    suffixes = tuple(islice(list_free_parts(pool.suffixes), room - len(networks)))
    return replace(pool, networks=networks, suffixes=suffixes, overlapping=tuple(overlapping))


def _parse_addresses(entries: Sequence[str], problems: list[str], room: int) -> list[tuple[Network, ...]]:
    """Return the networks of each valid entry of `spec.addresses`, except that for DHCP; at most `room`."""
    items: list[tuple[Network, ...]] = []
    total = 0
    if not entries:
        problems.append(f"spec.addresses: pool has no prefixes defined: {FORMS}")
    for index, text in enumerate(entries):
        if text == DHCP_ENTRY:
            continue
        try:
            networks = parse_networks(text)
        except ValueError as problem:
            problems.append(f"spec.addresses[{index}]: {problem}")
            continue
        total += len(networks)
        if total > room:
            problems.append(
                f"spec.addresses[{index}]: all pools together have more than {MAX_NETWORKS} networks: "
                "write ADDRESS/BITS instead of ranges, each of which can be hundreds of networks"
            )
            break
        items.append(networks)
    return items


def _parse_pool(source: PoolObject, problems: list[str], room: int) -> Pool:
    spec, annotations = source.spec, source.annotations
    items = _parse_addresses(spec.addresses or (), problems, room)
    explicit_networks: list[Network] = []
    suffixes: list[Network] = []
    for networks in items:
        if is_suffix(networks[-1].broadcast_address):
            suffixes += networks
        else:
            explicit_networks += networks
    uses_dhcp = source.uses_dhcp
    if uses_dhcp and any(network.version == 4 for network in explicit_networks):
        problems.append(f"spec.addresses: {DHCP_ENTRY} (DHCP) must be the pool's only IPv4 entry")
        uses_dhcp = False
    return Pool(
        name=source.name,
        networks=tuple(explicit_networks),
        suffixes=tuple(suffixes),
        uses_dhcp=uses_dhcp,
        max_leases=read_value(annotations, MAX_LEASES_ANNOTATION, DEFAULT_MAX_LEASES),
        max_namespace_leases=read_value(
            annotations, MAX_NAMESPACE_LEASES_ANNOTATION, DEFAULT_MAX_NAMESPACE_LEASES
        ),
        auto_assign=spec.auto_assign is not False,
        avoid_buggy_ips=spec.avoid_buggy_ips is True,
        allocation=_parse_allocation(spec.service_allocation, problems),
        shares_across_namespaces=read_value(annotations, SHARE_ACROSS_NAMESPACES, default=True),
        labels=source.labels,
        items=tuple(items),
        since=source.since,
    )


def _parse_allocation(spec: _AllocationWire | None, problems: list[str]) -> Allocation | None:
    if spec is None:
        return None
    path = "spec.serviceAllocation"
    namespaces = spec.namespaces or ()
    found = [
        f"{path}.namespaces: duplicate definition in namespaces field: {quote(namespace)}"
        for namespace in list_duplicates(namespaces)
    ]
    allocation = Allocation(
        priority=spec.priority or 0,
        namespaces=frozenset(namespaces),
        namespace_selectors=parse_selectors(spec.namespace_selectors, f"{path}.namespaceSelectors", found),
        service_selectors=parse_selectors(spec.service_selectors, f"{path}.serviceSelectors", found),
    )
    problems += found
    return replace(allocation, invalid=True) if found else allocation
