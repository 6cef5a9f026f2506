"""Builds the controller's reports from its allocation table.  Does no I/O.

`writer.py` writes the pools' counters and errors to the API.  The refusals are a part of the HTTP document
`/status`, which the command `crier` reads.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from allocator.addresses.table import AllocationTable, Usage
from allocator.config.validation import ConfigFinding
from allocator.controller import Controller
from allocator.events import ServiceEvent
from crier.documents.speaker_documents import HinderedServices
from crier.kube.model.addresses import Network
from crier.kube.model.errors import Problem
from crier.kube.model.pool import Counters, Pool, PoolObject, ends_in_0_or_255
from crier.kube.resources import IP_ADDRESS_POOLS

MAX_INT64: Final = 2**63 - 1
_HUGE_HOST_BITS: Final = 62
"""MetalLB counts a network with at least this many host bits as `MAX_INT64` addresses."""

CONDITION_TYPE: Final = "poolReconcilerValid"
"""The condition in the controller's ConfigurationState that has the pools' errors."""


def pool_capacity(pool: Pool) -> Usage:
    """Return how many addresses the pool contains, by IP family; each number is at most `MAX_INT64`.

    For addresses from DHCP, it is the pool's limit of leases, because the server's range is unknown.
    """
    totals = {4: 0, 6: 0}
    for network in pool.networks:
        host_bits = network.max_prefixlen - network.prefixlen
        count = MAX_INT64 if host_bits >= _HUGE_HOST_BITS else network.num_addresses
        if pool.avoid_buggy_ips and network.version == 4:
            count -= _count_buggy(network)
        totals[network.version] = min(MAX_INT64, totals[network.version] + count)
    return Usage(max(totals[4], pool.max_leases) if pool.uses_dhcp else totals[4], totals[6])


def _count_buggy(network: Network) -> int:
    """Return how many addresses of an IPv4 network end in .0 or .255."""
    if network.prefixlen <= 24:
        return 2 * (network.num_addresses // 256)
    return sum(map(ends_in_0_or_255, {network.network_address, network.broadcast_address}))


def count_pool_addresses(pool: Pool, table: AllocationTable) -> Counters:
    """Return the status of an IPAddressPool: the numbers of its assigned and available addresses."""
    total, used = pool_capacity(pool), table.usage(pool.name)
    return Counters(used.ipv4, used.ipv6, total.ipv4 - used.ipv4, total.ipv6 - used.ipv6)


def pool_findings(
    problems: Iterable[Problem], pools: Iterable[PoolObject], namespace: str
) -> list[ConfigFinding]:
    """Return a finding for each pool with a fault.  If two pools overlap, each of the two has a finding.

    `namespace`: the namespace of pools that could not be decoded.
    """
    objects = {pool.name: pool for pool in pools}
    findings: list[ConfigFinding] = []
    for name, text, overlapped_pool in problems:
        faulty = [objects[each] for each in sorted({name, overlapped_pool}) if each in objects]
        findings += (ConfigFinding.about(IP_ADDRESS_POOLS, pool, text) for pool in faulty)
        if not faulty:  # a pool that could not be decoded has no object, and so no UID
            findings.append(ConfigFinding(IP_ADDRESS_POOLS, namespace, name, "", text))
    return findings


def list_refusals(controller: Controller) -> tuple[HinderedServices, ...]:
    """Return the Services that get no address, by reason.  The remedy names a group's first Service."""
    refused: dict[str, list[ServiceEvent]] = {}
    for event in controller.allocator.reported_events.warnings:
        # Only an Event about a missing address has `why`.
        if event.why:
            refused.setdefault(event.why, []).append(event)
    return tuple(
        HinderedServices(
            why=why,
            remedy=str(found[0].remedy),
            command=found[0].remedy.command,
            services=tuple(event.service for event in found),
        )
        for why, found in refused.items()
    )
