"""Plants a bug in each entry point of the controller's features, and in each step for one Service."""

from __future__ import annotations

import json
from contextlib import asynccontextmanager
from unittest.mock import AsyncMock

import pytest
import trio

from allocator import feature_list, main
from allocator.addresses.allocate import NewAddresses
from allocator.addresses.existing import ExistingAddresses
from allocator.addresses.reconcile import Allocator
from allocator.feature import PassFeature, ReplicaFeature
from allocator.features.node_entries import NodeEntries
from allocator.placement.placement import Placement
from allocator.settings import parse
from crier.kube.client import Api
from crier.kube.resources import L2_ADVERTISEMENTS, NODES
from crier.kube.transport import Transport
from crier.ops.containment import SERVICE_RETRY_INTERVAL, import_optional
from crier.ops.feature_runner import FIRST_RETRY, RECOVERY_TIME, RETRY_FACTOR
from tests.allocator.clusters import SYSTEM, open_cluster, open_controller
from tests.allocator.controller_process import ENVIRON
from tests.allocator.features.dynamic_pools.reports import report_prefix
from tests.tools.contained import BUG, LOG_EVENT, list_entry_points, plant_bug, raise_bug
from tests.tools.virtual import with_seeds
from tests.tools.waiting import until

CLASSES = {entry: import_optional(feature_list.PACKAGE, entry.location) for entry in feature_list.FEATURES}
CASES = [
    pytest.param(
        entry,
        point,
        id=f"{entry.name}: {point}",
        marks=[] if point in ("task", "run") else pytest.mark.extended,
    )
    for entry, each in CLASSES.items()
    for point in list_entry_points(each, PassFeature if issubclass(each, PassFeature) else ReplicaFeature)
]


@asynccontextmanager
async def open_lan():
    async with open_cluster() as cluster:
        await cluster.api.create(NODES, {"metadata": {"name": "node-1"}})
        await cluster.api.create(
            L2_ADVERTISEMENTS, {"metadata": {"name": "all"}, "spec": {}}, namespace=SYSTEM
        )
        await cluster.add_pool("lan", "192.0.2.10-192.0.2.19")
        yield cluster


@pytest.fixture
def routes(monkeypatch) -> dict:
    """Prepare `main.run`.  It puts the handlers of its health port into the result."""
    found = {}

    async def never_stop(_nursery):
        return trio.Event()

    async def serve(handlers, *_, task_status, **__):
        found.update(handlers)
        task_status.started()

    monkeypatch.setattr(main, "watch_stop_signals", never_stop)
    monkeypatch.setattr(main, "serve", serve)
    monkeypatch.setattr("gc.unfreeze", lambda: None)  # a collection of all pytest's objects takes a second
    monkeypatch.setattr("allocator.controller.EVENT_REPEAT_INTERVAL", FIRST_RETRY)
    monkeypatch.setattr("allocator.features.webhook.feature.serve_webhook", AsyncMock())
    return found


@pytest.mark.variants
@with_seeds(1)
@pytest.mark.parametrize(("entry", "point"), CASES)
async def test_a_bug_in_a_feature_costs_only_that_feature(routes, caplog, entry, point):
    async def read_errors() -> list[str]:
        await routes["/metrics"]()  # only a request calls some hooks
        failures = json.loads((await routes["/status"]()).body)["failures"]
        metrics = (await routes["/metrics"]()).body
        assert all(f'crier_failed_parts{{part="{each["part"]}"}} 1'.encode() in metrics for each in failures)
        return [each["error"] for each in failures]

    settings = parse(["--pod-failover", "--webhook-mode=enabled", "--status-page"], ENVIRON)
    async with open_lan() as cluster, trio.open_nursery() as nursery:
        async with open_controller(cluster):
            await cluster.add_pool("home", "::200-::250")
            await report_prefix(cluster, "2001:db8:1::/64")
            await cluster.add_service_and_wait("old", ipFamilies=["IPv6"])
        with pytest.MonkeyPatch.context() as bug:
            plant_bug(bug, CLASSES[entry], point)
            nursery.start_soon(main.run, Api(Transport(cluster.access)), settings)
            await trio.sleep(FIRST_RETRY * RETRY_FACTOR)
            await cluster.add_service("web")
            await until(lambda: cluster.ips("web") == ["192.0.2.10"] and cluster.node_of("web") == "node-1")
            assert await read_errors() == [BUG]
            await until(lambda: len(cluster.events_with("InternalError")) == 1)
            assert caplog.text.count(LOG_EVENT) == 1
            assert cluster.ips("old") == ["2001:db8:1::200"]
        await trio.sleep(FIRST_RETRY * RETRY_FACTOR**2 + RECOVERY_TIME)
        assert await read_errors() == []
        await cluster.add_service_and_wait("new", ipFamilies=["IPv6"])
        assert cluster.ips("old") + cluster.ips("new") == ["2001:db8:1::200", "2001:db8:1::201"]
        nursery.cancel_scope.cancel()


@with_seeds(1)
async def test_a_node_s_address_stays_protected_without_its_feature(monkeypatch):
    plant_bug(monkeypatch, NodeEntries, "import")
    async with open_cluster() as cluster:
        await cluster.api.create(NODES, {"metadata": {"name": "node-1"}})
        own = {"status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.1"}]}}
        await cluster.api.patch(NODES, "node-1", own, subresource="status")
        await cluster.add_pool("server", "192.0.2.1/32")
        await cluster.add_service("web")
        await cluster.patch_service(
            "web", {"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}}, "status"
        )
        async with open_controller(cluster):
            await cluster.rest()
            assert cluster.ips("web") == ["192.0.2.1"]
            await cluster.patch_service("web", {"spec": {"ports": [{"port": 22}]}})
            await cluster.add_service("new")
            await cluster.rest()
            assert cluster.ips("web") == cluster.ips("new") == []


STEPS = [
    (ExistingAddresses, "_decide"),
    (Allocator, "_read_request"),
    (NewAddresses, "_allocate"),
    (NewAddresses, "replace_unusable"),
    (Allocator, "_plan_write"),
    (Allocator, "_explain_problems"),
]


def fail_for_odd(patch, owner, name: str) -> None:
    """Let a method raise an exception, after its work, if its first argument is about the Service `odd`."""
    method = getattr(owner, name)

    def fail(self, subject, *arguments):
        result = method(self, subject, *arguments)
        return raise_bug() if "odd" in repr(subject) else result

    patch.setattr(owner, name, fail)


@with_seeds(1)
@pytest.mark.parametrize(("owner", "step"), STEPS)
async def test_a_service_that_meets_a_bug_keeps_its_address_and_the_others_go_on(owner, step):
    async with open_lan() as cluster:
        with pytest.MonkeyPatch.context() as bug:
            async with open_controller(cluster):
                await cluster.add_service_and_wait("odd")
                fail_for_odd(bug, owner, step)
                await cluster.patch_service("odd", {"spec": {"loadBalancerIP": "192.0.2.19"}})
                await cluster.add_service_and_wait("second")
            async with open_controller(cluster) as controller:
                await cluster.add_service_and_wait("third")
                assert [*map(cluster.ips, ("odd", "second", "third"))] == [
                    [f"192.0.2.1{n}"] for n in range(3)
                ]
                await cluster.rest()
                assert [each.services for each in controller.failures.current] == [("default/odd",)]
                bug.undo()
                await trio.sleep(SERVICE_RETRY_INTERVAL)
                await until(lambda: cluster.ips("odd") == ["192.0.2.19"] and not controller.failures.current)


@with_seeds(1)
@pytest.mark.parametrize("step", ["observe", "_add_node", "_review_group"])
async def test_a_bug_in_the_placement_of_a_service_costs_no_address(monkeypatch, caplog, step):
    fail_for_odd(monkeypatch, Placement, step)
    async with open_lan() as cluster, open_controller(cluster):
        await cluster.add_service_and_wait("odd")
        await cluster.add_service_and_wait("web")
        await cluster.rest()
        assert (cluster.node_of("web"), caplog.text.count(LOG_EVENT)) == ("node-1", 1)
