"""Finds the addresses that no Service may get, because a node has them or had them until recently.

keepalived or kube-vip moves an address from one node to another, and for a moment no node has it.  If a
Service got it then, two hosts would respond.  Speakers publish the addresses that their nodes have lost
(`crier/kube/model/node_facts.py`).  Older speakers do not, so the controller remembers their addresses.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import replace
from math import inf
from typing import Final

from crier.kube.model.addresses import Address
from crier.kube.model.node import Node
from crier.kube.model.node_addresses import NodeAddress, find_node_addresses
from crier.kube.model.node_facts import NodeFacts

FORMER_TIME: Final = 600.0
"""Seconds for which an address that a node has lost stays reserved."""


class ReservedNodeAddresses:
    """Call `update` after each change of the nodes and records, and at `next_at`."""

    def __init__(self) -> None:
        self.next_at = inf
        """Unix time at which the next reservation ends."""
        self._annotated: dict[Address, NodeAddress] = {}
        """Addresses that older speakers publish."""
        self._lost: dict[Address, tuple[NodeAddress, float]] = {}
        """Those that they no longer publish, and the Unix time at which the reservation ends."""

    def update(
        self, nodes: Iterable[Node], records: Collection[NodeFacts], now: float
    ) -> dict[Address, NodeAddress]:
        """Return the addresses, each with the node that has it or had it.  `now`: the Unix time."""
        present = find_node_addresses(nodes, records)
        annotated = find_node_addresses((), (record for record in records if record.from_annotations))
        for address in self._annotated.keys() - annotated.keys():
            self._lost[address] = self._annotated[address], now + FORMER_TIME
        self._annotated = annotated
        self._lost = {address: lost for address, lost in self._lost.items() if now < lost[1]}
        former = dict(self._lost)
        for record in records:
            for address, lost_at in record.former.items():
                if abs(now - lost_at) < FORMER_TIME:  # the clock of the node may be wrong
                    former[address] = NodeAddress(record.node), lost_at + FORMER_TIME
        former = {address: lost for address, lost in former.items() if address not in present}
        self.next_at = min((until for _, until in former.values()), default=inf)
        return present | {address: replace(node, is_former=True) for address, (node, _) in former.items()}
