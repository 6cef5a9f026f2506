"""Tests the steps, the table of nodes and the conclusion that `crier why` shows for a Service.

`cluster()` is a healthy cluster with the nodes iris1 to iris3 and the Service default/web with 10.20.30.1.
`placed` sets a Service's node.  `local` gives it the policy Local and a pod on only that node, `drains`
drains nodes, and `silent` speakers do not answer `crier`.  `with_host` changes what a speaker reports about
its node, and `with_why` its view of a Service, with its test connections.  `explain(state, service,
syns_by_node, local_probes)` computes the result, which is `healthy` also with warnings or without a client's
test.  A node's `rank` is its place among the VIP's candidates, its `objection` says why it is none, and
`answers` refers to ARP.  `change_documents` and `change_vips` change the speakers' reports.
`network_policy()` is default/closed, which selects all pods and admits nothing.
"""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import AsyncMock

import pytest

from crier.diagnosis.overview import overview
from crier.documents.lan_document import LanConnection
from crier.documents.speaker_documents import (
    Connection,
    ControllerDocument,
    HinderedServices,
    KeepingStatus,
    KubeProxyStatus,
    ServicePlacement,
    SpeakerBgpSession,
    WhyDocument,
)
from crier.inspect.cluster import Controller
from crier.inspect.local_probe import ClientLocation, LocalProbe
from crier.inspect.surroundings import Surroundings
from crier.kube.model.network_policy import NetworkPolicy
from crier.kube.model.node_facts import NodeFacts
from crier_cli.common.command import CliError
from crier_cli.common.exit_status import Exit
from crier_cli.why import speaker_probes
from crier_cli.why.command import explain, find_service
from crier_cli.why.explanation import Explanation, render_all
from tests.crier.diagnosis.builders import ESTABLISHED, TWO_NETWORKS, network_policy, with_host, with_sessions
from tests.crier_cli.builders import (
    AT,
    NODES,
    assigned_event,
    bgp_statuses,
    change_documents,
    change_vips,
    cluster,
    pod,
    with_why,
)
from tests.crier_cli.why.rendering import printed_lines
from tests.speaker.controlplane.builders import pool_object, service

COUNTS = [12, pytest.param(50, marks=pytest.mark.extended)]  # more than a text lists by name


def states(explanation: Explanation) -> dict[str, str]:
    return {step.step: step.state for step in explanation.steps}


def test_every_step_is_ok_in_a_healthy_cluster() -> None:
    state = cluster()
    explanation = explain(state, state.services["default/web"])
    assert set(states(explanation).values()) == {"ok"}
    assert [node.rank for node in explanation.nodes] == [1, 2, 3]
    assert [node.answers for node in explanation.nodes] == [True, False, False]
    assert explanation.owner == explanation.nodes[0].node
    assert explanation.healthy
    assert explanation.verdict == "unconfirmed"
    assert explanation.conclusion.summary == "A node answers for its address, and no fault was found."
    assert explanation.command == "crier why default/web"


def test_a_node_that_the_controller_reports_as_down_is_named() -> None:
    document = ControllerDocument(leading=True, synced=True, down_nodes={"iris3": "its pods are out"})
    state = cluster(controllers=(Controller(pod("c", "controller"), document),), placed={"web": "iris3"})
    steps = explain(state, state.services["default/web"]).steps
    assert [str(step.text) for step in steps if step.state == "warn"] == ["iris3: its pods are out"]
    assert [(problem.about, str(problem.text)) for problem in overview(state).problems] == [
        ("iris3", "its pods are out")
    ]


def test_a_service_of_another_type_has_only_that_step_and_no_advice_to_expose_it() -> None:
    result = explain(cluster(), service("odd", type="ClusterIP"))
    assert states(result) == {"service": "fail"}
    assert "LoadBalancer" not in result.remedy
    assert "describe endpointslices" in result.command


def test_a_mistake_in_a_pool_is_no_fault_of_healthy_vips() -> None:
    """Speakers still use the previous version of the pool, which `crier` does not know."""
    state, typo = cluster(), {"office": pool_object("office", "192.168.1.240-250")}
    web = state.services["default/web"]
    other = explain(replace(state, pools={**state.pools, **typo}), web)
    assert other.healthy
    assert [str(step.text).partition(": ")[0] for step in other.steps if step.state != "ok"] == ["office"]
    assert states(other)["layer 2"] == "ok"
    # Now the Service's own pool has the typo, but the speakers still report candidates for it.
    web = replace(web, annotations={"metallb.io/ip-allocated-from-pool": "default"})
    document = ServicePlacement(candidates=("iris1", "iris2", "iris3"))
    state = with_why(state, "iris1", services={web.key: document})
    pools = {"default": pool_object("default", "10.20.30.0-255")}
    own = explain(replace(state, services={web.key: web}, pools=pools), web)
    assert own.healthy
    assert own.owner == other.owner
    assert [str(step.text).partition(": ")[0] for step in own.steps if step.state != "ok"] == ["default"]
    assert "10.20.30.1, from pool default" in [str(step.text) for step in own.steps]


def test_each_other_node_has_the_reason_why_it_is_not_a_candidate() -> None:
    state = cluster(drains={"iris1": "*"}, local={"web": "iris1"})
    explanation = explain(state, state.services["default/web"])
    reasons = {node.node: node.objection for node in explanation.nodes}
    assert "drains it" in reasons["iris1"]
    assert "no endpoint there" in reasons["iris2"]
    assert states(explanation)["layer 2"] == "fail"


def reporting(**subnets: str) -> tuple[NodeFacts, ...]:
    """Return the Leases in which the speakers report their nodes' subnets, as SUBNET=INTERFACE."""
    return tuple(NodeFacts(node=name, node_subnets=text) for name, text in subnets.items())


def test_nodes_without_an_interface_in_the_vips_subnet_are_named() -> None:
    state = cluster(leases=reporting(iris1="", iris2="10.20.30.0/24=eth1", iris3="192.0.2.0/24=eth0"))
    reasons = {node.node: node.objection for node in explain(state, state.services["default/web"]).nodes}
    outside = "it has no interface in 10.20.30.0/24"
    assert reasons == {"iris1": outside, "iris2": "", "iris3": outside}


def test_an_owner_outside_the_subnet_is_a_warning() -> None:
    leases = reporting(iris1="", iris2="10.20.0.0/16=vpn", iris3="")
    steps = {}
    for placed in ("iris1", "iris2"):
        state = cluster(leases=leases, placed={"web": placed}, answering={"10.20.30.1": (placed,)})
        state = change_vips(state, lambda *_, owner=placed: {"owner": owner})
        found = explain(state, state.services["default/web"]).steps
        steps[placed] = [str(step.text) for step in found if step.step == "subnet"]
    assert steps["iris2"] == []
    assert steps["iris1"][0].startswith("iris1 has no interface in 10.20.0.0/16")


def test_a_failed_connection_gets_the_remedy_of_its_cause() -> None:
    state = with_host(cluster(), "iris1", kube_proxy="iptables")  # shows that the cluster uses kube-proxy
    key = "default/web"
    web = replace(state.services[key], selector={"app": "web"})
    owner = explain(state, web).owner

    def tried(error: str, proxy: str, *policies: NetworkPolicy) -> Explanation:
        """Explain `web` after the owner's test had `error` ("": none).  `proxy`: its kube-proxy's health."""
        connections = (Connection("10.20.30.1", 80, error=error),)
        status, works = KubeProxyStatus(proxy, AT), KubeProxyStatus("works", AT)  # type: ignore[arg-type]
        tested = change_documents(state, kube_proxy=lambda node: status if node == owner else works)
        tested = with_why(tested, owner, connections=connections)
        return explain(
            replace(tested, services={key: web}, surroundings=Surroundings(policies=policies)), web
        )

    well = tried("", "works")
    assert str(well.conclusion).startswith("Its node accepts its packets, and no fault")
    assert f"10.20.30.1: {owner} serves port 80" in [str(step.text) for step in well.steps]
    broken = tried("no answer within 1 s", "silent")
    assert not broken.healthy
    explained = tried("no answer within 1 s", "works", network_policy())
    assert str(explained.conclusion).startswith(
        "It does not work: NetworkPolicy default/closed admits no client"
    )
    assert explained.command == "kubectl -n default edit networkpolicy closed"
    assert str(broken.conclusion).startswith(f"It does not work: {owner}: its kube-proxy does not answer")
    assert broken.remedy.startswith("restart it: kubectl")
    late = tried("", "silent")
    assert late.healthy, "its rules for this Service still work"
    assert states(late)["kube-proxy"] == "warn"


def test_drops_by_rp_filter_are_a_warning_only_on_the_vips_node() -> None:
    state = cluster()
    web = state.services["default/web"]
    owner = explain(state, web).owner
    other = next(name for name in state.nodes if name != owner)
    strict = {"interfaces": TWO_NETWORKS, "sysctls": {"all": {"rp_filter": 1}}, "rp_filter_drops": 3}
    assert explain(with_host(state, other, **strict), web).steps == explain(state, web).steps
    explanation = explain(with_host(state, owner, **strict), web)
    assert [step.step for step in explanation.steps if step.state != "ok"] == ["rp_filter"]
    assert explanation.healthy
    assert str(explanation.conclusion).startswith("A node answers for its address, but the kernel")
    assert explanation.command.startswith("sysctl")


@pytest.mark.parametrize("count", COUNTS)
def test_a_fault_of_many_services_is_named_for_each(count: int) -> None:
    state = cluster({f"s{n}": (f"10.20.30.{n + 1}",) for n in range(count)})
    services = {key: replace(each, selector={"app": "web"}) for key, each in state.services.items()}
    state = replace(state, services=services, surroundings=Surroundings(policies=(network_policy(),)))
    for each in services.values():
        assert "NetworkPolicy default/closed admits no client" in explain(state, each).conclusion


@pytest.mark.parametrize("count", COUNTS)
def test_a_fault_of_many_nodes_is_named_for_each(count: int, monkeypatch: pytest.MonkeyPatch) -> None:
    nodes = [f"n{n}" for n in range(count)]
    monkeypatch.setattr("tests.crier_cli.builders.NODES", nodes)
    state = cluster(
        {node: (f"10.20.30.{n}",) for n, node in enumerate(nodes, 1)},
        local=dict(zip(nodes, nodes, strict=True)),
    )
    for node in nodes:
        state = with_host(
            state, node, interfaces=TWO_NETWORKS, sysctls={"all": {"rp_filter": 1}}, rp_filter_drops=1
        )
    for node in nodes:
        explanation = explain(state, state.services[f"default/{node}"])
        assert explanation.owner == node
        assert "the kernel drops packets" in explanation.conclusion


def test_the_remedy_for_a_service_without_an_address_is_the_controllers() -> None:
    # The reason, the remedy, the object to change, and the Services.
    refusal = HinderedServices("no available IPs", "add addresses", "", ("default/db",))
    document = ControllerDocument(leading=True, refusals=(refusal,))
    state = cluster({"db": ()}, controllers=(Controller(pod("c", "controller"), document),))  # no address
    explanation = explain(state, state.services["default/db"])
    assert str(explanation.conclusion) == "It does not work: no address: no available IPs"
    assert explanation.remedy == "add addresses"


def test_an_address_that_routers_have_needs_no_layer_2() -> None:
    routed = with_sessions(cluster(), **dict.fromkeys(NODES, ESTABLISHED))  # BGP instead of layer 2
    explanation = explain(routed, routed.services["default/web"])
    assert set(states(explanation).values()) == {"ok"}
    assert "layer 2" not in states(explanation)
    assert "Its routes were sent, and no fault was found. Not confirmed: no client" in explanation.conclusion
    assert "import policy" in explanation.remedy


def test_a_service_is_found_by_its_short_and_full_name() -> None:
    state = cluster()
    assert find_service(state, "web") is find_service(state, "default/web") is state.services["default/web"]
    state = replace(state, services={**state.services, "test/web": state.services["default/web"]})
    for name, status in (("nope", Exit.NOT_FOUND), ("other/web", Exit.NOT_FOUND), ("web", Exit.USAGE)):
        with pytest.raises(CliError) as caught:
            find_service(state, name)
        assert caught.value.status is status


def test_the_routes_that_no_router_has_are_named() -> None:
    down = SpeakerBgpSession("tor", state="Active", last_error="cannot connect")
    up = SpeakerBgpSession("tor", state="Established", wanted=1, sent=1)
    statuses = bgp_statuses("iris1", "iris2")  # only these should announce `web`, so iris3 does not count
    # iris1's session is down.  That is a warning while iris2's works, and otherwise a failure.
    for second, expected in ((up, ["ok", "warn"]), (down, ["fail", "fail"])):
        state = replace(with_sessions(cluster(), iris1=down, iris2=second, iris3=up), bgp_statuses=statuses)
        explanation = explain(state, state.services["default/web"])
        steps = [step for step in explanation.steps if step.step == "bgp"]
        assert [step.state for step in steps] == expected
        why = "the session with tor is down, in state Active; cannot connect"
        assert str(steps[1].text).startswith("iris1")
        assert str(steps[1].text).endswith(why)
        first = next(node for node in explanation.nodes if node.node == "iris1")
        assert (first.bgp_peers, first.bgp_objection) == ((), why.partition(";")[0])


def test_the_remedy_of_a_shared_fault_is_for_this_service_and_its_node() -> None:
    state = cluster({"a": ("10.20.30.1",), "b": ("10.20.30.2",)}, placed={"a": "iris1", "b": "iris3"})
    wrong = {"metallb.io/typo": "x"}
    services = {
        key: replace(each, annotations={**each.annotations, **wrong}) for key, each in state.services.items()
    }
    state = change_documents(replace(state, services=services), kube_proxy=KubeProxyStatus("silent", AT))
    state = with_host(state, "iris1", kube_proxy="iptables")  # shows that the cluster uses kube-proxy
    remedies = {step.step: step.remedy for step in explain(state, services["default/b"]).steps}
    assert remedies["annotations"].endswith("edit service b")
    assert remedies["kube-proxy"].endswith("spec.nodeName=iris3")


def test_a_healthy_service_takes_ten_lines_and_the_verdict_is_first() -> None:
    addresses = "10.20.30.1", "10.20.30.2"
    state = cluster(
        {"web": addresses}, placed={"web": "iris1"}, events=(assigned_event("default/web", "iris1", "1"),)
    )
    tests = {"iris2": [LanConnection("iris1", each, 80, sent=3, accepted=3) for each in addresses]}
    here = ClientLocation("10.20.30.9", "eth0")
    own = [
        LocalProbe(each, here, connections=(LanConnection("", each, 80, sent=3, accepted=3),))
        for each in addresses
    ]
    # `tests` are iris2's SYNs to iris1, and `own` this machine's; all were accepted.  In `hinted`, each
    # speaker also reports why its connections would not survive a move.
    hinted = change_documents(
        state, keeping=lambda node: KeepingStatus(enabled=True, problem=f"a reason of {node}")
    )
    for each in (state, hinted):
        explanation = explain(each, each.services["default/web"], tests, own)
        short, wide = printed_lines(explanation), printed_lines(explanation, render_all)
        assert short[0] == wide[0]
        assert short[0].startswith("It works from this machine, as far as a handshake shows.")
        assert len(short) <= 10 < len(wide)
        assert short[-1].endswith("crier why default/web -o wide")
    assert sum("a reason of" in line for line in short) == 1  # only the owner's hint


def test_the_short_form_names_all_nine_nodes_that_accept_no_syn() -> None:
    state = cluster(placed={"web": "iris1"})
    tests = {"iris2": [LanConnection(f"n{number}", "10.20.30.1", 80, sent=3) for number in range(9)]}
    lines = printed_lines(explain(state, state.services["default/web"], tests))
    assert sum("answers no connections" in line for line in lines) == 9


async def test_the_speakers_that_respond_test_the_service_and_the_owner_is_first(monkeypatch) -> None:
    # A result is stored only for a speaker with a view of the Service.  `fetch` returns (results, errors).
    state = with_why(with_why(cluster(placed={"web": "iris3"}, silent=["iris1"]), "iris3"), "iris2")
    result = WhyDocument("iris3", connections=(Connection("10.20.30.1", 80),))
    fetch = AsyncMock(return_value=({"iris1": result, "iris3": result}, {"iris2": "timeout"}))
    monkeypatch.setattr(speaker_probes, "fetch_from_speakers", fetch)
    web = state.services["default/web"]
    tested = await speaker_probes.check_service(None, state, web, speaker_probes.find_vips(state, web))
    _, iris2, iris3 = tested.speakers
    assert [[each.node for each in call.args[1]] for call in fetch.await_args_list] == [["iris3", "iris2"]]
    assert (iris2.test_error, iris3.why) == ("timeout", result)
