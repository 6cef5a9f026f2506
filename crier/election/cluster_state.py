"""Holds the cluster's objects as one immutable value, from which all plans are made.

A *plan* is what a speaker should announce, in layer 2 or by BGP.  A planner that has seen the previous view
computes only the Services that have changed since.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from typing import Protocol, Self

from msgspec import Struct

from crier.kube.model.addresses import Address, parse_address
from crier.kube.model.advertisement import L2Advertisement, L2AdvertisementObject, read_l2_advertisements
from crier.kube.model.endpoints import EndpointSlice
from crier.kube.model.node import Node
from crier.kube.model.node_subnets import NodeSubnet
from crier.kube.model.pool import Pool, PoolIndex, PoolObject, ResolvePools, read_pools
from crier.kube.model.service import Service
from crier.kube.model.states import ServiceL2Status
from crier.policy.other_hosts import AddressUser


class Configuration(Struct, frozen=True, eq=False):
    """Pools and L2Advertisements that were checked together.  `==` is only true for the same object."""

    pools: PoolIndex
    ads_by_pool: Mapping[str, tuple[L2Advertisement, ...]]
    """The advertisements that select each pool, by the pool's name."""

    @classmethod
    def of(cls, pools: Iterable[Pool], advertisements: Iterable[L2Advertisement]) -> Self:
        index, ads = PoolIndex(pools), tuple(advertisements)
        return cls(
            index,
            {name: tuple(ad for ad in ads if ad.selects_pool(pool)) for name, pool in index.pools.items()},
        )

    @classmethod
    def read(
        cls,
        pools: Iterable[PoolObject],
        advertisements: Iterable[L2AdvertisementObject],
        resolve: ResolvePools = tuple,
    ) -> tuple[Self, tuple[str, ...]]:
        """Return the configuration without what is invalid in the objects, and all problems.

        `resolve` completes the valid pools, for example with addresses that are known only at run time.  By
        default they stay as they are.
        """
        valid_pools, pool_problems = read_pools(pools)
        ads, ad_problems = read_l2_advertisements(advertisements)
        return cls.of(resolve(valid_pools), ads), tuple(map(str, (*pool_problems, *ad_problems)))

    def advertisements(self, pool: Pool, service: Service) -> tuple[L2Advertisement, ...]:
        """Return the advertisements that select the pool and the Service."""
        return tuple(ad for ad in self.ads_by_pool.get(pool.name, ()) if ad.selects_service(service.labels))


class ChangeSet(Struct, frozen=True):
    """The Services that changed between the previous `ClusterView` and this one."""

    number: int
    """Number of this view.  Each view has the number of the previous view plus 1."""
    services: AbstractSet[str]
    """Services whose object or EndpointSlices changed, as `namespace/name`."""


@dataclass(frozen=True, slots=True)
class ClusterView:
    """The objects of the cluster at one moment.  Plans depend on nothing else."""

    services: Mapping[str, Service]
    """The Services, by `namespace/name`."""
    slices: Mapping[str, tuple[EndpointSlice, ...]]
    """The EndpointSlices of each Service, by the `namespace/name` of the Service."""
    nodes: Mapping[str, Node]
    configuration: Configuration | None = field(default=None)
    """The pools and L2Advertisements in use; None before the first valid configuration."""
    node_addresses: Mapping[Address, AddressUser] = field(default_factory=dict)
    """Addresses that lie in a pool although they belong to a node itself, or to another host."""
    metallb_election: bool = False
    """True while some speakers choose a VIP's node by MetalLB's hash alone, as during a migration from
    MetalLB.  Then all speakers must do so, or two nodes would announce one VIP.
    """
    subnets: Mapping[str, tuple[NodeSubnet, ...]] = field(default_factory=dict)
    """The subnets of each node that contain an address of a pool.  Omits nodes whose subnets are unknown."""
    changes: ChangeSet | None = field(default=None, compare=False)
    """The changes since the previous view; None if they are unknown."""
    announcing: Mapping[str, str] = field(default_factory=dict)
    """The node that announces each Service.  Only a program's first view has them; see `AnnotatedNodes`."""

    def changed_services(self, since: int | None) -> AbstractSet[str] | None:
        """Return the Services that changed since the `ClusterView` number `since`, or None if unknown."""
        if self.changes is None or since is None or self.changes.number != since + 1:
            return None
        return self.changes.services

    @property
    def number(self) -> int | None:
        return self.changes.number if self.changes is not None else None


class OfService(Protocol):
    """A Kubernetes object that belongs to a Service, for example an EndpointSlice."""

    @property
    def name(self) -> str: ...
    @property
    def service_key(self) -> str: ...


class ObjectsByService[T: OfService]:
    """Groups objects by their Service, and sorts only the groups that changed."""

    def __init__(self) -> None:
        self.groups: dict[str, tuple[T, ...]] = {}
        """The objects of each Service, sorted by name."""
        self._services: dict[str, str] = {}
        """The Service of each object, both as `namespace/name`."""
        self._keys: dict[str, set[str]] = {}
        """The objects of each Service, as `namespace/name`."""

    def update(self, changed: Iterable[str], objects: Mapping[str, T]) -> set[str]:
        """Update the groups after a change of these objects.

        Returns the Services that the objects belong to now, or belonged to before.
        """
        services: set[str] = set()
        for key in changed:
            if before := self._services.pop(key, ""):
                self._keys[before].discard(key)
                services.add(before)
            if (obj := objects.get(key)) is not None and (service := obj.service_key):
                self._services[key] = service
                self._keys.setdefault(service, set()).add(key)
                services.add(service)
        for service in services:
            if keys := self._keys[service]:
                self.groups[service] = _sorted_by_name(objects[key] for key in keys)
            else:
                del self._keys[service]
                self.groups.pop(service, None)
        return services


def group_by_service[T: OfService](objects: Iterable[T]) -> dict[str, tuple[T, ...]]:
    """Return the objects of each Service, sorted by name."""
    groups: dict[str, list[T]] = {}
    for obj in objects:
        if obj.service_key:
            groups.setdefault(obj.service_key, []).append(obj)
    return {service: _sorted_by_name(group) for service, group in groups.items()}


def find_announcing_nodes(statuses: Iterable[ServiceL2Status]) -> dict[str, str]:
    """Return the node of each announced Service, unless its speaker follows MetalLB's election."""
    return {each.service_key: each.node or each.node_label for each in statuses if not each.is_unplaced}


def _sorted_by_name[T: OfService](objects: Iterable[T]) -> tuple[T, ...]:
    return tuple(sorted(objects, key=lambda obj: obj.name))


def parse_status_addresses(service: Service) -> tuple[Address, ...] | None:
    """Return the Service's addresses in the order of its status; None if one of them is invalid."""
    try:
        return tuple(parse_address(text) for text in service.ingress_ips)
    except ValueError:
        return None
