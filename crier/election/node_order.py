"""Sorts the nodes that may announce a VIP.  The first one that works announces it.

The controller and all speakers use this order, and so agree on that node.  The order begins as MetalLB's, so
that a cluster can run the speakers of both during a migration.
"""

from __future__ import annotations

from bisect import insort
from collections.abc import Callable, Collection, Container, Iterable
from collections.abc import Set as AbstractSet
from hashlib import sha256
from ipaddress import IPv4Address, IPv6Address


def sort_candidates(
    order: Iterable[str],
    tiers: Iterable[AbstractSet[str]],
    placed_on: str,
    *,
    only_on: Container[str] | None,
    not_on: Collection[str],
) -> tuple[tuple[str, ...], tuple[int, ...]]:
    """Return the candidates for a Service, best first, and the number of candidates in each tier.

    The *candidates* are the nodes that may own the Service's VIP.  A VIP does not move between nodes of one
    tier while its owner works.

    `order`: the nodes in MetalLB's order.  A node that is in no tier is not a candidate.
    `tiers`: sets of equally preferred nodes, the most preferred first.
    `placed_on`: the node that comes first in its tier, because the controller has placed the Service there.
    If it is "", the sizes are (), which selects MetalLB's election: the first working candidate always owns
    the VIP.
    `only_on`: the only nodes that can serve the Service, or None.  `not_on`: the drained nodes.
    """
    if only_on is not None:
        order = filter(only_on.__contains__, order)
    order = tuple(node for node in order if node not in not_on) if not_on else tuple(order)
    candidates: list[str] = []
    sizes: list[int] = []
    for tier in tiers:
        start = len(candidates)
        candidates += filter(tier.__contains__, order)
        if placed_on in tier and placed_on in order:
            candidates.remove(placed_on)
            candidates.insert(start, placed_on)
        if len(candidates) > start:
            sizes.append(len(candidates) - start)
    return tuple(candidates), tuple(sizes) if placed_on else ()


def sort_by_metallb_hash(address: IPv4Address | IPv6Address | str, nodes: Iterable[str]) -> tuple[str, ...]:
    """Return the nodes in MetalLB's order, which is that of SHA-256 of `node#address`.

    `address`: the first address of the Service.  Python and Go write it in the same form (RFC 5952), so the
    hashes are the same as in MetalLB.
    """
    return tuple(sorted(nodes, key=_hash_with(address)))


def insert_by_metallb_hash(
    order: tuple[str, ...], address: IPv4Address | IPv6Address | str, nodes: Collection[str]
) -> tuple[str, ...]:
    """Add nodes to MetalLB's order for this address.  For a few nodes, this needs only a few hashes."""
    # Each insertion hashes about log2(n) nodes, and sorting again hashes all n.
    if len(nodes) * len(order).bit_length() >= len(order):
        return sort_by_metallb_hash(address, (*order, *nodes))
    longer = list(order)
    for node in nodes:
        insort(longer, node, key=_hash_with(address))
    return tuple(longer)


def _hash_with(address: IPv4Address | IPv6Address | str) -> Callable[[str], bytes]:
    suffix = f"#{address}"
    return lambda node: sha256((node + suffix).encode()).digest()
