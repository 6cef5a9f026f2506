"""Turns IP networks into the elements of an nftables set with the flag `interval`.

The kernel stores each interval as two elements: its first address, and the address after its last.
"""

from __future__ import annotations

from functools import lru_cache
from ipaddress import IPv4Network, IPv6Network, collapse_addresses

from crier.net.nftables.expressions import FAMILIES
from crier.net.nftables.ruleset import Element


@lru_cache(maxsize=16)
def list_bounds(networks: frozenset[IPv4Network | IPv6Network], version: int) -> list[int]:
    """Return the first address of each interval and the one after its last, in ascending order."""
    bounds: set[int] = set()
    for network in collapse_addresses(each for each in networks if each.version == version):  # type: ignore[type-var]
        # The XOR removes the bound between two adjacent networks, so that they make one interval.
        bounds ^= {int(network.network_address), int(network.broadcast_address) + 1}
    return sorted(bounds)


def list_intervals(networks: frozenset[IPv4Network | IPv6Network], version: int) -> frozenset[Element]:
    """Return the set elements for the networks of one IP version."""
    size = FAMILIES[version].size
    return frozenset(
        # The bounds alternate: a start, then an end.
        Element(bound.to_bytes(size), ends_interval=bool(index % 2))
        for index, bound in enumerate(list_bounds(networks, version))
        if bound < 256**size  # an interval that includes the last address has no end
    )
