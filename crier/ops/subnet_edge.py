"""Recognizes a subnet's network, broadcast and anycast address, which does not work as a Service's VIP."""

from __future__ import annotations

from collections.abc import Iterable
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network


def explain_reserved_address(
    address: IPv4Address | IPv6Address, subnets: Iterable[IPv4Network | IPv6Network]
) -> str:
    """Return a warning for a VIP that is the first or last address of a subnet of the nodes.

    Such a VIP does not work.  In IPv4 it is the network or the broadcast address.  In IPv6 the first address
    is the subnet-router anycast address (RFC 4291, 2.6.1), for which every node replies.  Return "" for all
    other addresses.
    """
    for subnet in subnets:
        # In a point-to-point subnet such as a /31 or /127, all addresses are usable.
        if subnet.version != address.version or subnet.max_prefixlen - subnet.prefixlen < 2:
            continue
        if address.version == 6 and address == subnet[0]:
            return f"{address} is the subnet-router anycast address of {subnet}: every node answers for it"
        for edge, kind in ((subnet[0], "network"), (subnet[-1], "broadcast")):
            if address.version == 4 and address == edge:
                return f"{address} is the {kind} address of the nodes' subnet {subnet}: hosts ignore it"
    return ""
