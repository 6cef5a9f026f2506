"""The controller alone, with work for all Services at once: it fills a pool, which then shrinks to half."""

from __future__ import annotations

from functools import partial
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any, Final

from bench.large.objects import SYSTEM, Stage
from bench.workloads import daemons
from bench.workloads.owned_cluster import POOLS, make_object, make_service, name_namespace
from bench.workloads.workload import Cost, Group, in_own_process, measure_call, require
from crier.kube.resources import IP_ADDRESS_POOLS, SERVICES
from tests.allocator import simulated_cluster as simulated

POOL: Final = f"pool-{POOLS}"
FIRST: Final = IPv4Address("10.250.0.1")
CREATE: Final = "controller: create all Services"
SHRINK: Final = "controller: shrink a full pool to half"
DELETE: Final = "controller: delete the others, so the waiting half gets addresses"
DECIDE: Final = "allocator alone: shrink a full pool to half"


def _measure(count: int, source: Path, stage: Stage) -> dict[str, Cost]:
    api, pool_path = stage.api, IP_ADDRESS_POOLS.path(SYSTEM, POOL)

    def make_spec(size: int) -> dict[str, list[str]]:
        return {"addresses": [f"{FIRST}-{FIRST + size - 1}"]}

    def create() -> None:
        for number in range(count):
            service = make_service(number, POOLS)
            service["metadata"]["annotations"].pop("metallb.io/allow-shared-ip", None)
            daemons.create(stage, SERVICES, service, name_namespace(number))

    def shrink() -> None:
        api.merge(pool_path, {"spec": make_spec(count // 2)})

    def delete() -> None:
        # Only those with an address.  Deleting the waiting ones would race with their allocation.
        for each in daemons.list_items(stage, SERVICES, None):
            if each["status"]["loadBalancer"].get("ingress"):
                api.delete(SERVICES.path(each["metadata"]["namespace"], each["metadata"]["name"]))

    def has_assigned(wanted: int) -> bool:
        if api.request("GET", pool_path).get("status", {}).get("assignedIPv4") != wanted:
            return False
        statuses = (each["status"]["loadBalancer"] for each in daemons.list_items(stage, SERVICES, None))
        addresses = [each["ip"] for status in statuses for each in status.get("ingress") or ()]
        require(len(set(addresses)) == len(addresses), "two Services have one address")
        return len(addresses) == wanted

    daemons.create(stage, IP_ADDRESS_POOLS, make_object(POOL, make_spec(count)))
    controller = daemons.start_controller(stage, source)
    daemons.wait_for_controller(controller)
    costs = {}
    steps = (CREATE, create, count), (SHRINK, shrink, count // 2), (DELETE, delete, count // 2)
    for name, work, assigned in steps:
        before = controller.reset_peak()
        work()
        daemons.wait_until(partial(has_assigned, assigned), [controller], name)
        costs[name] = controller.read_cost_since(before)
    return costs


def measure(services: int, source: Path) -> dict[str, Cost]:
    return daemons.play(3, 0, partial(_measure, services, source))


def measure_allocator(count: int) -> dict[str, Cost]:
    """Measure only the decisions, which `crier check` also makes for its preview."""

    def make_pool(size: int) -> Any:
        return simulated.pool("lan", f"{FIRST}-{FIRST + size - 1}")

    services = [simulated.service(f"s{number}", "v4", str(FIRST + number)) for number in range(count)]
    # `measure_call` needs two.
    clusters = [simulated.simulate([make_pool(count)], *services).wait(20) for _ in range(2)]

    def shrink() -> None:
        cluster = clusters.pop().set_pools(make_pool(count // 2)).wait(20)
        require(len(cluster.allocator.pending) == count - count // 2, "not half of the Services wait")

    return {DECIDE: measure_call(shrink)}


GROUPS: Final = (
    Group((CREATE, SHRINK, DELETE), "Services", 100, measure),
    Group((DECIDE,), "Services", 300, in_own_process(measure_allocator)),
)
