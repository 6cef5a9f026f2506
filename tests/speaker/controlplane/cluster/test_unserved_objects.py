"""Counts the plans that a running control plane makes for Services that it does not serve."""

from __future__ import annotations

import pytest

from crier.kube import resources
from tests.speaker.controlplane.lab import open_cluster, running
from tests.tools.virtual import on_virtual_clock

MOVED = {"endpoints": [{"addresses": ["10.1.0.2"], "nodeName": "iris2"}]}


@pytest.mark.parametrize("spec", [{"type": "ClusterIP"}, {"loadBalancerClass": "example.org/other"}])
@on_virtual_clock
async def test_the_life_of_an_unserved_service_causes_no_plan(spec) -> None:
    async with open_cluster() as cluster, running(cluster) as speaker:
        await cluster.rest()
        plans = speaker.program.metrics.plans.value()
        await cluster.make_service("app", **spec)
        await cluster.api.patch(resources.ENDPOINT_SLICES, "app-1", MOVED, namespace="default")
        await cluster.rest()
        await cluster.api.delete(resources.SERVICES, "app", namespace="default")
        await cluster.api.delete(resources.ENDPOINT_SLICES, "app-1", namespace="default")
        await cluster.rest()
        assert speaker.program.metrics.plans.value() == plans > 0


@on_virtual_clock
async def test_the_endpoints_of_a_service_count_only_while_it_is_a_load_balancer() -> None:
    async with open_cluster() as cluster, running(cluster) as speaker:

        async def set_type(name: str) -> None:
            await cluster.api.patch(resources.SERVICES, "app", {"spec": {"type": name}}, namespace="default")

        await cluster.make_service("app", type="ClusterIP")
        await cluster.rest()
        await set_type("LoadBalancer")
        await cluster.assign("app", "10.20.30.2")
        await speaker.wait_for_vips("10.20.30.2")
        await set_type("NodePort")
        await speaker.wait_for_vips()
        await cluster.rest()
        plans = speaker.program.metrics.plans.value()
        await cluster.api.patch(resources.ENDPOINT_SLICES, "app-1", MOVED, namespace="default")
        await cluster.rest()
        assert speaker.program.metrics.plans.value() == plans
