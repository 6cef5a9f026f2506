"""Decides which DHCP leases a speaker must hold, and accepts the addresses that it reports.  Does no I/O.

The controller calls `update` after each pass over the Services, and publishes the list.  For each pool with
the entry `0.0.0.0/32`, one speaker is the DHCP client.  The life of a lease:

1. The Service `web` waits for an address of the pool.  The list gets a lease with a made-up MAC address.  Its
   `client` names `web`, or a group of Services that share an address.
2. The speaker gets 192.0.2.57 from the server, and reports this *grant* as the lease's *result*.
3. The controller stores the grant in the lease, and `web` gets the address.  If a node has that address, or a
   host replies to the ARP probe during its *trial*, the controller has the speaker *decline* it instead.  If
   declining cannot help, `keep_leased_address` ends the trial, and `web` keeps the address.
4. `web` is deleted.  The lease is *released*, but stays in the list for a minute, so that the speaker sends
   the RELEASE.  Until then it counts for the pool's limits, so a tenant cannot empty the server's range by
   creating and deleting Services.

Each change of a lease gives it a new number, its *revision*.  A result names the revision that it is for, so
a late result for an earlier one is ignored.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Iterable, Mapping
from math import inf
from typing import Final

from msgspec.structs import replace

from allocator.addresses.avoided import UNUSABLE, Risk
from allocator.addresses.dhcp import LeaseKey
from allocator.addresses.reconcile import Allocator
from allocator.addresses.table import AllocationTable
from allocator.features.dynamic_pools.conflict_limit import ConflictLimit
from crier.kube.model.addresses import Address
from crier.kube.model.annotation_values import MAX_LEASES
from crier.kube.model.annotations import MAX_LEASES_ANNOTATION, MAX_NAMESPACE_LEASES_ANNOTATION
from crier.kube.model.dynamic_pools import Conflict, Grant, LanReport, LeaseResult, WantedLease
from crier.kube.model.pool import ends_in_0_or_255
from crier.kube.model.service import Service
from crier.policy.dynamic_pools import find_newest_results

RELEASE_DURATION: Final = 60.0
"""Seconds for which a released lease stays in the list."""
REPORT_TIMEOUT: Final = 15.0
"""Seconds after which a new lease without any result is a problem."""
NO_CLIENT: Final = "no speaker requests the lease: an L2Advertisement must select the pool and a node"
HOST_NAME_SUFFIX: Final = "-crier"
"""Keeps a Service from taking the DNS name of a real host in the router."""


class DhcpLeases:
    """The list of the wanted leases.  Call `update` after each pass of the allocator, and at `next_at`."""

    def __init__(self, stored: Iterable[WantedLease], conflicts: Iterable[Conflict] = ()) -> None:
        self.limit = ConflictLimit(conflicts)
        self.leases = {LeaseKey(each.pool, each.client): each for each in stored}
        self.problems: dict[str, str] = {}
        """For each Service, why it gets no lease, or why its lease is not renewed."""
        self.next_at = inf
        self._revision = max((each.revision for each in self.leases.values()), default=0)
        self._results: dict[int, LeaseResult] = {}
        """The newest result that a speaker has reported, by the revision of its lease."""

    def update(
        self,
        allocator: Allocator,
        services: Mapping[str, Service],
        reports: Iterable[LanReport],
        *,
        cluster_id: str,
        now: float,
    ) -> None:
        """Bring the list up to date.  `cluster_id` makes the MAC addresses differ from another cluster's."""
        table, awaited = allocator.table, allocator.awaited_leases
        self.problems, self.next_at = {}, inf
        self.limit.expire(now)
        for key, lease in self.leases.items():
            if lease.revised_at > now:  # the clock was ahead then, which must not prolong the timeouts
                self.leases[key] = replace(lease, revised_at=int(now))
        self._results = find_newest_results(reports)
        waiting: dict[LeaseKey, list[str]] = {}
        for service, key in awaited.items():
            waiting.setdefault(key, []).append(service)
        for key, listed_lease in tuple(self.leases.items()):
            users = [*waiting.get(key, ()), *_find_users(listed_lease, table, services)]
            if listed_lease.is_released or not users:
                self._release(key, now)
                continue
            lease = self._use_result(listed_lease, allocator, now)
            if key in waiting:
                lease = self._decline_if_unusable(lease, table, now)
            lease = self.leases[key] = self._decline_if_in_use(lease, allocator, now)
            if problem := self._find_problem(lease, table, now):
                self.problems |= dict.fromkeys(users, f"{problem} (MAC address {lease.mac})")
        self._add_leases(waiting, table, cluster_id, now)

    def _revise(self, lease: WantedLease, now: float, **changes: object) -> WantedLease:
        """Return the lease with a new revision, which makes all earlier results obsolete."""
        self._revision = max(self._revision + 1, int(now))  # unique even if the stored list was lost
        return replace(lease, revision=self._revision, revised_at=int(now), **changes)

    def _release(self, key: LeaseKey, now: float) -> None:
        if not self.leases[key].is_released:
            self.leases[key] = self._revise(self.leases[key], now, is_released=True, declined=None)
        if (ends_at := self.leases[key].revised_at + RELEASE_DURATION) <= now:
            del self.leases[key]
        else:
            self.next_at = min(self.next_at, ends_at)

    def _use_result(self, lease: WantedLease, allocator: Allocator, now: float) -> WantedLease:
        """Return the lease with the address that a speaker has got, or with an address to decline."""
        result = self._results.get(lease.revision)
        if result is None or result.grant is None:
            return lease
        if lease.grant is None or lease.grant.address != result.grant.address:
            return self._use_new_address(lease, result.grant, allocator.table, now)
        # The server has granted the address that the Services have already.
        if lease.declined is not None and lease.declined.address == lease.grant.address:
            # The speaker has declined just that address, so declining it again would not help.
            allocator.keep_leased_address(lease.grant.address, "the DHCP server has granted it again")
        elif result.grant == lease.grant and (result.problem or lease.declined is None):
            return lease  # nothing is new
        # Store a new server or lease time, or that the server no longer grants an unusable address.
        return self._revise(lease, now, grant=result.grant, declined=None)

    def _use_new_address(
        self, lease: WantedLease, grant: Grant, table: AllocationTable, now: float
    ) -> WantedLease:
        """Return the lease after the server has granted its first address, or another than before."""
        if _find_obstacle(grant, lease.pool, table):
            return self._revise(lease, now, declined=grant)
        if self._is_granted_to_a_lease(grant.address):
            return lease  # wait until the other lease has got a NAK, and has moved to a new address
        return self._revise(lease, now, grant=grant, declined=None)

    def _decline_if_unusable(self, lease: WantedLease, table: AllocationTable, now: float) -> WantedLease:
        """Return the lease with its address declined, if no Service has it and none may get it any more."""
        grant = lease.grant
        if grant is None or table.services_with(grant.address):
            return lease
        if _find_obstacle(grant, lease.pool, table):
            return self._revise(lease, now, grant=None, declined=grant)
        return lease

    def _decline_if_in_use(self, lease: WantedLease, allocator: Allocator, now: float) -> WantedLease:
        """Return the lease with its address declined, if that has failed its trial, within the limit."""
        if lease.grant is None or lease.declined is not None:
            return lease
        address, trials, table = lease.grant.address, allocator.trials, allocator.table
        holders = table.services_with(address)
        # The allocator suspends the trial of an address that has failed it, and waits for another address.  A
        # risk from `UNUSABLE` on means that the address probably does not work, as after an ARP reply.
        has_failed_trial = any(map(trials.is_suspended, holders))
        if not has_failed_trial or table.avoided.reason_to_avoid(address).risk < UNUSABLE:
            return lease
        arp_reply = table.taken.get(address)
        # Declines are rate-limited, or proxy ARP would empty the server's range.
        allowed_at = self.limit.find_earliest_decline(lease.pool, arp_reply.mac) if arp_reply else now
        if any(address not in trials.untried_addresses(service) for service in holders):  # past its trial
            allocator.keep_leased_address(address, "another Service uses it already")
        elif allowed_at == inf:
            why = "hosts have answered for too many addresses of the DHCP server (proxy ARP?)"
            allocator.keep_leased_address(address, why)
        elif now < allowed_at:
            self.next_at = min(self.next_at, allowed_at)
        else:
            if arp_reply:
                self.limit.add(lease.pool, arp_reply.mac, now)
            return self._revise(lease, now, declined=lease.grant)
        return lease

    def _is_granted_to_a_lease(self, address: Address) -> bool:
        """Return whether a lease has the address, and no speaker has reported another one for that lease."""
        for lease in self.leases.values():
            if lease.grant is not None and lease.grant.address == address and not lease.is_released:
                result = self._results.get(lease.revision)
                return result is None or result.grant is None or result.grant.address == address
        return False

    def _find_problem(self, lease: WantedLease, table: AllocationTable, now: float) -> str:
        """Return why the lease has no usable address or is not renewed; "" if all is well."""
        result = self._results.get(lease.revision)
        if result is not None and result.problem:
            return result.problem
        if lease.declined is not None:
            obstacle = _find_obstacle(lease.declined, lease.pool, table) or "in use by another host"
            return f"the DHCP server has granted {lease.declined.address}, which is {obstacle}"
        if lease.grant is not None:
            return ""
        if result is not None and result.grant is not None:
            return f"the DHCP server has granted {result.grant.address}, which another Service still has"
        if now < (timeout_at := lease.revised_at + REPORT_TIMEOUT):
            self.next_at = min(self.next_at, timeout_at)
            return ""
        return NO_CLIENT

    def _add_leases(
        self, waiting: Mapping[LeaseKey, list[str]], table: AllocationTable, cluster_id: str, now: float
    ) -> None:
        """Add the leases for which Services wait, as far as the limits allow."""
        in_pool = Counter(each.pool for each in self.leases.values())
        in_namespace = Counter((each.pool, _namespace(each.service)) for each in self.leases.values())
        for key, services in waiting.items():
            listed_lease, pool = self.leases.get(key), table.pools.pools.get(key.pool)
            if pool is None or (listed_lease is not None and not listed_lease.is_released):
                continue
            service, namespace = services[0], _namespace(services[0])
            if listed_lease is not None:  # it still counts for the limits
                self.leases[key] = self._revise(listed_lease, now, is_released=False, grant=None)
            elif in_namespace[pool.name, namespace] >= pool.max_namespace_leases:
                limit = f"{pool.max_namespace_leases} DHCP leases ({MAX_NAMESPACE_LEASES_ANNOTATION})"
                self.problems |= dict.fromkeys(
                    services, f"its namespace has reached the pool's limit of {limit}"
                )
            elif in_pool[pool.name] >= pool.max_leases or len(self.leases) >= MAX_LEASES:
                limit = f"{pool.max_leases} DHCP leases ({MAX_LEASES_ANNOTATION}), or all pools {MAX_LEASES}"
                self.problems |= dict.fromkeys(services, f"the pool has reached its limit of {limit}")
            else:
                lease = WantedLease(
                    key.pool, key.client, service, _make_mac(cluster_id, key.client), _make_host_name(service)
                )
                self.leases[key] = self._revise(lease, now)
                self.next_at = min(self.next_at, now + REPORT_TIMEOUT)
                in_pool[pool.name] += 1
                in_namespace[pool.name, namespace] += 1


def _find_users(
    lease: WantedLease, table: AllocationTable, services: Mapping[str, Service]
) -> tuple[str, ...]:
    """Return the Services that have the lease's address, or are about to get it."""
    if lease.grant is None:
        return ()
    pool = table.pools.pools.get(lease.pool)
    # If the server has granted a new address, the pool still has the old one until the controller has stored
    # the change.  The Services have the pool's address.
    published_address = pool.leases.get(lease.client) if pool else None
    if holders := table.services_with(published_address or lease.grant.address):
        return holders
    # While its pool is missing or invalid, a Service keeps its address only in its status.
    service = services.get(lease.service)
    return (lease.service,) if service and str(lease.grant.address) in service.ingress_ips else ()


def _find_obstacle(grant: Grant, pool_name: str, table: AllocationTable) -> str:
    """Return why no Service may get a granted address, as the end of "ADDRESS is ..."; or ""."""
    reason = table.avoided.reason_to_avoid(grant.address)
    containing = table.pools.pool_containing(grant.address)
    if reason.risk >= Risk.SUBNET_ADDRESS:  # a network or broadcast address, or one of a node or gateway
        return reason.what
    if containing is not None and not containing.uses_dhcp:
        return f"in pool {containing.name}"
    pool = table.pools.pools.get(pool_name)
    if pool and pool.avoid_buggy_ips and ends_in_0_or_255(grant.address):
        return "excluded by avoidBuggyIPs"
    return ""


def _make_mac(cluster_id: str, client: str) -> str:
    """Return a locally administered MAC address.  Users reserve addresses for it, so it must never change."""
    return (b"\x02" + hashlib.sha256(f"{cluster_id}/{client}".encode()).digest()[:5]).hex(":")


def _make_host_name(service: str) -> str:
    namespace, _, name = service.partition("/")
    return f"{name}-{namespace}"[: 63 - len(HOST_NAME_SUFFIX)] + HOST_NAME_SUFFIX


def _namespace(service: str) -> str:
    return service.partition("/")[0]
