"""Finds the addresses that the nodes themselves have.  No speaker announces one of them.

A Service gets such an address only if a pool names exactly that address (`node_entries.py`).

The kubelet reports some of them in Node.status.addresses.  It does not report those of a second interface, or
an address that kube-vip or keepalived manages.  So each speaker publishes the addresses of its interfaces
that lie in a pool, in an annotation of its Lease.  Such an entry is a claim.

The controller gives no new Service a claimed address (`find_node_addresses`).  But a Service may have it
already, and one claim alone does not stop its announcement: an attacker with one speaker's service account
token could write any claim, and so take any Service down.  So if node-1 claims 192.0.2.10, the speakers stop
only when node-2 has found it in use on the LAN, too (`find_confirmed_addresses`).
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from typing import Final

from crier.kube.model.addresses import Address, parse_valid_addresses
from crier.kube.model.node import Node
from crier.kube.model.node_addresses import parse_annotation
from crier.kube.model.node_facts import NodeFacts

STOP_COPYING: Final = "if it is kube-vip, set its svc_enable to false"
"""The remedy for a program that puts the addresses of Services on its node's interface."""


@dataclass(frozen=True, slots=True)
class NodeAddress:
    """The node and the interface that have an address.  `str()` returns them for a message."""

    node: str
    interface: str = ""
    """Name of the interface.  Empty if it is unknown, because only the kubelet reports the address."""
    is_former: bool = False
    """True if the node had the address until recently, and may get it back."""
    is_from_kubelet: bool = field(default=False, compare=False)
    """True if the kubelet reports it.  Then the cluster reaches the node at this address."""

    def __str__(self) -> str:
        return f"node {self.node} (interface {self.interface})" if self.interface else f"node {self.node}"


def find_node_addresses(nodes: Iterable[Node], claims: Iterable[NodeFacts]) -> dict[Address, NodeAddress]:
    """Return the node and the interface of each address that a kubelet reports or a speaker claims.

    If both name an address, the kubelet's node counts, and only that node's claim adds the interface.

    `claims` has what each speaker has published about its node.
    """
    owners = _find_kubelet_addresses(nodes)
    for claim in sorted(claims, key=lambda claim: claim.node):
        if claim.node:
            for address, interface in parse_annotation(claim.node_addresses).items():
                owner = owners.get(address, NodeAddress(claim.node))
                if owner.node == claim.node and not owner.interface:
                    owners[address] = replace(owner, interface=interface)
    return owners


def find_confirmed_addresses(
    nodes: Iterable[Node], claims: Iterable[NodeFacts]
) -> dict[Address, NodeAddress]:
    """Return the addresses that no speaker may announce, because a node certainly has them.

    Either the kubelet reports the address, or one speaker claims it and another has found it in use on the
    LAN.
    """
    claims = tuple(claims)
    confirmed = {}
    for address, owner in find_node_addresses(nodes, claims).items():
        # A witness is a speaker that has found the address in use on the LAN.  It must be on another node
        # than the claim.
        witnesses = (lease.node for lease in claims if address in lease.confirmed)
        if owner.is_from_kubelet or any(witness != owner.node for witness in witnesses):
            confirmed[address] = owner
    return confirmed


def _find_kubelet_addresses(nodes: Iterable[Node]) -> dict[Address, NodeAddress]:
    owners: dict[Address, NodeAddress] = {}
    for node in sorted(nodes, key=lambda node: node.name):
        for address in parse_valid_addresses((*node.internal_ips, *node.external_ips)):
            owners.setdefault(address, NodeAddress(node.name, is_from_kubelet=True))
    return owners
