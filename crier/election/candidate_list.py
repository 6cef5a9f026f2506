"""A lazy list of the nodes that may announce a VIP, its *candidates*.

With 1,000 nodes and 10,000 VIPs, stored lists would have ten million entries.  So the VIPs share the sets of
nodes, and the order is computed only when a caller iterates.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain
from typing import TypeAlias, overload

from crier.election.node_order import sort_by_metallb_hash, sort_candidates

Tiers: TypeAlias = tuple[frozenset[str], ...]
"""Sets of equally preferred nodes, the most preferred first."""


class Candidates(Sequence[str]):
    """Names of the nodes that may respond for a VIP, best first.

    `group`: the eligible nodes, which many VIPs share.  Within a tier, the nodes are sorted by the hash of
    their name and the address `hashed`, as in MetalLB.  `placed_on`: the controller's choice, which comes
    first in its tier; "" if there is none.  `only_on`: the only nodes with a usable endpoint, or None if
    endpoints do not matter.  `not_on`: the nodes that `crier drain` has told to give this VIP up.

    `len` and `in` compute no order.  Iterating costs a hash for each node, and the order is not cached.
    """

    # Not a dataclass: msgspec would encode that as a JSON object, and not as the list of names.
    __slots__ = ("group", "hashed", "not_on", "only_on", "placed_on")

    def __init__(
        self,
        group: Tiers,
        hashed: str,
        placed_on: str,
        only_on: tuple[str, ...] | None,
        not_on: tuple[str, ...],
    ) -> None:
        self.group, self.hashed, self.placed_on = group, hashed, placed_on
        self.only_on, self.not_on = only_on, not_on

    @property
    def tiers(self) -> Tiers:
        """The candidates.  Most VIPs share these sets."""
        tiers = self.group
        if self.only_on is not None:
            tiers = tuple(tier.intersection(self.only_on) for tier in tiers)
        if self.not_on:
            tiers = tuple(tier.difference(self.not_on) for tier in tiers)
        return tuple(filter(None, tiers))

    @property
    def has_placed_node_first(self) -> bool:
        """True if `placed_on` is in the best tier, so that the first candidate is known without hashing."""
        return any(self.placed_on in tier for tier in self.tiers[:1])

    def split(self) -> Iterator[Candidates]:
        """Yield each tier as a lazy list."""
        return (Candidates((tier,), self.hashed, self.placed_on, None, ()) for tier in self.tiers)

    def __len__(self) -> int:
        return sum(map(len, self.tiers))

    def __contains__(self, node: object) -> bool:
        is_allowed = node not in self.not_on and (self.only_on is None or node in self.only_on)
        return is_allowed and any(node in tier for tier in self.group)

    def __iter__(self) -> Iterator[str]:
        tiers = self.tiers
        order = sort_by_metallb_hash(self.hashed, chain(*tiers))
        # `tiers` is already filtered.
        names, _tier_sizes = sort_candidates(order, tiers, self.placed_on, only_on=None, not_on=())
        return iter(names)

    @overload
    def __getitem__(self, index: int) -> str: ...
    @overload
    def __getitem__(self, index: slice) -> tuple[str, ...]: ...
    def __getitem__(self, index: int | slice) -> str | tuple[str, ...]:
        return self.placed_on if index == 0 and self.has_placed_node_first else tuple(self)[index]


def collect_nodes(candidates: Sequence[str]) -> frozenset[str]:
    """Return candidates as a set, without computing the order of a lazy list."""
    tiers = candidates.tiers if isinstance(candidates, Candidates) else (frozenset(candidates),)
    return tiers[0] if len(tiers) == 1 else frozenset[str]().union(*tiers)
