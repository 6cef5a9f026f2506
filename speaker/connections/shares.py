"""Decides which node gets which flows of a Service.  Does no I/O.

Each flow has a hash below the size of its table of shares.  For each hash, the table names the node that
gets its flows, and a second one for the case that the first has failed.  All speakers compute the same
tables from the same nodes.

The method is weighted rendezvous hashing: for each hash, every node draws a number, and the largest
wins.  So if a node comes or goes, only its own share moves.  The numbers of a node are evenly distributed
over the hashes, which makes the shares more even than random numbers would.
"""

from __future__ import annotations

import functools
import hashlib
import math
from array import array
from collections.abc import Iterable, Mapping, Sequence, Sized
from itertools import zip_longest
from typing import Final, NamedTuple, TypeAlias

from speaker.connections.sets import FAMILIES, PROTOCOLS, Contents, node_id, number, pack, port_key

SIZES: Final = (1024, 256, 64, 16)
"""Numbers of hashes in a table.  With 1024, the shares of three equal nodes differ by 7 % at most."""
MAX_ELEMENTS: Final = 1 << 18
"""Largest number of elements of all tables together."""


class Weights(tuple[tuple[str, int], ...]):  # noqa: SLOT001 - it keeps `table`
    """The nodes that serve, sorted by name, and the weight of each.  Thousands of ports can share them."""

    @functools.cached_property
    def table(self) -> bytes:
        """The number of their table of shares."""
        return node_id(repr(self))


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


def first_row(size: int) -> int:
    """Return the number of the first row of a table.  A hash for another size finds no row in it."""
    return 0 if size == SIZES[0] else SIZES[0] + size


class Tables:
    """Lists the elements of the sets that describe shares, and computes only new tables."""

    def __init__(self) -> None:
        self.sizes: tuple[int, ...] = SIZES[:1]
        """The sizes of the tables, the largest first."""
        self.losers: set[bytes] = set()
        """The nodes that have lost a hash with the last change, but not the connections with this hash."""
        self._sizes: dict[bytes, int] = {}
        self._of_ports: dict[Port, bytes] = {}
        self._rows: dict[str, dict[bytes, bytes]] = {"first": {}, "second": {}, "sharing": {}}

    def list_elements(self, shares: Shares) -> Contents:
        names = ("spread", "services", "sticky", "gone")
        sets: dict[str, dict[bytes, bytes]] = {name + each.name: {} for name in names for each in FAMILIES}
        for port, share in shares.items():
            family, address = pack(port.address)
            key = port_key(address, port.port, PROTOCOLS[port.protocol])
            sets["spread" + family.name][key] = b""
            sets[("sticky" if share.sticky else "services") + family.name][key] = share.weights.table
            if share.is_gone:
                sets["gone" + family.name][key] = b""
        sticky = {share.weights.table: share.weights for share in shares.values() if share.sticky}
        self._rows["sharing"] = {
            table + bytes(2) + node_id(node) + bytes(2): b"" for table in sticky for node, _ in sticky[table]
        }
        before, self._of_ports = self._of_ports, {port: each.weights.table for port, each in shares.items()}
        changes = {(before[port], table) for port, table in self._of_ports.items() if port in before}
        self._update_rows({share.weights.table: share.weights for share in shares.values()}, changes)
        return {**sets, **self._rows}

    def _update_rows(self, tables: Mapping[bytes, Weights], changes: Iterable[tuple[bytes, bytes]]) -> None:
        """Replace the tables.  `changes`: for each port, its table before and now."""
        before, sizes, self.losers = self._sizes, choose_sizes(tables), set()
        old = self._rows["first"]
        if sizes != before:
            first, second = dict(old), dict(self._rows["second"])  # the kernel's sets are compared with them
            for row in (row for gone in before.items() - sizes.items() for row in _list_keys(*gone)):
                first.pop(row, None)
                second.pop(row, None)
            for table, size in sizes.items() - before.items():
                for row, (best, other) in zip(
                    _list_keys(table, size), divide(tables[table], size), strict=False
                ):
                    first[row] = node_id(best)
                    if other:
                        second[row] = node_id(other)
            self._rows |= {"first": first, "second": second}
        new = self._rows["first"]
        for was, table in changes:
            if (was, before[was]) != (table, sizes[table]):
                rows = zip_longest(_list_keys(was, before[was]), _list_keys(table, sizes[table]))
                is_alike = before[was] == sizes[table]
                self.losers |= {
                    old[a] for a, b in rows if a in old and not (is_alike and old[a] == new.get(b))
                }
        self._sizes, self.sizes = sizes, tuple(sorted({*sizes.values()} or SIZES[:1], reverse=True))


def _list_keys(table: bytes, size: int) -> list[bytes]:
    return [table + bytes(2) + number(first_row(size) + at) for at in range(size)]


def choose_sizes(tables: Mapping[bytes, Sized]) -> dict[bytes, int]:
    """Return the size of each table.  If there are too many, those with the fewest nodes shrink first."""
    for hashes in (*SIZES, 4, 1, 0):
        sizes = {
            table: min((size for size in SIZES if size >= hashes * len(nodes)), default=SIZES[0])
            for table, nodes in tables.items()
        }
        if sum(sizes.values()) <= MAX_ELEMENTS:
            break
    return sizes


def weigh(nodes: Mapping[str, int]) -> Weights:
    return Weights(sorted((name, weight) for name, weight in nodes.items() if weight > 0))


def divide(weights: Weights, size: int) -> list[tuple[str, str]]:
    """Return for each hash the node that gets its flows, and the second choice; "" if there is none."""
    if len(weights) < 2:
        return [(weights[0][0], "")] * size if weights else []
    scores = _scores(size)
    draws = [(name, _draw(name, size), 1.0 / weight) for name, weight in weights]
    table = []
    for at in range(size):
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
def _scores(size: int) -> tuple[float, ...]:
    """Return the logarithms of evenly distributed numbers between 0 and 1."""
    return tuple(math.log((rank + 0.5) / size) for rank in range(size))


@functools.lru_cache(maxsize=8192)
def _draw(node: str, size: int) -> Sequence[int]:
    """Return a permutation of the hashes that depends only on the node's name."""
    octets = hashlib.shake_128(node.encode("utf-8", "surrogateescape")).digest(4 * size)
    numbers = [octets[at : at + 4] for at in range(0, len(octets), 4)]
    ranks = array("H", [0]) * size
    for rank, at in enumerate(sorted(range(size), key=numbers.__getitem__)):
        ranks[at] = rank
    return ranks
