"""Decides which addresses a *dynamic pool* has at present, i.e. a pool whose addresses come from the LAN.

The entry `::200-::250` of an IPAddressPool stands for these suffixes in the LAN's IPv6 prefix.  The entry
`0.0.0.0/32` stands for leases of the LAN's DHCP server.  The controller publishes the present prefixes and
leases as a `DynamicState`.  With the prefix 2001:db8:1::/64, `resolve_pools` turns the first entry into
2001:db8:1::200-2001:db8:1::250.

The controller, the speakers and the command `crier` all pass their pools through `resolve_pools`, so their
other code sees only ordinary addresses.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from ipaddress import IPv4Network, IPv6Network

from crier.kube.model.address_ranges import ClaimedAddresses
from crier.kube.model.addresses import Network
from crier.kube.model.dynamic_pools import DynamicState, LanReport, LeaseResult
from crier.kube.model.pool import Pool


def resolve_pools(state: DynamicState, pools: Iterable[Pool]) -> tuple[Pool, ...]:
    """Return the pools with their addresses from the LAN, except those that a pool lists explicitly."""
    pools = tuple(pools)
    if not any(pool.is_dynamic for pool in pools):
        return pools
    # Pools must not overlap, but a DHCP server may grant an address that another pool lists.  So the listed
    # addresses are claimed first.  Such an overlap is no mistake of the user, and its error is dropped.
    claimed = ClaimedAddresses()
    for pool in pools:
        for network in pool.networks:
            claimed.add(network, pool.name, problems=[])
    return tuple(_resolve_pool(state, pool, claimed) if pool.is_dynamic else pool for pool in pools)


def _resolve_pool(state: DynamicState, pool: Pool, claimed: ClaimedAddresses) -> Pool:
    prefix = state.prefixes.get(pool.name) if pool.suffixes else None
    pool = replace(pool, prefix=prefix, leases=state.find_granted(pool.name) if pool.uses_dhcp else {})
    networks = list(pool.networks)
    for lan_network in _list_lan_networks(pool):
        networks += claimed.add(lan_network, pool.name, problems=[])  # the parts that no other pool has
    return replace(pool, networks=tuple(networks))


def _list_lan_networks(pool: Pool) -> Iterator[Network]:
    yield from map(IPv4Network, pool.leases.values())
    if pool.prefix is not None:
        first = int(pool.prefix.network_address)
        yield from (
            IPv6Network((first | int(each.network_address), each.prefixlen)) for each in pool.suffixes
        )


def find_newest_results(reports: Iterable[LanReport]) -> dict[int, LeaseResult]:
    """Return the newest result of each lease, by its revision.

    A result says what a speaker has got from the DHCP server.  The revision identifies one version of one
    lease.  Two nodes can report the same lease, because the last report of a dead node stays in the API.
    """
    results = (result for report in reports for result in report.leases)
    return {result.revision: result for result in sorted(results, key=lambda each: each.at)}
