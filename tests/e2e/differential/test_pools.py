"""Gives MetalLB's real controller and Crier's the same Services, and compares the pool that each one gets.

The pools are so small that they fill up, and deletions free their addresses again.  A Service that gets no
address is deleted at once, because Crier lets a waiting one wait longer for the address of a deleted one.
"""

import random

import pytest

from crier.kube import resources
from crier.kube.client import Api
from crier.kube.kubeconfig import from_kubeconfig
from crier.kube.transport import Transport
from lab.comparison import metallb
from tests.allocator.clusters import Cluster, open_controller
from tests.e2e.differential.controllers import create_service, run_metallb
from tests.e2e.differential.generator import NAMESPACES
from tests.tools.shared_api import at_rest

SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 20))]


def draw_pools(rng):
    """Yield pools whose third byte is their number.  MetalLB's order of equal pools is random."""
    priorities = [*rng.sample(range(1, 9), 3), None]
    for number, priority in enumerate(priorities):
        spec = {
            "addresses": [f"10.7.{number}.1-10.7.{number}.{rng.randint(1, 2)}"],
            "autoAssign": rng.random() < 0.9,
        }
        if priority:
            spec["serviceAllocation"] = {
                "priority": priority,
                "namespaces": rng.sample(NAMESPACES, rng.randint(1, 2)),
            }
            if rng.random() < 0.3:
                spec["serviceAllocation"]["serviceSelectors"] = [{"matchLabels": {"tier": "front"}}]
        yield {"metadata": {"name": f"pool-{rng.randrange(100)}-{number}"}, "spec": spec}


async def play(cluster, rng):
    """Create and delete Services.  Return the pools of the new ones, as sets of numbers."""
    existing, pools = [], []

    async def delete(metadata):
        await cluster.api.delete(resources.SERVICES, metadata["name"], namespace=metadata["namespace"])
        await cluster.rest()

    for _ in range(2):  # `rest` awaits a marker Service, which MetalLB may handle before its pools
        await cluster.rest()
    for number in range(14):
        labels = {"tier": rng.choice(["front", "back"])}
        metadata = {"name": f"s{number}", "namespace": rng.choice(NAMESPACES), "labels": labels}
        spec = {"type": "LoadBalancer", "ports": [{"port": 80}]}
        addresses = await create_service(cluster, {"metadata": metadata, "spec": spec})
        pools.append({address.split(".")[2] for address in addresses})
        existing.append(metadata)
        if not addresses:
            await delete(existing.pop())
        if existing and rng.random() < 0.5:
            await delete(existing.pop(rng.randrange(len(existing))))
    return pools


@pytest.mark.parametrize("metallb_programs", [metallb.VERSION], indirect=True)
@pytest.mark.parametrize("seed", SEEDS)
async def test_a_new_service_gets_the_same_pool_as_from_metallb(kube, writer, metallb_programs, seed):
    access = from_kubeconfig(str(kube.kubeconfig))
    cluster = Cluster(Api(Transport(access)), access)

    def set_up():
        writer.clear()
        for pool in draw_pools(rng := random.Random(seed)):
            writer.create(resources.IP_ADDRESS_POOLS, pool)
        return rng

    async with cluster.watched():
        rng = set_up()
        with run_metallb(metallb_programs, kube):
            from_metallb = await play(cluster, rng)
        rng = set_up()
        async with open_controller(cluster):
            from_crier = await play(cluster, rng)
    await at_rest(cluster.apis)
    assert from_crier == from_metallb
    assert any(from_crier)
