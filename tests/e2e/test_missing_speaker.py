"""Keeps the speaker away from the node of a VIP, as MetalLB's end-to-end suite does."""

from __future__ import annotations

from collections.abc import Callable

import pytest
import trio

from lab.kubelet import SYSTEM, speaker_pod
from lab.services import NAMESPACE
from tests.e2e.test_placement import PATIENCE, STATUSES, open_cluster

pytestmark = pytest.mark.system

BLOCK = {"key": "example.org/block", "value": "true", "effect": "NoSchedule"}
NODE = "crier.dev/node"


async def test_a_taint_moves_the_vips_until_it_is_gone() -> None:
    async with open_cluster(nodes=3) as cluster:
        api = cluster.kubelet.api

        def owners() -> set[str]:
            """Return the nodes in the status of the only Service."""
            return {item.get("status", {}).get("node", "") for item in api.request("GET", STATUSES)["items"]}

        async def until(condition: Callable[[], bool], why: str) -> None:
            with trio.move_on_after(PATIENCE):
                while not condition():  # noqa: ASYNC110 - no event to wait for
                    await trio.sleep(0.1)
                return
            pytest.fail(f"never happened: {why}; the status names {owners()}")

        service = f"/api/v1/namespaces/{NAMESPACE}/services/web"

        def placed_on() -> str:
            return str(api.request("GET", service)["metadata"].get("annotations", {}).get(NODE, ""))

        # the first speaker may have the VIP until the others run
        await until(lambda: owners() == {placed_on()} != {""}, "the node on which it is placed announces it")
        first = placed_on()

        api.merge(f"/api/v1/nodes/{first}", {"spec": {"taints": [BLOCK]}})
        await trio.sleep(1.0)
        assert owners() == {first}, "the speaker runs on"
        api.delete(f"/api/v1/namespaces/{SYSTEM}/pods/{speaker_pod(first)}")
        await cluster.stop_speaker(first)
        await until(lambda: len(owners() - {"", first}) == 1, "another node has it")

        api.merge(f"/api/v1/nodes/{first}", {"spec": {"taints": None}})
        cluster.kubelet.run_pod(speaker_pod(first), "speaker", cluster.lan.nodes[first])
        cluster.start_speaker(first)
        await until(lambda: owners() == {first}, "it returns")
