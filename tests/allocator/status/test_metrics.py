"""Tests that a running controller has MetalLB's metrics for each pool, as long as the pool exists.

`open_cluster` starts an in-process API server, and `open_controller` a controller.
"""

from __future__ import annotations

from allocator.status.metrics import registry
from crier.kube.resources import IP_ADDRESS_POOLS, SERVICES
from tests.allocator.clusters import SYSTEM, open_cluster, open_controller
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
