"""Tests a running controller's metrics of pools and VIPs.

`open_cluster` starts an in-process API server, and `open_controller` a controller.
"""

from __future__ import annotations

import trio

from allocator.status.metrics import registry
from crier.kube.resources import ENDPOINT_SLICES, IP_ADDRESS_POOLS, SERVICES
from tests.allocator.clusters import SYSTEM, Cluster, open_cluster, open_controller
from tests.allocator.node_entries import OWN, add_node, write_speaker_lease
from tests.tools.virtual import on_virtual_clock
from tests.tools.waiting import until


@on_virtual_clock
async def test_metrics_of_pools() -> None:
    async with open_cluster() as cluster, open_controller(cluster) as controller:
        metrics = registry(controller)

        def has(text: str) -> bool:
            return text in metrics.render().decode()

        await cluster.add_pool("one", "192.0.2.0/30", "2001:db8::/127")
        prefix = "metallb_allocator"
        await until(lambda: has(f'{prefix}_addresses_total{{pool="one"}} 6'))
        assert has(f'{prefix}_ipv4_addresses_total{{pool="one"}} 4')
        assert has(f'{prefix}_ipv6_addresses_total{{pool="one"}} 2')
        assert has(f'{prefix}_addresses_in_use_total{{pool="one"}} 0')
        await cluster.add_service_and_wait("s", ipFamilyPolicy="RequireDualStack")
        assert has(f'{prefix}_addresses_in_use_total{{pool="one"}} 2')
        assert has(f'{prefix}_ipv4_addresses_in_use_total{{pool="one"}} 1')
        await cluster.api.delete(SERVICES, "s", namespace="default")
        await until(lambda: has(f'{prefix}_addresses_in_use_total{{pool="one"}} 0'))
        await cluster.api.delete(IP_ADDRESS_POOLS, "one", namespace=SYSTEM)
        await until(lambda: not controller.allocator.table.pools.pools)
        assert not has(f'{prefix}_addresses_total{{pool="one"}}')


async def add_pod(cluster: Cluster, service: str, *, ready: bool) -> None:
    metadata = {"name": service, "labels": {"kubernetes.io/service-name": service}}
    endpoints = [{"addresses": ["10.1.0.1"], "conditions": {"ready": ready}}]
    body = {"metadata": metadata, "addressType": "IPv4", "endpoints": endpoints}
    await cluster.api.create(ENDPOINT_SLICES, body, namespace="default")


@on_virtual_clock
async def test_only_the_leader_expects_vips_and_only_those_with_ready_pods() -> None:
    async with open_cluster() as cluster, open_controller(cluster) as controller:
        await cluster.add_pool("one", "192.0.2.1-192.0.2.3", "2001:db8::1/128")
        await cluster.add_service_and_wait("web", ipFamilyPolicy="RequireDualStack")
        await cluster.add_service_and_wait("starting")
        await cluster.add_service_and_wait("without-pods")
        await cluster.add_service("without-address")
        for service in ("web", "starting", "without-address"):
            await add_pod(cluster, service, ready=service != "starting")
        await cluster.rest()
        lines = registry(controller).render().decode().splitlines()
        assert [line for line in lines if line.startswith("crier_controller_vip_expected")] == [
            'crier_controller_vip_expected{service="default/web",ip="192.0.2.1"} 1',
            'crier_controller_vip_expected{service="default/web",ip="2001:db8::1"} 2',
        ]
        without_pods = [line for line in lines if line.startswith("crier_controller_vip_without_pods")]
        assert [line.split('"')[1] for line in without_pods] == ["default/starting", "default/without-pods"]
        assert b"controller_vip_" not in registry(controller, leading=lambda: False).render()


@on_virtual_clock
async def test_no_announcement_is_expected_of_the_own_address_of_a_node() -> None:
    async with open_cluster() as cluster:
        await add_node(cluster, "a", OWN)
        await write_speaker_lease(cluster)
        async with open_controller(cluster) as controller:
            await cluster.add_pool("server", f"{OWN}/32")
            await cluster.add_service_and_wait("web")
            await add_pod(cluster, "web", ready=True)
            await cluster.rest()
            assert b"vip_expected" not in registry(controller).render()


@on_virtual_clock
async def test_a_pool_can_be_excluded_from_the_expected_vips() -> None:
    async with open_cluster() as cluster, open_controller(cluster) as controller:
        for name, address in (("lan", "192.0.2.1/32"), ("calico", "198.51.100.1/32")):
            await cluster.add_pool(name, address)
            await cluster.add_service_and_wait(name)
            await add_pod(cluster, name, ready=True)
        for value in ("false", "true"):
            patch = {"metadata": {"annotations": {"crier.dev/alert-unannounced": value}}}
            await cluster.api.patch(IP_ADDRESS_POOLS, "calico", patch, namespace="metallb-system")
            await cluster.rest()
            metrics = registry(controller).render()
            assert b'vip_expected{service="default/lan"' in metrics
            assert (b'vip_expected{service="default/calico"' in metrics) == (value == "true")


@on_virtual_clock
async def test_a_pool_stays_excluded_while_a_tool_removes_the_annotations_of_its_service() -> None:
    async with open_cluster() as cluster, open_controller(cluster) as controller:
        await cluster.add_pool("calico", "198.51.100.1/32")
        patch = {"metadata": {"annotations": {"crier.dev/alert-unannounced": "false"}}}
        await cluster.api.patch(IP_ADDRESS_POOLS, "calico", patch, namespace=SYSTEM)
        await cluster.add_service_and_wait("web")
        await add_pod(cluster, "web", ready=True)
        await cluster.rest()
        for _ in range(20):  # the controller then pauses its writes
            await cluster.patch_service("web", {"metadata": {"annotations": None}})
            await trio.sleep(1)
        assert (cluster.ips("web"), cluster.pool_of("web")) == (["198.51.100.1"], "")
        assert b"vip_expected" not in registry(controller).render()
