"""Decides which configuration of pools and L2Advertisements the speaker uses.

The planner calls `update` before each plan.  An object with a mistake stays in use in its last valid version.
Without one, for example after a restart, only this object is left out.

A valid configuration may have to wait, too.  If a pool loses 192.0.2.10 while a Service still has this
address, the speaker keeps the old pools until the controller has given the Service another one, as MetalLB
does.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from crier.documents.speaker_documents import Mistake
from crier.election.cluster_state import Configuration, parse_status_addresses
from crier.kube.model.advertisement import L2AdvertisementObject, read_l2_advertisements
from crier.kube.model.pool import PoolObject, ResolvePools, read_pools
from crier.kube.model.service import Service
from crier.kube.model.states import Condition, make_validity_condition
from crier.kube.resources import IP_ADDRESS_POOLS, L2_ADVERTISEMENTS
from crier.policy.last_valid import LastValid
from speaker.controlplane.status import configuration_state as configstate


class ActiveConfig:
    """Keeps the configuration that is in use, and reports the errors of the newest objects."""

    def __init__(self) -> None:
        self.in_use: Configuration | None = None
        self.condition: Condition | None = None
        """The condition for this speaker's ConfigurationState; None before the first `update`."""
        self.why_waiting = ""
        """Why the newest configuration cannot be used yet."""
        self.why_unusable = ""
        """The errors, if no IPAddressPool or no L2Advertisement can be used because of them."""
        self._pools = LastValid(read_pools)
        """Parses the objects, and uses the last valid version of each invalid one.  So does `_ads`."""
        self._ads = LastValid(read_l2_advertisements)
        self._inputs: tuple[object, ...] = ()
        """The inputs of the last `update`, to skip the parsing if they are equal."""
        self._objects_in_use: tuple[object, ...] = ()
        """The objects from which `in_use` was made."""
        self._newest: Configuration | None = None
        """Made from the newest objects.  It becomes `in_use` once it has all announced addresses."""
        self.mistakes: tuple[Mistake, ...] = ()
        """The errors of the newest objects."""

    @property
    def _problems(self) -> str:
        return "; ".join(each.text for each in self.mistakes)

    def update(
        self,
        pools: Iterable[PoolObject],
        advertisements: Iterable[L2AdvertisementObject],
        undecoded: Iterable[Mistake],
        announced: Iterable[Service],
        resolve: ResolvePools = tuple,
    ) -> None:
        """Use what is valid in the newest objects, if it contains all announced addresses.

        `undecoded`: the errors of the objects that could not be decoded.
        `announced`: the Services that any node announces.
        `resolve`: fills in the addresses of the pools that get them at run time, by DHCP or from the LAN's
        IPv6 prefix.  The default, `tuple`, leaves the pools as they are.
        """
        objects = tuple(pool.without_status() for pool in pools), tuple(advertisements), tuple(undecoded)
        if self._inputs != (objects, resolve) or self._newest is None:
            self._inputs = (objects, resolve)
            self._newest = self._read(*objects, resolve)
        self.condition, self.why_waiting = make_validity_condition(configstate.CONDITION, self._problems), ""
        if self._newest is not self.in_use:
            if self.in_use is not None and (why := find_service_outside_pools(self._newest, announced)):
                # Report the wait only after an edit.  With equal objects, a DHCP lease or the IPv6 prefix has
                # changed, and the controller is renumbering the Services.
                if objects != self._objects_in_use:
                    waiting = configstate.waiting_condition(why)
                    self.condition = configstate.with_problems(waiting, self._problems)
                    self.why_waiting = why
                return
            self.in_use, self._objects_in_use = self._newest, objects

    def _read(
        self,
        pools: Sequence[PoolObject],
        advertisements: Sequence[L2AdvertisementObject],
        undecoded: Sequence[Mistake],
        resolve: ResolvePools,
    ) -> Configuration:
        """Return the configuration from the valid objects, and store the errors of all others."""
        valid_pools, pool_problems = self._pools.read(pools)
        valid_ads, ad_problems = self._ads.read(advertisements)
        configuration = Configuration.of(resolve(valid_pools), valid_ads)
        self.mistakes = (
            *undecoded,
            *(Mistake(str(each), IP_ADDRESS_POOLS.kind, each.name) for each in pool_problems),
            *(Mistake(str(each), L2_ADVERTISEMENTS.kind, each.name) for each in ad_problems),
        )
        # There are L2Advertisements, but no valid one selects a pool.
        lacks_ads = bool(advertisements) and not any(configuration.ads_by_pool.values())
        self.why_unusable = self._problems if lacks_ads or not configuration.pools.pools else ""
        return configuration

    def find_lost_service(self, services: Iterable[Service]) -> str:
        """Return an error that names a Service whose address is in no pool because of a mistake, or "".

        Speakers that did not restart since then still announce it, with the previous version of the pool.
        """
        faulty_pools = {each.name for each in self.mistakes if each.kind == IP_ADDRESS_POOLS.kind}
        if self.in_use is None or not faulty_pools:
            return ""
        for service in services:
            pool = service.allocated_from
            ips = parse_status_addresses(service) if pool in faulty_pools else ()
            if ips and self.in_use.pools.pool_that_may_allocate_all(ips, pool) is None:
                return (
                    f"service {service.key} has {', '.join(map(str, ips))} from pool {pool}: {self._problems}"
                )
        return ""


def find_service_outside_pools(configuration: Configuration, announced: Iterable[Service]) -> str:
    """Return an error that names a Service with an address outside of the new pools, or ""."""
    for service in sorted(announced, key=lambda service: service.key):
        ips = parse_status_addresses(service)
        if ips and configuration.pools.pool_that_may_allocate_all(ips, service.allocated_from) is None:
            shown = ", ".join(map(str, ips))
            return (
                f"service {service.key!r} has not moved yet: {shown} is in no pool of the new configuration"
            )
    return ""
