"""Finds the subnets to which each node is connected, from the annotations of the speakers' Leases.

The controller, the speakers and the command `crier` all call this, and so agree on the nodes on a VIP's LAN.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from crier.kube.model.node_facts import NodeFacts
from crier.kube.model.node_subnets import MAX_SUBNETS, NodeSubnet, parse_annotation

MAX_LENGTH: Final = MAX_SUBNETS * 64
"""Limit for the length of one annotation in characters.  A longer one is ignored."""


def find_node_subnets(
    nodes: Iterable[str], leases: Iterable[NodeFacts]
) -> Mapping[str, tuple[NodeSubnet, ...]]:
    """Return the subnets of each of these nodes whose speaker has published them.

    The subnets of a node also count while its speaker does not run: the node may return.
    """
    existing = frozenset(nodes)
    subnets = {}
    for lease in leases:
        annotation = lease.node_subnets  # None: unknown; "": the node is in no subnet of a pool
        if lease.node in existing and annotation is not None and len(annotation) <= MAX_LENGTH:
            subnets[lease.node] = parse_annotation(annotation)
    return subnets
