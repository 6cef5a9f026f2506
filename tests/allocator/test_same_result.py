"""Neither a restart of the controller nor the order of its watches changes which pool a Service gets.

The real controller runs with the embedded API on a virtual clock.  `open_controller` ends it as a kill would.
"""

import itertools
import json
import random
from contextlib import AsyncExitStack

import pytest
import trio

from allocator.addresses.reservations import GRACE_PERIOD, RESERVATION_DURATION
from crier.kube.client import Api
from crier.kube.resources import IP_ADDRESS_POOLS, NAMESPACES, SERVICES
from crier.kube.transport import Transport
from tests.allocator.clusters import SYSTEM, open_cluster, open_controller
from tests.tools.virtual import on_virtual_clock, with_seeds
from tests.tools.virtual.threads import in_trio

POOL = "metallb.io/address-pool"
TEAMS = ("red", "blue")


class LateWatch(Transport):
    """Delays each event of one kind by 2 s."""

    def __init__(self, access, resource):
        super().__init__(access)
        self._plural = resource.plural

    def stream(self, path, **options):
        stream = super().stream(path, **options)
        batches = stream.batches

        def delay():
            for batch in batches():
                in_trio(trio.sleep, 2)
                yield batch

        if path.endswith(self._plural):
            stream.batches = delay
        return stream


async def create_pool(cluster, name, addresses, **spec):
    head = {"apiVersion": IP_ADDRESS_POOLS.api_version, "kind": IP_ADDRESS_POOLS.kind}
    body = head | {"metadata": {"name": name}, "spec": {"addresses": [addresses], **spec}}
    await cluster.api.create(IP_ADDRESS_POOLS, body, namespace=SYSTEM)


async def edit_pool(cluster, name, **spec):
    await cluster.api.patch(IP_ADDRESS_POOLS, name, {"spec": spec}, namespace=SYSTEM)


async def label_namespace(cluster):
    await cluster.api.patch(NAMESPACES, "default", {"metadata": {"labels": {"team": "red"}}})


OF_RED = [{"matchLabels": {"team": "red"}}]
PRIVATE = {
    "by name": {"priority": 1, "namespaces": ["default"]},
    "by a namespace's label": {"priority": 1, "namespaceSelectors": OF_RED},
    "by a Service's label": {"priority": 1, "serviceSelectors": OF_RED},
}


@on_virtual_clock
@pytest.mark.parametrize("late", [IP_ADDRESS_POOLS, NAMESPACES], ids=["pools", "namespaces"])
@pytest.mark.parametrize("allocation", PRIVATE.values(), ids=PRIVATE)
async def test_a_service_gets_the_pool_that_was_stored_just_before_it(allocation, late):
    async with open_cluster() as cluster:
        await create_pool(cluster, "public", "192.0.2.0/28")
        async with open_controller(cluster, api=Api(LateWatch(cluster.access, late))):
            await label_namespace(cluster)
            await create_pool(cluster, "private", "10.0.0.0/28", serviceAllocation=allocation)
            await cluster.add_service_and_wait("db", labels={"team": "red"})
            assert cluster.pool_of("db") == "private"


@on_virtual_clock
async def test_a_service_is_judged_with_the_label_that_its_namespace_has_just_got():
    async with open_cluster() as cluster:
        await create_pool(cluster, "public", "192.0.2.0/28")
        await create_pool(
            cluster, "private", "10.0.0.0/28", serviceAllocation=PRIVATE["by a namespace's label"]
        )
        async with open_controller(cluster, api=Api(LateWatch(cluster.access, NAMESPACES))):
            await label_namespace(cluster)
            await cluster.add_service_and_wait("db")
            assert cluster.pool_of("db") == "private"


@on_virtual_clock
async def test_a_service_gets_no_address_of_the_pool_that_was_deleted_just_before_it():
    async with open_cluster() as cluster:
        await create_pool(cluster, "first", "192.0.2.0/28")
        await create_pool(cluster, "second", "10.0.0.0/28")
        async with open_controller(cluster, api=Api(LateWatch(cluster.access, IP_ADDRESS_POOLS))):
            await cluster.api.delete(IP_ADDRESS_POOLS, "first", namespace=SYSTEM)
            await cluster.add_service_and_wait("db")
            assert cluster.pool_of("db") == "second"


@on_virtual_clock
async def test_a_service_keeps_its_address_if_its_label_changes_just_after_its_pool_has_allowed_that():
    def allow(*teams):
        return {"serviceSelectors": [{"matchLabels": {"team": team}} for team in teams]}

    async with open_cluster() as cluster:
        await create_pool(cluster, "public", "192.0.2.0/28")
        await create_pool(cluster, "private", "10.0.0.0/28", serviceAllocation=allow("red"))
        async with open_controller(cluster, api=Api(LateWatch(cluster.access, IP_ADDRESS_POOLS))):
            await cluster.add_service_and_wait("db", labels={"team": "red"})
            await edit_pool(cluster, "private", serviceAllocation=allow("red", "blue"))
            await cluster.patch_service("db", {"metadata": {"labels": {"team": "blue"}}})
            await trio.sleep(GRACE_PERIOD)
            assert cluster.ips("db") == ["10.0.0.0"]


@on_virtual_clock
async def test_an_overlap_takes_no_address_after_the_first_pool_is_edited():
    async with open_cluster() as cluster:
        await create_pool(cluster, "office", "192.0.2.1-192.0.2.2")
        async with open_controller(cluster):
            await cluster.add_service_and_wait("web")
            await trio.sleep(2)
            await create_pool(cluster, "team", "192.0.2.1/32", serviceAllocation={"namespaces": ["team"]})
            await trio.sleep(2)
            await edit_pool(cluster, "office", addresses=["192.0.2.1-192.0.2.3"])
            await cluster.rest()
        async with open_controller(cluster):
            await trio.sleep(2 * GRACE_PERIOD)
            assert (cluster.ips("web"), cluster.pool_of("web")) == (["192.0.2.1"], "office")


@on_virtual_clock
async def test_a_misspelled_pool_takes_the_address_although_no_controller_has_seen_the_edit():
    async with open_cluster() as cluster:
        await create_pool(cluster, "public", "192.0.2.0/28")
        async with open_controller(cluster):
            await cluster.add_service_and_wait("db")
        await cluster.patch_service("db", {"metadata": {"annotations": {POOL: "privat"}}})
        async with open_controller(cluster):
            await cluster.rest()
            assert cluster.ips("db") == []


class History:
    """Draws edits of small pools, which may overlap, and of the Services of two teams."""

    NAMES = ("a", "b", "c")

    def __init__(self, seed, cluster):
        self.rng, self.cluster = random.Random(seed), cluster
        self.pools, self.services, self.numbers = {}, [], itertools.count()

    def draw_spec(self):
        rng, first = self.rng, self.rng.randint(1, 8)
        selectors = [{"matchLabels": {"team": rng.choice(TEAMS)}}]
        return {
            "addresses": [f"192.0.2.{first}-192.0.2.{first + rng.choice((0, 0, 1, 1, 3))}"],
            "autoAssign": rng.random() < 0.8,
            "serviceAllocation": rng.choice(
                [None, {"priority": rng.randint(1, 2), "serviceSelectors": selectors}]
            ),
        }

    async def put_pool(self, name, spec):
        if name in self.pools:
            await edit_pool(self.cluster, name, **spec)
        else:
            given = {field: value for field, value in spec.items() if value is not None}
            await create_pool(self.cluster, name, *given.pop("addresses"), **given)
        self.pools[name] = self.pools.get(name, {}) | spec

    async def delete_pool(self, name):
        del self.pools[name]
        await self.cluster.api.delete(IP_ADDRESS_POOLS, name, namespace=SYSTEM)

    async def edit_pools(self):
        name, spec = self.rng.choice(self.NAMES), self.draw_spec()
        step = self.rng.choice(["delete", "rename", *spec, *spec]) if name in self.pools else "create"
        if step == "create":
            await self.put_pool(name, spec)
        elif step in spec:
            await self.put_pool(name, {step: spec[step]})
        else:
            unused = sorted(set(self.NAMES) - self.pools.keys())
            if step == "rename" and unused:
                await self.put_pool(unused[0], self.pools[name])
            await self.delete_pool(name)
        return step, name, self.pools.get(name)

    async def edit_services(self):
        rng, cluster = self.rng, self.cluster
        named = rng.choice([None, None, None, *self.NAMES, "misspelled"])
        step = rng.choice(["create", "create", "delete", "annotate", "label"]) if self.services else "create"
        name, labels = rng.choice(self.services or [""]), {"team": rng.choice(TEAMS)}
        if step == "create":
            self.services.append(name := f"s{next(self.numbers):02}")
            await cluster.add_service(name, labels=labels, annotations={POOL: named} if named else {})
        elif step == "delete":
            self.services.remove(name)
            await cluster.api.delete(SERVICES, name, namespace="default")
        else:
            metadata = {"labels": labels} if step == "label" else {"annotations": {POOL: named}}
            await cluster.patch_service(name, {"metadata": metadata})
        return step, name, named, labels

    async def take_step(self):
        return await self.rng.choice([self.edit_pools, self.edit_services, self.edit_services])()

    def read(self):
        return {name: (self.cluster.pool_of(name), *self.cluster.ips(name)) for name in self.services}


async def play(seed, *, restarts):
    """Return each step, with the pool of each Service after it."""
    results = []
    async with open_cluster() as cluster, AsyncExitStack() as running:
        history, waits = History(seed, cluster), random.Random(seed)
        await running.enter_async_context(open_controller(cluster))
        for _ in range(30):
            step = await history.take_step()
            await trio.sleep(RESERVATION_DURATION + 60 if waits.random() < 0.03 else GRACE_PERIOD + 4)
            before = history.read()
            if restarts:
                await running.aclose()
                await running.enter_async_context(open_controller(cluster))
            await trio.sleep(GRACE_PERIOD + 4)
            results.append(json.dumps([step, {name: pool for name, (pool, *_) in history.read().items()}]))
            assert history.read() == before, "\n".join(results)
    return results


@with_seeds(20)
async def test_a_restart_after_each_edit_changes_nothing(request):
    seed = request.node.callspec.params["virtual_clock"]
    assert await play(seed, restarts=True) == await play(seed, restarts=False)
