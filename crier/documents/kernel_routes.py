"""Reads the kernel's main routing table.

`crier doctor` uses it to check how a node reaches the clients of a VIP.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from ipaddress import ip_network
from typing import Final

from crier.documents.speaker_documents import KernelRoute
from crier.kube.model.addresses import Address, Network
from crier.net import kernel_tables
from crier.net.kernel_tables import Route

MAX_ROUTES: Final = 1000
"""Largest number of routes that are reported.  A node with more routes reports none, because an incomplete
table would lead to wrong conclusions."""
MAX_GATEWAYS: Final = 64
"""If more routes have a gateway, those that a default route covers are omitted.

A CNI can have one per node.
"""


def read_routes() -> tuple[KernelRoute, ...]:
    """Return the unicast routes; () if there are too many, or if the kernel does not tell them.

    This may take a second, so call it in a thread.
    """
    try:
        routes = kernel_tables.list_routes()
        macs = kernel_tables.list_neighbours()
    except OSError:
        return ()
    return select_routes(routes, macs)


def select_routes(routes: Iterable[Route], macs: Mapping[str, str]) -> tuple[KernelRoute, ...]:
    """Return the routes that can lead to clients; () if there are too many.  `macs`: those of neighbors."""
    useful = [route for route in routes if not _is_for_link(route.network)]
    if sum(bool(route.gateway) for route in useful) > MAX_GATEWAYS:
        useful = _without_covered(useful)
    if len(useful) > MAX_ROUTES:
        return ()
    # `crier` uses these MAC addresses to name a router by its IP address.  Keep only IPv4, which gives the
    # better name.
    macs = {address: mac for address, mac in macs.items() if ":" not in address}
    return tuple(
        KernelRoute(str(route.network), route.interface, route.gateway, macs.get(route.gateway, ""))
        for route in useful
    )


def _is_for_link(network: Network) -> bool:
    """Return True for the routes that IPv6 adds to each interface."""
    return network.version == 6 and (network.is_link_local or network.is_multicast)


def _without_covered(routes: list[Route]) -> list[Route]:
    """Leave out the more specific routes with a gateway, for each IP version that has a default route."""
    with_default = {route.network.version for route in routes if route.network.prefixlen == 0}
    return [
        route
        for route in routes
        if not route.gateway or route.network.prefixlen == 0 or route.network.version not in with_default
    ]


def parse_routes(routes: Iterable[KernelRoute]) -> list[tuple[Network, KernelRoute]]:
    """Return the routes with their networks.  Those with an invalid one are left out."""
    parsed: list[tuple[Network, KernelRoute]] = []
    for route in routes:
        with suppress(ValueError):
            parsed.append((ip_network(route.network), route))
    return parsed


def find_route(address: Address, routes: Iterable[tuple[Network, KernelRoute]]) -> KernelRoute | None:
    """Return the most specific route to the address.

    Routes to a single address are ignored, because kube-proxy and dummy interfaces create one to the VIP.
    """
    matching = [
        (network.prefixlen, route)
        for network, route in routes
        if network.version == address.version
        and address in network
        and network.prefixlen < network.max_prefixlen
    ]
    return max(matching, key=lambda pair: pair[0])[1] if matching else None
