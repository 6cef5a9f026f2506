"""Tests that a VIP leaves a node whose speaker a taint keeps away, as in MetalLB's end-to-end suite."""

from __future__ import annotations

import pytest

from lab.node.kubelet import SYSTEM, speaker_pod
from lab.services import NAMESPACE
from tests.e2e.plain_cluster import STATUSES, open_cluster
from tests.tools.waiting import until

pytestmark = pytest.mark.system

BLOCK = {"key": "example.org/block", "value": "true", "effect": "NoSchedule"}
NODE = "crier.dev/node"  # the controller writes the node that should own the VIP


async def test_a_vip_leaves_a_tainted_node_without_a_speaker_and_returns_with_the_speaker() -> None:
    async with open_cluster(nodes=3) as cluster:
        api = cluster.kubelet.api

        def owners() -> set[str]:
            """Return the nodes in the status of the only Service."""
            return {item.get("status", {}).get("node", "") for item in api.request("GET", STATUSES)["items"]}

        service = f"/api/v1/namespaces/{NAMESPACE}/services/web"

        def placed_on() -> str:
            return str(api.request("GET", service)["metadata"].get("annotations", {}).get(NODE, ""))

        # the first speaker may have the VIP until the others run
        await until(lambda: owners() == {placed_on()} != {""})
        first = placed_on()

        api.merge(f"/api/v1/nodes/{first}", {"spec": {"taints": [BLOCK]}})
        answering = await cluster.ready()
        assert owners() == {*answering.values()} == {first}, "the speaker runs on"
        api.delete(f"/api/v1/namespaces/{SYSTEM}/pods/{speaker_pod(first)}")
        await cluster.stop_speaker(first)
        await until(lambda: len(owners() - {"", first}) == 1)

        api.merge(f"/api/v1/nodes/{first}", {"spec": {"taints": None}})
        cluster.kubelet.run_pod(speaker_pod(first), "speaker", cluster.lan.nodes[first])
        cluster.start_speaker(first)
        await until(owners, lambda found: found == {first})  # after a taint, `NODE` stays unchanged for 60 s
