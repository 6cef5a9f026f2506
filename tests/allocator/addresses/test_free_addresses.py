"""Tests that a Service which requests no particular address gets one that no other host has.

No speaker runs here: the tests write its Lease and ServiceL2Status.  `open_cluster` starts an in-process API
server, and `open_controller` a controller.  `cluster.rest()` waits until the controller is idle.
`cluster.ips(name)` reads a Service's status, and `events_with(reason)` lists (object, message, count).
`facts_document(node, uid, annotations, ...)` builds a speaker's Lease; the empty arguments do not matter.  A
Service gets the first free address of a pool.  `add_layer2_pool` advertises all pools in layer 2, while
`cluster.add_pool` creates no L2Advertisement.
"""

from __future__ import annotations

from ipaddress import ip_address, ip_network
from typing import Any

import pytest
import trio

from allocator.addresses.trials import ANNOUNCED_GRACE_PERIOD, BGP_TRIAL_TIMEOUT
from crier.kube import resources
from crier.kube.model.annotations import UNTRIED_ANNOTATION
from crier.kube.model.node import Node
from crier.kube.model.node_facts import NODE_SUBNETS_ANNOTATION, facts_document
from crier.kube.model.node_subnets import NodeSubnet
from crier.kube.model.taken_addresses import Taken, format_taken, parse_taken
from crier.ops.clock import unix_time
from crier.policy.cluster_networks import find_pod_ranges, find_subnet_addresses
from crier.policy.taken_addresses import TAKEN_TIME
from tests.allocator.clusters import SYSTEM, Cluster, open_cluster, open_controller
from tests.tools.virtual import on_virtual_clock
from tests.tools.waiting import until

PRINTER = "02:00:00:00:00:3c"
FIRST, SECOND, THIRD = "192.0.2.1", "192.0.2.2", "192.0.2.3"
DUAL = {"ipFamilyPolicy": "RequireDualStack", "ipFamilies": ["IPv4", "IPv6"]}


async def create(cluster: Cluster, resource: resources.Resource, name: str, **fields: Any) -> None:
    metadata = {"name": name, **fields.pop("metadata", {})}
    body = {"apiVersion": resource.api_version, "kind": resource.kind, "metadata": metadata, **fields}
    await cluster.api.create(resource, body, namespace=SYSTEM if resource.namespaced else "")


async def add_layer2_pool(cluster: Cluster, *addresses: str) -> None:
    await create(cluster, resources.L2_ADVERTISEMENTS, "lan", spec={})
    await cluster.add_pool("lan", *addresses)


async def report_taken(cluster: Cluster, *addresses: str, age: float = 0.0, node: str = "") -> None:
    """Write the speaker's Lease: a printer, or else `node`, has replied to the probes for these addresses."""
    taken = {ip_address(address): Taken(PRINTER, unix_time() - age) for address in addresses}
    body = facts_document("a", "uid", {}, {}, (), taken=taken, node_macs={PRINTER: node})
    await cluster.api.apply(resources.LEASES, body, namespace=SYSTEM, field_manager="test")
    await until(
        lambda: all(each.allocator.table.taken.keys() == taken.keys() for each in cluster.controllers)
    )


async def announce(cluster: Cluster, name: str) -> None:
    """Report that a node announces the Service, and wait until that has ended the trial."""
    labels = {"metallb.io/service-name": name, "metallb.io/service-namespace": "default"}
    await create(cluster, resources.SERVICE_L2_STATUSES, f"l2-{name}", metadata={"labels": labels})
    await trio.sleep(ANNOUNCED_GRACE_PERIOD)  # from the announcement to the end of the trial
    await until(lambda: not untried_address(cluster, name))


def untried_address(cluster: Cluster, name: str) -> str:
    annotations = cluster.services.objects[f"default/{name}"]["metadata"].get("annotations", {})
    return str(annotations.get(UNTRIED_ANNOTATION, ""))


@on_virtual_clock
async def test_a_service_leaves_a_taken_address_and_the_pool_remembers_it() -> None:
    async with open_cluster() as cluster:
        async with open_controller(cluster):
            await add_layer2_pool(cluster, "192.0.2.1-192.0.2.9")
            await cluster.add_service_and_wait("web")
            assert (cluster.ips("web"), untried_address(cluster, "web")) == ([FIRST], FIRST)
            await trio.sleep(10 * BGP_TRIAL_TIMEOUT)  # without a pod, no node announces it: the trial goes on
        async with open_controller(cluster):
            await report_taken(cluster, FIRST)
            await until(lambda: (cluster.ips("web"), untried_address(cluster, "web")) == ([SECOND], SECOND))
            await until(lambda: cluster.events_with("AddressTaken"))
            ((_, message, _),) = cluster.events_with("AddressTaken")
            assert f'MAC address {PRINTER} has "{FIRST}"' in message
            await cluster.add_service_and_wait("next")
            assert cluster.ips("next") == [THIRD]


@on_virtual_clock
async def test_a_taken_address_is_free_again_later() -> None:
    async with open_cluster() as cluster, open_controller(cluster):
        await add_layer2_pool(cluster, "192.0.2.1-192.0.2.9")
        await report_taken(cluster, FIRST, age=TAKEN_TIME - 20)  # it counts as taken for 20 s more
        await cluster.add_service_and_wait("early")
        await trio.sleep(30)
        await cluster.add_service_and_wait("late")
        assert (cluster.ips("early"), cluster.ips("late")) == ([SECOND], [FIRST])


@on_virtual_clock
async def test_only_the_taken_one_of_two_addresses_is_replaced() -> None:
    async with open_cluster() as cluster, open_controller(cluster):
        await add_layer2_pool(cluster, "192.0.2.1-192.0.2.9", "2001:db8::1-2001:db8::9")
        await cluster.add_service_and_wait("web", **DUAL)
        await report_taken(cluster, "2001:db8::1")
        await until(lambda: cluster.ips("web") == [FIRST, "2001:db8::2"])


@on_virtual_clock
async def test_services_that_share_a_taken_address_share_the_next_one() -> None:
    async with open_cluster() as cluster, open_controller(cluster):
        await add_layer2_pool(cluster, "192.0.2.1-192.0.2.9")
        for name, port in (("web", 80), ("dns", 53)):
            await cluster.add_service_and_wait(
                name, annotations={"metallb.io/allow-shared-ip": "x"}, ports=[{"port": port}]
            )
        await report_taken(cluster, FIRST)
        await until(lambda: cluster.ips("web") == cluster.ips("dns") == [SECOND])


@pytest.mark.parametrize("how", ["announced", "routed", "requested", "requested later"])
@on_virtual_clock
async def test_an_arp_reply_does_not_replace_an_address_that_has_worked_or_is_requested(how: str) -> None:
    async with open_cluster() as cluster, open_controller(cluster):
        await add_layer2_pool(cluster, "192.0.2.1-192.0.2.9")
        await cluster.add_service_and_wait("web", load_balancer_ip=FIRST if how == "requested" else "")
        if how == "announced":
            await announce(cluster, "web")
        elif how == "routed":
            spec = {"myASN": 64500, "peerASN": 64501, "peerAddress": "198.51.100.1"}
            await create(cluster, resources.BGP_PEERS, "tor", spec=spec)
            # With BGP, clients may use the address without a probe, so a timeout ends the trial.
            await trio.sleep(BGP_TRIAL_TIMEOUT)
        elif how == "requested later":
            await cluster.patch_service("web", {"spec": {"loadBalancerIP": FIRST}})
        await until(lambda: not untried_address(cluster, "web"))
        # Nor can a user restart the trial by writing the annotation.
        await cluster.patch_service("web", {"metadata": {"annotations": {UNTRIED_ANNOTATION: FIRST}}})
        await report_taken(cluster, FIRST)
        await cluster.rest()
        await until(lambda: not untried_address(cluster, "web"))
        assert cluster.ips("web") == [FIRST]


@on_virtual_clock
async def test_a_service_that_only_bgp_announces_has_no_trial() -> None:
    async with open_cluster() as cluster:
        await create(cluster, resources.L2_ADVERTISEMENTS, "lan", spec={"ipAddressPools": ["lan"]})
        spec = {"myASN": 64500, "peerASN": 64501, "peerAddress": "198.51.100.1"}
        await create(cluster, resources.BGP_PEERS, "tor", spec=spec)
        async with open_controller(cluster):
            await cluster.add_pool("routed", "192.0.2.1-192.0.2.9")  # the L2Advertisement omits this pool
            await cluster.add_service_and_wait("web")
            assert untried_address(cluster, "web") == ""


@on_virtual_clock
async def test_forged_replies_do_not_use_up_a_pool() -> None:
    """If all addresses are taken, Services get them anyway, with a warning."""
    async with open_cluster() as cluster, open_controller(cluster):
        await add_layer2_pool(cluster, "192.0.2.1-192.0.2.2")
        await cluster.add_service_and_wait("web")
        await report_taken(cluster, FIRST, SECOND)
        await until(lambda: not untried_address(cluster, "web"))
        await cluster.add_service_and_wait("next")
        assert cluster.ips("web") == [FIRST]
        assert cluster.ips("next") == [SECOND]
        assert untried_address(cluster, "next") == ""
        await until(lambda: len(cluster.events_with("TakenAddressAssigned")) == 2)  # one for each Service


@on_virtual_clock
async def test_another_pool_comes_before_a_taken_address() -> None:
    async with open_cluster() as cluster, open_controller(cluster):
        await add_layer2_pool(cluster, f"{FIRST}/32")
        await cluster.add_pool("more", f"{THIRD}/32")
        await cluster.add_service_and_wait("web")
        await report_taken(cluster, FIRST)
        await until(lambda: (cluster.ips("web"), cluster.pool_of("web")) == ([THIRD], "more"))


@on_virtual_clock
async def test_a_host_that_replies_to_every_probe_does_not_keep_a_service_moving() -> None:
    async with open_cluster() as cluster, open_controller(cluster):
        await add_layer2_pool(cluster, "192.0.2.1-192.0.2.200")
        await cluster.add_service_and_wait("web")
        answered: list[str] = []
        while address := untried_address(cluster, "web"):
            answered.append(address)
            await report_taken(cluster, *answered)
            await until(lambda: untried_address(cluster, "web") != answered[-1])
        assert (len(answered), cluster.ips("web")) == (3, answered[-1:])  # it keeps the last
        ((_, message, _),) = await until(lambda: cluster.events_with("TakenAddressAssigned"))
        assert PRINTER in message
        assert "replies for each new address" in message


@on_virtual_clock
async def test_a_pod_range_is_the_last_choice() -> None:
    async with open_cluster() as cluster:
        await create(cluster, resources.NODES, "a", spec={"podCIDRs": ["10.244.0.0/24", "fd00:244::/64"]})
        async with open_controller(cluster):
            await cluster.add_pool("pods", "10.244.0.10-10.244.1.0", "fd00:244::/63")  # partly pod ranges
            await cluster.add_service_and_wait("web", **DUAL)
            assert cluster.ips("web") == ["10.244.1.0", "fd00:244:0:1::"]
            await cluster.add_pool("spare", f"{FIRST}/32")
            await cluster.rest()
            await cluster.add_service_and_wait("next")
            await cluster.add_service_and_wait("late")
            assert (cluster.ips("next"), cluster.ips("late")) == ([FIRST], ["10.244.0.10"])
            ((_, message, _),) = await until(lambda: cluster.events_with("SuspectAddressAssigned"))
            assert '"10.244.0.10" is in the pod range 10.244.0.0/24 of node a' in message
            await report_taken(cluster, "10.244.0.10")  # a taken address is even worse
            await until(lambda: cluster.ips("late") == ["10.244.0.11"])


def test_a_pod_range_that_contains_the_address_of_a_node_is_ignored() -> None:
    """Such a podCIDR, here n1's, is really the LAN: the network plugin ignores the field."""
    nodes = [
        Node(name=f"n{n}", internal_ips=(f"192.168.1.1{n}",), pod_ranges=(f"192.168.{n}.0/24",))
        for n in range(3)
    ]
    assert list(find_pod_ranges(nodes).values()) == ["n0", "n2"]  # the node of each range


@on_virtual_clock
async def test_the_external_ips_of_other_services_are_the_last_choice() -> None:
    async with open_cluster() as cluster:
        await cluster.add_service("old", type="ClusterIP", externalIPs=[FIRST])
        async with open_controller(cluster):
            await add_layer2_pool(cluster, f"{FIRST}-{SECOND}")
            await cluster.add_service_and_wait("web")
            await cluster.add_service_and_wait("late")
            assert (cluster.ips("web"), cluster.ips("late")) == ([SECOND], [FIRST])


@on_virtual_clock
async def test_a_tenant_cannot_move_or_split_an_address_with_external_ips() -> None:
    shared = {"metallb.io/allow-shared-ip": "x"}
    async with open_cluster() as cluster, open_controller(cluster):
        await add_layer2_pool(cluster, "192.0.2.1-192.0.2.9")
        await cluster.add_service_and_wait("web", annotations=shared)  # port 80
        await cluster.add_service("other", type="ClusterIP", externalIPs=[FIRST])
        await cluster.patch_service("web", {"spec": {"sessionAffinity": "ClientIP"}})  # to reconcile it
        await cluster.add_service_and_wait("dns", annotations=shared, ports=[{"port": 53}])
        await cluster.rest()
        assert cluster.ips("web") == cluster.ips("dns") == [FIRST]


@on_virtual_clock
async def test_a_service_leaves_a_broadcast_address_when_a_speaker_reports_the_subnet() -> None:
    async with open_cluster() as cluster, open_controller(cluster):
        await create(cluster, resources.NODES, "a")
        await add_layer2_pool(cluster, "192.0.2.63/32", "192.0.2.62/32")
        await cluster.add_service_and_wait("web")
        # .63 is the broadcast address of this /26.  Only a Service without an alternative gets it.
        body = facts_document("a", "uid", {NODE_SUBNETS_ANNOTATION: "192.0.2.0/26=eth0"}, {}, ())
        await cluster.api.apply(resources.LEASES, body, namespace=SYSTEM, field_manager="test")
        await until(lambda: cluster.ips("web") == ["192.0.2.62"])
        await cluster.add_service_and_wait("late")
        assert cluster.ips("late") == ["192.0.2.63"]


@pytest.mark.parametrize(("was_announced", "address"), [(False, SECOND), (True, FIRST)])
@on_virtual_clock
async def test_a_recreated_service_insists_only_on_an_announced_address(was_announced, address) -> None:
    async with open_cluster() as cluster, open_controller(cluster):
        await add_layer2_pool(cluster, "192.0.2.1-192.0.2.9")
        await cluster.add_service_and_wait("web")
        if was_announced:
            await announce(cluster, "web")
            await cluster.api.delete(resources.SERVICE_L2_STATUSES, "l2-web", namespace=SYSTEM)
        await cluster.api.delete(resources.SERVICES, "web", namespace="default")
        await cluster.rest()
        await cluster.add_service_and_wait("web")
        assert cluster.ips("web") == [FIRST]  # its old address, with a new trial unless it was announced
        await report_taken(cluster, FIRST)
        await cluster.rest()
        assert cluster.ips("web") == [address]


@on_virtual_clock
async def test_an_address_that_nothing_announces_costs_one_write_and_stays_untried() -> None:
    async with open_cluster() as cluster, open_controller(cluster):
        await cluster.add_pool("lan", "192.0.2.1-192.0.2.9")
        await cluster.add_service_and_wait("web")
        await trio.sleep(10 * BGP_TRIAL_TIMEOUT)
        assert (cluster.controllers[0].updater.writes, untried_address(cluster, "web")) == (1, FIRST)


@on_virtual_clock
async def test_a_node_that_replies_for_every_address_does_not_use_up_the_pool() -> None:
    async with open_cluster() as cluster, open_controller(cluster):
        await add_layer2_pool(cluster, "192.0.2.1-192.0.2.9")
        await cluster.add_service_and_wait("web")
        await report_taken(cluster, FIRST, node="gpu-1")  # it may be the address of a second interface
        await until(lambda: cluster.ips("web") == [SECOND])
        await report_taken(cluster, FIRST, SECOND, node="gpu-1")  # as in IPVS mode without strictARP
        ((_, message, _),) = await until(lambda: cluster.events_with("TakenAddressAssigned"))
        assert message.startswith("node gpu-1")
        assert "strictARP" in message
        assert cluster.ips("web") == [SECOND]  # one node has replied for two addresses, so no third is tried


@on_virtual_clock
async def test_no_service_gets_a_cluster_ip() -> None:
    async with open_cluster() as cluster:
        await cluster.add_service("inner", type="ClusterIP", clusterIP="10.96.7.7")
        async with open_controller(cluster):
            await cluster.add_pool("services", "10.96.7.7-10.96.7.8")
            await cluster.add_service_and_wait("web")
            await cluster.add_service("late")
            await cluster.rest()
            assert (cluster.ips("web"), cluster.ips("late")) == (["10.96.7.8"], [])
            await cluster.api.delete(resources.SERVICES, "inner", namespace="default")
            await until(lambda: cluster.ips("late") == ["10.96.7.7"])


def test_the_addresses_of_a_subnet_that_no_host_can_have() -> None:
    node = Node(name="a", internal_ips=("192.0.2.7", "2001:db8:1::7", "2001:db8:2::107"))
    subnets = ("192.0.2.0/24", "198.51.100.0/31", "2001:db8:2::100/120", "2001:db8:3::/127")
    found = find_subnet_addresses([node], (NodeSubnet(ip_network(each), "eth0") for each in subnets))
    # IPv4's network and broadcast address, and IPv6's Subnet-Router anycast address.  Point-to-point subnets
    # have none.  A node's IPv6 address without a reported subnet is assumed to be in a /64.
    assert sorted(map(str, found)) == ["192.0.2.0", "192.0.2.255", "2001:db8:1::", "2001:db8:2::100"]


def test_invalid_entries_of_a_report_are_ignored() -> None:
    valid = {ip_address("2001:db8::1"): Taken(PRINTER, 1e9)}
    # An entry is ADDRESS=MAC@TIME.  These have a wrong address, MAC and time.
    wrong = f"x={PRINTER}@2001-09-09T01:46:40Z,{FIRST}=\x1b[2J@2001-09-09T01:46:40Z,{SECOND}={PRINTER}@now,,"
    assert parse_taken(wrong + format_taken(valid)) == valid
