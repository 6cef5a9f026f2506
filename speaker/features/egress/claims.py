"""Keeps the claims of all nodes by address, and reads only the Leases again that have changed."""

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
        self._of_nodes: dict[str, dict[Address, Claim]] = {}
        self._of_addresses: dict[Address, dict[str, Claim]] = {}

    def update(self, records: Iterable[NodeFacts]) -> None:
        texts = {each.node: each.egress_ports for each in records if each.egress_ports is not None}
        for node in {node for node, _ in texts.items() ^ self._texts.items()}:
            before, after = self._of_nodes.pop(node, {}), parse_claims(texts.get(node, ""))
            if after:
                self._of_nodes[node] = after
            for address in {address for address, _ in before.items() ^ after.items()}:
                claims = {name: each for name, each in self.of_address(address).items() if name != node}
                if address in after:
                    claims[node] = after[address]
                self._of_addresses[address] = claims
                if not claims:
                    del self._of_addresses[address]
        self._texts = texts

    @property
    def nodes(self) -> AbstractSet[str]:
        """The nodes whose speakers run with `--egress`."""
        return self._texts.keys()

    def of_node(self, node: str) -> Mapping[Address, Claim]:
        return self._of_nodes.get(node, {})

    def of_address(self, address: Address) -> Mapping[str, Claim]:
        return self._of_addresses.get(address, {})
