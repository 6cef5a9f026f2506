"""Counts the Services that a running controller reviews after changes of other objects."""

from __future__ import annotations

from allocator.addresses import reconcile
from crier.kube import resources
from tests.allocator.clusters import open_cluster, open_controller
from tests.tools.virtual import on_virtual_clock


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
