"""Tests the search for the node that has an address.

The two sources are the Node's status, and the annotation in which its speaker lists ADDRESS=INTERFACE in its
ConfigurationState.  A state without a node is the controller's, and is ignored.
"""

from __future__ import annotations

from ipaddress import ip_address

import msgspec

from crier.kube.model.node import Node
from crier.kube.model.node_facts import NodeFacts
from crier.kube.model.states import NODE_ADDRESSES_ANNOTATION, NODE_NAME_LABEL, ConfigurationState
from crier.policy.node_addresses import NodeAddress, find_confirmed_addresses, find_node_addresses


def state(node: str, annotation: str) -> ConfigurationState:
    metadata = {
        "name": f"speaker-{node}",
        "namespace": "metallb-system",
        "labels": {NODE_NAME_LABEL: node},
        "annotations": {NODE_ADDRESSES_ANNOTATION: annotation},
    }
    return ConfigurationState.decode(msgspec.json.encode({"metadata": metadata}))


def test_both_sources_count_and_the_annotation_names_the_interface() -> None:
    nodes = [
        Node(name="a", internal_ips=("192.0.2.7", "no address"), external_ips=("198.51.100.1",)),
        Node(name="b", internal_ips=("192.0.2.8",)),
    ]
    states = [state("a", "192.0.2.7=eth0,192.0.2.100=eth0"), state("", "192.0.2.200=eth0")]
    assert find_node_addresses(nodes, states) == {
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
