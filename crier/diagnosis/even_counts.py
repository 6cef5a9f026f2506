"""Assigns groups of addresses to nodes, so that the nodes' numbers of addresses become as equal as possible.

`spread.py` calls this for `crier rebalance`.  A group is the addresses that must move together, and each
group may use only some nodes.  So a direct move is not always possible.  Say node-1 has four addresses that
may go only to node-2, node-2 has two that may go anywhere, and node-3 has none.  Then an address moves from
node-1 to node-2, and another one from node-2 to node-3.  The module repeats the search for such a chain of
moves, like that for an augmenting path in a matching, until none is left.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from itertools import filterfalse
from typing import NamedTuple, TypeAlias

from crier.diagnosis.address_groups import AddressGroup


class Mobility(NamedTuple):
    """The size of a group, and where it may go.  Groups with equal values are interchangeable."""

    size: int
    """Number of addresses, which move together."""
    nodes: frozenset[str]
    """The nodes that may have them."""


class _Hop(NamedTuple):
    """One move in a chain: any group with this mobility goes from `source` to `target`."""

    source: str
    mobility: Mobility
    target: str


class _Loads:
    """The number of addresses on each node, and the nodes sorted by that number, then by name."""

    def __init__(self, counts: Mapping[str, int]) -> None:
        self.of = dict(counts)
        self.emptiest_first = sorted(counts, key=self._rank_as_target)
        self.fullest_first = sorted(counts, key=self._rank_as_source)

    def _rank_as_target(self, node: str) -> tuple[int, str]:
        return self.of[node], node

    def _rank_as_source(self, node: str) -> tuple[int, str]:
        return -self.of[node], node

    def add(self, node: str, count: int) -> None:
        orders = (self.emptiest_first, self._rank_as_target), (self.fullest_first, self._rank_as_source)
        for order, rank in orders:
            del order[bisect_left(order, rank(node), key=rank)]
        self.of[node] += count
        for order, rank in orders:
            insort(order, node, key=rank)

    def sort_targets(self, nodes: frozenset[str]) -> Iterable[str]:
        """Return these nodes, the emptiest first.  Most searches need only that one."""
        if 16 * len(nodes) < len(self.of):  # a few nodes are sorted sooner than they are found among all
            return sorted(nodes, key=self._rank_as_target)
        return filter(nodes.__contains__, self.emptiest_first)


_GroupsByNode: TypeAlias = Mapping[str, Mapping[Mobility, list[AddressGroup]]]
"""The groups that each node has, by their mobility."""

_DeadEnds: TypeAlias = dict[int, set[str | Mobility]]
"""For each size of group, what the failed searches have visited.  The sources only get emptier, so a later
search would find nothing there either, until the load of one of these nodes changes."""


def spread_evenly(
    vips: Mapping[AddressGroup, tuple[str, Mobility]], fixed_counts: Mapping[str, int]
) -> dict[AddressGroup, str]:
    """Return a node for each group, so that no series of moves can make the nodes' loads more equal.

    `vips` has the present node and the mobility of each group.  `fixed_counts` is the number of further
    addresses on each node, which cannot move.
    """
    counts = Counter(fixed_counts)
    groups_on: dict[str, dict[Mobility, list[AddressGroup]]] = defaultdict(lambda: defaultdict(list))
    for group, (node, mobility) in vips.items():
        counts[node] += mobility.size
        groups_on[node][mobility].append(group)
    for mobility in {mobility for _, mobility in vips.values()}:
        counts.update(dict.fromkeys(mobility.nodes, 0))  # empty nodes count, too
    sizes = sorted({mobility.size for _, mobility in vips.values()})
    loads = _Loads(counts)
    dead_ends: _DeadEnds = {size: set() for size in sizes}
    while chain := _find_move_chain(loads, groups_on, dead_ends):
        for source, mobility, target in chain:
            groups_on[target][mobility].append(groups_on[source][mobility].pop())
            loads.add(source, -mobility.size)
            loads.add(target, mobility.size)
            for visited in dead_ends.values():
                if source in visited or target in visited:  # possible only for groups of another size
                    visited.clear()
    return {
        group: node
        for node, by_mobility in groups_on.items()
        for groups in by_mobility.values()
        for group in groups
    }


def _find_move_chain(loads: _Loads, groups_on: _GroupsByNode, dead_ends: _DeadEnds) -> list[_Hop]:
    """Return a chain of moves from a full node to an emptier one; [] if there is none.

    All groups in a chain have the same size, so that the nodes in its middle keep their load.
    """
    for source in loads.fullest_first:
        surplus = loads.of[source] - loads.of[loads.emptiest_first[0]]
        for size, dead_end in dead_ends.items():
            # Moving `size` addresses helps only if the two nodes differ by more than that.
            if surplus > size and source not in dead_end:
                visited = set(dead_end)
                if chain := _search_from(source, size, loads, groups_on, visited):
                    return chain
                dead_ends[size] = visited
    return []


def _search_from(
    source: str, size: int, loads: _Loads, groups_on: _GroupsByNode, visited: set[str | Mobility]
) -> list[_Hop]:
    """Return the shortest chain from `source` to a node that is empty enough, by breadth-first search."""
    chains: dict[str, list[_Hop]] = {source: []}  # the moves to each reached node, last first
    queue = [source]
    visited.add(source)
    for node in queue:
        for mobility, groups in groups_on.get(node, {}).items():
            if mobility.size != size or not groups or mobility in visited:
                continue
            visited.add(mobility)
            for target in filterfalse(visited.__contains__, loads.sort_targets(mobility.nodes)):
                chains[target] = [_Hop(node, mobility, target), *chains[node]]
                queue.append(target)
                visited.add(target)
                if loads.of[source] - loads.of[target] > size:
                    return chains[target]
    return []
