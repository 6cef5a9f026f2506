"""Finds the addresses that no Service may get, because a node has them or had them until recently.

keepalived or kube-vip moves an address from one node to another, and for a moment no node has it.  If a
Service got it then, two hosts would respond.  Each speaker publishes its node's present and former addresses
in its node Lease (`crier/kube/model/node_facts.py`).  A *legacy* speaker, of an earlier release, publishes
only the present ones, so the controller remembers these.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import replace
from math import inf
from typing import Final, NamedTuple

from crier.kube.model.addresses import Address
from crier.kube.model.node import Node
from crier.kube.model.node_facts import NodeFacts
from crier.policy.node_addresses import NodeAddress, find_node_addresses

FORMER_ADDRESS_GRACE_PERIOD: Final = 600.0
"""Seconds for which an address that a node has lost stays reserved."""


class _LostAddress(NamedTuple):
    node: NodeAddress
    until: float
    """Unix time from which Services may get the address."""


class ReservedNodeAddresses:
    """Tracks the nodes' addresses.  Call `update` after each change of nodes or Leases, and at `next_at`."""

    def __init__(self) -> None:
        self.next_at = inf
        """Unix time at which the next reservation ends."""
        self._legacy: dict[Address, NodeAddress] = {}
        """The addresses that legacy speakers publish."""
        self._lost_by_legacy: dict[Address, _LostAddress] = {}
        """The addresses that legacy speakers no longer publish."""

    def update(
        self, nodes: Iterable[Node], node_leases: Collection[NodeFacts], now: float
    ) -> dict[Address, NodeAddress]:
        """Return the addresses, each with the node that has it or had it.  `now`: the Unix time.

        `node_leases`: what each speaker has published about its node.
        """
        present = find_node_addresses(nodes, node_leases)
        self._remember_legacy(node_leases, now)
        former = dict(self._lost_by_legacy)
        for lease in node_leases:
            for address, lost_at in lease.former.items():
                if abs(now - lost_at) < FORMER_ADDRESS_GRACE_PERIOD:  # the clock of the node may be wrong
                    former[address] = _LostAddress(
                        NodeAddress(lease.node), lost_at + FORMER_ADDRESS_GRACE_PERIOD
                    )
        former = {address: lost for address, lost in former.items() if address not in present}
        self.next_at = min((lost.until for lost in former.values()), default=inf)
        return present | {address: replace(lost.node, is_former=True) for address, lost in former.items()}

    def _remember_legacy(self, node_leases: Iterable[NodeFacts], now: float) -> None:
        """Note the addresses that legacy speakers have stopped publishing, and forget the expired ones."""
        # A legacy speaker publishes in the annotations of its ConfigurationState, and not in a Lease.
        legacy = find_node_addresses((), (lease for lease in node_leases if lease.from_annotations))
        for address in self._legacy.keys() - legacy.keys():
            self._lost_by_legacy[address] = _LostAddress(
                self._legacy[address], now + FORMER_ADDRESS_GRACE_PERIOD
            )
        self._legacy = legacy
        self._lost_by_legacy = {
            address: lost for address, lost in self._lost_by_legacy.items() if now < lost.until
        }
