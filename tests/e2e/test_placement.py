"""Checks in a whole cluster that new VIPs are spread evenly."""

from __future__ import annotations

from collections import Counter

import pytest

from lab.cluster import Cluster
from lab.services import NAMESPACE
from tests.e2e.plain_cluster import STATUSES, open_cluster
from tests.tools.waiting import until

pytestmark = pytest.mark.system

SLICES = f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices"


def create_service(cluster: Cluster, name: str, family: str) -> None:
    """Create a Service with endpoints on two nodes.  With only one, its VIP would start at the pod."""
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
        # Now all at once.  The pool has only 51 IPv4 addresses.
        for number in range(30):
            create_service(cluster, f"all-{number}", "IPv6")
        await until(lambda: len(owners()) == 61)  # with the lab's own Service
        spread = Counter(owners().values())
        assert all(11 <= count <= 13 for count in spread.values()), spread
        starts: Counter[str] = Counter()
        for event in api.request("GET", f"/api/v1/namespaces/{NAMESPACE}/events")["items"]:
            starts[event["involvedObject"]["name"]] += event["count"] * (event["reason"] == "nodeAssigned")
        assert max(starts.values()) <= 2, "no VIP moves twice"
