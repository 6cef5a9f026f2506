"""Reads the kernel's main routing table.

`crier doctor` uses it to check how a node reaches the clients of a VIP.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_network
from itertools import islice
from pathlib import Path
from typing import Final

from crier.inspect.speaker_documents import KernelRoute
from crier.kube.model.addresses import Address, Network

MAX_ROUTES: Final = 1000
"""Largest number of routes that are reported.  A node with more routes reports none, because an incomplete
table would lead to wrong conclusions."""
MAX_GATEWAYS: Final = 64
"""If more routes have a gateway, a default route stands for them.  A CNI can have one for each node."""
_PROC_NET: Final = Path("/proc/self/net")
_RTF_UP: Final = 0x1
_RTF_GATEWAY: Final = 0x2
_RTF_REJECT: Final = 0x200
_RTF_LOCAL: Final = 0x80000000


def read_routes(proc_net: Path = _PROC_NET) -> tuple[KernelRoute, ...]:
    """Return all unicast routes except those to the node's own addresses; () if there are too many."""
    macs = {fields[0]: fields[3] for fields in read_table(proc_net / "arp") if len(fields) > 3}
    routes = [*_ipv4(read_table(proc_net / "route"), macs), *_ipv6(read_table(proc_net / "ipv6_route"))]
    if sum(bool(route.gateway) for route in routes) > MAX_GATEWAYS:
        defaults = {":" in route.network for route in routes if route.network.endswith("/0")}
        routes = [
            route
            for route in routes
            if not route.gateway or route.network.endswith("/0") or (":" in route.network) not in defaults
        ]
    return tuple(routes) if len(routes) <= MAX_ROUTES else ()


def _ipv4(lines: Iterable[list[str]], macs: dict[str, str]) -> Iterator[KernelRoute]:
    for fields in lines:
        with suppress(ValueError, IndexError, struct.error):
            interface, flags = fields[0], int(fields[3], 16)
            network, gateway, mask = (
                IPv4Address(struct.pack("=I", int(fields[index], 16))) for index in (1, 2, 7)
            )
            if flags & _RTF_UP and not flags & _RTF_REJECT:
                via = str(gateway) if flags & _RTF_GATEWAY else ""
                yield KernelRoute(str(ip_network(f"{network}/{mask}")), interface, via, macs.get(via, ""))


def _ipv6(lines: Iterable[list[str]]) -> Iterator[KernelRoute]:
    for fields in lines:
        with suppress(ValueError, IndexError):
            network = ip_network((bytes.fromhex(fields[0]), int(fields[1], 16)))
            flags = int(fields[8], 16)
            if network.is_link_local or network.is_multicast:
                continue
            if flags & _RTF_UP and not flags & (_RTF_REJECT | _RTF_LOCAL):
                gateway = str(IPv6Address(bytes.fromhex(fields[4]))) if flags & _RTF_GATEWAY else ""
                yield KernelRoute(str(network), fields[9], gateway)


def read_table(path: Path, most: int = 4 * MAX_ROUTES) -> Iterator[list[str]]:
    """Yield the fields of the first lines of a file in /proc/net; nothing if it cannot be read."""
    with suppress(OSError), path.open(encoding="ascii", errors="replace") as file:
        for line in islice(file, most):
            yield line.split()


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
