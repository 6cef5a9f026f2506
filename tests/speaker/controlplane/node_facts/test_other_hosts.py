"""Speakers publish their gateways and the API servers, and announce no address of such a host.

The cluster has the nodes iris1 and iris2, the pool 10.20.30.0/24 and an L2Advertisement.  `running` runs the
control plane of iris1 with a fake data plane, whose `send` reports to it.  `wait_for_vips` waits until that
must announce exactly these VIPs.  The report `NodeAddresses` makes a speaker publish its Lease, with the
default gateways and those in a pool.  If a second speaker has a Lease, a gateway counts only when that one
reports it too, or gets its ARP reply.  Until then it is `claimed`, which asks the data plane for that ARP
request.
"""

from __future__ import annotations

from functools import partial
from ipaddress import ip_address

import pytest

from crier.kube import resources
from speaker.controlplane.node_facts.other_hosts import parse_api_server_url, should_publish_api_endpoints
from speaker.ipc.messages import NodeAddresses, VipStatuses
from tests.speaker.controlplane.dataplane_states import vip_status
from tests.speaker.controlplane.lab import SPACE, Cluster, open_cluster, running
from tests.tools.virtual import on_virtual_clock
from tests.tools.waiting import until

VIP = "10.20.30.2"


async def published(cluster: Cluster, node: str) -> str:
    lease = await cluster.get_object(resources.LEASES, f"speaker-{node}", SPACE)
    return str(lease["metadata"]["annotations"]["crier.dev/other-hosts"]) if lease else ""


async def wait_for_event(cluster: Cluster, host: str) -> None:
    why = f"not announced: {VIP} is an address of {host}"
    await until(  # an Event is (Service, reason, message, count)
        cluster.events, lambda found: any(each[1] == "addressUsedByHost" and why in each[2] for each in found)
    )


@on_virtual_clock
async def test_the_address_of_a_gateway_is_not_announced() -> None:
    async with open_cluster() as cluster:
        await cluster.make_service("web", VIP)
        async with running(cluster) as one, running(cluster, node="iris2") as two:
            routes = NodeAddresses((), default_gateways=("198.51.100.1",), gateways=("10.244.1.0", VIP))
            await one.wait_for_vips(VIP)
            await one.dataplane.send(NodeAddresses(()))
            await until(partial(cluster.get_object, resources.LEASES, "speaker-iris1", SPACE))
            await two.dataplane.send(routes)
            expected = f"198.51.100.1=gateway,{VIP}=gateway"
            await until(partial(published, cluster, "iris2"), lambda text: text.startswith(expected))
            await cluster.rest()  # until both speakers have seen all changes
            # One Lease is not enough, or an attacker on one node could stop any VIP.
            assert one.dataplane.addresses == (VIP,), "a stolen token could write that"
            await one.dataplane.send(routes)
            for speaker in (one, two):
                await speaker.wait_for_vips()
            await wait_for_event(cluster, "a gateway of the nodes")


@on_virtual_clock
async def test_the_gateway_of_one_node_counts_if_it_replies_to_another_one() -> None:
    async with open_cluster() as cluster:
        await cluster.make_service("web", VIP)
        async with running(cluster) as one, running(cluster, node="iris2") as two:
            await one.wait_for_vips(VIP)
            await one.dataplane.send(NodeAddresses(()))
            await until(partial(cluster.get_object, resources.LEASES, "speaker-iris1", SPACE))
            await two.dataplane.send(NodeAddresses((), default_gateways=(VIP,)))
            await until(lambda: one.dataplane.desired_state.claimed == (VIP,))
            hosts = ("02:00:00:00:00:01", "iris1")  # the gateway has replied, and the speaker itself
            used = vip_status(VIP, "iris1", answering=True, answered_by=hosts, anomaly="answered_twice")
            await one.dataplane.send(VipStatuses(one.dataplane.desired_state.generation, (used,)))
            for speaker in (one, two):
                await speaker.wait_for_vips()


@on_virtual_clock
async def test_the_address_of_a_bgp_peer_is_not_announced() -> None:
    async with open_cluster() as cluster:
        await cluster.make_service("web", VIP)
        async with running(cluster) as speaker:
            await speaker.wait_for_vips(VIP)
            nowhere = [{"matchLabels": {"rack": "none"}}]  # so that no session starts
            spec = {"myASN": 64500, "peerASN": 64501, "peerAddress": VIP, "nodeSelectors": nowhere}
            await cluster.make(resources.BGP_PEERS, "tor", SPACE, spec=spec)
            await speaker.wait_for_vips()
            await wait_for_event(cluster, "the BGPPeer tor")


@on_virtual_clock
async def test_the_address_of_the_api_server_is_announced_only_for_a_service_with_its_port() -> None:
    async with open_cluster() as cluster:
        await cluster.make_service("web", VIP)
        await cluster.make(
            resources.ENDPOINT_SLICES,
            "kubernetes",
            "default",
            metadata={"labels": {"kubernetes.io/service-name": "kubernetes"}},
            addressType="IPv4",
            endpoints=[{"addresses": [VIP]}],
            ports=[{"name": "https", "port": 6443}],
        )
        async with running(cluster) as speaker:
            await speaker.dataplane.send(NodeAddresses(()))
            await until(partial(published, cluster, "iris1"), lambda text: f"{VIP}=api:6443" in text)
            await speaker.wait_for_vips()
            await wait_for_event(cluster, "the API server")
            await cluster.make_service("api", VIP, ports=[{"port": 6443}])
            await speaker.wait_for_vips(VIP)


@pytest.mark.parametrize(
    ("url", "found"),
    [
        ("https://192.0.2.5:6443", {(ip_address("192.0.2.5"), 6443)}),
        ("https://[2001:db8::5]", {(ip_address("2001:db8::5"), 443)}),
        ("https://api.example.org:6443", set()),
    ],
)
def test_the_url_names_the_api_server(url: str, found: set[object]) -> None:
    assert parse_api_server_url(url) == found


def test_few_speakers_of_a_large_cluster_publish_the_endpoints_of_the_api() -> None:
    nodes = [f"n{number:03}" for number in range(100)]
    assert [node for node in nodes if should_publish_api_endpoints(node, nodes)] == nodes[:5]  # the limit
