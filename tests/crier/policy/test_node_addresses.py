"""Tests the search for the node that has an address.

The two sources are the Node's status, and the annotation in which its speaker lists ADDRESS=INTERFACE in its
ConfigurationState.  A lease without a node is the controller's, and is ignored.
"""

from __future__ import annotations

from ipaddress import ip_address

from crier.kube.model.node import Node
from crier.kube.model.node_facts import NodeFacts
from crier.policy.node_addresses import NodeAddress, find_confirmed_addresses, find_node_addresses


def lease(node: str, annotation: str) -> NodeFacts:
    return NodeFacts(node=node, node_addresses=annotation)


def test_both_sources_count_and_the_annotation_names_the_interface() -> None:
    nodes = [
        Node(name="a", internal_ips=("192.0.2.7", "no address"), external_ips=("198.51.100.1",)),
        Node(name="b", internal_ips=("192.0.2.8",)),
    ]
    leases = [lease("a", "192.0.2.7=eth0,192.0.2.100=eth0"), lease("", "192.0.2.200=eth0")]
    assert find_node_addresses(nodes, leases) == {
        ip_address("192.0.2.7"): NodeAddress("a", "eth0"),
        ip_address("192.0.2.100"): NodeAddress("a", "eth0"),
        ip_address("198.51.100.1"): NodeAddress("a"),
        ip_address("192.0.2.8"): NodeAddress("b"),
    }
    assert str(NodeAddress("a", "eth0")) == "node a (interface eth0)"


def test_a_claim_does_not_take_the_address_of_another_kubelet() -> None:
    nodes = [Node(name="b", internal_ips=("192.0.2.8",))]
    claims = [NodeFacts(node=name, node_addresses=f"192.0.2.8=eth-{name}") for name in "ab"]
    for find in (find_node_addresses, find_confirmed_addresses):
        assert [*find(nodes, claims[:1]).values()] == [NodeAddress("b")]
        assert [*find(nodes, claims).values()] == [NodeAddress("b", "eth-b")]
