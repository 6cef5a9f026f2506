"""Indexes the source ports that all nodes have claimed for egress SNAT.

All nodes SNAT to the same VIP, so each lists its own blocks of ports, its *claim*, in an annotation of its
Lease.  A `Claim` has these blocks for one VIP.  Only annotations that have changed are parsed again.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet

from crier.kube.model.addresses import Address
from crier.kube.model.egress_ports import Claim, parse_claims
from crier.kube.model.node_facts import NodeFacts


class PublishedClaims:
    """The source port claims in all nodes' Leases, indexed by node and by address."""

    def __init__(self) -> None:
        self._texts: dict[str, str] = {}
        """The unparsed annotation of each node that has one."""
        self._by_node: dict[str, dict[Address, Claim]] = {}
        self._by_address: dict[Address, dict[str, Claim]] = {}

    def update(self, leases: Iterable[NodeFacts]) -> None:
        """Apply all speakers' Leases.  A `NodeFacts` is one decoded Lease."""
        texts = {each.node: each.egress_ports for each in leases if each.egress_ports is not None}
        # The symmetric difference has the entries that were added, removed or changed.
        for node in {node for node, _ in texts.items() ^ self._texts.items()}:
            before, after = self._by_node.pop(node, {}), parse_claims(texts.get(node, ""))
            if after:
                self._by_node[node] = after
            for address in {address for address, _ in before.items() ^ after.items()}:
                # Build a new dictionary, so that an earlier result of `of_address` does not change.
                claims = {name: each for name, each in self.of_address(address).items() if name != node}
                if address in after:
                    claims[node] = after[address]
                self._by_address[address] = claims
                if not claims:
                    del self._by_address[address]
        self._texts = texts

    @property
    def nodes(self) -> AbstractSet[str]:
        """The nodes whose speakers run with `--egress`."""
        return self._texts.keys()

    def of_node(self, node: str) -> Mapping[Address, Claim]:
        """Return a node's claims, by VIP."""
        return self._by_node.get(node, {})

    def of_address(self, address: Address) -> Mapping[str, Claim]:
        """Return the claims for a VIP, by node."""
        return self._by_address.get(address, {})
