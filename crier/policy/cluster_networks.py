"""Finds addresses that a pool may contain by mistake: pod CIDRs, and a LAN's network and broadcast address.

Crier's controller gives such an address to a Service only if the pool has no other free one.
"""

from __future__ import annotations

import bisect
from collections.abc import Iterable
from contextlib import suppress
from ipaddress import ip_network
from typing import Final

from crier.kube.model.addresses import Address, Network, parse_valid_addresses
from crier.kube.model.node import Node
from crier.kube.model.node_subnets import NodeSubnet

_USUAL_IPV6_PREFIX: Final = 64
_POINT_TO_POINT_SIZE: Final = 2
"""A subnet of at most this size has no network or broadcast address (RFC 3021, RFC 6164)."""


def find_pod_ranges(nodes: Iterable[Node]) -> dict[Network, str]:
    """Return the pod CIDRs of the nodes, each with the name of its node.

    A CIDR that contains the address of a node is left out.  It is that node's LAN, so the network plugin
    evidently ignores the field, as Calico's own IPAM does.
    """
    ranges: dict[Network, str] = {}
    node_addresses: list[tuple[int, int]] = []
    for node in nodes:
        node_addresses += ((each.version, int(each)) for each in parse_valid_addresses(node.internal_ips))
        for text in node.pod_ranges:
            with suppress(ValueError):
                ranges[ip_network(text, strict=False)] = node.name
    node_addresses.sort()

    def has_node(network: Network) -> bool:
        # Addresses are compared as (IP version, number), so one sorted list holds both families.
        first, last = (network.version, int(network[0])), (network.version, int(network[-1]))
        return bisect.bisect_left(node_addresses, first) < bisect.bisect_right(node_addresses, last)

    return {network: name for network, name in ranges.items() if not has_node(network)}


def find_subnet_addresses(nodes: Iterable[Node], subnets: Iterable[NodeSubnet]) -> dict[Address, str]:
    """Return the addresses of the nodes' subnets that no single host can have, each with a description.

    In IPv6, all routers of a subnet reply for its first address (RFC 4291 section 2.6.1).  `subnets` are
    those that the nodes have published.  A node publishes only subnets that overlap a pool already, so the
    /64 around each IPv6 address of a node is assumed to be a subnet, too.
    """
    lans = {subnet.network for subnet in subnets}
    for address in parse_valid_addresses(text for node in nodes for text in node.internal_ips if ":" in text):
        if address.version == 6 and not any(address in lan for lan in lans):
            lans.add(ip_network((address, _USUAL_IPV6_PREFIX), strict=False))
    descriptions: dict[Address, str] = {}
    for lan in sorted((each for each in lans if each.num_addresses > _POINT_TO_POINT_SIZE), key=str):
        if lan.version == 6:
            descriptions[lan.network_address] = f"the Subnet-Router anycast address of {lan}"
        else:
            descriptions[lan.network_address] = f"the network address of {lan}"
            descriptions[lan.broadcast_address] = f"the broadcast address of {lan}"
    return descriptions
