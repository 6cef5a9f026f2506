"""Tests that the controller's process continues when it loses its Lease, or pauses for MetalLB's controller.

A *term* lasts from the candidacy in the leader election to such an event.  `open_terms` runs the controller
with the election; `terms.current` is the present term.  `open_cluster` starts an in-process API server.  Its
`ips` and `node_of` read the address and node that the controller has given a Service; it allocates the lowest
free address.  Each term calls `gc.unfreeze`, `gc.collect` and `gc.freeze` to free the previous one's objects.
"""

from __future__ import annotations

import gc
import json
import logging
import weakref
from ipaddress import ip_address

import pytest
import trio

from allocator.leader.driver import LEASE_NAME
from allocator.leader.rivals import EXIT_GRACE_PERIOD
from allocator.settings import parse
from allocator.term import Term
from crier.kube.client import Api
from crier.kube.errors import Forbidden
from crier.kube.model.lease import Lease
from crier.kube.model.node_facts import facts_document
from crier.kube.model.taken_addresses import Taken
from crier.kube.resources import ENDPOINT_SLICES, L2_ADVERTISEMENTS, LEASES, NODES, PODS
from crier.ops.clock import unix_time, uptime
from lab.node.kubelet import pod_manifest
from tests.allocator.clusters import SYSTEM, Cluster, open_cluster
from tests.allocator.terms import open_terms
from tests.tools.virtual import on_virtual_clock, step_wall_clock, with_seeds
from tests.tools.waiting import until


class Clock:
    """A monotonic clock that jumps by `suspended` seconds, as after a suspension of the machine."""

    def __init__(self) -> None:
        self.suspended = 0.0

    def __call__(self) -> float:
        return uptime() + self.suspended


async def patch_lease(cluster: Cluster, holder: str) -> None:
    await cluster.api.patch(LEASES, LEASE_NAME, {"spec": {"holderIdentity": holder}}, namespace=SYSTEM)


@on_virtual_clock
async def test_a_controller_that_lost_its_lease_waits_for_the_next_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(gc, "unfreeze", lambda: None)  # collecting pytest's objects would take a second
    async with open_cluster() as cluster:
        await cluster.add_pool("one", "192.0.2.0/30")
        async with open_terms(cluster) as terms:
            first = terms.current
            await cluster.add_service_and_wait("before")
            await patch_lease(cluster, "thief")
            await until(lambda: terms.current is not first)
            assert not first.is_leading()
            await cluster.add_service("after")
            await until(lambda: terms.current.elector and terms.current.elector.candidate.holder == "thief")
            await trio.sleep(2)  # the thief's Lease lasts for 15 s
            assert not terms.current.is_leading()
            assert cluster.ips("after") == []
            await patch_lease(cluster, "")  # the thief releases it
            await until(lambda: cluster.ips("after"))
            assert (cluster.ips("before"), cluster.ips("after")) == (["192.0.2.0"], ["192.0.2.1"])
        lease = Lease.decode(await cluster.api.get(LEASES, LEASE_NAME, namespace=SYSTEM))
        assert lease.holder == "", "released by the second term"


@with_seeds(1)
async def test_a_suspended_controller_leads_again_at_once(caplog: pytest.LogCaptureFixture) -> None:
    """After 20 s the Lease has expired, but no other controller has taken it."""
    caplog.set_level(logging.CRITICAL)  # pytest keeps logged exceptions, and with them the controller
    now = Clock()
    async with open_cluster() as cluster:
        await cluster.add_pool("one", "192.0.2.0/30")
        async with open_terms(cluster, now) as terms:
            await until(lambda: terms.current.controller.synced)
            lost = weakref.ref(terms.current.controller)
            now.suspended = 20.0
            assert not terms.current.is_leading()
            await cluster.add_service_and_wait("web")
            assert terms.current.is_leading()
            gc.unfreeze()
            gc.collect()
            gc.freeze()  # as before, so that later collections are quick
            assert lost() is None, "the first term's copies of the API objects are freed"


@pytest.mark.parametrize("step", [86400, -86400])
@on_virtual_clock
async def test_a_report_counts_as_soon_as_ntp_has_corrected_the_controllers_clock(step, monkeypatch):
    monkeypatch.setattr(gc, "unfreeze", lambda: None)
    async with open_cluster() as cluster:
        await cluster.add_pool("one", "192.0.2.1-192.0.2.2")
        printer = {ip_address("192.0.2.1"): Taken("02:00:00:00:00:01", unix_time() + step)}
        report = facts_document("a", "uid", {}, {}, (), taken=printer)
        await cluster.api.create(LEASES, report, namespace=SYSTEM)
        async with open_terms(cluster) as terms:
            await until(lambda: terms.current.controller.synced)
            step_wall_clock(step)
            await trio.sleep(5)
            assert terms.is_leading()
            await cluster.add_service_and_wait("web")
            assert cluster.ips("web") == ["192.0.2.2"]


@pytest.mark.parametrize("mode", ["disabled", "onlywebhook"])
def test_only_a_controller_that_allocates_is_a_candidate(mode: str) -> None:
    """With `onlywebhook`, the process serves webhooks and allocates nothing; `disabled` is the opposite."""
    environ = {"METALLB_NAMESPACE": SYSTEM, "METALLB_POD_NAME": "controller-0"}
    settings = parse(["--leader-elect", f"--webhook-mode={mode}"], environ)
    term = Term(Api.at("http://127.0.0.1:1"), settings, "controller-0")
    assert (term.elector is None) == (mode == "onlywebhook")


@pytest.mark.parametrize(("elect", "prefix"), [(True, "app.kubernetes.io/"), (False, "")])
@on_virtual_clock
async def test_the_controller_pauses_while_metallbs_pod_exists(elect, prefix, monkeypatch):
    """`prefix`: the Helm chart and the plain manifests label the pod differently."""
    monkeypatch.setattr(gc, "unfreeze", lambda: None)
    pod = {
        "metadata": {"name": "metallb", "labels": {"app": "metallb", f"{prefix}component": "controller"}},
        "spec": {"containers": [{"name": "controller", "image": "metallb"}]},
    }

    async def check_pause(service):
        await cluster.add_service(service)
        await trio.sleep(30)
        status = json.loads((await terms.show_status()).body)
        assert (status["leading"], status["waiting_for"]) == (False, ["metallb"])
        await cluster.api.delete(PODS, "metallb", namespace=SYSTEM)
        # The other process may outlive its pod by `EXIT_GRACE_PERIOD` seconds.
        await trio.sleep(EXIT_GRACE_PERIOD / 2)
        assert cluster.ips(service) == []
        await until(lambda: cluster.ips(service))

    async with open_cluster() as cluster:
        await cluster.add_pool("one", "192.0.2.0/30")
        await cluster.api.create(PODS, pod, namespace=SYSTEM)
        async with open_terms(cluster, elect=elect) as terms:
            await check_pause("migration")  # the name of a new Service
            await cluster.api.create(PODS, pod, namespace=SYSTEM)
            await until(lambda: not terms.is_leading())
            await check_pause("way-back")


@on_virtual_clock
async def test_a_controller_that_may_not_list_pods_allocates_until_it_sees_a_rival(monkeypatch, caplog):
    async def forbid(*_, **__):
        raise Forbidden(403, "Forbidden", "pods is forbidden")

    monkeypatch.setattr(gc, "unfreeze", lambda: None)
    monkeypatch.setattr(Api, "fetch", forbid)  # only the test of this permission uses `fetch`
    async with open_cluster() as cluster:
        await cluster.add_pool("one", "192.0.2.0/30")
        async with open_terms(cluster) as terms:
            await cluster.add_service_and_wait("web")
            await cluster.api.create(
                PODS, pod_manifest(SYSTEM, "metallb", "controller", "a"), namespace=SYSTEM
            )
            await until(lambda: not terms.is_leading())
    assert "other_controllers_not_watched" in caplog.text


@on_virtual_clock
async def test_a_controller_that_a_drain_evicts_still_moves_the_vips_of_the_cordoned_node() -> None:
    """While a cordoned node has a VIP, `stop` waits 3 s.  So the VIP still follows the Service's new pod."""
    async with open_cluster() as cluster:
        for name in ("a", "b"):
            await cluster.api.create(NODES, {"metadata": {"name": name}})
        advertisement = {"metadata": {"name": "all"}, "spec": {}}
        await cluster.api.create(L2_ADVERTISEMENTS, advertisement, namespace=SYSTEM)
        await cluster.add_pool("one", "192.0.2.0/30")
        async with open_terms(cluster) as terms, trio.open_nursery() as nursery:
            await cluster.add_service_and_wait("web")
            drained = cluster.node_of("web")
            (other,) = {"a", "b"} - {drained}
            await cluster.api.patch(NODES, drained, {"spec": {"unschedulable": True}})
            await until(lambda: terms.current.controller.nodes.objects[drained].cordoned)
            await trio.sleep(0.5)
            nursery.start_soon(terms.stop)
            await trio.sleep(0.5)
            metadata = {"name": "web", "labels": {"kubernetes.io/service-name": "web"}}
            endpoints = [{"addresses": ["10.1.0.1"], "nodeName": other}]
            new_pod = {"metadata": metadata, "addressType": "IPv4", "endpoints": endpoints}
            await cluster.api.create(ENDPOINT_SLICES, new_pod, namespace="default")
            await until(lambda: cluster.node_of("web") == other)
