"""Tests that `crier` finds the same in a large cluster whether or not it asks every speaker.

`large_cluster.py` has the cluster.  Each function in `FAULTS` plants one fault on or around a random node,
and returns a part of the finding that asking everybody must give.
"""

from __future__ import annotations

import json
import random
import re
import sys
from dataclasses import replace

import pytest
from msgspec.structs import replace as change

from allocator.features.page.serve import StatusPage
from bench.large.objects import SYSTEM
from crier.diagnosis.diagnose import diagnose
from crier.diagnosis.overview import overview
from crier.documents.port_clients import FAILING, PortClients
from crier.documents.profiles import MAX_CHANGING, SMALL_CLUSTER
from crier.documents.speaker_documents import (
    AvoidedPods,
    EgressProblem,
    EgressService,
    EgressStatus,
    FailedTest,
    GatewayStatus,
    KeepingStatus,
    KernelRoute,
    KubeProxyStatus,
    Mistake,
)
from crier.inspect.cluster import Controller, Speaker
from crier.inspect.pod_client import NO_ACCESS
from crier.inspect.reader import ReadOptions
from crier.ops.containment import Failure
from crier.ops.silences import RecentSilences
from crier_cli import doctor, status
from crier_cli.common.cluster import has_missing_data
from crier_cli.common.command import Command
from crier_cli.common.output import Output
from crier_cli.common.parsers import make_parser
from crier_cli.why.command import explain
from tests.crier.inspect.large_cluster import ROUTER, WITNESSES, LargeCluster

EVERYBODY = ReadOptions(host=True)
FEW = replace(EVERYBODY, asks_everybody=False)
FAULTS = []


def fault(plant):
    FAULTS.append(plant)
    return plant


def of_node(expected, **fields):
    """Declare a fault that is a field of the node, of its `/status`, or of the data plane's part there."""

    def plant(_, node, __):
        for name, value in fields.items():
            if hasattr(node, name) and name != "gateways":
                setattr(node, name, value)
            elif hasattr(node.head, name):
                node.change(**{name: value})
            else:
                node.change_dataplane(**{name: value})
        return expected

    FAULTS.append(plant)


def of_session(expected, **fields):
    def plant(_, node, __):
        node.change(bgp=(change(node.head.bgp[0], **fields),))
        return expected

    FAULTS.append(plant)


def of_vip(expected, reporter, **fields):
    """Declare a fault that the owner (0), or another witness of a VIP, reports."""

    def plant(cluster, _, address):
        cluster.nodes[cluster.witnesses[address][reporter]].vips[address] = fields
        return expected

    FAULTS.append(plant)


of_node("it answers on no port", is_dead=True)
of_node("ip_forward is 0", sysctls={"forwarding": 0})
of_node("no real-time priority", is_realtime=False)
of_node("neighbor table is too small", kernel={"net.ipv4.neigh.default.gc_thresh2": 128})
of_node("has dropped 7", sysctls={"rp_filter": 1}, links=("eth0", "eth1"), rp_filter_drops=7)
of_node("different versions", version="0")
of_node("its gossip does not run", gossip_problem="the port is taken")
of_node("was once delayed", loop_late_max=2.0)
of_node("a failover takes up to", times_for_pauses={"worker-0007.rack.example": 0.2})
of_node("went silent 4 times", silences={"worker-0008.rack.example": RecentSilences(4, 1.0, 9.0)})
of_node("a failover can take over", awaited_nodes=("worker-0009.rack.example",), hiccup_time=2.0)
of_node("but the speakers use", failover_time=0.05, failover_time_in_use=0.1)
of_node("no connection persistence", keeping=KeepingStatus(True, "too old", code="old_kernel"))
of_node("KeyError", failures=(Failure("egress", "KeyError"),))
of_node("is on no interface", gateways=(GatewayStatus("pool-0", "10.0.0.2/8", state="no_interface"),))
of_node("a stale pool", mistakes=(Mistake("a stale pool"),))
of_node("work through others", failed_tests=(FailedTest("worker-0011.rack.example", ("10.200.0.3",)),))
of_node(
    "the kernel refuses",
    egress=EgressStatus(
        True, (EgressService("team-0/s1", problems=(EgressProblem("no_rules", (), "the kernel refuses"),)),)
    ),
)
of_session("is down, in state Active", state="Active")
of_session("does not carry all routes", wanted=2000)
of_session("BFD is Down", bfd="Down")
of_session("keeps its old settings", held="another node has failed")
of_session("a worse MED", held_down=True)
of_session("wait until BFD is up", waits_until="BFD is up")
of_vip("should answer and does not", 0, answering=False)
of_vip("so no host answers", 0, missing_interfaces=True)
of_vip("no ARP reply from", 6, anomaly="unanswered", answered_by=())
of_vip("02:aa:00:00:00:01", 4, claimed_by="02:aa:00:00:00:01")
of_vip("02:aa:00:00:00:02", 9, answered_by=("worker-0012.rack.example", "02:aa:00:00:00:02"))


@fault
def kube_proxy_hangs(_, node, __):
    node.change(kube_proxy=KubeProxyStatus("silent", node.head.kube_proxy.at, has_worked=True))
    return "kube-proxy does not answer"


@fault
def second_responder(_, node, address):
    node.vips[address] = {"answering": True}
    return "several nodes answer"


@fault
def kernel_replies_for_a_vip(cluster, node, address):
    node.kube_proxy = "ipvs"
    replies = {"anomaly": "answered_twice", "answered_by": (cluster.owners[address], node.name)}
    cluster.nodes[cluster.witnesses[address][3]].vips[address] = replies
    return "mode ipvs without strictARP"


@fault
def clients_fail(cluster, _, address):
    cluster.nodes[cluster.owners[address]].change(clients=(PortClients(address, "TCP", 80, FAILING, 9, 9),))
    return "0 of 9 attempts"


@fault
def owner_loses_its_default_route(cluster, _, address):
    cluster.nodes[cluster.owners[address]].gateways = ()
    return "no working IPv4 default route"


@fault
def one_link_fails(cluster, node, _):
    names = list(cluster.nodes)
    node.misses = {names[names.index(node.name) - 20]}
    return "do not reach each other"


@fault
def cloned_machine(cluster, node, _):
    names = list(cluster.nodes)
    node.mac = cluster.nodes[names[names.index(node.name) - 30]].mac
    return "have the same MAC address"


@pytest.fixture
async def cluster():
    cluster = await LargeCluster(60).start()
    cluster.gossip()
    return cluster


def summarize(state):
    """Return the findings, the health of each VIP, the state of each node, and whether all is well."""
    summary = overview(state)
    findings = [each for each in diagnose(state) if each.severity not in ("ok", "skipped")]
    return {
        *(f"{each.severity} {each.is_effect} {each} {each.remedy}" for each in findings),
        *(f"{vip.address} {vip.owner} {vip.answering} {vip.health} {vip.bgp_nodes}" for vip in summary.vips),
        *(
            f"{each.name} {each.note} {each.responding} {each.reachable_for} {each.vips}"
            for each in summary.nodes
        ),
        f"{summary.healthy} {any(each.error or each.host_error for each in state.speakers)}",
    }


def assert_same(few, everybody):
    """Compare two sets of lines, but not which witnesses confirm a VIP, which depends on their order."""
    confirming = re.compile(r"(?<=, but )worker-[^;]* do(es)?\b|worker-[^:]* got its reply.*")
    few, everybody = ({confirming.sub("", line) for line in lines} for lines in (few, everybody))
    assert few == everybody, "\n".join(
        f"{'+-'[each in everybody]} {each}" for each in sorted(few ^ everybody)
    )


async def plant(size, faults, seed):
    rng, cluster = random.Random(seed), await LargeCluster(size).start()
    bystanders = [node for name, node in cluster.nodes.items() if name not in cluster.owners.values()]
    vips = [address for address, witnesses in cluster.witnesses.items() if len(witnesses) == WITNESSES]
    nodes, addresses = rng.sample(bystanders, len(faults)), rng.sample(vips, len(faults))
    expected = [each(cluster, *place) for each, *place in zip(faults, nodes, addresses, strict=True)]
    cluster.gossip()
    return cluster, expected


@pytest.mark.parametrize("seed", range(10))
async def test_status_finds_each_fault_without_asking_everybody(seed):
    cluster, expected = await plant(300, FAULTS, seed)
    few = summarize(await cluster.read(FEW))
    assert len(cluster.asked) < 180
    assert_same(few, summarize(await cluster.read(EVERYBODY)))
    assert [text for text in expected if text not in "".join(few)] == []


@pytest.mark.extended
@pytest.mark.parametrize("seed", range(3 * len(FAULTS)))
async def test_status_finds_a_fault_that_is_alone(seed):
    cluster, (expected,) = await plant(100, [FAULTS[seed % len(FAULTS)]], seed)
    few = summarize(await cluster.read(FEW))
    assert_same(few, summarize(await cluster.read(EVERYBODY)))
    assert expected in "".join(few)


async def explain_service(cluster, key, options):
    state = await cluster.read(replace(options, why=True, why_only=key))
    result = explain(state, state.services[key])
    steps = (f"{each.state} {each.step} {each.text}" for each in result.steps)
    lines = f"{result.verdict} {result.exit_status} {result.conclusion} {result.remedy}", *steps
    # With a focus, a finding about many VIPs names only those of the Service.
    return {re.sub(r"10\.200[.\d]+(, 10\.200[.\d]+)*( and \d+ more)?", "VIP", line) for line in lines}


@pytest.mark.parametrize("seed", range(10))
async def test_why_explains_the_same_from_the_objects_of_one_service(seed):
    rng = random.Random(seed)
    # No profile has kube-proxy's mode, and only another Service's VIP would point to that node.
    faults = [each for each in FAULTS if each is not kernel_replies_for_a_vip]
    cluster, _ = await plant(80, rng.sample(faults, 12), seed)
    faulty = sorted({address for node in cluster.nodes.values() for address in node.vips})
    keys = [vip.services[0] for vip in cluster.plan.grouped.vips if vip.address in faulty]
    for key in (*keys[:1], "team-0/s9", "team-16/s400"):
        expected = await explain_service(cluster, key, EVERYBODY)
        assert_same(await explain_service(cluster, key, replace(FEW, focus=key)), expected)


async def test_why_reads_only_its_service_and_the_nodes_on_its_path(cluster):
    state = await cluster.read(replace(FEW, focus="s7", why=True, why_only="s7"))
    assert [*state.services] == ["team-0/s7"]
    assert [cluster.listed[kind] for kind in ("endpointslices", "servicel2statuses", "events")] == [1, 1, 1]
    assert {*cluster.witnesses["10.200.0.8"]} <= cluster.asked.keys()
    assert len(cluster.asked) < 20
    assert state.other_vips == {vip: owner for vip, owner in cluster.owners.items() if vip != "10.200.0.8"}


async def test_speakers_that_were_not_asked_are_not_silent(cluster):
    state = await cluster.read(FEW)
    summary = overview(state)
    assert len(cluster.asked) == 4  # the first three, and the newest
    assert all(node.is_reached_by_all and not node.error for node in summary.nodes)
    assert {vip.health for vip in summary.vips if vip.owner} == {"ok"}
    assert has_missing_data(state), "the exit status 0 would claim too much"
    assert "crier status --all" in summary.unasked_note
    assert not overview(await cluster.read(EVERYBODY)).unasked_note


async def test_a_fault_of_all_nodes_needs_one_answer(cluster):
    for node in cluster.nodes.values():
        node.is_realtime = False
        node.change(avoided_pods=AvoidedPods(("worker-0040.rack.example",)))
    cluster.gossip()
    few = summarize(await cluster.read(FEW))
    assert len(cluster.asked) == 4
    assert_same(few, summarize(await cluster.read(EVERYBODY)))


@pytest.mark.parametrize(
    ("setting", "value"),
    [("kube_proxy", "ipvs"), ("static_routes", (KernelRoute("10.200.0.0/24", "eth0", ROUTER),))],
)
async def test_the_fault_of_an_asked_node_is_not_applied_to_the_others(cluster, setting, value):
    setattr(cluster.nodes["worker-0000.rack.example"], setting, value)  # no profile covers it
    few = summarize(await cluster.read(FEW))
    assert len(cluster.asked) == 4
    assert_same(few, summarize(await cluster.read(EVERYBODY)))


@pytest.mark.parametrize(("old", "is_everybody"), [(2, False), (MAX_CHANGING // 2, True)])
async def test_speakers_of_an_older_release_are_asked(cluster, old, is_everybody):
    names = list(cluster.nodes)[40 : 40 + old]
    for name in names:
        cluster.nodes[name].is_old, cluster.nodes[name].published = True, 0
    cluster.gossip()
    await cluster.read(FEW)
    assert cluster.asked.keys() >= {*names}
    assert (len(cluster.asked) == len(cluster.nodes)) == is_everybody


async def test_all_are_asked_while_gossip_lags_behind_a_change_of_the_whole_cluster(cluster):
    for node in cluster.nodes.values():
        node.change(bgp=(change(node.head.bgp[0], state="Idle"),))
    assert not (await cluster.read(FEW)).inferred_count
    assert len(cluster.asked) == len(cluster.nodes)


async def test_all_are_asked_without_a_second_view(cluster):
    for node in list(cluster.nodes.values())[:2]:
        node.is_dead = True
    cluster.gossip()
    assert summarize(await cluster.read(FEW)) == summarize(await cluster.read(EVERYBODY))


async def test_an_owner_is_asked_if_no_status_object_says_that_it_responds(cluster):
    cluster.objects["servicel2statuses"] = cluster.objects["servicel2statuses"][1:]
    await cluster.read(FEW)
    assert cluster.owners["10.200.0.1"] in cluster.asked


async def test_a_small_cluster_is_asked_as_a_whole():
    cluster = await LargeCluster(SMALL_CLUSTER).start()
    cluster.gossip()
    assert {node.published for node in cluster.nodes.values()} == {0}
    await cluster.read(FEW)
    assert cluster.asked == dict.fromkeys(cluster.nodes, 1)


async def test_the_focus_has_all_services_that_share_an_address(cluster):
    def make(name, *addresses):
        status = {"loadBalancer": {"ingress": [{"ip": each} for each in addresses]}}
        body = {
            "metadata": {"namespace": "n", "name": name},
            "spec": {"type": "LoadBalancer"},
            "status": status,
        }
        return body, json.dumps(body).encode()

    cluster.objects["services"] = [
        make("c", "::1"),
        make("a", "10.0.0.9"),
        make("b", "10.0.0.9", "::1"),
        make("d"),
    ]
    for name, expected in (("a", "abc"), ("n/d", "d"), ("missing", "abcd")):
        state = await cluster.read(ReadOptions(speakers=False, focus=name))
        assert "".join(sorted(each.name for each in state.services.values())) == expected


@pytest.mark.parametrize(("flags", "is_everybody"), [((), False), (("--all",), True), (("-o", "json"), True)])
async def test_only_an_output_with_all_details_asks_everybody(cluster, capsys, flags, is_everybody):
    options = make_parser("status").parse_args([*flags, "-n", SYSTEM])
    await status.show(Command(options, cluster, cluster, Output(sys.stdout)))
    assert (len(cluster.asked) == len(cluster.nodes)) == is_everybody
    assert ("were not asked" in capsys.readouterr().out) != is_everybody


async def test_doctor_asks_everybody(cluster, monkeypatch):
    async def find_nothing(_):
        return ()

    for of_the_user in ("check_permissions", "_check_redirects"):
        monkeypatch.setattr(doctor, of_the_user, find_nothing)
    await doctor.show(
        Command(make_parser("doctor").parse_args(["-n", SYSTEM]), cluster, cluster, Output(sys.stdout))
    )
    assert len(cluster.asked) == len(cluster.nodes)


async def test_pods_that_a_viewer_cannot_reach_are_no_fault(cluster):
    state = await cluster.read(EVERYBODY)
    speakers = tuple(Speaker(each.pod, error=NO_ACCESS) for each in state.speakers)
    controllers = tuple(Controller(each.pod, error=NO_ACCESS) for each in state.controllers)
    known = {str(each) for each in diagnose(state)}
    for unreached in (
        replace(state, controllers=controllers),
        replace(state, controllers=controllers, speakers=speakers),
    ):
        new = [each for each in diagnose(unreached) if str(each) not in known]
        assert [str(each) for each in new if each.severity in ("error", "warning")] == []
        assert any("was not checked" in str(each) for each in new)
        assert has_missing_data(unreached)


async def test_the_page_asks_everybody_only_for_its_json(cluster):
    page = StatusPage(cluster, SYSTEM, "1")
    page._pods = cluster
    assert b"were not asked" in (await page.show()).body
    nodes = json.loads((await page.document()).body)["nodes"]
    assert [node["bgp"][0]["prefixes"] for node in nodes] == list(range(len(cluster.nodes)))
