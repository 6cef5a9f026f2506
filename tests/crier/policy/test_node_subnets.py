"""Tests for which nodes the subnets in their speakers' ConfigurationStates are used."""

from __future__ import annotations

from crier.kube.model.node_facts import NodeFacts
from crier.kube.model.node_subnets import parse_annotation
from crier.policy.node_subnets import find_node_subnets

TEXT = "192.0.2.0/24=eth0,192.0.2.0/24=eth1,198.51.100.0/25=bond0.7,2001:db8::/64=eth0"


def lease(node: str, annotation: str | None) -> NodeFacts:
    return NodeFacts(node=node, node_subnets=annotation)


def test_only_existing_nodes_with_the_annotation_have_known_subnets() -> None:
    leases = [lease("a", TEXT), lease("b", ""), lease("c", None), lease("gone", TEXT), lease("", TEXT)]
    leases.append(lease("d", TEXT * 1000))  # too long, so the subnets are unknown
    assert find_node_subnets({"a", "b", "c", "d"}, leases) == {"a": parse_annotation(TEXT), "b": ()}
