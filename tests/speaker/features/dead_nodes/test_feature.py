"""Runs the feature in the control plane of iris1.  `kernel` stands for nftables, conntrack and kube-proxy.

`PODS` are one pod on iris1 and one on iris2.  `report` is the data plane's word about iris2.
"""

from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock

import pytest
import trio

from crier.kube import resources
from crier.net import kube_proxy
from crier.ops.clock import unix_time
from speaker.controlplane.cluster.watches import Watches
from speaker.controlplane.pages import service_check
from speaker.features.dead_nodes import feature
from speaker.features.dead_nodes.absences import MAX_DISAGREEMENT
from speaker.features.dead_nodes.rules import LEASE_TIME
from speaker.ipc.messages import Members, MemberStatus
from tests.speaker.features import running_features
from tests.speaker.features.running_features import VIP, after_each_input, read_status
from tests.tools.waiting import until

cluster = running_features.cluster
PODS = [{"addresses": [f"10.1.0.{number}"], "nodeName": f"iris{number}"} for number in (1, 2)]


@pytest.fixture
def kernel(monkeypatch):
    fakes = SimpleNamespace(table=MagicMock(), delete=MagicMock(), mark=AsyncMock(return_value=0x4000))
    monkeypatch.setattr(feature, "KernelTable", lambda _: fakes.table)
    monkeypatch.setattr(feature.flows, "delete_unreplied", fakes.delete)
    monkeypatch.setattr(feature, "fetch_masquerade_mark", fakes.mark)
    return fakes


async def set_pods(cluster, pods):
    patch = {"endpoints": pods, "ports": [{"port": 8080}]}
    await cluster.api.patch(resources.ENDPOINT_SLICES, "web-1", patch, namespace="default")
    await cluster.rest()


async def report(speaker, **fields):
    own = MemberStatus("iris1", "192.0.2.1", 7946, "alive", reachable=True)
    other = MemberStatus("iris2", "192.0.2.2", 7946, "alive", **{"reachable": False, **fields})
    await speaker.dataplane.send(Members((own, other), joined=True))


async def until_avoided(speaker, nodes):
    await until(lambda: read_status(speaker), lambda status: status["avoided_pods"]["nodes"] == nodes)


async def test_nothing_happens_on_an_ordinary_day(cluster, kernel):
    async with after_each_input(cluster) as speaker:
        await set_pods(cluster, PODS)
        await report(speaker, away=True, stopping=True)
        await cluster.rest()
    assert not kernel.table.write.called
    assert not kernel.mark.called


async def test_the_option_turns_it_off(cluster, kernel):
    async with after_each_input(cluster, "--avoid-dead-nodes=false") as speaker:
        await set_pods(cluster, PODS)
        await report(speaker, down=True)
        await cluster.rest()
    assert not kernel.table.write.called


@pytest.mark.parametrize("end", ["return", "slices", "time", "stop"])
async def test_rules_are_shown_and_renewed_until_their_end(cluster, kernel, end):
    async with after_each_input(cluster) as speaker:
        await set_pods(cluster, PODS)
        await report(speaker, in_hiccup=True)
        await until_avoided(speaker, ["iris2"])
        assert (await read_status(speaker))["avoided_pods"]["services"] == ["default/web"]
        assert b"\ncrier_speaker_avoided_pods 1\n" in speaker.program.metrics.registry.render()
        await until(cluster.events, lambda found: ("iris2", "PodsAvoided") in [each[:2] for each in found])
        kernel.table.reset_mock()
        await trio.sleep(LEASE_TIME)
        assert kernel.table.write.call_count > 2
        assert (kernel.delete.call_count, kernel.table.remove.call_count) == (1, 0)
        match end:
            case "return":
                await report(speaker, reachable=True)
            case "slices":
                await set_pods(cluster, PODS[:1])
            case "time":
                await trio.sleep(MAX_DISAGREEMENT)
        await until_avoided(speaker, ["iris2"] * (end == "stop"))
    kernel.table.remove.assert_called_once()


async def test_why_does_not_test_the_avoided_pods(cluster, kernel, monkeypatch):
    monkeypatch.setattr(service_check, "try_connect", AsyncMock(return_value=""))
    async with after_each_input(cluster, "--self-check-interval=0") as speaker:
        await set_pods(cluster, PODS)
        await report(speaker, down=True)
        await until_avoided(speaker, ["iris2"])
        await speaker.fetch("/why?service=default/web")
    assert {each.args[0] for each in service_check.try_connect.call_args_list} == {VIP, "10.1.0.1"}


async def test_the_rules_follow_the_pods(cluster, kernel):
    async with after_each_input(cluster) as speaker:
        await report(speaker, down=True)
        for address in ("10.1.0.7", "10.1.0.8"):
            await set_pods(cluster, [{**PODS[0], "addresses": [address]}, PODS[1]])
            await trio.sleep(feature.RENEW_INTERVAL)
            (element,) = kernel.table.write.call_args.args[0].sets["backends-ipv4"].elements
            assert element.value[:4] == bytes(map(int, address.split(".")))


async def test_without_the_api_the_rules_stay_until_kube_proxy_knows_more(cluster, kernel, monkeypatch):
    def set_last_change(at):
        metric = 'kubeproxy_sync_proxy_rules_last_queued_timestamp_seconds{ip_family="IPv4"}'
        monkeypatch.setattr(
            kube_proxy, "fetch_metrics", AsyncMock(return_value=f"# HELP\n{metric} {at:.12e}\n")
        )

    async with after_each_input(cluster) as speaker:
        await trio.sleep(10)
        set_last_change(unix_time())
        await set_pods(cluster, PODS)
        monkeypatch.setattr(Watches, "is_current", False)
        await report(speaker, down=True)
        await until_avoided(speaker, ["iris2"])
        await trio.sleep(10)
        set_last_change(unix_time())
        await until_avoided(speaker, [])
        assert kernel.table.remove.called


@pytest.mark.parametrize("obstacle", ["no kube-proxy", "Operation not permitted"])
async def test_an_obstacle_is_logged_once_and_nothing_is_claimed(cluster, kernel, caplog, obstacle):
    if obstacle == "no kube-proxy":
        kernel.mark.return_value = None
    else:
        kernel.table.write.side_effect = PermissionError(1, obstacle)
    async with after_each_input(cluster) as speaker:
        await set_pods(cluster, PODS)
        await report(speaker, down=True)
        await trio.sleep(LEASE_TIME)
        await until_avoided(speaker, [])
        assert caplog.text.count("dead_nodes_not_avoided") == 1
        assert not kernel.delete.called
        kernel.mark.return_value, kernel.table.write.side_effect = 0x4000, None
        await until_avoided(speaker, ["iris2"])
