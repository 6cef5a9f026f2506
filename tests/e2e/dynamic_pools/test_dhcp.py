"""Runs a pool that gets its addresses from real DHCP servers, and rolls a cluster with dynamic pools back.

`open_home(n)` runs Crier on n nodes, beside an HTTP client and a home router.  `create_pool` makes the pool
"home", and `create_service` a Service in it, with a pod on each node.  `wait_until_served` waits until a
Service has the address and responds there.  `fetch` returns the node that responds, `messages` the texts of a
Service's Events with a reason, and `crier` a command's output.  The pool entry 0.0.0.0/32 means "ask DHCP";
the first live speaker by name is the DHCP client, and renews each lease when it starts or takes over.  The
server at 172.30.0.1 offers .120 to .149; `count_acks` counts since its last start.
"""

from __future__ import annotations

import json
import re
import signal
from ipaddress import ip_address

import pytest

from crier.kube.model.dynamic_pools import STATE_ANNOTATION, STATE_LEASE
from lab.host import netns
from lab.node.kubelet import SYSTEM
from tests.e2e.dynamic_pools.dhcp_servers import FIRST, LAST, DhcpServer
from tests.e2e.dynamic_pools.home import Home, open_home
from tests.e2e.dynamic_pools.radvd import start_radvd
from tests.e2e.migration import releases
from tests.tools.waiting import until

pytestmark = pytest.mark.long

SERVERS = ["dnsmasq", *(pytest.param(kind, marks=pytest.mark.long) for kind in ("kea", "isc", "udhcpd"))]


def read_leases(home: Home) -> list[dict]:  # the controller stores the DHCP leases in a Kubernetes Lease
    lease = home.api.get(f"/apis/coordination.k8s.io/v1/namespaces/{SYSTEM}/leases/{STATE_LEASE}")
    return json.loads(lease["metadata"]["annotations"][STATE_ANNOTATION])["leases"]


async def wait_for_renewal(server: DhcpServer, address: str, before: int = 0) -> None:
    await until(lambda: server.count_acks(address) > before)


@pytest.mark.parametrize("kind", SERVERS)
async def test_a_service_keeps_its_lease_until_it_is_deleted(kind):
    async with open_home(3) as home:
        server = DhcpServer(home, kind)
        await server.start()
        home.create_pool("0.0.0.0/32", annotations={"crier.dev/max-leases-per-namespace": "1"})
        home.create_service("shop", "IPv4")
        address = await home.wait_for_address("shop")
        assert ip_address(FIRST) <= ip_address(address) <= ip_address(LAST)
        await home.wait_until_served("shop", address)
        home.create_service("greedy", "IPv4")
        await until(lambda: "limit of 1 DHCP leases" in home.messages("greedy", "AllocationFailed"))
        home.api.delete(home.path("service/greedy"))
        (lease,) = read_leases(home)
        assert f"MAC address {lease['mac']}, host name shop-default-crier" in home.crier("why", "shop")
        assert "0.0.0.0/32 (DHCP from 172.30.0.1)" in home.crier("pools")

        await home.kill("controller")
        await home.cluster.start_controller()
        await server.stop()
        await server.start()
        for node in reversed(home.lan.nodes):  # a rolling upgrade; node-1 ends as the DHCP client
            await home.replace_speaker(node)
        await wait_for_renewal(server, address)

        # Pin the address to node-1, the DHCP client.  That node dies while the API server hangs.
        home.api.merge(home.path("service/shop"), {"metadata": {"annotations": {"crier.dev/node": "node-1"}}})
        await until(lambda: home.fetch(address) == "node-1")
        renewals = server.count_acks(address)
        home.process("api").send(signal.SIGSTOP)
        home.cluster.power_off("node-1")
        await until(lambda: home.fetch(address) in ("node-2", "node-3"))
        await wait_for_renewal(server, address, renewals)
        home.process("api").send(signal.SIGCONT)

        assert set(re.findall(r"172\.30\.0\.\d+", home.messages("shop", "IPAllocated"))) == {address}
        assert not home.messages("shop", "ClearAssignment")  # the Event for a withdrawn address
        assert home.addresses("shop") == [address]
        home.api.delete(home.path("service/shop"))
        await until(lambda: server.has_released(address, lease["mac"]))


@pytest.mark.parametrize("kind", ["dnsmasq", "kea", "isc", "udhcpd"])
async def test_a_lease_outlasts_a_server_that_is_down_and_forgets_and_ends_with_the_pool(kind):
    async with open_home(2) as home:
        server = DhcpServer(home, kind)
        await server.start()
        home.create_pool("0.0.0.0/32")
        home.create_service("shop", "IPv4")
        address = await home.wait_for_address("shop")
        await home.wait_until_served("shop", address)

        await server.stop()
        await home.replace_speaker("node-1")  # the new speaker renews at once
        home.create_service("late", "IPv4")
        await until(lambda: "no DHCP server replies" in home.messages("late", "AllocationFailed"))
        await until(lambda: "no DHCP server replies" in home.messages("shop", "LeaseNotRenewed"))
        assert home.addresses("late") == []
        for words in (["why", "shop"], ["status"], ["doctor"]):
            assert "not renewed: no DHCP server replies" in home.crier(*words)
        home.api.delete(home.path("service/late"))  # or the forgetful server may give it shop's address

        await server.start(forgets=True)  # without its lease file
        await wait_for_renewal(server, address)
        await home.wait_until_served("shop", address)

        (lease,) = (each for each in read_leases(home) if each["service"] == "default/shop")
        home.api.merge(home.path("pool/home"), {"spec": {"addresses": ["172.30.0.60/32"]}})
        await until(lambda: server.has_released(address, lease["mac"]))


@pytest.mark.parametrize("kind", SERVERS)
async def test_a_server_on_the_node_of_the_dhcp_client_grants_and_releases_a_lease(kind):
    async with open_home(1) as home:
        server = DhcpServer(home, kind, "node-1")  # instead of on the router
        await server.start()
        home.create_pool("0.0.0.0/32")
        home.create_service("shop", "IPv4", loadBalancerIPs="0.0.0.0")  # this also means "ask DHCP"
        address = await home.wait_for_address("shop")
        await home.wait_until_served("shop", address)
        (lease,) = read_leases(home)
        home.api.delete(home.path("service/shop"))
        await until(lambda: server.has_released(address, lease["mac"]))


async def test_a_service_skips_each_address_of_another_host():
    async with open_home(2) as home:
        for number in (120, 121):
            home.lan.plug_in(f"printer-{number}", number)  # a host at 172.30.0.NUMBER
        await DhcpServer(home, "kea").start()  # it does not ping an address before it offers it
        home.create_pool("0.0.0.0/32")
        home.create_service("shop", "IPv4")
        await home.wait_until_served("shop", "172.30.0.122")


async def test_a_rollback_and_an_update_keep_the_addresses(tmp_path):
    async with open_home(2) as home:
        for name in ("client", *home.lan.nodes):
            netns.set_sysctls(home.lan.host(name).netns, {"ipv6/conf/eth0/accept_ra": 2})
        start_radvd(home, "2001:db8:1::")
        await DhcpServer(home, "dnsmasq").start()
        home.create_pool("0.0.0.0/32", "::200-::250")  # host parts in the prefix that radvd advertises
        services = {"one": "IPv4", "two": "IPv4", "six": "IPv6"}
        for name, family in services.items():
            home.create_service(name, family)
            await home.wait_until_served(name, await home.wait_for_address(name))

        async def replace_programs(programs):
            home.cluster.programs = programs
            await home.kill("controller")
            await home.cluster.start_controller()
            for node in home.lan.nodes:
                await home.replace_speaker(node)

        before = {name: await home.wait_for_address(name) for name in services}
        for programs in (releases.programs(releases.RELEASES[-1], tmp_path), home.cluster.programs):
            await replace_programs(programs)
            for name, address in before.items():
                await home.wait_until_served(name, address)
