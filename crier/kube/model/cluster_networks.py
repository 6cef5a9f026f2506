"""Finds the addresses that the cluster's own networks use.  The controller never chooses one of them."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from ipaddress import ip_network
from typing import Final

from crier.kube.model.addresses import Network, valid_addresses
from crier.kube.model.node import Node
from crier.kube.model.node_subnets import NodeSubnet

_USUAL_IPV6_PREFIX: Final = 64
_POINT_TO_POINT_PREFIX: Final = 127
"""From this length on, an IPv6 subnet has no address for its routers (RFC 6164)."""


def find_pod_ranges(nodes: Iterable[Node]) -> dict[Network, str]:
    """Return the ranges from which pods get their addresses, each with the name of its node."""
    ranges: dict[Network, str] = {}
    for node in nodes:
        for text in node.pod_ranges:
            with suppress(ValueError):
                ranges[ip_network(text, strict=False)] = node.name
    return ranges


def find_cluster_networks(nodes: Iterable[Node], subnets: Iterable[NodeSubnet]) -> dict[Network, str]:
    """Return the pod ranges and the first address of each IPv6 subnet of the nodes, each with a description.

    All routers of a subnet answer for its first address (RFC 4291 section 2.6.1).  Speakers publish a subnet
    only after it is in a pool, so the /64 around each address of a node counts, too.
    """
    nodes = tuple(nodes)
    lans: set[Network] = {subnet.network for subnet in subnets if subnet.network.version == 6}
    for address in valid_addresses(text for node in nodes for text in node.internal_ips if ":" in text):
        if address.version == 6 and not any(address in lan for lan in lans):
            lans.add(ip_network((address, _USUAL_IPV6_PREFIX), strict=False))
    found = {
        ip_network(lan.network_address): f"the address of all routers of {lan}"
        for lan in sorted(lans, key=str)
        if lan.prefixlen < _POINT_TO_POINT_PREFIX
    }
    return found | {each: f"the pod range of node {name}" for each, name in find_pod_ranges(nodes).items()}
