"""Takes the place of a feature in the allocation while that has failed, so that its Services are safe."""

from __future__ import annotations

from dataclasses import replace

from allocator.feature import NodeSnapshot, PassFeature
from crier.kube.model.node_entry_report import SpeakerReport
from crier.kube.model.pool import Pool
from crier.policy.node_entries import NodeEntry, list_node_addresses, list_protected_ports


class SuspendedDynamicPools(PassFeature):
    """Withholds the dynamic pools.  Their Services keep their addresses, as with an invalid pool."""

    def resolve_pools(self, pools: tuple[Pool, ...]) -> tuple[Pool, ...]:
        return tuple(pool for pool in pools if not pool.is_dynamic)


class ClosedNodeEntries(PassFeature):
    """Gives a node's address to no further Service, and protects its last known ports, or the usual ones."""

    def handle_nodes(self, snapshot: NodeSnapshot, now: float) -> None:  # noqa: ARG002
        allocator, entries = self._context.allocator, {}
        for node in snapshot.nodes.values():
            for address in filter(allocator.table.pools.lists_as_single_address, list_node_addresses(node)):
                usual = NodeEntry(
                    address, node.name, list_protected_ports(node, address, SpeakerReport(), api_ports=())
                )
                entry = allocator.table.avoided.node_entries.get(address, usual)
                entries[address] = replace(
                    entry, missing_evidence="whose ports the controller cannot check now"
                )
        allocator.set_node_entries(entries)
