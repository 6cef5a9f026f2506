"""Tests the controller with a pool entry that is exactly a node's own address.

Services may use such an address, except on the ports that the node needs.  The node's speaker reports these
in its Lease: `gossip=7946,ipvs` is its gossip port and kube-proxy's mode.  The tests write that Lease.
`open_cluster` starts an in-process API server, and `open_controller` a controller.  `cluster.ips(name)` reads
a Service's status, and `rest()` waits until the controller is idle.  A Service has TCP port 80 by default.
"""

from __future__ import annotations

from contextlib import asynccontextmanager

import pytest
import trio

from allocator.features.node_entries import REPORT_DELAY
from crier.kube import resources
from crier.kube.model.annotations import UNTRIED_ANNOTATION
from tests.allocator.clusters import open_cluster, open_controller
from tests.allocator.node_entries import OWN, add_node, write_speaker_lease
from tests.tools.virtual import on_virtual_clock
from tests.tools.waiting import until

SHARED = {"metallb.io/allow-shared-ip": "server"}


@asynccontextmanager
async def open_single_node_cluster(*entries, text="gossip=7946"):
    """Run a controller for one node, whose speaker has reported `text`."""
    async with open_cluster() as cluster:
        await add_node(cluster, "a", OWN)
        await write_speaker_lease(cluster, text)
        async with open_controller(cluster):
            await cluster.add_pool("server", *(entries or [f"{OWN}/32"]))
            yield cluster


async def until_refused(cluster, name, why):
    """Wait until an Event AllocationFailed contains `why`, and the Service has no address."""
    await until(lambda: cluster.events_with("AllocationFailed"), lambda found: why in str(found))
    await until(lambda: not cluster.ips(name))


def ports(*numbers, protocol="TCP"):
    return [{"name": f"p{number}", "port": number, "protocol": protocol} for number in numbers]


@on_virtual_clock
async def test_services_share_the_address_without_a_probe_or_a_warning():
    async with open_single_node_cluster() as cluster:
        # The node needs TCP/22, but not UDP/22.
        await cluster.add_service_and_wait("web", annotations=SHARED)
        await cluster.add_service_and_wait(
            "dns", annotations=SHARED, ports=ports(22, protocol="UDP"), load_balancer_ip=OWN
        )
        assert cluster.ips("web") == cluster.ips("dns") == [OWN]
        await cluster.rest()
        # With this annotation, a speaker would send an ARP probe for the address, to which the node replies.
        assert UNTRIED_ANNOTATION.encode() not in await cluster.api.get(
            resources.SERVICES, "web", namespace="default"
        )
        assert not cluster.events_with("SuspectAddressAssigned")  # the warning for a risky address
        await cluster.add_service("third", ports=ports(81))
        # `third` lacks the sharing key, so the Event names a Service that has the address.
        await until_refused(cluster, "third", "default/")


@on_virtual_clock
async def test_a_range_skips_the_node():
    """Only an entry of a single address offers a node's address."""
    async with open_single_node_cluster("192.0.2.11-192.0.2.12") as cluster:
        await cluster.add_service_and_wait("first")
        await cluster.add_service("second", load_balancer_ip=OWN)
        await until_refused(cluster, "second", "is an address of node a")
        assert cluster.ips("first") == ["192.0.2.12"]


@pytest.mark.parametrize(
    ("forbidden", "why"),
    [
        (ports(*range(100, 130), 22), "needs port TCP/22 for SSH"),
        (ports(7000, protocol="UDP"), "needs port UDP/7000 for the gossip"),
    ],
)
@on_virtual_clock
async def test_a_protected_port_takes_the_address_away_until_it_is_removed(forbidden, why):
    async with open_single_node_cluster(text="gossip=7000") as cluster:
        await cluster.add_service_and_wait("web")
        await cluster.patch_service("web", {"spec": {"ports": forbidden}})
        await until_refused(cluster, "web", why)
        await cluster.patch_service("web", {"spec": {"ports": ports(80)}})
        await until(lambda: cluster.ips("web") == [OWN])


@on_virtual_clock
async def test_a_service_waits_for_the_speaker_but_keeps_the_address_without_it():
    async with open_single_node_cluster(text="") as cluster:
        await cluster.add_service("web")
        await until_refused(cluster, "web", "whose speaker has not reported")
        await write_speaker_lease(cluster)
        await until(lambda: cluster.ips("web") == [OWN])
        await write_speaker_lease(cluster, "")
        await cluster.rest()
        assert cluster.ips("web") == [OWN]


@on_virtual_clock
async def test_ipvs_is_refused_once_there_is_a_second_node():
    """In IPVS mode, kube-proxy adds each Service's address to every node, which cuts node a off."""
    async with open_single_node_cluster(text="gossip=7946,ipvs") as cluster:
        await cluster.add_service_and_wait("web")
        await add_node(cluster, "b", "192.0.2.12")
        await until_refused(cluster, "web", "IPVS mode (on a) would put it on the other nodes")


@on_virtual_clock
async def test_the_address_of_a_deleted_node_does_not_become_a_free_one():
    async with open_single_node_cluster() as cluster:
        await cluster.add_service_and_wait("web")
        await cluster.api.delete(resources.NODES, "a")
        await until_refused(cluster, "web", "the node no longer reports it")
        await add_node(cluster, "a", OWN)
        await until(lambda: cluster.ips("web") == [OWN])


LISTENING = "gossip=7946,tcp=22 80,udp=53"


async def add_unready_pod(cluster, pod_ports, *, service="web", address=OWN):
    body = {
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {"name": "pods", "labels": {"kubernetes.io/service-name": service}},
        "addressType": "IPv4",
        "ports": pod_ports,
        "endpoints": [{"addresses": [address], "nodeName": "a", "conditions": {"ready": False}}],
    }
    await cluster.api.create(resources.ENDPOINT_SLICES, body, namespace="default")


@on_virtual_clock
async def test_a_listener_is_no_conflict_while_it_is_the_pod_of_the_service():
    both = [*ports(80), *ports(53, protocol="UDP")]
    async with open_single_node_cluster(text=LISTENING) as cluster:
        await cluster.add_service("web", ports=both)
        await until_refused(cluster, "web", "a program that listens there")
        await add_unready_pod(cluster, both)
        await until(lambda: cluster.ips("web") == [OWN])
        await cluster.api.delete(resources.ENDPOINT_SLICES, "pods", namespace="default")
        await trio.sleep(REPORT_DELAY - 1)
        assert cluster.ips("web") == [OWN], "the speaker may not have noticed the pod's end"
        await until(lambda: not cluster.ips("web"))


@on_virtual_clock
async def test_a_new_controller_does_not_take_the_own_pod_for_a_conflict():
    async with open_cluster() as cluster:
        await add_node(cluster, "a", OWN)
        await write_speaker_lease(cluster, LISTENING)
        await add_unready_pod(cluster, ports(80))
        async with open_controller(cluster):
            await cluster.add_pool("server", f"{OWN}/32")
            await cluster.rest()
            await cluster.add_service_and_wait("web")
        async with open_controller(cluster):
            await cluster.rest()
            assert cluster.ips("web") == [OWN]
            assert not cluster.events_with("AllocationFailed")


@pytest.mark.parametrize(
    ("port", "target", "pod"),
    [(80, 8080, {}), (80, 80, {"service": "other"}), (80, 80, {"address": "10.1.0.1"}), (22, 22, {})],
    ids=["another targetPort", "another Service", "no hostNetwork", "SSH"],
)
@on_virtual_clock
async def test_other_endpoints_do_not_excuse_a_listener(port, target, pod):
    async with open_single_node_cluster(text=LISTENING) as cluster:
        await add_unready_pod(cluster, ports(target), **pod)
        await cluster.rest()
        await cluster.add_service("web", ports=ports(port))
        await until_refused(cluster, "web", f"needs port TCP/{port}")
