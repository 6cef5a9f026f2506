"""Tests the reservation of addresses that keepalived or kube-vip may bring back to a node.

A speaker lists its node's present and former addresses in its Lease (`NodeFacts`).  The tests write it.
`open_cluster` starts an in-process API server, and `open_controller` a controller.
`former` has the Unix time at which the node lost an address, which stays reserved for a grace period.
"""

from __future__ import annotations

from ipaddress import ip_address
from math import inf

from allocator.addresses.node_addresses import FORMER_ADDRESS_GRACE_PERIOD, find_reserved_node_addresses
from crier.kube import resources
from crier.kube.model.addresses import Address
from crier.kube.model.node import Node
from crier.kube.model.node_facts import NodeFacts, facts_document
from crier.ops.clock import unix_time
from crier.policy.node_addresses import NodeAddress
from tests.allocator.clusters import SYSTEM, Cluster, open_cluster, open_controller
from tests.tools.virtual import on_virtual_clock
from tests.tools.waiting import until

VIP = ip_address("192.0.2.0")
NOW = 1_800_000_000.0


def test_a_lost_address_is_reserved_for_ten_minutes() -> None:
    find, leases = find_reserved_node_addresses, [NodeFacts(node="a", former={VIP: NOW})]
    expiry = NOW + FORMER_ADDRESS_GRACE_PERIOD
    assert find([], leases, NOW + 1) == ({VIP: NodeAddress("a", is_former=True)}, expiry)
    assert find([], leases, expiry) == ({}, inf)
    assert find([Node(name="b", internal_ips=(str(VIP),))], leases, NOW) == ({VIP: NodeAddress("b")}, inf)


async def write_speaker_lease(cluster: Cluster, addresses: str, former: dict[Address, float]) -> None:
    """Publish the present `addresses` (ADDRESS=INTERFACE) and the `former` ones of node a."""
    body = facts_document("a", "uid", {"crier.dev/node-addresses": addresses or None}, former, ())
    await cluster.api.apply(resources.LEASES, body, namespace=SYSTEM, field_manager="test")


@on_virtual_clock
async def test_no_service_gets_an_address_that_a_node_had_a_moment_ago() -> None:
    """Also after a restart of the controller."""
    async with open_cluster() as cluster:
        await write_speaker_lease(cluster, f"{VIP}=eth0", {})
        async with open_controller(cluster):
            await cluster.add_pool("tiny", f"{VIP}/32")
            await cluster.add_service("greedy")
            await until(lambda: cluster.events_with("AllocationFailed"))
            await write_speaker_lease(cluster, "", {VIP: unix_time()})
            why = "was an address of node a a few minutes ago"
            await cluster.patch_service("greedy", {"spec": {"loadBalancerIP": str(VIP)}})
            await until(lambda: any(why in text for _, text, _ in cluster.events_with("AllocationFailed")))
        async with open_controller(cluster):
            await cluster.rest()
            assert cluster.ips("greedy") == []
            await write_speaker_lease(cluster, "", {})  # an administrator frees it
            await until(lambda: cluster.ips("greedy") == [str(VIP)])
