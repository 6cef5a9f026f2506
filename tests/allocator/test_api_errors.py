"""Tests that no error of the API is final for the whole controller, with all its features on.

`trial.end_step` records the API's objects.  They must be the same if each kind of request fails once.
"""

from __future__ import annotations

import gc

import msgspec
import pytest
import trio

from allocator import main
from allocator.addresses import former, former_lease
from allocator.feature_list import FEATURES, InReplica
from allocator.features.pod_failover.pod_policies import POLICIES
from allocator.features.webhook.certificate_manager import WEBHOOK_CONFIGURATION
from allocator.settings import parse
from crier.kube import resources
from crier.kube.model.dynamic_pools import STATE_ANNOTATION, STATE_LEASE
from crier.kube.model.node_report import report_document
from crier.kube.model.timestamps import format_time
from crier.ops.clock import unix_time
from lab.node.kubelet import deployment_manifest, pod_manifest
from tests.allocator.clusters import SYSTEM, Cluster, open_cluster
from tests.allocator.fakes import CertificateProgram
from tests.tools.api_errors import STATUSES, Trial, assert_errors_change_nothing

SETTINGS = parse(
    ["--leader-elect", "--pod-failover", "--webhook-mode=enabled"],
    {
        "METALLB_NAMESPACE": SYSTEM,
        "METALLB_POD_NAME": "controller-0",
        "METALLB_DEPLOYMENT": "controller",
        "METALLB_ML_SECRET_NAME": "memberlist",
    },
)


async def install(cluster: Cluster) -> None:
    """Create the manifests' objects, the nodes a to c, and a ready pod on c."""
    api = cluster.api
    await api.create(resources.DEPLOYMENTS, deployment_manifest(), namespace=SYSTEM)
    webhooks = {"metadata": {"name": WEBHOOK_CONFIGURATION}, "webhooks": [{"name": "a", "clientConfig": {}}]}
    await api.create(resources.VALIDATING_WEBHOOK_CONFIGURATIONS, webhooks)
    for kind in (resources.ADMISSION_POLICIES, resources.ADMISSION_POLICY_BINDINGS):
        for policy in POLICIES:
            await api.create(kind, {"metadata": {"name": f"{policy}.{SYSTEM}"}, "spec": {}})
    await api.create(resources.DAEMON_SETS, {"metadata": {"name": "speaker"}, "spec": {}}, namespace=SYSTEM)
    size = {"status": {"desiredNumberScheduled": 3}}
    await api.patch(resources.DAEMON_SETS, "speaker", size, namespace=SYSTEM, subresource="status")
    for node in "abc":
        await api.create(resources.NODES, {"metadata": {"name": node}})
    await api.create(resources.PODS, pod_manifest("default", "web", "web", "c"), namespace="default")
    ready = {"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}}
    await api.patch(resources.PODS, "web", ready, namespace="default", subresource="status")


async def store_earlier_state(cluster: Cluster) -> None:
    """Create the Leases in which an earlier controller has left a reservation and a LAN's prefix."""
    stored = {
        former_lease.NAME: {
            former.ANNOTATION: f"default/old=192.0.2.7 until {format_time(unix_time() + 500)}"
        },
        STATE_LEASE: {STATE_ANNOTATION: '{"prefixes":{"dynamic":"2001:db8::/64"}}'},
    }
    for name, content in stored.items():
        lease = {"metadata": {"name": name, "annotations": content}, "spec": {}}
        await cluster.api.create(resources.LEASES, lease, namespace=SYSTEM)


async def report_down(cluster: Cluster, *nodes: str) -> None:
    for speaker in "ab":
        report = report_document(speaker, "uid", dict.fromkeys(nodes, unix_time()), unix_time())
        await cluster.api.apply(resources.LEASES, report, namespace=SYSTEM, field_manager="test")


async def read_readiness(cluster: Cluster) -> str:
    pod = msgspec.json.decode(await cluster.api.get(resources.PODS, "web", namespace="default"))
    return pod["status"]["conditions"][0]["status"]


async def story(trial: Trial) -> None:
    async with open_cluster() as cluster, trio.open_nursery() as nursery:
        await install(cluster)
        await store_earlier_state(cluster)
        await cluster.add_pool("one", "192.0.2.0/29")
        await cluster.add_pool("dynamic", "::200-::2ff")
        await cluster.add_pool("dhcp", "0.0.0.0/32", autoAssign=False)
        await cluster.add_service("old")
        await cluster.add_service("ipv6", ipFamilies=["IPv6"])
        nursery.start_soon(main.run, trial.connect(cluster.server), SETTINGS)
        await trial.end_step("start", 150)
        assert cluster.ips("old") + cluster.ips("ipv6") == ["192.0.2.7", "2001:db8::200"]

        await report_down(cluster, "c")
        await trial.end_step("a node dies")
        assert await read_readiness(cluster) == "False"

        await report_down(cluster)
        await cluster.add_service("new")
        await cluster.add_service("leased", annotations={"metallb.io/address-pool": "dhcp"})
        await cluster.api.delete(resources.SERVICES, "old", namespace="default")
        await trial.end_step("the node returns, and Services change", 60)
        assert await read_readiness(cluster) == "True"

        rival = pod_manifest(SYSTEM, "metallb", "controller", "a")
        await cluster.api.create(resources.PODS, rival, namespace=SYSTEM)
        await trio.sleep(5)
        await cluster.add_service("late")
        await trio.sleep(20)
        assert cluster.ips("late") == []
        await cluster.api.delete(resources.PODS, "metallb", namespace=SYSTEM)
        await trial.end_step("MetalLB's controller comes and goes", 60)
        assert cluster.ips("late")
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("status", STATUSES)
def test_the_result_is_the_same_if_each_kind_of_request_fails_once(status, monkeypatch):
    assert all(each.is_configured(SETTINGS) for each in FEATURES if isinstance(each, InReplica))
    monkeypatch.setattr(gc, "unfreeze", lambda: None)  # collecting pytest's objects would take a second
    CertificateProgram(monkeypatch)
    assert_errors_change_nothing(story, status)
