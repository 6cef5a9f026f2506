"""Tests the annotation with a node's addresses, and the search for the node that has an address."""

from __future__ import annotations

from ipaddress import ip_address

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from crier.kube.model.node import Node
from crier.kube.model.node_addresses import (
    MAX_ADDRESSES,
    NodeAddress,
    find_node_addresses,
    format_annotation,
    parse_annotation,
)
from crier.kube.model.states import NODE_ADDRESSES_ANNOTATION, NODE_NAME_LABEL, ConfigurationState

TEXT = "192.0.2.7=eth0,192.0.2.10=eth1,2001:db8::7=eth0"


def state(node: str, annotation: str) -> ConfigurationState:
    metadata = {
        "name": f"speaker-{node}",
        "namespace": "metallb-system",
        "labels": {NODE_NAME_LABEL: node},
        "annotations": {NODE_ADDRESSES_ANNOTATION: annotation},
    }
    return ConfigurationState.decode(msgspec.json.encode({"metadata": metadata}))


def test_the_annotation_is_sorted_and_read_back() -> None:
    interfaces = parse_annotation(TEXT)
    assert interfaces[ip_address("192.0.2.10")] == "eth1"
    assert format_annotation(dict(reversed(interfaces.items()))) == TEXT
    assert format_annotation({}) == ""


def test_the_annotation_is_bounded_in_both_directions() -> None:
    many = {ip_address(number): "eth0" for number in range(1, 3 * MAX_ADDRESSES)}
    assert len(parse_annotation(format_annotation(many))) == MAX_ADDRESSES
    assert len(parse_annotation(",".join(f"{address}=eth0" for address in many))) == MAX_ADDRESSES


def test_malformed_entries_do_not_hide_the_others() -> None:
    text = f"x=eth0,192.0.2.8,192.0.2.9=,192.0.2.10={'e' * 16},192.0.2.11=e\x1b[2J,,192.0.2.7=eth0"
    assert parse_annotation(text) == {ip_address("192.0.2.7"): "eth0"}


@given(st.text())
def test_any_text_can_be_parsed(text: str) -> None:
    parse_annotation(text)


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
