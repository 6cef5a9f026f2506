"""Decides from an interface's IPv6 addresses and routes which /64 prefixes a router has advertised.  No I/O.

An advertisement leaves different traces, depending on the LAN and on the program that handles it:

- SLAAC makes an address in a /64 with a lifetime.  NetworkManager marks it as permanent, like a static one,
  if its lifetime is infinite.
- DHCPv6 makes a /128 address, which says nothing about the prefix.
- In each case, the prefix gets an on-link route.  Network managers give it the protocol `ra`.  The kernel
  gives it the protocol `kernel`, as it does to the route of a static address.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from ipaddress import IPv6Network
from typing import NamedTuple

from crier.kube.model.dynamic_pools import is_global, is_lan_prefix


class InterfaceAddress(NamedTuple):
    """What matters about one IPv6 address of the interface."""

    prefix: IPv6Network
    """The /64 that contains it."""
    length: int
    """Its own prefix length."""
    is_preferred: bool
    is_permanent: bool
    updated_at: float
    """When its lifetimes were last set, in seconds since boot."""

    @property
    def has_whole_prefix(self) -> bool:
        """True for a /64 address, and False for a /128 address of DHCPv6."""
        return self.length == self.prefix.prefixlen


class OnLinkRoute(NamedTuple):
    """A route to a /64 without a gateway, which the kernel or a network manager has added."""

    is_marked_ra: bool
    since: float
    """When it was first seen, in seconds since boot."""


class InterfacePrefixes(NamedTuple):
    """The /64 prefixes of one interface that are not deprecated."""

    refreshed: dict[IPv6Network, float]
    """The prefixes from router advertisements, and the last refresh of each, in seconds since boot."""
    static: set[IPv6Network]
    """The global unicast prefixes of manually configured addresses."""


def find_prefixes(
    addresses: Iterable[InterfaceAddress], routes: Mapping[IPv6Network, OnLinkRoute]
) -> InterfacePrefixes:
    """Return the advertised and the static prefixes of an interface."""
    by_prefix: dict[IPv6Network, list[InterfaceAddress]] = {prefix: [] for prefix in routes}
    for address in addresses:
        by_prefix.setdefault(address.prefix, []).append(address)
    prefixes = InterfacePrefixes({}, set())
    for prefix, inside in by_prefix.items():
        preferred, route = [address for address in inside if address.is_preferred], routes.get(prefix)
        # `is_lan_prefix`: global unicast or unique local.
        if not is_lan_prefix(prefix) or (inside and not preferred):
            continue  # the route of a deprecated prefix stays for hours
        if _is_advertised(inside, route):
            times = [address.updated_at for address in preferred]
            prefixes.refreshed[prefix] = max(times, default=route.since if route else 0.0)
        elif any(address.has_whole_prefix for address in inside) and is_global(prefix):
            prefixes.static.add(prefix)
    return prefixes


def _is_advertised(addresses: Collection[InterfaceAddress], route: OnLinkRoute | None) -> bool:
    """Return whether the addresses in one prefix, or its on-link route, come from a router advertisement."""
    with_whole_prefix = [address for address in addresses if address.has_whole_prefix]
    if any(address.is_preferred and not address.is_permanent for address in with_whole_prefix):
        return True  # SLAAC
    # A route of the protocol `kernel` is an advertisement's only if no static address explains it.
    return route is not None and (route.is_marked_ra or not with_whole_prefix)
