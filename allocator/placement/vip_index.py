"""Indexes on which node the controller has placed each Service, and counts the VIPs of each node.

`placement.py` keeps the index up to date.  It needs the counts to give a new VIP to the node with the fewest,
and the groups to move Services that share an address together.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator

from crier.election.shared_addresses import SharedAddresses


class VipIndex:
    """The addresses and the node of each Service.  An address that several Services share counts once."""

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()
        """The number of VIPs on each node."""
        self._shared = SharedAddresses()
        """The addresses of each Service, and the Services of each address."""
        self._nodes: dict[str, str] = {}

    def put(self, service: str, addresses: tuple[str, ...], node: str) -> None:
        """Replace the addresses and the node of a Service.  Without addresses, forget the Service."""
        touched = {*self._shared.addresses(service), *addresses}
        self._count(touched, -1)
        self._shared.put(service, addresses)
        self._nodes.pop(service, None)
        if addresses:
            self._nodes[service] = node
        self._count(touched, 1)

    def node_of(self, service: str) -> str:
        """Return the node of a Service; "" if it has none."""
        return self._nodes.get(service, "")

    def addresses_of(self, service: str) -> tuple[str, ...]:
        return self._shared.addresses(service)

    def services_with(self, addresses: Iterable[str]) -> Iterator[str]:
        """Yield the Services that have one of these addresses."""
        return (service for address in addresses for service in self._shared.services(address))

    def groups(self, services: Iterable[str]) -> Iterator[set[str]]:
        """Yield each of these Services once, in a set with all Services that share addresses with it."""
        return self._shared.groups(address for service in services for address in self.addresses_of(service))

    def _count(self, addresses: Iterable[str], amount: int) -> None:
        """Add `amount` to the count of each address's node, which is that of its first Service."""
        for address in addresses:
            if holders := self._shared.services(address):
                node = self.node_of(next(iter(holders)))
                self.counts[node] += amount
                if not self.counts[node]:  # nodes come and go
                    del self.counts[node]
