"""Tests the annotation in which a speaker lists its node's subnets, as `SUBNET=INTERFACE`."""

from __future__ import annotations

from ipaddress import ip_network

from hypothesis import given
from hypothesis import strategies as st

from crier.kube.model.node_subnets import MAX_SUBNETS, NodeSubnet, format_annotation, parse_annotation

TEXT = "192.0.2.0/24=eth0,192.0.2.0/24=eth1,198.51.100.0/25=bond0.7,2001:db8::/64=eth0"


def test_the_annotation_is_sorted_and_read_back() -> None:
    subnets = parse_annotation(TEXT)
    assert subnets[2] == NodeSubnet(ip_network("198.51.100.0/25"), "bond0.7")
    assert format_annotation([*reversed(subnets), *subnets]) == TEXT
    assert (format_annotation([]), parse_annotation("")) == ("", ())


def test_the_annotation_is_bounded_in_both_directions() -> None:
    many = [NodeSubnet(ip_network((number << 8, 24)), "eth0") for number in range(1, MAX_SUBNETS + 2)]
    assert len(parse_annotation(format_annotation(many[1:]) or "")) == MAX_SUBNETS
    # The node would seem not to be connected to a subnet that is left out, and get no VIP of it.
    assert format_annotation(many) is None, "an incomplete list would exclude the node"
    text = ",".join(f"{network}={interface}" for network, interface in many)
    assert len(parse_annotation(text)) == MAX_SUBNETS


def test_invalid_entries_do_not_hide_the_others() -> None:
    names = f"192.0.2.0/24=,192.0.2.0/24={'e' * 16},192.0.2.0/24=e\x1b[2J"
    text = f"x/24=eth0,192.0.2.1=eth0,192.0.2.1/24=eth0,192.0.2.0/33=eth0,{names},,192.0.2.0/24=eth7"
    assert parse_annotation(text) == (NodeSubnet(ip_network("192.0.2.0/24"), "eth7"),)


@given(st.text())
def test_any_text_can_be_parsed(text: str) -> None:
    parse_annotation(text)
