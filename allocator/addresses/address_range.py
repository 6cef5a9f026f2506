"""Finds free addresses in the ranges of a pool, in the same time however many addresses are in use."""

from __future__ import annotations

import heapq
from collections.abc import Iterable
from ipaddress import IPv4Address, IPv6Address

from crier.kube.model.addresses import Address, Network
from crier.kube.model.pool import Pool


class AddressRange:
    """Finds the lowest free address between `start` and `end`, which are addresses as numbers.

    The search has passed all addresses below `_frontier`.  Each of them is taken, or was freed later and is
    on the heap.  So the lowest free address is the top of the heap, or else the first free one from
    `_frontier` on.
    """

    def __init__(self, version: int, start: int, end: int, *, skip_buggy: bool = False) -> None:
        self.version = version
        self.start = start
        self.end = end
        self.skip_buggy = skip_buggy
        """True if addresses that end in .0 or .255 are not used."""
        self.in_use = 0
        """Number of addresses that Services hold."""
        self._frontier = start
        self._heap: list[int] = []
        self._on_heap: set[int] = set()
        self._taken: set[int] = set()
        self._skipped: list[Network] = []
        """The networks whose addresses are never free, sorted."""

    def skip(self, networks: Iterable[Network]) -> None:
        """Leave out the addresses of these networks.  Call this before the first search."""
        own = (network for network in networks if network.version == self.version)
        self._skipped = sorted(own, key=lambda network: int(network.network_address))

    def _pass_skipped(self, number: int) -> int:
        """Return the lowest number from this one on that is in no skipped network."""
        for network in self._skipped:
            if int(network.network_address) > number:
                break
            number = max(number, int(network.broadcast_address) + 1)
        return number

    def address(self, number: int) -> Address:
        return IPv4Address(number) if self.version == 4 else IPv6Address(number)

    def take(self, number: int) -> None:
        self._taken.add(number)

    def free(self, number: int) -> None:
        self._taken.discard(number)
        if number < self._frontier and number not in self._on_heap and self._pass_skipped(number) == number:
            self._on_heap.add(number)
            heapq.heappush(self._heap, number)

    def lowest_free(self) -> int | None:
        """Return the lowest free address, or None if all are taken."""
        while self._heap:
            if self._heap[0] not in self._taken:
                return self._heap[0]
            self._on_heap.remove(heapq.heappop(self._heap))
        while (frontier := self._pass_skipped(self._frontier)) <= self.end:
            self._frontier = frontier
            buggy = self.skip_buggy and self._frontier & 0xFF in (0x00, 0xFF)
            if self._frontier not in self._taken and not buggy:
                return self._frontier
            self._frontier += 1
        return None


def make_ranges(pool: Pool) -> list[AddressRange]:
    """Return the pool's address ranges in the order of its spec.  Adjacent networks become one range."""
    ranges: list[AddressRange] = []
    for network in pool.networks:
        first, last = int(network.network_address), int(network.broadcast_address)
        if ranges and (ranges[-1].version, ranges[-1].end + 1) == (network.version, first):
            ranges[-1].end = last
        else:
            skip_buggy = pool.avoid_buggy_ips and network.version == 4
            ranges.append(AddressRange(network.version, first, last, skip_buggy=skip_buggy))
    return ranges
