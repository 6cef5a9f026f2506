"""Lets Services have a node's own address, if a pool has exactly that address as an entry: `192.0.2.7/32`.

`crier/policy/node_entries.py` decides which addresses these are, and which of their ports the node needs
itself.  Without this feature, the allocator gives no Service the address of a node.
"""

from __future__ import annotations

from allocator.feature import NodeSnapshot, PassFeature
from crier.policy.node_entries import find_node_entries


class NodeEntries(PassFeature):
    """Tells the allocator which addresses of nodes the pools offer, after each change of nodes or pools."""

    def handle_nodes(self, snapshot: NodeSnapshot, now: float) -> None:  # noqa: ARG002
        allocator = self._context.allocator
        pools, nodes = allocator.table.pools, snapshot.nodes.values()
        allocator.set_node_entries(find_node_entries(pools, nodes, snapshot.leases, snapshot.peers))
