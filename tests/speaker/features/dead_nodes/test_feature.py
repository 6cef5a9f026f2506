"""Runs the feature in the control plane of iris1.  `kernel` stands for nftables, conntrack and kube-proxy.

`PODS` are one pod on iris1 and one on iris2.  `report` is the data plane's word about iris2.
"""

import socket
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock

import pytest
import trio

from crier.kube import resources
from crier.kube.client import Api
from crier.kube.model.endpoints import SERVICE_LABEL
from crier.net import conntrack, prompts
from crier.net.conntrack import FlowTuple
from crier.net.kube_proxy_state import ProxyConfig, ProxyProgress
from crier.ops.clock import unix_time
from speaker.controlplane.pages import service_check
from speaker.features.dead_nodes import feature, flows, kube_proxy_view, probes
from speaker.features.dead_nodes import kernel as kernel_module
from speaker.features.dead_nodes.port_pods import BOOT_TIME
from speaker.features.dead_nodes.rounds import SERVER_PROMPT_DELAYS
from speaker.features.dead_nodes.rules import LEASE_TIME
from speaker.features.dead_nodes.timeline import LINGER_TIME
from speaker.features.persistence.feature import ConnectionPersistence
from speaker.ipc.absences import Absence, NodeState
from speaker.ipc.messages import AbsentNodes, Members, MemberStatus, SignsOfLife
from tests.speaker.features import running_features
from tests.speaker.features.running_features import VIP, after_each_input, read_status
from tests.tools.waiting import until

cluster = running_features.cluster
PODS = [{"addresses": [f"10.1.0.{number}"], "nodeName": f"iris{number}"} for number in (1, 2)]
SILENT, DEAD, REMOVED = NodeState.SILENT, NodeState.DEAD, NodeState.REMOVED
RETURNED, REBOOTED = NodeState.RETURNED, NodeState.REBOOTED
DEAD_POD = bytes([10, 1, 0, 2])


@pytest.fixture
def kernel(monkeypatch):
    """`heard` has the addresses that keep sending packets."""
    fakes = SimpleNamespace(
        table=MagicMock(), apply=MagicMock(return_value=flows.Remainder()), probe=MagicMock(), heard=[]
    )
    fakes.config, fakes.progress = (
        AsyncMock(return_value=ProxyConfig()),
        AsyncMock(return_value=ProxyProgress()),
    )
    fakes.is_bypassed = AsyncMock(return_value=False)

    def read_keys(name):
        if not fakes.table.write.called:
            raise FileNotFoundError
        return fakes.heard if name == "heard-ipv4" else []

    fakes.table.read_keys = read_keys
    monkeypatch.setattr(kernel_module, "KernelTable", lambda _: fakes.table)
    monkeypatch.setattr(flows, "apply_detours", fakes.apply)
    monkeypatch.setattr(probes, "send", fakes.probe)
    monkeypatch.setattr(feature, "dump_neighbors", lambda *_, **__: [])
    monkeypatch.setattr(feature, "is_bypassed", fakes.is_bypassed)
    monkeypatch.setattr(kube_proxy_view, "fetch_config", fakes.config)
    monkeypatch.setattr(kube_proxy_view, "fetch_progress", fakes.progress)
    return fakes


def list_elements(kernel, name):
    """Return the elements of a set in the table; None if there is no table."""
    calls = [each for each in kernel.table.method_calls if each[0] in ("write", "remove")]
    return calls[-1].args[0].sets[f"{name}-ipv4"].elements if calls and calls[-1][0] == "write" else None


def list_backends(kernel):
    return sorted(each.value[3] for each in list_elements(kernel, "backends") or ())


async def set_pods(cluster, pods, name="web-1"):
    patch = {"endpoints": pods, "ports": [{"port": 8080}]}
    await cluster.api.patch(resources.ENDPOINT_SLICES, name, patch, namespace="default")
    await cluster.rest()


async def report(speaker, state, *others):
    own = MemberStatus("iris1", "192.0.2.1", 7946, "alive", reachable=True)
    other = MemberStatus("iris2", "192.0.2.2", 7946, "alive", reachable=state in (RETURNED, REBOOTED))
    absences = Absence("iris2", state, is_overdue=state in (DEAD, REMOVED)), *others
    await speaker.dataplane.send(Members((own, other), joined=True, absences=absences))


async def until_avoided(speaker, nodes):
    await until(lambda: read_status(speaker), lambda status: status["avoided_pods"]["nodes"] == nodes)


async def test_nothing_happens_on_an_ordinary_day(cluster, kernel):
    async with after_each_input(cluster) as speaker:
        await set_pods(cluster, PODS)
        await report(speaker, NodeState.AWAY)
        await cluster.rest()
    assert not kernel.table.write.called
    assert not (kernel.config.called)
    assert not (kernel.progress.called)
    assert not (kernel.probe.called)


async def test_the_option_turns_it_off(cluster, kernel):
    async with after_each_input(cluster, "--avoid-dead-nodes=false") as speaker:
        await set_pods(cluster, PODS)
        await report(speaker, DEAD)
        await cluster.rest()
    assert not kernel.table.write.called


@pytest.mark.parametrize("end", ["return", "slices", "unwatched", "stop"])
async def test_rules_are_shown_and_renewed_until_their_end(cluster, kernel, end):
    async with after_each_input(cluster) as speaker:
        await set_pods(cluster, PODS)
        await report(speaker, SILENT)
        await until_avoided(speaker, ["iris2"])
        assert (await read_status(speaker))["avoided_pods"]["services"] == ["default/web"]
        assert b"\ncrier_speaker_avoided_pods 1\n" in speaker.program.metrics.registry.render()
        await until(cluster.events, lambda found: ("iris2", "PodsAvoided") in [each[:2] for each in found])
        writes = kernel.table.write.call_count
        await trio.sleep(LEASE_TIME - 1)
        assert kernel.table.write.call_count > writes + 2
        assert (kernel.apply.call_count, kernel.table.remove.call_count) == (1, 0)
        match end:
            case "return":
                await report(speaker, RETURNED)
            case "slices":
                await report(speaker, DEAD)
                await set_pods(cluster, PODS[:1])
                await trio.sleep(LINGER_TIME + 1)
            case "unwatched":
                await report(speaker, NodeState.UNWATCHED)
        await until_avoided(speaker, ["iris2"] * (end == "stop"))
        assert kernel.table.remove.called == (end != "stop")
    kernel.table.remove.assert_called_once()


@pytest.mark.parametrize(("stall", "lapses"), [(LEASE_TIME - 2, 0), (LEASE_TIME + 2, 1)])
async def test_rules_that_have_lapsed_are_logged_and_counted(
    cluster, kernel, monkeypatch, caplog, stall, lapses
):
    stalls = []

    async def take_heard(_):
        await trio.sleep(stalls.pop() if stalls else 0)
        return [DEAD_POD]

    monkeypatch.setattr(kernel_module.Kernel, "take_heard", take_heard)
    async with after_each_input(cluster) as speaker:
        await set_pods(cluster, PODS)
        await trio.sleep(2 * LEASE_TIME)
        await report(speaker, SILENT)
        await until_avoided(speaker, ["iris2"])
        stalls.append(stall)
        await trio.sleep(4 * LEASE_TIME)
        assert (
            b"\ncrier_speaker_detour_lapses_total %d\n" % lapses in speaker.program.metrics.registry.render()
        )
    assert caplog.text.count("detour_lapsed") == lapses
    assert kernel.apply.call_count == 1 + lapses, "the SYNs that were sent meanwhile move"


async def test_why_does_not_test_the_avoided_pods(cluster, kernel, monkeypatch):
    monkeypatch.setattr(service_check, "try_connect", AsyncMock(return_value=""))
    async with after_each_input(cluster, "--self-check-interval=0") as speaker:
        await set_pods(cluster, PODS)
        await report(speaker, DEAD)
        await until_avoided(speaker, ["iris2"])
        await speaker.fetch("/why?service=default/web")
    assert {each.args[0] for each in service_check.try_connect.call_args_list} == {VIP, "10.1.0.1"}


@pytest.mark.parametrize(
    ("flags", "expected"),
    [
        ((), [7]),
        (("--avoid-dead-nodes-in-cluster=false",), []),
        (("--lb-class=crier.dev/trial",), []),
        (("--lb-class=crier.dev/trial", "--avoid-dead-nodes-in-cluster=true"), [7]),
    ],
)
async def test_the_rules_follow_a_cluster_ip_service(cluster, kernel, flags, expected):
    if "--lb-class=crier.dev/trial" in flags:
        for spec in ({"type": "ClusterIP"}, {"type": "LoadBalancer", "loadBalancerClass": "crier.dev/trial"}):
            await cluster.api.patch(resources.SERVICES, "web", {"spec": spec}, namespace="default")
    metadata = {"name": "db", "labels": {SERVICE_LABEL: "db"}}
    await cluster.api.create(
        resources.SERVICES, {"metadata": metadata, "spec": {"ports": [{"port": 80}]}}, namespace="default"
    )
    await cluster.api.create(
        resources.ENDPOINT_SLICES, {"metadata": metadata, "addressType": "IPv4"}, namespace="default"
    )
    async with after_each_input(cluster, *flags) as speaker:
        plans = speaker.program.metrics.plans.value
        await set_pods(cluster, PODS, "db")
        assert speaker.program.metrics.plans.value == plans, "at rest, its changes cost nothing"
        await report(speaker, SILENT)
        await trio.sleep(0.5)
        assert len(list_backends(kernel)) == len(expected)
        await set_pods(cluster, [{**PODS[0], "addresses": ["10.1.0.7"]}, PODS[1]], "db")
        await trio.sleep(0.2)
        assert list_backends(kernel) == expected
        assert (await read_status(speaker))["avoided_pods"]["services"] == []
        await cluster.api.delete(resources.SERVICES, "db", namespace="default")
        await until(lambda: list_elements(kernel, "backends") is None)


@pytest.mark.parametrize("is_early", [False, True])
async def test_flows_to_a_cluster_ip_wait_for_kubernetes_and_the_event_says_so(cluster, kernel, is_early):
    metadata = {"name": "db", "labels": {SERVICE_LABEL: "db"}}
    for kind, body in (
        (resources.SERVICES, {"spec": {"ports": [{"port": 80}]}}),
        (resources.ENDPOINT_SLICES, {"addressType": "IPv4"}),
    ):
        await cluster.api.create(kind, {"metadata": metadata, **body}, namespace="default")
    async with after_each_input(cluster, f"--early-resets-in-cluster={str(is_early).lower()}") as speaker:
        await set_pods(cluster, PODS, "db")
        await report(speaker, SILENT)
        await trio.sleep(5)
        await report(speaker, DEAD)
        await trio.sleep(45)
        assert bool(list_elements(kernel, "dead")) == is_early
        await set_pods(cluster, PODS[:1], "db")
        await trio.sleep(1)
        (detours,) = kernel.apply.call_args.args
        assert [each.dead for each in detours.values()] == [{DEAD_POD}]
        assert (await read_status(speaker))["detour"]["early_resets"] == is_early
    (message,) = (
        each["message"]
        for each in await cluster.list_objects(resources.EVENTS)
        if each["reason"] == "PodsAvoided"
    )
    assert "after 5 s for VIPs" in message
    assert ("once Kubernetes drops the pod for ClusterIPs" in message) != is_early


async def test_the_rules_stay_until_kube_proxy_has_followed_the_slices(cluster, kernel):
    async with after_each_input(cluster) as speaker:
        await set_pods(cluster, PODS)
        await report(speaker, DEAD)
        await until_avoided(speaker, ["iris2"])
        kernel.progress.return_value = ProxyProgress(written_until=unix_time())
        await set_pods(cluster, [{**PODS[0], "addresses": ["10.1.0.7"]}])
        await until_avoided(speaker, [])
        await trio.sleep(3 * LINGER_TIME)
        assert set(list_backends(kernel)) == {7}
        kernel.progress.return_value = ProxyProgress()
        await until(lambda: list_elements(kernel, "backends") is None)


@pytest.mark.parametrize("is_alive", [False, True])
async def test_flows_end_when_the_node_is_dead_unless_the_pod_is_heard(cluster, kernel, is_alive):
    kernel.heard = [DEAD_POD] * is_alive
    async with after_each_input(cluster) as speaker:
        await set_pods(cluster, PODS)
        await report(speaker, SILENT)
        await trio.sleep(20)
        assert not list_elements(kernel, "dead")
        kernel.probe.assert_called_with([(DEAD_POD, probes.CLOSED_PORT)])
        assert (SignsOfLife(frozenset({"iris2"})) in speaker.dataplane.received) == is_alive
        await report(speaker, DEAD)
        await trio.sleep(0.1)
        (detours,) = kernel.apply.call_args.args
        assert {pod for each in detours.values() for pod in each.dead} == (set() if is_alive else {DEAD_POD})
        assert bool(list_elements(kernel, "dead")) != is_alive


@pytest.mark.parametrize(
    ("prompted", "last_rounds"),
    [([0], [False]), ([1, 0, 0], [False, False, True]), ([1, 1, 0], [False, False, True])],
)
async def test_clients_are_prompted_twice_and_then_their_entries_go(cluster, kernel, prompted, last_rounds):
    kernel.apply.side_effect = map(flows.Remainder, [0, *prompted])
    async with after_each_input(cluster) as speaker:
        await set_pods(cluster, PODS)
        await report(speaker, DEAD)
        await trio.sleep(30)
    assert [each.kwargs["is_last"] for each in kernel.apply.call_args_list[1:]] == last_rounds


async def test_a_udp_flow_that_has_come_with_its_vip_moves_at_once(cluster, kernel, monkeypatch):
    old, young = (
        SimpleNamespace(original=name, reply=SimpleNamespace(source=b"")) for name in ("old", "young")
    )
    kernel.apply.return_value = flows.Remainder(unreplied=[old, young])
    monkeypatch.setattr(ConnectionPersistence, "is_provisional", lambda _, flow: flow == "young")
    monkeypatch.setattr(conntrack, "delete_entries", delete := MagicMock())
    async with after_each_input(cluster) as speaker:
        await set_pods(cluster, PODS)
        await report(speaker, SILENT)
        await until(lambda: delete.called)
    delete.assert_called_once_with([young])


async def test_a_rebooted_nodes_former_pods_stay_avoided_for_a_minute(cluster, kernel):
    async with after_each_input(cluster) as speaker:
        await set_pods(cluster, PODS)
        await report(speaker, SILENT)
        await trio.sleep(3)
        await report(speaker, REBOOTED)
        await trio.sleep(BOOT_TIME + LINGER_TIME - 0.5)
        assert set(list_backends(kernel)) == {1}
        assert list_elements(kernel, "dead")
        await trio.sleep(2)
        assert list_elements(kernel, "backends") is None


async def test_the_data_plane_learns_what_kubernetes_says_about_missing_nodes(cluster, kernel):
    async with after_each_input(cluster) as speaker:
        await report(speaker, DEAD, Absence("iris9", DEAD, id=1))
        await until(
            lambda: AbsentNodes(frozenset({"iris2"}), frozenset({"iris9"})) in speaker.dataplane.received
        )


@pytest.mark.parametrize("can_reconnect", [False, True])
async def test_a_speaker_never_overrides_a_kube_proxy_that_knows_more(
    cluster, kernel, monkeypatch, can_reconnect
):
    async with after_each_input(cluster) as speaker:
        await set_pods(cluster, PODS)
        kernel.progress.return_value = ProxyProgress(learned_at=unix_time())
        await report(speaker, DEAD)
        await until_avoided(speaker, ["iris2"])
        await trio.sleep(10)
        if not can_reconnect:  # the watches seem to be open, but hang
            monkeypatch.setattr(Api, "restart_watches", lambda _: None)
        kernel.progress.return_value = ProxyProgress(learned_at=unix_time())
        await trio.sleep(2)
        assert bool(list_backends(kernel)) == can_reconnect
        await until_avoided(speaker, ["iris2"] * can_reconnect)
        await set_pods(cluster, [{**PODS[0], "addresses": ["10.1.0.7"]}, PODS[1]])
        await until(lambda: set(list_backends(kernel)) == {7})


@pytest.mark.parametrize(("api_server", "restarts"), [("192.0.2.2", 1), ("192.0.2.9", 0)])
async def test_the_watches_start_again_if_an_api_server_is_dead(
    cluster, kernel, monkeypatch, api_server, restarts
):
    await cluster.set_status(
        resources.NODES, "iris2", None, {"addresses": [{"type": "InternalIP", "address": "192.0.2.2"}]}
    )
    metadata = {"name": "api", "labels": {SERVICE_LABEL: "kubernetes"}}
    servers = {"metadata": metadata, "addressType": "IPv4", "endpoints": [{"addresses": [api_server]}]}
    await cluster.api.create(resources.ENDPOINT_SLICES, servers, namespace="default")
    async with after_each_input(cluster) as speaker:
        await set_pods(cluster, PODS)
        monkeypatch.setattr(Api, "restart_watches", restart := MagicMock())
        await report(speaker, DEAD)
        await trio.sleep(10)
        assert restart.call_count == restarts


@pytest.mark.parametrize("mode", ["iptables", "ipvs"])
async def test_a_local_vip_has_no_detour_with_ipvs_not_even_at_first(cluster, kernel, mode):
    async def respond_late(_):
        await trio.sleep(0.5)
        return ProxyConfig(mode)

    kernel.config.side_effect = respond_late
    await cluster.api.patch(
        resources.SERVICES, "web", {"spec": {"externalTrafficPolicy": "Local"}}, namespace="default"
    )
    async with after_each_input(cluster, "--avoid-dead-nodes-in-cluster=false") as speaker:
        await set_pods(cluster, PODS)
        await report(speaker, SILENT)
        await trio.sleep(2)
    assert kernel.table.write.called == (mode != "ipvs")


async def test_rules_that_see_no_traffic_are_not_claimed(cluster, kernel):
    kernel.is_bypassed.return_value = True
    async with after_each_input(cluster) as speaker:
        await set_pods(cluster, PODS)
        await report(speaker, DEAD)
        await trio.sleep(LEASE_TIME)
        assert list_backends(kernel)
        assert (await read_status(speaker))["avoided_pods"]["nodes"] == []
        assert "PodsAvoided" not in [each[1] for each in await cluster.events()]


@pytest.mark.parametrize("obstacle", ["no kube-proxy", "Operation not permitted"])
async def test_an_obstacle_is_logged_once_and_nothing_is_claimed(cluster, kernel, caplog, obstacle):
    if obstacle == "no kube-proxy":
        kernel.config.return_value = None
    else:
        kernel.table.write.side_effect = PermissionError(1, obstacle)
    async with after_each_input(cluster) as speaker:
        await set_pods(cluster, PODS)
        await report(speaker, DEAD)
        await trio.sleep(2 * LEASE_TIME)
        await until_avoided(speaker, [])
        assert caplog.text.count("dead_nodes_not_avoided") == 1
        assert not (kernel.apply.called)
        assert not (kernel.probe.called)
        kernel.config.return_value, kernel.table.write.side_effect = ProxyConfig(), None
        await until_avoided(speaker, ["iris2"])
        assert not list_elements(kernel, "dead"), "the silence begins only now"


async def test_the_detour_outlasts_the_deletion_of_the_node(cluster, kernel):
    async with after_each_input(cluster) as speaker:
        await set_pods(cluster, PODS)
        await report(speaker, DEAD)
        await trio.sleep(8)
        await cluster.api.delete(resources.NODES, "iris2")
        await cluster.rest()
        await report(speaker, REMOVED)
        await speaker.dataplane.send(Members((), joined=True))
        await trio.sleep(300)
        assert set(list_backends(kernel)) == {1}


async def test_the_flows_of_a_dead_primary_end_when_a_replica_is_promoted(cluster, kernel):
    async with after_each_input(cluster) as speaker:
        await set_pods(cluster, PODS[1:])
        await report(speaker, DEAD)
        await trio.sleep(40)
        await set_pods(cluster, [])
        await trio.sleep(3 * LINGER_TIME)
        assert list_elements(kernel, "dead") is None
        await set_pods(cluster, PODS[:1])
        await trio.sleep(0.5)
        assert list_elements(kernel, "dead")
        await trio.sleep(LINGER_TIME + 2)
        assert list_elements(kernel, "dead") is None


@pytest.mark.parametrize(("kind", "nodes"), [("ExternalIP", ["iris2"]), ("InternalIP", ["iris1", "iris2"])])
async def test_an_address_that_another_host_may_have_is_no_sign_of_life(cluster, kernel, kind, nodes):
    for name in nodes:
        addresses = [("InternalIP", f"192.0.2.{name[-1]}"), (kind, "203.0.113.7")]
        status = {"addresses": [{"type": each, "address": address} for each, address in addresses]}
        await cluster.set_status(resources.NODES, name, None, status)
    kernel.heard = [bytes([203, 0, 113, 7])]
    async with after_each_input(cluster) as speaker:
        await set_pods(cluster, PODS)
        await report(speaker, DEAD)
        await trio.sleep(6)
        assert list_elements(kernel, "dead")


async def test_a_failed_round_through_conntrack_is_repeated(cluster, kernel):
    kernel.apply.side_effect = [flows.Remainder(), TimeoutError(), TimeoutError(), flows.Remainder()]
    async with after_each_input(cluster) as speaker:
        await set_pods(cluster, PODS)
        await report(speaker, DEAD)
        await trio.sleep(60)
        assert kernel.apply.call_count == 4


async def test_a_slow_kube_proxy_at_a_second_death_keeps_the_first_detour(cluster, kernel):
    await cluster.api.create(resources.NODES, {"metadata": {"name": "iris9"}})
    async with after_each_input(cluster) as speaker:
        await set_pods(cluster, PODS)
        await report(speaker, DEAD)
        await trio.sleep(20)
        kernel.config.return_value = None
        await report(speaker, DEAD, Absence("iris9", SILENT, id=1))
        await trio.sleep(3)
        assert (kernel.config.call_count, kernel.table.remove.called) == (2, False)


async def test_the_servers_are_prompted_when_their_node_is_back(cluster, kernel, monkeypatch):
    orphan = FlowTuple(DEAD_POD, bytes([10, 1, 0, 1]), socket.IPPROTO_TCP, 8080, 40000)
    kernel.apply.side_effect = lambda detours, **_: flows.Remainder(
        orphans=[orphan for each in detours.values() if each.dead]
    )
    monkeypatch.setattr(prompts, "prompt_servers", prompt := MagicMock())
    async with after_each_input(cluster) as speaker:
        await set_pods(cluster, PODS)
        await report(speaker, DEAD)
        await trio.sleep(30)
        assert not prompt.called
        await report(speaker, RETURNED)
        await trio.sleep(60)
    assert [[*each.args[0]] for each in prompt.call_args_list] == [[orphan.reverse()]] * len(
        SERVER_PROMPT_DELAYS
    )


@pytest.mark.parametrize("had_only_pod", [False, True])
async def test_a_node_that_stays_off_costs_no_plan_for_other_services(
    cluster, kernel, monkeypatch, had_only_pod
):
    monkeypatch.setattr(feature, "make_plan", plans := MagicMock(wraps=feature.make_plan))
    async with after_each_input(cluster) as speaker:
        await set_pods(cluster, PODS[1:] if had_only_pod else PODS)
        await report(speaker, DEAD)
        await trio.sleep(10)
        await set_pods(cluster, [] if had_only_pod else PODS[:1])
        await trio.sleep(LINGER_TIME + 5)
        count = plans.call_count
        await cluster.make_service("other", "10.20.30.3")
        await set_pods(cluster, PODS[:1], "other-1")
        assert plans.call_count == count
        await set_pods(cluster, PODS[:1] if had_only_pod else PODS)
        assert set(list_backends(kernel)) == {1}
