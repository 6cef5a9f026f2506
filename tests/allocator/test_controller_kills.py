"""Tests that a controller can be killed at any of its requests, and that the next one continues its work.

`DyingTransport` simulates the kill: its N-th request and all later ones fail.  If `applied`, the N-th still
takes effect, so only its response is lost.  `open_cluster` starts an in-process API server, and
`open_controller` a controller.  `cluster.rest()` waits until the controller has nothing left to write.
`cluster.ips(name)` reads a Service's status, and `pool_counters` a pool's, each count as (IPv4, IPv6).
"""

from __future__ import annotations

import itertools

import pytest
import trio

from crier.kube.client import Api
from crier.kube.model.annotations import ALLOCATED_FROM
from crier.kube.resources import SERVICES
from tests.allocator.clusters import Cluster, open_cluster, open_controller
from tests.allocator.fakes import DyingTransport
from tests.tools.virtual import with_seeds
from tests.tools.waiting import PATIENCE, until

SHARED = {"metallb.io/allow-shared-ip": "k"}


async def create_services(cluster: Cluster) -> None:
    """Create more Services than there are addresses, and one that must change its address.

    Six IPv4 addresses are needed, and the pool has four.  Services of the same second are served in the order
    of their names, so `held` gets .0.  Only `both` also needs IPv6.
    """
    await cluster.add_pool("one", "192.0.2.0/30", "2001:db8::/126")
    await cluster.add_service("held")
    await cluster.add_service("leaves")
    async with open_controller(cluster):
        await until(lambda: cluster.ips("held") and cluster.ips("leaves"))
        await cluster.rest()
    await cluster.patch_service("leaves", {"spec": {"loadBalancerIP": "192.0.2.3"}})
    await cluster.add_service("both", ipFamilyPolicy="RequireDualStack")
    await cluster.add_service("share-1", annotations=SHARED, ports=[{"port": 80, "name": "a"}])
    await cluster.add_service("share-2", annotations=SHARED, ports=[{"port": 81, "name": "a"}])
    await cluster.add_service("spare")
    await cluster.add_service("too-many")


# The Services that must get an address.  `spare` and `too-many` compete for the rest.
WANTED = ("held", "leaves", "both", "share-1", "share-2")


def is_all_served(cluster: Cluster) -> bool:
    return (
        all(cluster.ips(name) for name in WANTED)
        and cluster.ips("leaves") == ["192.0.2.3"]
        and len([name for name in ("spare", "too-many") if cluster.ips(name)]) == count_free(cluster)
    )


def count_free(cluster: Cluster) -> int:
    """Return how many of the pool's four IPv4 addresses the `WANTED` Services leave."""
    return 4 - len({cluster.ips(name)[0] for name in WANTED})


def check_invariants(cluster: Cluster) -> None:
    holders: dict[str, list[str]] = {}
    for key, service in cluster.services.objects.items():
        for address in cluster.ips(key.partition("/")[2]):
            holders.setdefault(address, []).append(key)
            assert address.startswith(("192.0.2.", "2001:db8::")), "of the pool"
            assert service["metadata"]["annotations"][ALLOCATED_FROM] == "one"  # the pool's name
    for address, keys in holders.items():
        assert len(keys) == 1 or sorted(keys) == ["default/share-1", "default/share-2"], f"{address}: {keys}"
    assert cluster.ips("held") == ["192.0.2.0"], "a Service keeps its address"


async def die_and_recover(fatal_request: int, *, applied: bool) -> str:
    """Kill a controller and start the next one.  Return the fatal request; "" if there were fewer."""
    async with open_cluster() as cluster:
        await create_services(cluster)
        transport = DyingTransport(cluster.access, fatal_request, applied=applied)
        with trio.fail_after(PATIENCE):
            async with trio.open_nursery() as nursery:

                async def live() -> None:  # ends the run if the fatal request never comes
                    async with open_controller(cluster, api=Api(transport)):
                        await until(lambda: is_all_served(cluster))
                        await cluster.rest()
                    nursery.cancel_scope.cancel()

                nursery.start_soon(live)
                await transport.died.wait()
                nursery.cancel_scope.cancel()
        check_invariants(cluster)
        had = {
            name: cluster.ips(name)
            for name in (*WANTED, "spare", "too-many")
            if cluster.ips(name) and name != "leaves"  # which may still have its old address
        }
        async with open_controller(cluster) as controller:
            await until(lambda: is_all_served(cluster))
            await cluster.rest()
            check_invariants(cluster)
            assert {name: cluster.ips(name) for name in had} == had, "no address changes without a reason"
            table = {
                key: [str(address) for address in assignment.addresses]
                for key, assignment in controller.allocator.table.assignments.items()
            }
            statuses = {
                key: ips for key in cluster.services.objects if (ips := cluster.ips(key.partition("/")[2]))
            }
            assert table == statuses  # the controller's memory matches the API
            used = len({ip for ips in statuses.values() for ip in ips if ":" not in ip})
            await until(
                lambda: cluster.pool_counters("one") == {"assigned": (used, 1), "available": (4 - used, 3)}
            )
            # The controller reports in its ConfigurationState that the pools are valid.
            await until(lambda: cluster.configuration_state().get("result") == "Valid")
            await cluster.api.delete(SERVICES, "held", namespace="default")
            await until(lambda: "default/held" not in controller.allocator.table.assignments)
        return transport.last


@pytest.mark.parametrize("applied", [True, False], ids=["never answered", "never sent"])
@pytest.mark.variants
@with_seeds(1)  # each of the many runs has other delays
async def test_the_next_controller_continues_after_a_kill_at_any_request(applied: bool) -> None:
    died_at: set[str] = set()
    for fatal_request in itertools.count(1):
        last = await die_and_recover(fatal_request, applied=applied)
        if not last:
            break
        died_at.add(last)  # "METHOD path", or "WATCH path"
    # The seed decides which request is the N-th.  But all sorts of them must be hit.
    writes = {call for call in died_at if call.startswith("PUT /api/v1/") and call.endswith("/status")}
    events = {call for call in died_at if call.startswith("POST ") and call.endswith("/events")}
    watches = {call for call in died_at if call.startswith("WATCH ")}
    assert writes, f"the test did not get far enough to prove anything: {sorted(died_at)}"
    assert events
    assert watches
    assert len(died_at) >= 10
