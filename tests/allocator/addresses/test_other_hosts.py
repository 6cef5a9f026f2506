"""Tests that no Service gets the address of a gateway, a BGP peer or the API server.

A speaker lists such hosts in its Lease, as `ADDRESS=gateway` or `ADDRESS=api:PORT`; the tests write it.  An
address is *untried* while no node has announced it.  `open_cluster` starts an in-process API server.
`cluster.ips(name)` reads a Service's status.
"""

from __future__ import annotations

from crier.kube import resources
from crier.kube.model.node_facts import facts_document
from tests.allocator.clusters import SYSTEM, Cluster, open_cluster, open_controller
from tests.tools.virtual import on_virtual_clock
from tests.tools.waiting import until


async def write_speaker_lease(cluster: Cluster, other_hosts: str) -> None:
    body = facts_document("a", "uid", {}, {}, (), other_hosts)  # of node a, with no other facts
    await cluster.api.apply(resources.LEASES, body, namespace=SYSTEM, field_manager="test")


async def wait_for_refusal(cluster: Cluster, why: str) -> None:
    await until(lambda: any(why in text for _, text, _ in cluster.events_with("AllocationFailed")))


@on_virtual_clock
async def test_a_pool_that_is_the_whole_subnet_skips_the_other_hosts() -> None:
    async with open_cluster() as cluster:
        # The two malformed entries are ignored, so .4 is the first free address.
        await write_speaker_lease(cluster, "192.0.2.1=gateway,nonsense,192.0.2.4=api:x,192.0.2.3=api:6443")
        spec = {"myASN": 64500, "peerASN": 64501, "peerAddress": "192.0.2.2"}
        peer = {
            "apiVersion": "metallb.io/v1beta2",
            "kind": "BGPPeer",
            "metadata": {"name": "tor"},
            "spec": spec,
        }
        await cluster.api.create(resources.BGP_PEERS, peer, namespace=SYSTEM)
        await cluster.add_service("web")
        async with open_controller(cluster):
            await cluster.add_pool("all", "192.0.2.0/24", avoidBuggyIPs=True)
            await until(lambda: cluster.ips("web") == ["192.0.2.4"])
            for number, host in enumerate(("a gateway of the nodes", "the BGPPeer tor", "the API server"), 1):
                await cluster.add_service(f"named-{number}", load_balancer_ip=f"192.0.2.{number}")
                await wait_for_refusal(cluster, f'"192.0.2.{number}" is an address of {host}')


@on_virtual_clock
async def test_an_untried_address_that_turns_out_to_be_a_gateway_is_replaced() -> None:
    async with open_cluster() as cluster, open_controller(cluster):
        await cluster.add_pool("all", "192.0.2.1-192.0.2.9")
        await cluster.add_service("web")
        await until(lambda: cluster.ips("web") == ["192.0.2.1"])
        await write_speaker_lease(cluster, "192.0.2.1=gateway")
        await until(lambda: cluster.ips("web") == ["192.0.2.2"])


@on_virtual_clock
async def test_a_service_for_the_api_server_gets_its_address_and_may_share_it() -> None:
    """A Service that requests that address with the API server's port is the load balancer in front of it."""
    async with open_cluster() as cluster:
        await write_speaker_lease(cluster, "192.0.2.1=api:6443")
        async with open_controller(cluster):
            await cluster.add_pool("all", "192.0.2.1-192.0.2.9")
            for name, port in (("api", 6443), ("web", 80)):
                await cluster.add_service(name, load_balancer_ip="192.0.2.1", ports=[{"port": port}])
                await cluster.patch_service(
                    name, {"metadata": {"annotations": {"metallb.io/allow-shared-ip": "x"}}}
                )
                await until(lambda name=name: cluster.ips(name) == ["192.0.2.1"])
