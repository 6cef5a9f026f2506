"""Finds the interface on which this node learns the addresses of a dynamic pool.  Does no I/O.

A dynamic pool gets its addresses from the LAN, so it names no subnet that would select the interface.
"""

from __future__ import annotations

from collections.abc import Iterable
from ipaddress import ip_network

from crier.kube.model.addresses import parse_valid_addresses
from crier.kube.model.advertisement import L2Advertisement
from crier.kube.model.node import Node
from speaker.ipc.messages import LanLink, NodeAddresses


def find_lan_link(
    advertisements: Iterable[L2Advertisement], node: Node, own: NodeAddresses
) -> LanLink | None:
    """Return the node's interface for a pool; None if the pool's L2Advertisements select none.

    `own`: this node's interfaces (`links`), subnets and gateways.  Of several interfaces, that of the default
    gateway wins, and then that of the node's InternalIP.  An interface with neither is used only if an
    L2Advertisement names it.
    """
    selecting = [each for each in advertisements if each.selects_node(node.labels)]
    links = {
        link.name: link for link in own.links if any(ad.selects_interface(link.name) for ad in selecting)
    }
    for address in parse_valid_addresses((*own.default_gateways, *node.internal_ips)):
        for entry in own.subnets:
            if entry.interface in links and address in ip_network(entry.subnet):
                return links[entry.interface]
    naming = [ad for ad in selecting if ad.interfaces]
    return next(
        (links[name] for name in sorted(links) if any(ad.selects_interface(name) for ad in naming)), None
    )
