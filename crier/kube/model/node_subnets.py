"""Encodes and decodes the subnets to which each node is connected.

Each speaker publishes the subnets of its interfaces to the pools' LANs, in an annotation of its Lease.  An
empty text means that there is none.  MetalLB's speakers publish nothing.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from functools import lru_cache
from ipaddress import ip_network
from typing import Final, NamedTuple

from crier.kube.model.addresses import Network
from crier.kube.model.node_addresses import MAX_INTERFACE

MAX_SUBNETS: Final = 256
"""Limit for the entries in one annotation.  With more, the node's subnets count as unknown."""

LOST: Final = "-"
"""Replaces the name of an interface if none of the node's interfaces in the subnet works now."""
# These two replace it, too.  They are too long for a name, so older speakers ignore their entries.
PRIMARY: Final = "primary-interface"
"""An interface in the subnet has the node's InternalIP or default route."""
SERVED: Final = "has-served-clients"
"""The entry is a single address: a VIP outside the node's subnets for which a client has asked the node."""


class NodeSubnet(NamedTuple):
    """A subnet of a node, and the interface that is connected to it."""

    network: Network
    interface: str


def format_annotation(subnets: Iterable[NodeSubnet]) -> str | None:
    """Return the value of the annotation, or None if there are too many subnets.

    The format is `192.0.2.0/24=eth0,2001:db8::/64=eth0`.
    """
    ordered = sorted(set(subnets), key=lambda subnet: (subnet.network.version, subnet))
    if len(ordered) > MAX_SUBNETS:
        return None
    return ",".join(f"{subnet.network}={subnet.interface}" for subnet in ordered)


@lru_cache(maxsize=256)
def parse_annotation(text: str) -> tuple[NodeSubnet, ...]:
    """Return the subnets in the annotation.  Ignore invalid entries."""
    subnets: list[NodeSubnet] = []
    for entry in text.split(",", MAX_SUBNETS)[:MAX_SUBNETS]:
        network, _, interface = entry.strip().partition("=")
        is_name = 0 < len(interface) <= MAX_INTERFACE and interface.isprintable()
        if "/" in network and (is_name or interface in (PRIMARY, SERVED)):
            with suppress(ValueError):
                subnets.append(NodeSubnet(ip_network(network), interface))
    return tuple(subnets)
