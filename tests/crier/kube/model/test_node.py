"""Tests how a Node is decoded: the annotation `crier.dev/drain`, and whether the node leaves.

The annotation lists the VIPs that must leave the node, or is "*" for all.  `drain_fault` describes its
errors.
"""

from __future__ import annotations

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from crier.kube.model.addresses import parse_address
from crier.kube.model.annotation_values import MAX_DRAINED, parse_drain
from crier.kube.model.node import ALL_ADDRESSES, DRAIN_ANNOTATION, Node


def decoded(annotation: str) -> Node:
    metadata = {"name": "a", "annotations": {DRAIN_ANNOTATION: annotation}}
    return Node.decode(msgspec.json.encode({"metadata": metadata}))


@pytest.mark.parametrize(
    ("annotation", "drained"),
    [
        ("", set()),
        ("*", {ALL_ADDRESSES}),
        ("10.0.0.1", {"10.0.0.1"}),
        (" 10.0.0.1, 2001:DB8:0::1 ,", {"10.0.0.1", "2001:db8::1"}),
        ("10.0.0.1,*", {ALL_ADDRESSES}),
    ],
)
def test_the_annotation_names_addresses_or_all(annotation: str, drained: set[str]) -> None:
    node = decoded(annotation)
    assert (set(node.drained), node.drain_fault) == (drained, "")


def test_an_invalid_entry_is_reported_and_the_others_count() -> None:
    node = decoded("10.0.0.1,nonsense,10.0.0.0/8")
    assert node.is_drained_of("10.0.0.1")
    assert node.drain_fault == ("annotation crier.dev/drain: 'nonsense' is not an address, nor are 1 more")


def test_the_number_of_addresses_is_limited() -> None:
    many = ",".join(str(parse_address("10.0.0.0") + number) for number in range(MAX_DRAINED + 1))
    node = decoded(many)
    assert len(node.drained) == MAX_DRAINED
    assert "more than 4096 addresses" in node.drain_fault


@pytest.mark.parametrize(
    ("fields", "leaving"),
    [
        ({}, False),
        ({"status": {"conditions": [{"type": "Ready", "status": "True"}]}}, False),
        ({"status": {"conditions": [{"type": "Ready", "status": "False"}]}}, True),
        ({"status": {"conditions": [{"type": "Ready", "status": "Unknown"}]}}, True),
        ({"spec": {"unschedulable": True}}, True),
        ({"metadata": {"name": "a", "deletionTimestamp": "2026-01-01T00:00:00Z"}}, True),
    ],
)
def test_a_node_leaves_if_it_is_cordoned_not_ready_or_deleted(
    fields: dict[str, object], leaving: bool
) -> None:
    """Such a node loses its VIPs as soon as its speaker is down.  Others may keep them during a restart."""
    assert Node.decode(msgspec.json.encode({"metadata": {"name": "a"}, **fields})).leaving is leaving


@given(st.text())
def test_any_text_can_be_parsed(text: str) -> None:
    drained, _ = parse_drain(text)
    assert drained == {ALL_ADDRESSES} or all(str(parse_address(each)) == each for each in drained)
