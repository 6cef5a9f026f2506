"""Finds the Services that share addresses.  They must be on the same node.

Only one node can reply to ARP for an address.  If `mail` shares its IPv4 address with `web`, and its IPv6
address with `dns`, all three form one group, because a Service's addresses are on one node, too.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from collections.abc import Set as AbstractSet


class SharedAddresses:
    """An index from Services to their addresses, and from addresses to their Services."""

    def __init__(self) -> None:
        self._addresses: dict[str, tuple[str, ...]] = {}
        """The addresses of each Service."""
        self._services: dict[str, dict[str, None]] = {}
        """The Services with each address.  A `dict`, because thousands can share one."""

    def put(self, service: str, addresses: tuple[str, ...]) -> None:
        """Replace the addresses of a Service.  Without addresses, forget it."""
        addresses = tuple(dict.fromkeys(addresses))
        for address in self._addresses.pop(service, ()):
            del self._services[address][service]
            if not self._services[address]:
                del self._services[address]
        if addresses:
            self._addresses[service] = addresses
        for address in addresses:
            self._services.setdefault(address, {})[service] = None

    def addresses(self, service: str) -> tuple[str, ...]:
        """Return the addresses of a Service; () if it has none."""
        return self._addresses.get(service, ())

    def services(self, address: str) -> AbstractSet[str]:
        """Return the Services with an address."""
        return self._services.get(address, {}).keys()

    def groups(self, addresses: Iterable[str]) -> Iterator[set[str]]:
        """Yield the Services with these addresses, in groups that must be on the same node.

        Two Services are in one group if they share an address, or if a chain of such Services links them.
        """
        seen: set[str] = set()
        for first in addresses:
            group: set[str] = set()
            waiting = [first]
            while waiting:
                address = waiting.pop()
                if address not in seen:
                    seen.add(address)
                    new = self.services(address) - group
                    group |= new
                    waiting += [other for service in new for other in self._addresses[service]]
            if group:
                yield group
