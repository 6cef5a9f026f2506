"""Builds the hash tables with which `--balance` chooses the node for a new flow.  Does no I/O.

The BPF program hashes each flow to a row of its port's *table of shares*. The row names the node that gets
the flow, and a second node for the case that the first has failed.  A node's *share* is its part of the rows.
All speakers compute the same tables from the same nodes and weights.

The method is weighted rendezvous hashing: for each row, every node draws a number, and the largest wins.  So
if a node comes or goes, only its own share moves.  The numbers of a node are evenly distributed over the
rows, which makes the shares more even than random numbers would.
"""

from __future__ import annotations

import functools
import hashlib
import math
from array import array
from collections.abc import Mapping, Sequence, Sized
from itertools import islice
from typing import Final, NamedTuple, TypeAlias

from crier.documents.port_clients import Port
from speaker.features.persistence.kernel.keys import Contents, Entries
from speaker.features.persistence.kernel.layout import Block, BlockKey, Bound, SharingKey
from speaker.features.persistence.kernel.node_ids import NO_NODE, node_id

SIZES: Final = (1024, 256, 64, 16)
"""The possible numbers of rows in a table.  With 1024, three equal nodes differ by at most 7 %."""
MAX_ELEMENTS: Final = 1 << 18
"""Largest number of rows of all tables together, unless all have the smallest size."""
MAX_BLOCKS: Final = 32768
MAX_SHARING: Final = 16384
"""The sizes of the maps `shares` and `sharing`.  The VIP's owner serves a port whose table does not fit."""


class Weights(tuple[tuple[str, int], ...]):  # noqa: SLOT001 - it keeps `table`
    """The nodes that serve, sorted by name, and the weight of each.  Thousands of ports can share them."""

    @functools.cached_property
    def table(self) -> bytes:
        """The ID of their table of shares: a hash of 8 bytes, computed like the ID of a node."""
        return node_id(repr(self))


class Share(NamedTuple):
    """The nodes that get the new flows of a port."""

    weights: Weights
    sticky: bool = False
    """True if all flows of a client go to one node."""


Shares: TypeAlias = Mapping[Port, Share]


class Table(NamedTuple):
    """Identifies a table of shares."""

    id: bytes
    rows: int


class _ComputedTable(NamedTuple):
    blocks: Entries
    """Its entries in the map `shares`.  Each holds 16 rows."""
    first_nodes: list[bytes]
    """The node that gets the flows of each row."""


class Tables:
    """Lists the entries of the maps that describe shares, and computes only new tables."""

    def __init__(self) -> None:
        self.of_ports: dict[Port, Table] = {}
        self.nodes_losing_rows: set[bytes] = set()
        """The nodes that have just lost a row.  A search for the node of an open flow asks them first."""
        self._computed: dict[Table, _ComputedTable] = {}

    def list_entries(self, shares: Shares) -> Contents:
        """Return the entries of `shares` and `sharing`, and update `of_ports` and `nodes_losing_rows`."""
        weights = {share.weights.table: share.weights for share in shares.values()}
        tables = {table_id: Table(table_id, rows) for table_id, rows in choose_sizes(weights).items()}
        old_tables, cache = self.of_ports, self._computed
        self._computed = {
            each: cache.get(each) or _compute(each, weights[each.id]) for each in tables.values()
        }
        self.of_ports = {port: tables[share.weights.table] for port, share in shares.items()}
        self.nodes_losing_rows = set()
        for old, new in {(old_tables.get(port, table), table) for port, table in self.of_ports.items()}:
            if old != new:
                self.nodes_losing_rows |= _find_nodes_losing_rows(cache[old], self._computed[new])
        blocks = (entry for each in self._computed.values() for entry in each.blocks.items())
        return {"shares": dict(islice(blocks, MAX_BLOCKS)), "sharing": _list_sharing(shares)}


def _compute(table: Table, weights: Weights) -> _ComputedTable:
    rows = assign_rows(weights, table.rows)
    first = [node_id(name) for name, _ in rows]
    second = [node_id(name) if name else NO_NODE for _, name in rows]
    blocks = {}
    for number, start in enumerate(range(0, len(rows), Bound.ROWS_IN_BLOCK)):
        part = slice(start, start + Bound.ROWS_IN_BLOCK)
        block = Block(b"".join(first[part]), b"".join(second[part]))
        blocks[BlockKey(table.id, table.rows, number).pack()] = block.pack()
    return _ComputedTable(blocks, first)


def _find_nodes_losing_rows(old: _ComputedTable, new: _ComputedTable) -> set[bytes]:
    if len(old.first_nodes) != len(new.first_nodes):
        return set(old.first_nodes)
    return {was for was, now in zip(old.first_nodes, new.first_nodes, strict=True) if was != now}


def _list_sharing(shares: Shares) -> Entries:
    """Return the map `sharing`, which lists the nodes of each table that has session affinity.

    The BPF program keeps a known client on its node only while that node is listed.
    """
    sticky = {share.weights.table: share.weights for share in shares.values() if share.sticky}
    keys = (SharingKey(table, node_id(node)).pack() for table in sticky for node, _ in sticky[table])
    return dict.fromkeys(islice(keys, MAX_SHARING), b"")


def choose_sizes(tables: Mapping[bytes, Sized]) -> dict[bytes, int]:
    """Return the size of each table.  If there are too many, those with the fewest nodes shrink first."""
    # Allow ever fewer rows for each node, until all tables fit.  0 gives each the smallest size.
    for rows_per_node in (*SIZES, 4, 1, 0):
        sizes = {
            table: min((size for size in SIZES if size >= rows_per_node * len(nodes)), default=SIZES[0])
            for table, nodes in tables.items()
        }
        if sum(sizes.values()) <= MAX_ELEMENTS:
            break
    return sizes


def make_weights(nodes: Mapping[str, int]) -> Weights:
    """Return the weights of these nodes in their canonical form, without those of weight 0."""
    return Weights(sorted((name, weight) for name, weight in nodes.items() if weight > 0))


def assign_rows(weights: Weights, size: int) -> list[tuple[str, str]]:
    """Return for each row the node that gets its flows, and the second choice; "" if there is none."""
    if len(weights) < 2:
        return [(weights[0][0], "")] * size if weights else []
    scores = _scores(size)
    draws = [(name, _draw(name, size), 1.0 / weight) for name, weight in weights]
    table = []
    for at in range(size):
        best, second = -math.inf, -math.inf
        first_name, second_name = "", ""
        for name, ranks, factor in draws:
            # log(u) / weight, with u uniform in (0, 1): a node wins in proportion to its weight.
            score = scores[ranks[at]] * factor
            if score > best:
                second, second_name, best, first_name = best, first_name, score, name
            elif score > second:
                second, second_name = score, name
        table.append((first_name, second_name))
    return table


@functools.lru_cache(maxsize=4)
def _scores(size: int) -> tuple[float, ...]:
    """Return the logarithms of evenly distributed numbers between 0 and 1."""
    return tuple(math.log((rank + 0.5) / size) for rank in range(size))


@functools.lru_cache(maxsize=8192)
def _draw(node: str, size: int) -> Sequence[int]:
    """Return the node's rank for each row: a permutation that depends only on the node's name."""
    octets = hashlib.shake_128(node.encode("utf-8", "surrogateescape")).digest(4 * size)
    numbers = [octets[at : at + 4] for at in range(0, len(octets), 4)]
    ranks = array("H", [0]) * size
    for rank, at in enumerate(sorted(range(size), key=numbers.__getitem__)):
        ranks[at] = rank
    return ranks
