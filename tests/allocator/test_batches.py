"""Tests that a long pass of the controller lets other tasks run, and that they cannot disturb it.

A *pass* reconciles all changed Services, and pauses after each batch.  It fills the allocator's `table`,
which has each Service's addresses.  `open_cluster` starts an in-process API server, and `open_controller` a
controller.  `open_terms` adds the leader election; `terms.current` is replaced when the Lease is lost.
`pool_counters` returns a pool's status, each count as (IPv4, IPv6).  Time is virtual in all tests.
"""

from __future__ import annotations

from collections.abc import Callable

import pytest
import trio

from allocator import steps
from allocator.addresses import reconcile
from allocator.controller import Controller
from allocator.leader.election import RENEW_DEADLINE
from allocator.status import document
from crier.kube.resources import IP_ADDRESS_POOLS, SERVICES
from tests.allocator.clusters import SYSTEM, Cluster, open_cluster, open_controller
from tests.allocator.terms import open_terms
from tests.tools.virtual import on_virtual_clock, with_seeds
from tests.tools.waiting import until

NAMES = [f"s{number:02}" for number in range(30)]


@pytest.fixture
def slow_cpu(monkeypatch: pytest.MonkeyPatch) -> Callable[[float], None]:
    """Pause a pass after each Service.  Return a function that sets the seconds that each Service takes."""

    def slow_down(seconds: float) -> None:
        read_request = reconcile.read_request  # a pass calls it for each Service

        def read_slowly(*arguments):
            trio.lowlevel.current_clock().jump(seconds)
            return read_request(*arguments)

        monkeypatch.setattr(reconcile, "read_request", read_slowly)

    monkeypatch.setattr(steps, "BATCH_SIZE", 1)
    return slow_down


async def add_services(cluster: Cluster) -> None:
    await cluster.add_pool("one", "192.0.2.0/24")
    for name in NAMES:
        await cluster.add_service(name)


@with_seeds(1)
async def test_a_pass_that_outlasts_the_lease_does_not_lose_it(slow_cpu, monkeypatch) -> None:
    names = [f"s{number}" for number in range(400)]
    async with open_cluster() as cluster:
        await cluster.add_pool("one", "10.0.0.0/16")
        for name in names:
            await cluster.add_service(name, load_balancer_ip="203.0.113.1")  # in no pool: stays pending
        # A leader steps down if it cannot renew its Lease for `RENEW_DEADLINE` seconds.
        slow_cpu(1.5 * RENEW_DEADLINE / len(names))
        async with open_terms(cluster) as terms:
            first = terms.current
            # `synced`: the first pass is over
            await until(lambda: first.controller.synced or terms.current is not first)
            assert first.is_leading()
            assert len(first.controller.allocator.pending) == len(names)  # the pass has seen every Service


async def start_long_pass(cluster: Cluster, controller: Controller) -> None:
    """Let the controller reconcile all Services, and return while its table is incomplete."""
    # A change of the pools makes the controller rebuild its table.
    change = {"spec": {"serviceAllocation": {"namespaces": ["default"]}}}
    await cluster.api.patch(IP_ADDRESS_POOLS, "one", change, namespace=SYSTEM)
    while len(controller.allocator.table.assignments) == len(NAMES):  # noqa: ASYNC110 - nothing signals it
        await trio.sleep(0.01)


@pytest.fixture
def pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    """Pause a pass after each step for so long that requests and watch events arrive in the middle."""

    async def run_slowly(work):
        for _ in work:
            await trio.sleep(0.02)

    monkeypatch.setattr("allocator.controller.run_in_batches", run_slowly)


@on_virtual_clock
async def test_nothing_is_written_from_an_incomplete_table(pauses, monkeypatch) -> None:
    async with open_cluster() as cluster:
        await add_services(cluster)
        async with open_controller(cluster) as controller:
            await until(lambda: cluster.pool_counters("one")["assigned"][0] == len(NAMES))
            await trio.sleep(30)  # until the controller is idle
            # Record each set of counters for the pool's status.  An incomplete table would give too few.
            before, counted, count = (
                {name: cluster.ips(name) for name in NAMES},
                [],
                document.count_pool_addresses,
            )
            monkeypatch.setattr(
                document, "count_pool_addresses", lambda *args: counted.append(count(*args)) or counted[-1]
            )
            await start_long_pass(cluster, controller)
            controller.reconciled.set()  # wakes the writer of the pools' counters
            await cluster.add_service("late")
            await until(lambda: cluster.pool_counters("one")["assigned"][0] == len(NAMES) + 1)
            assert min(each.assigned_ipv4 for each in counted) >= len(NAMES)
            assert {name: cluster.ips(name) for name in NAMES} == before
            assert cluster.ips("late") not in before.values()


@on_virtual_clock
async def test_services_may_change_and_disappear_during_a_pass(pauses) -> None:
    async with open_cluster() as cluster:
        await add_services(cluster)
        async with open_controller(cluster) as controller:
            await until(lambda: all(map(cluster.ips, NAMES)))
            await trio.sleep(30)
            # A second range, from which a Service requests an address during the pass.
            patch = {"spec": {"addresses": ["198.51.100.0/24", "192.0.2.0/24"]}}
            await cluster.api.patch(IP_ADDRESS_POOLS, "one", patch, namespace=SYSTEM)
            await start_long_pass(cluster, controller)
            for name in NAMES[::2]:
                await cluster.api.delete(SERVICES, name, namespace="default")
            await cluster.patch_service(NAMES[1], {"spec": {"loadBalancerIP": "198.51.100.7"}})
            await trio.sleep(30)
            assert cluster.ips(NAMES[1]) == ["198.51.100.7"]
            assert sorted(controller.allocator.table.assignments) == [
                f"default/{name}" for name in NAMES[1::2]
            ]
