"""Tests what the allocator does when it learns that a Service's address belongs to a node.

An address is *untried* while no node has announced it.  One that was in the status at the controller's start
may be in use.  On a `SimulatedCluster`, `settle` reconciles and writes until nothing changes.
`service(name, family, *ips)` has these addresses in its status.
"""

from __future__ import annotations

from dataclasses import replace
from ipaddress import IPv4Address

import pytest

from crier.kube.model.node import Node
from crier.policy.node_addresses import NodeAddress
from crier.policy.node_entries import find_node_entries
from tests.allocator.simulated_cluster import SimulatedCluster, pool, service

FIRST = "192.0.2.1"


@pytest.mark.parametrize("is_untried", [True, False])
def test_only_an_untried_address_is_replaced(is_untried: bool) -> None:
    cluster = SimulatedCluster()
    cluster.set_pools(pool("lan", "192.0.2.1-192.0.2.9"))
    cluster.put(service("web") if is_untried else service("web", "v4", FIRST)).settle()
    assert cluster.services["default/web"].ingress_ips == (FIRST,)
    cluster.allocator.set_node_addresses({IPv4Address(FIRST): NodeAddress("node-1", "eth0")})
    writes = cluster.allocator.reconcile(cluster.services, [], now=cluster.now).writes
    assert [write.addresses for write in writes] == ([("192.0.2.2",)] if is_untried else [])


def test_annotations_that_cannot_apply_to_the_address_get_an_event() -> None:
    cluster = SimulatedCluster()
    cluster.set_pools(pool("server", f"{FIRST}/32"))
    nodes = [Node(name="node-1", internal_ips=(FIRST,))]
    # A pool entry that is exactly a node's address offers it to Services.
    cluster.allocator.set_node_entries(find_node_entries(cluster.allocator.table.pools, nodes, None))
    annotations = {
        "crier.dev/egress": "true",  # a node's own address gets no SNAT
        "crier.dev/egress-to": "2001:db8::/32",  # the Service has only IPv4
        "crier.dev/node": "other",  # set by a user (`is_pinned_by_user`), but the address cannot move
    }
    cluster.put(
        replace(service("web", annotations=annotations), selector={"a": "b"}, is_pinned_by_user=True)
    ).settle()
    # Each warning quotes its annotation's name first.
    assert {
        each.message.split('"')[1] for each in cluster.allocator.reported_events.warnings
    } == annotations.keys()
