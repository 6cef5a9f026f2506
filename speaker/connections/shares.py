"""Decides which node gets which flows of a Service.  Pure functions.

Each flow has a hash below the modulus.  For each hash, a table of shares names the node that gets its
flows, and a second one for the case that the first has failed.  All speakers compute the same tables from
the same nodes.

The method is weighted rendezvous hashing: for each hash, every node draws a number, and the largest
wins.  So if a node comes or goes, only its own share moves.  The numbers of a node are evenly distributed
over the hashes, which makes the shares more even than random numbers would.
"""

from __future__ import annotations

import functools
import hashlib
import math
from collections.abc import Mapping
from typing import Final, NamedTuple, TypeAlias

from speaker.connections.sets import FAMILIES, PROTOCOLS, Contents, node_id, number, pack, port_key

Weights: TypeAlias = tuple[tuple[str, int], ...]
"""The nodes that serve, sorted by name, and the weight of each."""

MODULI: Final = (1024, 256, 64, 16)
MAX_ELEMENTS: Final = 1 << 18
"""Largest number of elements of all tables together."""


class Port(NamedTuple):
    """One port of a VIP."""

    address: str
    protocol: str
    port: int


class Share(NamedTuple):
    """The nodes that get the new flows of a port."""

    weights: Weights
    sticky: bool = False
    """True if all flows of a client go to one node."""
    is_gone: bool = False
    """True if this node cannot serve the port at all.  Then its UDP flows, which have no end, must move."""


Shares: TypeAlias = Mapping[Port, Share]


def list_elements(shares: Shares) -> tuple[int, Contents]:
    """Return the modulus, and the elements of all sets that describe these shares."""
    names = ("spread", "services", "sticky", "serves", "gone")
    sets: dict[str, dict[bytes, bytes]] = {name + family.name: {} for name in names for family in FAMILIES}
    tables = {weights: node_id(repr(weights)) for weights in {share.weights for share in shares.values()}}
    for port, share in shares.items():
        family, address = pack(port.address)
        key = port_key(address, port.port, PROTOCOLS[port.protocol])
        sets["spread" + family.name][key] = b""
        sets[("sticky" if share.sticky else "services") + family.name][key] = tables[share.weights]
        for node, _ in share.weights if share.sticky else ():
            sets["serves" + family.name][key + node_id(node) + bytes(2)] = b""
        if share.is_gone:
            sets["gone" + family.name][key] = b""
    modulus = choose_modulus(len(tables))
    return modulus, {**sets, **_list_rows(frozenset(tables.items()), modulus)}


@functools.lru_cache(maxsize=1)
def _list_rows(tables: frozenset[tuple[Weights, bytes]], modulus: int) -> Contents:
    first: dict[bytes, bytes] = {}
    second: dict[bytes, bytes] = {}
    for weights, table in tables:
        for at, (best, other) in enumerate(divide(weights, modulus)):
            row = table + bytes(2) + number(at)
            first[row] = node_id(best)
            if other:
                second[row] = node_id(other)
    return {"first": first, "second": second}


def choose_modulus(tables: int) -> int:
    """Return the number of hashes in each of this many tables.

    With 1024, the shares of three equal nodes differ by 7 % at most.
    """
    return next((modulus for modulus in MODULI if modulus * tables <= MAX_ELEMENTS), MODULI[-1])


def weigh(nodes: Mapping[str, int]) -> Weights:
    return tuple(sorted((name, weight) for name, weight in nodes.items() if weight > 0))


def divide(weights: Weights, modulus: int) -> list[tuple[str, str]]:
    """Return for each hash the node that gets its flows, and the second choice; "" if there is none."""
    if len(weights) < 2:
        return [(weights[0][0], "")] * modulus if weights else []
    scores = _scores(modulus)
    draws = [(name, _draw(name, modulus), 1.0 / weight) for name, weight in weights]
    table = []
    for at in range(modulus):
        best, second = -math.inf, -math.inf
        first_name, second_name = "", ""
        for name, ranks, factor in draws:
            score = scores[ranks[at]] * factor
            if score > best:
                second, second_name, best, first_name = best, first_name, score, name
            elif score > second:
                second, second_name = score, name
        table.append((first_name, second_name))
    return table


def find_portions(weights: Weights) -> dict[str, float]:
    """Return the part of the flows that each node gets, between 0 and 1."""
    total = sum(weight for _, weight in weights)
    return {name: weight / total for name, weight in weights}


@functools.lru_cache(maxsize=4)
def _scores(modulus: int) -> tuple[float, ...]:
    """Return the logarithms of evenly distributed numbers between 0 and 1."""
    return tuple(math.log((rank + 0.5) / modulus) for rank in range(modulus))


@functools.lru_cache(maxsize=4096)
def _draw(node: str, modulus: int) -> tuple[int, ...]:
    """Return a permutation of the hashes that depends only on the node's name."""
    octets = hashlib.shake_128(node.encode("utf-8", "surrogateescape")).digest(4 * modulus)
    numbers = [octets[at : at + 4] for at in range(0, len(octets), 4)]
    ranks = [0] * modulus
    for rank, at in enumerate(sorted(range(modulus), key=numbers.__getitem__)):
        ranks[at] = rank
    return tuple(ranks)
