"""Counts the work of a running controller after changes of objects that concern no VIP."""

from __future__ import annotations

import json
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from allocator.addresses import reconcile
from allocator.placement.endpoint_index import PodNodes, SliceSummary
from crier.kube import resources, watch
from crier.kube.errors import AlreadyExists
from crier.kube.model.endpoints import EndpointSlice
from tests.allocator.clusters import SYSTEM, open_cluster, open_controller
from tests.tools.virtual import on_virtual_clock
from tests.tools.waiting import until


@on_virtual_clock
async def test_other_namespaces_and_services_cause_no_review_of_a_load_balancer(monkeypatch) -> None:
    reviewed, read_request = [], reconcile.read_request
    monkeypatch.setattr(
        reconcile, "read_request", lambda *given: reviewed.append(given) or read_request(*given)
    )
    async with open_cluster() as cluster, open_controller(cluster):
        await cluster.add_pool("lan", "192.0.2.1-192.0.2.9")
        await cluster.add_service_and_wait("web")
        await cluster.rest()
        before = len(reviewed)
        await cluster.api.create(resources.NAMESPACES, {"metadata": {"name": "preview"}})
        await cluster.add_service("app", type="ClusterIP")
        await cluster.rest()
        assert len(reviewed) == before > 0


@on_virtual_clock
async def test_a_new_label_of_its_own_namespace_gives_a_service_its_address() -> None:
    labels = {"team": "blue"}
    async with open_cluster() as cluster, open_controller(cluster):
        await cluster.add_pool(
            "blue", "192.0.2.1/32", serviceAllocation={"namespaceSelectors": [{"matchLabels": labels}]}
        )
        await cluster.add_service("web")
        await cluster.rest()
        assert cluster.ips("web") == []
        await cluster.api.patch(resources.NAMESPACES, "default", {"metadata": {"labels": labels}})
        await cluster.rest()
        assert cluster.ips("web") == ["192.0.2.1"]


async def put_pods(cluster, service: str, node: str) -> None:
    metadata = {"name": service, "labels": {"kubernetes.io/service-name": service}}
    endpoints = [{"addresses": ["10.1.0.1"], "nodeName": node}]
    body = {"metadata": metadata, "addressType": "IPv4", "endpoints": endpoints}
    with suppress(AlreadyExists):
        await cluster.api.create(resources.ENDPOINT_SLICES, body, namespace="default")
    await cluster.api.patch(resources.ENDPOINT_SLICES, service, body, namespace="default")


@on_virtual_clock
async def test_only_the_pods_of_a_load_balancer_wake_the_controller(monkeypatch) -> None:
    wakeups, receive = [], watch._Watcher._received
    monkeypatch.setattr(watch._Watcher, "_received", lambda *given: wakeups.append(given) or receive(*given))
    async with open_cluster() as cluster, open_controller(cluster) as controller:
        await cluster.add_pool("lan", "192.0.2.1-192.0.2.9")
        await cluster.add_service_and_wait("web")
        await cluster.add_service("app", type="ClusterIP")
        await cluster.add_service("foreign", loadBalancerClass="example.org/other")
        await cluster.rest()
        wakeups.clear()
        for number in range(10):
            for name in ("app", "foreign", "without-service"):
                await put_pods(cluster, name, f"node-{number}")
        await cluster.rest()
        assert wakeups == []
        await put_pods(cluster, "web", "node-1")
        await cluster.rest()
        assert list(controller.list_vips_to_announce(with_ready_pods=True)) == [("default/web", "192.0.2.1")]
        await cluster.api.delete(resources.ENDPOINT_SLICES, "web", namespace="default")
        await cluster.rest()
        assert list(controller.list_vips_to_announce(with_ready_pods=True)) == []


@pytest.mark.parametrize("node", ["node-1", "node-2"])
@on_virtual_clock
async def test_a_service_that_becomes_a_load_balancer_starts_on_the_node_of_its_pod(node: str) -> None:
    async with open_cluster() as cluster, open_controller(cluster):
        for name in ("node-1", "node-2"):
            await cluster.api.create(resources.NODES, {"metadata": {"name": name}})
        await cluster.api.create(resources.L2_ADVERTISEMENTS, {"metadata": {"name": "all"}}, namespace=SYSTEM)
        await cluster.add_pool("lan", "192.0.2.1-192.0.2.9")
        await cluster.add_service("app", type="ClusterIP")
        await cluster.rest()
        await put_pods(cluster, "app", node)
        await cluster.rest()
        await cluster.patch_service("app", {"spec": {"type": "LoadBalancer"}})
        await until(lambda: cluster.ips("app"))
        assert cluster.node_of("app") == node


CONDITIONS = st.dictionaries(st.sampled_from(["ready", "serving", "terminating"]), st.none() | st.booleans())
OPTIONAL = {"nodeName": st.sampled_from(["a", "b", "c", None]), "conditions": st.none() | CONDITIONS}


@given(st.lists(st.fixed_dictionaries({}, optional=OPTIONAL), max_size=5))
def test_the_controllers_short_decoding_finds_the_same_nodes_as_the_whole_one(endpoints) -> None:
    metadata = {"namespace": "a", "name": "web-1", "labels": {"kubernetes.io/service-name": "web"}}
    data = json.dumps({"metadata": metadata, "endpoints": endpoints}).encode()
    pods = (
        (each.node_name, each.ready) for each in EndpointSlice.decode(data).endpoints if not each.terminating
    )
    assert SliceSummary.decode(data) == ("a/web", PodNodes.of(pods))
