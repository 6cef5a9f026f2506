"""Runs each feature in a real control plane, and checks that all its hooks are called and do their part.

The cluster has the nodes iris1 and iris2, the pool 10.20.30.0/24 and an L2Advertisement.  `running` runs the
control plane of iris1 with a fake data plane, whose `send` reports to it.  `wait_for_vips` waits until the
desired state has exactly these VIPs, and confirms it.  A *hook* is a method of `Feature` that the control
plane calls, such as `handle_plan` after each new list of VIPs.  `hooks.check(hook=[methods])` asserts that
every hook that the feature overrides has run, and that each `handle_...` hook has called its methods.
`Wakeup.set` wakes a feature's task.  A feature is loaded only when a flag or an object needs it.
"""

from __future__ import annotations

import inspect
import subprocess
import sys
from unittest.mock import MagicMock

import pytest

from crier.kube import resources
from crier.kube.model.gateways import GATEWAYS_ANNOTATION
from crier.kube.model.node_facts import EGRESS_PORTS_ANNOTATION
from crier.kube.model.node_report import ANNOTATION as REPORT_ANNOTATION
from crier.net.lan_client import SERVE_HERE_TTL
from crier.ops.pacing import Wakeup
from speaker import feature_list
from speaker.controlplane.bgp.controller import BgpController
from speaker.controlplane.feature import Feature
from speaker.features.egress import cleanup
from speaker.features.egress import feature as egress
from speaker.features.egress.lease import ClaimsWriter
from speaker.features.handovers.client_watch import ClientWatch
from speaker.features.handovers.feature import Handovers
from speaker.features.handovers.former_owner import FormerOwner
from speaker.features.handovers.reporter import HandoverReporter
from speaker.features.node_entries import feature as node_entries
from speaker.features.persistence.feature import ConnectionPersistence
from speaker.features.persistence.kernel.layout import Signal
from speaker.features.persistence.manager import ProgramManager
from speaker.features.pod_failover.feature import PodFailover
from speaker.features.pod_failover.report_writer import NodeReportWriter
from speaker.features.serving import tester
from speaker.features.serving.feature import ServingTests
from speaker.features.serving.orders import Orders
from speaker.features.symmetric_routing import feature as symmetric_routing
from tests.speaker.controlplane.lab import SPACE, running
from tests.speaker.features import running_features
from tests.speaker.features.running_features import (
    GATEWAY,
    INTERFACES,
    VIP,
    after_each_input,
    prepare_node_entries,
    read_lease,
    read_status,
    until_reported,
)
from tests.tools.waiting import until

cluster = running_features.cluster
HOOKS = [name for name in vars(Feature) if not name.startswith("_")]


class HookRecorder:
    """Records which hooks of a feature are called, and which of the watched methods each of them calls."""

    def __init__(self, monkeypatch, feature_class):
        self._monkeypatch = monkeypatch
        self._running_hook = None
        self.calls = {}
        self.overridden = {name for name in HOOKS if name in vars(feature_class)}
        for name in self.overridden:
            monkeypatch.setattr(feature_class, name, self._wrap_hook(getattr(feature_class, name), name))

    def _wrap_hook(self, hook, name):
        def record(*arguments):
            self.calls.setdefault(name, set())
            self._running_hook = None if inspect.iscoroutinefunction(hook) else name
            try:
                return hook(*arguments)
            finally:
                self._running_hook = None

        return record

    def watch(self, owner, *names):
        for name in names:
            self._monkeypatch.setattr(owner, name, self._wrap_method(getattr(owner, name)))

    def _wrap_method(self, method):
        def record(*arguments, **options):
            if self._running_hook is not None:
                self.calls[self._running_hook].add(record)
            return method(*arguments, **options)

        return record

    def check(self, **expected):
        assert set(self.calls) == self.overridden
        assert {name for name in self.overridden if name.startswith("handle_")} == set(expected)
        for name, methods in expected.items():
            assert self.calls[name] >= set(methods), name


async def add_gateway(cluster):
    """Give the pool a router for its replies.  Symmetric routing turns it into a route, a *return path*."""
    patch = {"metadata": {"annotations": {GATEWAYS_ANNOTATION: GATEWAY.gateway}}}
    await cluster.api.patch(resources.IP_ADDRESS_POOLS, "default", patch, namespace=SPACE)


async def test_the_hooks_of_connection_persistence_are_called(cluster, monkeypatch):
    # This feature is on by default, and is `keeping` in `/status`.  No BPF program gets loaded here.
    async def count_connections(_):
        return {VIP: 7}

    hooks = HookRecorder(monkeypatch, ConnectionPersistence)
    hooks.watch(ProgramManager, "set_plan", "set_scope", "update", "retest_peer")
    run, runs = ProgramManager.run, []
    monkeypatch.setattr(ProgramManager, "run", lambda self: runs.append(self) or run(self))
    monkeypatch.setattr(ProgramManager, "count_connections", count_connections)
    async with after_each_input(cluster, "--balance") as speaker:
        balancer = speaker.find_feature(ConnectionPersistence).manager.balancer
        monkeypatch.setattr(balancer, "find_weights", lambda _: (("iris1", 1), ("iris2", 3)))
        status = await read_status(speaker, "?connections=all")
        assert status["keeping"]["connections"] == {VIP: 7}
        assert "has not loaded its BPF program" in status["keeping"]["problem"]
        assert not speaker.program.features.is_provisional(None)
        assert status["balancing"]["enabled"]
        assert not speaker.find_feature(ConnectionPersistence).find_persistent_peers(), "it has no program"
        assert status["vips"][0]["shares"] == {"iris1": 0.25, "iris2": 0.75}
        assert b"\ncrier_keep_enabled 1\n" in (await speaker.fetch("/metrics"))[1]
        await until(lambda: runs)
    hooks.check(
        handle_plan=[ProgramManager.set_plan, ProgramManager.set_scope],
        handle_members=[ProgramManager.update],
        handle_interfaces=[ProgramManager.update],
        handle_vip_statuses=[ProgramManager.update],
        handle_failing_ports=[ProgramManager.retest_peer],
    )


async def test_the_hooks_of_handovers_are_called(cluster, monkeypatch):
    """After a move, `ClientWatch` finds unanswered clients; `FormerOwner` confirms that it served them."""
    hooks = HookRecorder(monkeypatch, Handovers)
    hooks.watch(HandoverReporter, "handle_plan", "wake")
    hooks.watch(ClientWatch, "handle_plan", "wake")
    hooks.watch(FormerOwner, "handle_plan")
    async with after_each_input(cluster) as speaker:
        assert (await speaker.program.features.judge_move("default/gone", "iris2")).value == "untested"
    hooks.check(
        handle_plan=[HandoverReporter.handle_plan, ClientWatch.handle_plan, FormerOwner.handle_plan],
        handle_members=[HandoverReporter.wake],
        handle_vip_statuses=[HandoverReporter.wake, ClientWatch.wake],
    )


async def test_routes_wait_until_connection_persistence_is_ready(cluster, monkeypatch):
    monkeypatch.setattr(ProgramManager, "is_ready", False)
    monkeypatch.setattr(BgpController, "replan", MagicMock())
    async with after_each_input(cluster):
        assert not BgpController.replan.called  # `replan` computes and announces the BGP routes
        monkeypatch.setattr(ProgramManager, "is_ready", True)
        await cluster.make_service("db", "10.20.30.3")  # causes a new plan
        await until(lambda: BgpController.replan.called)


async def test_symmetric_routing_is_loaded_for_the_first_gateway(cluster, monkeypatch):
    hooks = HookRecorder(monkeypatch, symmetric_routing.SymmetricRouting)
    hooks.watch(Wakeup, "set")
    async with after_each_input(cluster) as speaker:
        assert speaker.find_feature(symmetric_routing.SymmetricRouting) is None
        await add_gateway(cluster)
        await until(lambda: read_status(speaker), lambda status: status["gateways"])
        await speaker.dataplane.send(INTERFACES)
        await until(lambda: "handle_interfaces" in hooks.calls)
    hooks.check(handle_plan=[Wakeup.set], handle_interfaces=[Wakeup.set])


async def test_the_hooks_of_egress_are_called(cluster, monkeypatch):
    """Egress SNATs pods to a VIP.  Each node claims source ports in its Lease; steering sends replies."""
    hooks = HookRecorder(monkeypatch, egress.Egress)
    hooks.watch(Wakeup, "set")
    hooks.watch(ClaimsWriter, "wake")
    monkeypatch.setattr(ProgramManager, "set_steering", MagicMock())
    await add_gateway(cluster)
    async with after_each_input(cluster, "--egress") as speaker:
        await until(lambda: read_lease(cluster), lambda found: EGRESS_PORTS_ANNOTATION in found)
        await until(lambda: ProgramManager.set_steering.called)
        await until(lambda: speaker.find_feature(egress.Egress)._return_paths == ["a return path"])
        assert (await read_status(speaker))["egress"]["enabled"]
        assert b"\ncrier_egress_" in (await speaker.fetch("/metrics"))[1]
    hooks.check(
        handle_plan=[Wakeup.set],
        handle_members=[Wakeup.set],
        handle_interfaces=[Wakeup.set],
        handle_node_leases=[Wakeup.set, ClaimsWriter.wake],
    )


async def test_egress_is_cleaned_up_after_a_restart_without_the_flag(cluster, monkeypatch):
    hooks = HookRecorder(monkeypatch, cleanup.EgressCleanup)
    hooks.watch(ClaimsWriter, "wake")
    async with after_each_input(cluster, "--egress"):
        await until(lambda: read_lease(cluster), lambda found: EGRESS_PORTS_ANNOTATION in found)
    assert not cleanup.flows.delete_all.called  # it deletes the conntrack entries of the SNAT
    async with after_each_input(cluster):
        await until(lambda: read_lease(cluster), lambda found: EGRESS_PORTS_ANNOTATION not in found)
    assert cleanup.flows.delete_all.called
    hooks.check(handle_node_leases=[ClaimsWriter.wake])


async def test_the_hooks_of_the_serving_tests_are_called(cluster, monkeypatch):
    hooks = HookRecorder(monkeypatch, ServingTests)
    hooks.watch(Orders, "handle_plan")
    hooks.watch(tester.Tester, "handle_failing_ports")
    async with after_each_input(cluster, "--serving-tests") as speaker:
        await read_status(speaker)
        speaker.program.metrics.registry.render()
    hooks.check(
        handle_plan=[Orders.handle_plan],
        handle_members=[],
        handle_vip_statuses=[],
        handle_failing_ports=[tester.Tester.handle_failing_ports],
    )


async def test_by_default_failing_clients_start_no_serving_test(cluster, monkeypatch):
    reports = []
    monkeypatch.setattr(tester.Tester, "handle_failing_ports", reports.append)
    async with after_each_input(cluster) as speaker:
        await read_status(speaker)
    assert not reports


async def test_the_hooks_of_pod_failover_are_called(cluster, monkeypatch):
    hooks = HookRecorder(monkeypatch, PodFailover)
    hooks.watch(NodeReportWriter, "update", "wake")
    async with after_each_input(cluster, "--pod-failover"):
        await until(lambda: read_lease(cluster), lambda found: REPORT_ANNOTATION in found)
    hooks.check(
        handle_plan=[NodeReportWriter.wake],
        handle_members=[NodeReportWriter.update],
        handle_speaker_pods=[NodeReportWriter.update],
    )


async def test_a_node_reports_its_ports_only_while_a_pool_has_node_addresses(cluster, monkeypatch):
    await prepare_node_entries(cluster, monkeypatch)
    async with after_each_input(cluster) as speaker:
        assert not any(isinstance(each, node_entries.NodeEntries) for each in speaker.program.features)
        await cluster.make_pool("server", "192.0.2.1/32")
        await until_reported(cluster, "gossip=7946,ipvs,tcp=22,udp=")
        await cluster.make_pool("other", "192.0.2.2/32")
        for name, report in (("server", "gossip=7946,ipvs,omits-ports"), ("other", "")):
            await cluster.api.delete(resources.IP_ADDRESS_POOLS, name, namespace=SPACE)
            await until_reported(cluster, report)


async def test_a_node_reports_at_which_address_a_port_is_free(cluster, monkeypatch):
    await prepare_node_entries(cluster, monkeypatch)
    addresses = [{"type": "InternalIP", "address": each} for each in ("192.0.2.1", "2001:db8::1")]
    await cluster.api.patch(
        resources.NODES, "iris1", {"status": {"addresses": addresses}}, subresource="status"
    )
    async with after_each_input(cluster):
        await cluster.make_pool("server", "192.0.2.1/32")
        await until_reported(cluster, "gossip=7946,ipvs,tcp=22,udp=,free@2001:db8::1=22/TCP")


async def test_too_many_listening_ports_are_not_reported_in_part(cluster, monkeypatch):
    await prepare_node_entries(cluster, monkeypatch, range(1, 1000))
    async with after_each_input(cluster):
        await cluster.make_pool("server", "192.0.2.1/32")
        await until_reported(cluster, "gossip=7946,ipvs,omits-ports")


@pytest.mark.parametrize(
    # Before 1.19.5, Cilium 1.19 drops the packets for a VIP's other ports, such as SSH, if it replaces
    # kube-proxy and takes the Service for its own, which a class or another default IPAM prevents.
    ("tag", "settings", "flags", "is_dropping"),
    [
        ("v1.19.0@sha256:0", {}, (), True),
        ("v1.19.5", {}, (), False),
        ("v1.19.10", {}, (), False),
        ("v1.19.0", {"default-lb-service-ipam": "none"}, (), False),
        ("v1.19.0", {"kube-proxy-replacement": "false"}, (), False),
        ("v1.19.0", {}, ("--lb-class=crier",), False),
    ],
)
async def test_a_cilium_that_would_cut_the_node_off_is_reported(
    cluster, monkeypatch, tag, settings, flags, is_dropping
):
    await prepare_node_entries(cluster, monkeypatch)
    spec = {
        "template": {"spec": {"containers": [{"name": "cilium-agent", "image": f"example.org/cilium:{tag}"}]}}
    }
    data = {"kube-proxy-replacement": "true"} | settings
    for kind, body in (
        (resources.DAEMON_SETS, {"metadata": {"name": "cilium"}, "spec": spec}),
        (resources.CONFIG_MAPS, {"metadata": {"name": "cilium-config"}, "data": data}),
    ):
        await cluster.api.create(kind, body, namespace="kube-system")
    await cluster.make_pool("server", "192.0.2.1/32")
    async with running(cluster, *flags) as speaker:
        await speaker.until_ready()
        await speaker.dataplane.send(INTERFACES)
        await until(lambda: read_lease(cluster))
        await until_reported(
            cluster, f"gossip=7946,ipvs,{'dropping-cilium=1.19.0,' * is_dropping}tcp=22,udp="
        )


async def test_the_core_works_if_no_feature_is_installed(cluster, monkeypatch):
    monkeypatch.setattr(feature_list, "PACKAGE", "speaker.deleted")
    await add_gateway(cluster)
    async with after_each_input(cluster, "--egress", "--balance", "--pod-failover") as speaker:
        assert list(speaker.program.features) == []
        await speaker.until_ready()
        assert [vip["address"] for vip in (await read_status(speaker))["vips"]] == [VIP]


def test_a_broken_feature_is_not_taken_for_a_missing_one(monkeypatch):
    monkeypatch.setitem(sys.modules, "crier.net.conntrack", None)  # `egress.flows` imports it
    monkeypatch.delitem(sys.modules, "speaker.features.egress.flows")
    with pytest.raises(ModuleNotFoundError):
        feature_list.import_class("egress.flows:Flow")


def test_the_core_imports_no_feature_and_no_module_for_dynamic_pools():
    program = (
        "import sys, speaker.__main__, speaker.dataplane.main, speaker.controlplane.main\n"
        "print([name for name in sys.modules if name.startswith('speaker.features') or '.dynamic_' in name])"
    )
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "[]\n"


def test_the_core_uses_the_ttl_of_the_bpf_program():
    """The core has its own copy of `TAKE`, the TTL that tells a node to serve a packet itself."""
    assert SERVE_HERE_TTL == Signal.TAKE
