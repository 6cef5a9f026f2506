"""Tests for which nodes the subnets in their speakers' ConfigurationStates are used."""

from __future__ import annotations

import msgspec

from crier.kube.model.node_subnets import parse_annotation
from crier.kube.model.states import NODE_NAME_LABEL, NODE_SUBNETS_ANNOTATION, ConfigurationState
from crier.policy.node_subnets import find_node_subnets

TEXT = "192.0.2.0/24=eth0,192.0.2.0/24=eth1,198.51.100.0/25=bond0.7,2001:db8::/64=eth0"


def state(node: str, annotation: str | None) -> ConfigurationState:
    metadata = {
        "name": f"speaker-{node}",
        "namespace": "metallb-system",
        "labels": {NODE_NAME_LABEL: node},
        "annotations": {} if annotation is None else {NODE_SUBNETS_ANNOTATION: annotation},
    }
    return ConfigurationState.decode(msgspec.json.encode({"metadata": metadata}))


def test_only_existing_nodes_with_the_annotation_have_known_subnets() -> None:
    states = [state("a", TEXT), state("b", ""), state("c", None), state("gone", TEXT), state("", TEXT)]
    states.append(state("d", TEXT * 1000))  # too long, so the subnets are unknown
    assert find_node_subnets({"a", "b", "c", "d"}, states) == {"a": parse_annotation(TEXT), "b": ()}
