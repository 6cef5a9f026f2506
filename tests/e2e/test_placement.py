"""Checks in a whole cluster on which nodes VIPs are: spread evenly, or with their pods."""

from __future__ import annotations

import json
from collections import Counter
from contextlib import closing
from http.client import HTTPConnection

import pytest
import trio

from allocator.placement.pod_moves import SINGLE_POD_DELAY
from lab.cluster import Cluster
from lab.host import netns
from lab.node.kubelet import slice_manifest, slice_name
from lab.rest import Object
from lab.services import NAMESPACE
from speaker.features.persistence.handover_reporter import REVIEW_INTERVAL
from tests.e2e.plain_cluster import STATUSES, open_cluster
from tests.tools.waiting import PATIENCE, until

pytestmark = pytest.mark.system

SLICES = f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices"


def create_service(cluster: Cluster, name: str, family: str) -> None:
    """Create a Service with endpoints on two nodes, so that any node may announce it."""
    api = cluster.kubelet.api
    spec = {"type": "LoadBalancer", "ipFamilies": [family], "ports": [{"port": 80}]}
    api.create(f"/api/v1/namespaces/{NAMESPACE}/services", {"metadata": {"name": name}, "spec": spec})
    api.create(
        SLICES,
        {
            "metadata": {"name": name, "labels": {"kubernetes.io/service-name": name}},
            "addressType": "IPv4",
            "endpoints": [
                {"addresses": [f"172.30.{number}.1"], "nodeName": f"node-{number}"} for number in (1, 2)
            ],
            "ports": [],
        },
    )


async def test_new_vips_are_spread_evenly_and_do_not_move_twice() -> None:
    async with open_cluster(nodes=5) as cluster:
        api = cluster.kubelet.api

        def owners() -> dict[str, str]:
            """Return the node that announces each Service."""
            statuses = [item.get("status", {}) for item in api.request("GET", STATUSES)["items"]]
            return {status["serviceName"]: status["node"] for status in statuses if "node" in status}

        for number in range(30):
            create_service(cluster, f"one-{number}", "IPv4")
            await until(lambda: f"one-{number}" in owners())  # noqa: B023
        spread = Counter(owners().values())
        assert len(spread) == 5
        assert all(5 <= count <= 7 for count in spread.values()), spread
        for number in range(30):
            create_service(cluster, f"all-{number}", "IPv6")
        await until(lambda: len(owners()) == 61)
        spread = Counter(owners().values())
        assert all(11 <= count <= 13 for count in spread.values()), spread
        starts: Counter[str] = Counter()
        for event in api.request("GET", f"/api/v1/namespaces/{NAMESPACE}/events")["items"]:
            starts[event["involvedObject"]["name"]] += event["count"] * (event["reason"] == "nodeAssigned")
        assert max(starts.values()) <= 2, "no VIP moves twice"


@pytest.mark.parametrize("has_persistence", [True, False], ids=["with BPF", "without BPF"])
async def test_a_vip_follows_its_pod_and_resets_no_connection(has_persistence: bool) -> None:
    async with open_cluster(nodes=3, has_persistence=has_persistence) as cluster:
        api, (service,) = cluster.kubelet.api, cluster.settings.services
        (vip,) = (await cluster.addresses())["web"]

        def find_status() -> Object:
            """Return the only ServiceL2Status; an empty one during a move."""
            items = [item for item in api.request("GET", STATUSES)["items"] if "status" in item]
            return items[0] if len(items) == 1 else {"metadata": {}, "status": {"node": ""}}

        def move_pod(node: str) -> None:
            hosts = [cluster.lan.nodes[node]]
            endpoints = slice_manifest(service, "IPv4", hosts, prefer_same_node=False)["endpoints"]
            api.merge(f"{SLICES}/{slice_name(service, 'IPv4')}", {"endpoints": endpoints})

        def connect() -> HTTPConnection:
            connection = HTTPConnection(vip, 80, timeout=PATIENCE)
            netns.inside(cluster.lan.client.netns, connection.connect)
            connection.auto_open = 0
            return connection

        def find_server(connection: HTTPConnection) -> str:
            connection.request("GET", "/")
            return json.loads(connection.getresponse().read())["node"]

        await until(lambda: find_status()["status"]["node"])
        first = find_status()["status"]["node"]
        second = next(name for name in cluster.lan.nodes if name != first)
        with closing(connect()) as connection:
            server = find_server(connection)
            move_pod(second)
            if has_persistence:
                await until(lambda: find_status()["status"]["node"] == second)
            else:
                await trio.sleep(SINGLE_POD_DELAY + 2 * REVIEW_INTERVAL)
                assert find_status()["status"]["node"] == first
            assert find_server(connection) == server
        await until(lambda: find_status()["status"]["node"] == second)
        with closing(connect()) as connection:
            assert find_server(connection) == second
