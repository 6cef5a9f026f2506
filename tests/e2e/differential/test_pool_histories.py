"""Gives MetalLB's real controller and Crier's allocator the same history, and compares after each step.

Crier's allocator runs on a simulated clock, so that each step can wait for the grace periods of 15 s.  Within
a pool, both may choose different addresses, on which the effect of later steps depends.  So MetalLB's
Services are given Crier's addresses before the next step.  `explain` names each allowed difference with its
words in docs/reference/metallb-differences.md.
"""

import itertools
import json
import random
from collections import Counter
from dataclasses import replace
from pathlib import Path

import pytest

from allocator.addresses.reservations import GRACE_PERIOD, RESERVATION_DURATION
from allocator.steps import run_at_once
from crier.kube.client import Api
from crier.kube.kubeconfig import from_kubeconfig
from crier.kube.model.addresses import parse_address
from crier.kube.model.pool import read_pools
from crier.kube.resources import IP_ADDRESS_POOLS, SERVICES
from crier.kube.transport import Transport
from lab.comparison import metallb
from tests.allocator.clusters import SYSTEM, Cluster
from tests.allocator.simulated_cluster import pool, service, simulate
from tests.e2e.differential.controllers import addresses_of, read_services, run_metallb
from tests.e2e.differential.generator import NAMESPACES
from tests.tools.shared_api import at_rest
from tests.tools.waiting import eventually, until

SEEDS = range(20)
STEPS, POOL = 50, "metallb.io/address-pool"
REVERT = "Reverting an edit of the pools restores the addresses"
ORDER = "Requests are served"


def test_the_manual_lists_each_allowed_difference():
    text = (Path(__file__).parents[3] / "docs/reference/metallb-differences.md").read_text()
    assert all(words in text for words in (REVERT, ORDER))


class Both:
    """Makes each change in the API server that MetalLB watches, and in Crier's simulated cluster."""

    def __init__(self, kube, cluster):
        self.rest, self.kube, self.cluster, self.crier = kube.rest, kube, cluster, simulate([])
        self.specs, self.numbers = {}, itertools.count(1)

    async def put_pool(self, name, **spec):
        """Create or edit a pool, and wait until MetalLB has read it."""
        self.specs[name] = self.specs.get(name, {}) | spec
        fields = dict(self.specs[name])
        others = (each for each in self.crier.objects.values() if each.name != name)
        self.crier.set_pools(*others, pool(name, *fields.pop("addresses"), **fields))
        self.apply_pool(name, self.specs[name])
        await self.retry_waiting()

    async def retry_waiting(self):
        """Make MetalLB look at all Services again.  Only then does a waiting one get a free address."""
        marker = await self.add_refused_service(
            address := str(parse_address("10.8.0.0") + next(self.numbers))
        )
        self.apply_pool("markers", {"addresses": [f"{address}/32"], "autoAssign": False})
        await until(lambda: self.cluster.ips(marker))
        await self.cluster.api.delete(SERVICES, marker, namespace="default")

    def overlap(self, name):
        """Give Crier a copy of a pool, until the next edit.  MetalLB's webhook would refuse that."""
        copy = replace(pool("copy", *self.specs[name]["addresses"]), since="~later")
        pools, problems = read_pools([*self.crier.objects.values(), copy])
        run_at_once(
            self.crier.allocator.use_pools_in_steps(pools, [each.name for each in problems], self.crier.now)
        )
        self.crier.set_namespaces(self.crier.namespaces)

    async def add_refused_service(self, address):
        """Return its name when MetalLB has refused it, and so has handled all earlier changes of Services."""
        name, events = f"marker-{next(self.numbers)}", self.cluster.events
        await self.cluster.add_service(name, load_balancer_ip=address)
        await until(lambda: any(each["involvedObject"]["name"] == name for each in events.objects.values()))
        return name

    async def wait_for_metallb(self):
        await self.cluster.api.delete(
            SERVICES, await self.add_refused_service("10.9.0.1"), namespace="default"
        )

    def apply_pool(self, name, spec):
        head = {
            "apiVersion": IP_ADDRESS_POOLS.api_version,
            "kind": IP_ADDRESS_POOLS.kind,
            "metadata": {"name": name},
        }
        if any(
            each["metadata"]["name"] == name for each in self.rest.get(IP_ADDRESS_POOLS.path(SYSTEM))["items"]
        ):
            self.rest.merge(IP_ADDRESS_POOLS.path(SYSTEM, name), {"spec": spec})
        else:
            self.rest.create(IP_ADDRESS_POOLS.path(SYSTEM), head | {"spec": spec})

    def create(self, key, named_pool):
        number = next(self.numbers)
        annotations = {POOL: named_pool} if named_pool else {}
        self.crier.put(service(key, uid=str(number), created=f"{number:04}", annotations=annotations))
        self.create_for_metallb(key)

    def create_for_metallb(self, key, **spec):
        namespace, name = key.split("/")
        annotations = {POOL: named} if (named := self.crier.services[key].annotations.get(POOL)) else {}
        spec |= {"type": "LoadBalancer", "ports": [{"port": 80}]}
        self.rest.create(
            SERVICES.path(namespace), {"metadata": {"name": name, "annotations": annotations}, "spec": spec}
        )

    def delete(self, key):
        self.crier.delete(key)
        self.rest.delete(SERVICES.path(*key.split("/")))

    def annotate(self, key, named_pool):
        self.crier.annotate(key, pool=named_pool)
        self.rest.merge(
            SERVICES.path(*key.split("/")), {"metadata": {"annotations": {POOL: named_pool or None}}}
        )

    def read_crier(self):
        return {key: "".join(each.ingress_ips) for key, each in self.crier.services.items()}

    def read_metallb(self):
        found = read_services(self.kube)
        return {key: "".join(addresses_of(found[key])) for key in self.crier.services}

    def pool_of(self, address):
        found = self.crier.allocator.table.pools.pool_containing(parse_address(address)) if address else None
        return found.name if found else ""

    async def settle(self):
        self.crier.wait(GRACE_PERIOD)
        for _ in range(2):  # a released address makes MetalLB look at all Services again
            await self.wait_for_metallb()

    async def copy_addresses(self):
        """Create MetalLB's Services again, with Crier's addresses."""
        wanted, actual = self.read_crier(), self.read_metallb()
        if wanted == actual:
            return
        keys = sorted(
            (key for key in wanted if wanted[key] != actual[key] or not wanted[key]), key=wanted.get
        )
        for key in keys:
            self.rest.delete(SERVICES.path(*key.split("/")))
        await self.wait_for_metallb()
        for key in filter(wanted.get, keys):
            self.create_for_metallb(key, loadBalancerIP=wanted[key])
        await until(
            lambda: all(addresses_of(read_services(self.kube)[key]) for key in filter(wanted.get, keys))
        )
        for key in keys:
            if wanted[key]:
                self.rest.merge(SERVICES.path(*key.split("/")), {"spec": {"loadBalancerIP": None}})
            else:
                self.create_for_metallb(key)
        await self.wait_for_metallb()


class History:
    """Draws the steps.  The pools are small, and none are equal: MetalLB's order of those is random."""

    def __init__(self, rng, both):
        self.rng, self.both, self.blocks = rng, both, itertools.count()
        self.left_ranges = []
        """The ranges that a pool has had, and none has now."""
        self.evictions = []
        """Service, address, pool and time of each address that an edit of the pools has taken."""

    def draw_range(self):
        block = next(self.blocks)
        return [f"10.7.{block}.1-10.7.{block}.{self.rng.choice((1, 1, 2, 2, 3, 4))}"]

    def draw_name(self):
        return self.rng.choice(["", "", "", "", "general", "first", "manual", "privat"])

    async def begin(self):
        await self.both.put_pool("general", addresses=["10.7.200.1-10.7.200.5"], autoAssign=True)
        await self.both.put_pool("manual", addresses=self.draw_range(), autoAssign=False)
        for priority, name in enumerate(("first", "second"), 1):
            allocation = {"priority": priority, "namespaces": self.rng.sample(NAMESPACES, 2)}
            await self.both.put_pool(
                name, addresses=self.draw_range(), autoAssign=False, serviceAllocation=allocation
            )

    async def take_step(self):
        rng, both = self.rng, self.both
        key, name = f"{rng.choice(NAMESPACES)}/{rng.choice('ab')}", rng.choice(sorted(both.specs))
        steps = (
            ["recreate"] * 3
            + ["annotate"] * 2
            + ["delete", "range", "range", "former range", "former range", "auto", "auto"]
            + ["handover", "handover", "overlap"]
        )
        match step := rng.choice(steps) if key in both.crier.services else "create":
            case "create":
                both.create(key, self.draw_name())
            case "recreate":
                both.delete(key)
                await both.settle()
                both.create(key, self.draw_name())
            case "annotate":
                both.annotate(key, self.draw_name())
                await both.wait_for_metallb()
                await both.retry_waiting()
            case "delete":
                both.delete(key)
            case "auto":
                name = rng.choice(["first", "second"])
                await both.put_pool(name, autoAssign=not both.specs[name]["autoAssign"])
            case "handover":
                name = rng.choice(["first", "second"])
                self.note_evictions(name)
                allocation = {"namespaces": rng.sample(NAMESPACES, rng.randint(1, 2))}
                await both.put_pool(
                    name, serviceAllocation=both.specs[name]["serviceAllocation"] | allocation
                )
            case "overlap":
                both.overlap(name)
            case _:
                is_former = step == "former range" and self.left_ranges
                addresses = self.left_ranges.pop() if is_former else self.draw_range()
                self.left_ranges.append(both.specs[name]["addresses"])
                self.note_evictions(name)
                await both.put_pool(name, addresses=addresses)
        await both.settle()
        return f"{step} {key} {name}"

    def note_evictions(self, name):
        held = self.both.read_crier().items()
        self.evictions += [
            (*each, name, self.both.crier.now) for each in held if self.both.pool_of(each[1]) == name
        ]

    def explain(self, key, before, of_crier, of_metallb):
        """Return the listed difference by which a Service has another pool than with MetalLB, or ""."""
        pool_of, since = self.both.pool_of, self.both.crier.now - RESERVATION_DURATION - 2 * GRACE_PERIOD
        recent = [each[:3] for each in self.evictions if each[3] >= since]
        if (key, of_crier[key], pool_of(of_crier[key])) in recent and of_crier[key] != before.get(key):
            return REVERT
        # Another Service has got an address of the pool that this one has with the other controller.
        for mine, theirs in ((of_crier, of_metallb), (of_metallb, of_crier)):
            rivals = (each for each in mine if each != key and pool_of(mine[each]) != pool_of(theirs[each]))
            if theirs[key] != before.get(key) and any(
                pool_of(mine[each]) == pool_of(theirs[key]) != "" for each in rivals
            ):
                return ORDER
        return ""


@pytest.mark.parametrize("metallb_programs", [metallb.VERSION], indirect=True)
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.long
async def test_each_service_is_in_the_same_pool_as_with_metallb(kube, writer, metallb_programs, seed):
    access = from_kubeconfig(str(kube.kubeconfig))
    cluster, counts = Cluster(Api(Transport(access)), access), Counter()
    both = Both(kube, cluster)
    history, steps = History(random.Random(seed), both), []
    writer.clear()
    async with cluster.watched():
        with run_metallb(metallb_programs, kube):
            await history.begin()
            for _ in range(STEPS):
                before = both.read_crier()
                steps.append(await history.take_step())
                of_crier = both.read_crier()
                async for attempt in eventually():
                    with attempt:
                        of_metallb = both.read_metallb()
                        reasons = {
                            key: history.explain(key, before, of_crier, of_metallb)
                            for key in of_crier
                            if both.pool_of(of_crier[key]) != both.pool_of(of_metallb[key])
                        }
                        assert all(reasons.values()), json.dumps(
                            [steps, both.specs, before, of_crier, of_metallb]
                        )
                # Only the order may decide who gets a pool's last address.
                assert all(of_crier[key] or why == ORDER for key, why in reasons.items())
                counts.update([*reasons.values(), *["same"] * (len(of_crier) - len(reasons))])
                for key in reasons:
                    if not of_crier[key]:  # MetalLB would serve it again
                        both.delete(key)
                        await both.settle()
                await both.copy_addresses()
    await at_rest(cluster.apis)
    print(dict(counts))
    assert counts["same"] > 0.9 * counts.total()
