"""Tests the annotation in which a speaker lists its node's addresses, as `ADDRESS=INTERFACE`."""

from __future__ import annotations

from ipaddress import ip_address

from hypothesis import given
from hypothesis import strategies as st

from crier.kube.model.node_addresses import MAX_ADDRESSES, format_annotation, parse_annotation

TEXT = "192.0.2.7=eth0,192.0.2.10=eth1,2001:db8::7=eth0"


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
