"""Reads which subnets the kernel reaches without a gateway, and which gateways it uses.

An address alone shows no subnet.  With DHCPv6, for example, it has a prefix of 128 bits, and a router
advertisement says which subnet is on the link (RFC 4861 section 6.3.4).  The speaker needs the subnets to
choose the interface for a VIP, and reports the gateways so that no Service gets the address of a router.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator, Mapping
from collections.abc import Set as AbstractSet
from contextlib import suppress
from ipaddress import ip_address
from itertools import product
from pathlib import Path
from typing import Final, NamedTuple

from crier.net import bpf
from crier.net.kernel_tables import dump_routes
from crier.net.netlink import BadNetlink
from crier.net.rtnetlink import DELROUTE, NEWROUTE, RT_TABLE_MAIN, RTN_UNICAST, RouteEntry
from speaker.dataplane.l2.links import Subnet

_PROTOCOLS: Final = (2, 3, 4, 9, 16)
"""The origins of routes that can be on-link: the kernel, `ip route`, static routes, router advertisements and
DHCP.  A routing daemon's routes are not read, even for their gateways, because a node may have a million of
them."""

EVENTS: Final = bpf.route_events(NEWROUTE, DELROUTE, RTN_UNICAST, _PROTOCOLS)
"""Filter for a netlink socket that drops events about other routes."""


class Gateway(NamedTuple):
    address: str
    is_default: bool
    """True for the gateway of a default route."""


class KernelRoutes(NamedTuple):
    on_link: Mapping[int, AbstractSet[Subnet]]
    """The subnets that are reached without a gateway, by the index of the interface."""
    gateways: frozenset[Gateway]
    """Those of all tables: a node with several networks often has a table for each."""


def read_routes() -> KernelRoutes:
    """Return the subnets and the gateways.  If netlink fails, return those that were read until then."""
    on_link: dict[int, set[Subnet]] = {}
    gateways: set[Gateway] = set()
    with suppress(OSError, BadNetlink):
        for route in _dump_routes():
            is_default = route.prefix == 0
            if route.table == RT_TABLE_MAIN and route.is_on_link and not is_default:
                subnet = Subnet.of(route.destination, route.prefix)
                on_link.setdefault(route.hops[0].interface, set()).add(subnet)
            for hop in route.hops:
                if hop.gateway:
                    gateways.add(Gateway(str(ip_address(hop.gateway)), is_default))
    return KernelRoutes(on_link, frozenset(gateways))


def filters_reverse_path(interface: str) -> bool:
    """Return whether `rp_filter` is on for an interface; False if that cannot be read."""
    with suppress(OSError):
        settings = (Path("/proc/sys/net/ipv4/conf", each, "rp_filter") for each in ("all", interface))
        return any(each.read_bytes().strip() != b"0" for each in settings)
    return False


def _dump_routes() -> Iterator[RouteEntry]:
    for family, protocol in product((socket.AF_INET, socket.AF_INET6), _PROTOCOLS):
        yield from dump_routes(family, protocol=protocol, kind=RTN_UNICAST)
