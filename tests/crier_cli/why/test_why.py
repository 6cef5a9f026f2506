"""Tests the steps, the table of nodes and the conclusion that `crier why` shows for a Service.

`cluster()` is a healthy cluster with the nodes iris1 to iris3 and the Service default/web with 10.20.30.1.
`placed` sets a Service's node.  `local` gives it the policy Local and a pod on only that node, `drains`
drains nodes, and `dead` stops speakers.  `with_host` changes what a speaker reports about its node.  A
`WhyDocument` is a speaker's own view, with its test connections.  `explain(state, service, syns_by_node,
local_probes)` computes the result; `healthy` means that it has found no fault.  A node's `rank` is its place
among the candidates for the VIP, and its `objection` says why it is none.  `change_documents` and
`change_vips` change the speakers' reports.  `network_policy()` admits nothing.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import msgspec
import pytest

from crier.diagnosis.overview import overview
from crier.inspect.cluster import Controller
from crier.inspect.lan_document import LanConnection
from crier.inspect.local_probe import ClientLocation, LocalProbe
from crier.inspect.speaker_documents import (
    Connection,
    ControllerDocument,
    HinderedServices,
    KeepingStatus,
    KubeProxyStatus,
    ServicePlacement,
    SpeakerBgpSession,
    WhyDocument,
)
from crier.inspect.surroundings import Surroundings
from crier.kube.model.network_policy import NetworkPolicy
from crier.kube.model.service import Service
from crier.kube.model.states import ConfigurationState
from crier_cli.common.command import CliError, Exit
from crier_cli.why.command import Explanation, explain, find_service, render_all
from crier_cli.why.speaker_probes import add_result
from tests.crier.diagnosis.builders import TWO_NETWORKS, network_policy, with_host
from tests.crier_cli.builders import (
    AT,
    assigned_event,
    bgp_statuses,
    change_documents,
    change_vips,
    cluster,
    pod,
)
from tests.crier_cli.why.rendering import printed_lines
from tests.speaker.controlplane.builders import ad_object, endpoint, pool_object, service, slice_of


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
    assert (
        explanation.conclusion
        == "Not confirmed: a node answers for its address, but no client has tested 10.20.30.1"
    )
    assert explanation.command == "crier why default/web"


def test_the_share_of_each_node_is_shown() -> None:
    """With `--balance`, each node serves a share of the connections."""
    state = cluster()
    shares = {"iris1": 0.25, "iris3": 0.75}
    documents = {"default/web": ServicePlacement(shares=shares)}
    speakers = tuple(
        replace(speaker, why=WhyDocument(speaker.node, services=documents)) for speaker in state.speakers
    )
    explanation = explain(replace(state, speakers=speakers), state.services["default/web"])
    assert {node.node: node.share for node in explanation.nodes} == {**shares, "iris2": 0.0}
    text = next(step.text for step in explanation.steps if step.step == "balancing")
    assert "iris1 25%" in text
    assert "iris3 75%" in text


def test_a_node_that_the_controller_reports_as_down_is_named() -> None:
    document = ControllerDocument(leading=True, synced=True, down_nodes={"iris3": "its pods are out"})
    state = cluster(controllers=(Controller(pod("c", "controller"), document),), placed={"web": "iris3"})
    steps = explain(state, state.services["default/web"]).steps
    assert [step.text for step in steps if step.state == "warn"] == ["iris3: its pods are out"]
    assert [(problem.about, problem.text) for problem in overview(state).problems] == [
        ("iris3", "its pods are out")
    ]


def test_the_step_that_fails_is_named() -> None:
    state = cluster({"web": ("10.20.30.1",), "lost": ("192.0.2.77",), "waits": ()})
    for key in ("default/lost", "default/waits"):
        explanation = explain(state, state.services[key])
        assert states(explanation)["allocation"] == "fail"
        assert not explanation.healthy
    assert states(explain(state, service("odd", type="ClusterIP"))) == {"service": "fail"}


def test_a_mistake_in_a_pool_is_no_fault_of_healthy_vips() -> None:
    """Speakers still use the previous version of the pool, which `crier` does not know."""
    state, typo = cluster(), {"office": pool_object("office", "192.168.1.240-250")}
    web = state.services["default/web"]
    other = explain(replace(state, pools={**state.pools, **typo}), web)
    assert other.healthy
    assert [step.text.partition(": ")[0] for step in other.steps if step.state != "ok"] == ["office"]
    assert states(other)["layer 2"] == "ok"
    # Now the Service's own pool has the typo, but the speakers still report candidates for it.
    web = replace(web, annotations={"metallb.io/ip-allocated-from-pool": "default"})
    document = msgspec.structs.replace(ServicePlacement(), candidates=("iris1", "iris2", "iris3"))
    speakers = tuple(
        replace(speaker, why=WhyDocument(speaker.node, services={"default/web": document}))
        for speaker in state.speakers
    )
    pools = {"default": pool_object("default", "10.20.30.0-255")}
    own = explain(replace(state, services={web.key: web}, speakers=speakers, pools=pools), web)
    assert own.healthy
    assert own.owner == other.owner
    assert [step.text.partition(": ")[0] for step in own.steps if step.state != "ok"] == ["default"]
    assert "10.20.30.1, from pool default" in [step.text for step in own.steps]


def test_each_other_node_has_the_reason_why_it_is_not_a_candidate() -> None:
    state = cluster(drains={"iris1": "*"}, local={"web": "iris1"})
    explanation = explain(state, state.services["default/web"])
    reasons = {node.node: node.objection for node in explanation.nodes}
    assert "drains it" in reasons["iris1"]
    assert "no endpoint there" in reasons["iris2"]
    assert states(explanation)["layer 2"] == "fail"


def test_nodes_without_an_interface_in_the_vips_subnet_are_named() -> None:
    subnets = {"iris1": "", "iris2": "10.20.30.0/24=eth1", "iris3": "192.0.2.0/24=eth0"}
    states = tuple(
        ConfigurationState(namespace="n", name=f"speaker-{name}", node=name, node_subnets=text)
        for name, text in subnets.items()
    )
    state = cluster(states=states)
    reasons = {node.node: node.objection for node in explain(state, state.services["default/web"]).nodes}
    outside = "it has no interface in 10.20.30.0/24"
    assert reasons == {"iris1": outside, "iris2": "", "iris3": outside}


def test_a_subnet_that_only_another_node_reports_is_a_warning() -> None:
    states = tuple(
        ConfigurationState(namespace="n", name=f"speaker-{name}", node=name, node_subnets=text)
        for name, text in {"iris1": "", "iris2": "10.20.0.0/16=vpn", "iris3": ""}.items()
    )
    steps = {}
    for placed in ("iris1", "iris2"):
        state = cluster(states=states, placed={"web": placed}, answering={"10.20.30.1": (placed,)})
        state = change_vips(state, lambda *_, owner=placed: {"owner": owner})
        found = explain(state, state.services["default/web"]).steps
        steps[placed] = [step.text for step in found if step.step == "subnet"]
    assert steps["iris2"] == []
    assert steps["iris1"][0].startswith("only iris2 has an interface in 10.20.0.0/16")


def node_reason(**arguments: Any) -> str:
    """Return why the VIP of `web` is on its node."""
    state = cluster(**arguments)
    return next(
        step.text for step in explain(state, state.services["default/web"]).steps if step.step == "node"
    )


def test_the_reason_for_the_node() -> None:
    placed = {"web": "iris2"}
    assert node_reason(placed=placed) == "iris2: the controller placed the addresses there"
    # "1" and "2" stand for times
    history = assigned_event("default/web", "iris1", "1"), assigned_event("default/web", "iris2", "2")
    assert "moved there from iris1 at 2" in node_reason(placed=placed, events=history)
    assert "its speaker is not reachable" in node_reason(placed=placed, dead=["iris2"])
    assert "drains it" in node_reason(placed=placed, drains={"iris2": "*"})
    assert "a hash of its name" in node_reason()
    assert "there is no node nowhere" in node_reason(placed={"web": "nowhere"})
    preferred = [{"weight": 1, "preference": {"matchLabels": {"kubernetes.io/hostname": "iris3"}}}]
    prefers = ad_object(preferredNodeSelectors=preferred)
    assert "preferredNodeSelectors" in node_reason(placed=placed, l2_advertisements=(prefers,))


def test_the_reason_names_the_node_of_the_pods() -> None:
    on_iris2 = {"slices": (slice_of("web", endpoint("iris2")),)}
    assert node_reason(placed={"web": "iris2"}, **on_iris2) == "iris2: all ready pods are there"
    elsewhere = {"placed": {"web": "iris1"}, **on_iris2}
    assert "on iris2, and the addresses follow as soon as" in node_reason(**elsewhere)
    assert "on iris2, but its annotation crier.dev/drain" in node_reason(**elsewhere, drains={"iris2": "*"})
    state = cluster(**elsewhere)
    pinned = replace(state.services["default/web"], is_pinned_by_user=True)
    steps = explain(replace(state, services={pinned.key: pinned}), pinned).steps
    assert "all ready pods are on iris2, but a user has set the annotation crier.dev/node" in str(steps)


def test_a_failed_connection_gets_the_remedy_of_its_cause() -> None:
    state = with_host(cluster(), "iris1", kube_proxy="iptables")
    key = "default/web"
    web = replace(state.services[key], selector={"app": "web"})
    owner = explain(state, web).owner

    def tried(error: str, proxy: str, *policies: NetworkPolicy) -> Explanation:
        """Explain `web` after the owner's own test has had this error, with its kube-proxy in this state."""
        connections = (Connection("10.20.30.1", 80, error=error),)
        status, works = KubeProxyStatus(proxy, AT), KubeProxyStatus("works", AT)  # type: ignore[arg-type]
        tested = change_documents(state, kube_proxy=lambda node: status if node == owner else works)
        speakers = tuple(
            replace(each, why=WhyDocument(each.node, connections=connections if each.node == owner else ()))
            for each in tested.speakers
        )
        around = Surroundings(policies=policies)
        return explain(replace(state, speakers=speakers, services={key: web}, surroundings=around), web)

    well = tried("", "works")
    assert well.conclusion.startswith("Not confirmed: its node accepts its packets, but no client")
    assert f"10.20.30.1: {owner} serves port 80" in [step.text for step in well.steps]
    broken = tried("no answer within 1 s", "silent")
    assert not broken.healthy
    explained = tried("no answer within 1 s", "works", network_policy())
    assert explained.conclusion.startswith("It does not work: NetworkPolicy default/closed admits no client")
    assert explained.command == "kubectl -n default edit networkpolicy closed"
    assert broken.conclusion.startswith(f"It does not work: {owner}: its kube-proxy does not answer")
    assert broken.remedy.startswith("restart it: kubectl")
    late = tried("", "silent")
    assert late.healthy, "its rules for this Service still work"
    assert states(late)["kube-proxy"] == "warn"


def test_faults_of_its_node_count_although_the_nodes_reach_it() -> None:
    state = cluster()
    web = state.services["default/web"]
    owner = explain(state, web).owner
    other = next(name for name in state.nodes if name != owner)
    strict = {"interfaces": TWO_NETWORKS, "sysctls": {"all": {"rp_filter": 1}}, "rp_filter_drops": 3}
    assert explain(with_host(state, other, **strict), web).steps == explain(state, web).steps
    explanation = explain(with_host(state, owner, **strict), web)
    assert [step.step for step in explanation.steps if step.state != "ok"] == ["rp_filter"]
    assert explanation.healthy
    assert explanation.conclusion.startswith("Not confirmed: a node answers for its address, but the kernel")
    assert explanation.command.startswith("sysctl")


def test_a_fault_of_50_services_is_named_for_each() -> None:
    state = cluster({f"s{n}": (f"10.20.30.{n + 1}",) for n in range(50)})
    services = {key: replace(each, selector={"app": "web"}) for key, each in state.services.items()}
    state = replace(state, services=services, surroundings=Surroundings(policies=(network_policy(),)))
    for each in services.values():
        assert "NetworkPolicy default/closed admits no client" in explain(state, each).conclusion


def test_a_fault_of_50_nodes_is_named_for_each(monkeypatch: pytest.MonkeyPatch) -> None:
    nodes = [f"n{n}" for n in range(50)]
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
    state = cluster({"db": ()}, controllers=(Controller(pod("c", "controller"), document),))
    explanation = explain(state, state.services["default/db"])
    assert explanation.conclusion == "It does not work: no address: no available IPs"
    assert explanation.remedy == "add addresses"


def test_an_address_that_routers_have_needs_no_layer_2() -> None:
    state = cluster(l2_advertisements=())
    up = SpeakerBgpSession("tor", state="Established", wanted=1, sent=1)
    statuses = bgp_statuses("iris1")
    routed = replace(change_documents(state, vips=(), bgp=(up,)), bgp_statuses=statuses)
    explanation = explain(routed, routed.services["default/web"])
    assert set(states(explanation).values()) == {"ok"}
    assert "layer 2" not in states(explanation)
    assert "its routes were sent, but no client has tested" in explanation.conclusion
    assert "import policy" in explanation.remedy


def test_a_service_is_found_by_its_short_and_full_name() -> None:
    state = cluster()
    assert find_service(state, "web") is find_service(state, "default/web") is state.services["default/web"]
    for name in ("nope", "other/web"):
        with pytest.raises(CliError) as caught:
            find_service(state, name)
        assert caught.value.status is Exit.NOT_FOUND


def test_the_routes_that_no_router_has_are_named() -> None:
    down = SpeakerBgpSession("tor", state="Active", last_error="cannot connect")
    up = SpeakerBgpSession("tor", state="Established", wanted=1, sent=1)
    state = cluster(l2_advertisements=())
    statuses = bgp_statuses("iris1", "iris2")
    # iris1's session is down.  That is a warning while iris2's works, and otherwise a failure.
    for second, expected in ((up, ["ok", "warn"]), (down, ["fail", "fail"])):
        speakers = tuple(
            replace(speaker, document=msgspec.structs.replace(speaker.document, vips=(), bgp=(session,)))
            for speaker, session in zip(state.speakers, (down, second, up), strict=True)
            if speaker.document
        )
        explanation = explain(
            replace(state, speakers=speakers, bgp_statuses=statuses), state.services["default/web"]
        )
        steps = [step for step in explanation.steps if step.step == "bgp"]
        assert [step.state for step in steps] == expected
        why = "the session with tor is Active: cannot connect"
        assert steps[1].text.startswith("iris1")
        assert steps[1].text.endswith(why)
        first = next(node for node in explanation.nodes if node.node == "iris1")
        assert (first.bgp_peers, first.bgp_objection) == ((), why)


def test_source_ranges_have_a_step() -> None:
    spec = {"type": "LoadBalancer", "loadBalancerSourceRanges": ["192.0.2.0/24", "2001:db8::/32"]}
    web = Service.decode(
        msgspec.json.encode({"metadata": {"namespace": "default", "name": "web"}, "spec": spec})
    )
    texts = {step.step: step.text for step in explain(cluster(), web).steps}
    assert texts["source-ranges"].startswith("only clients in 192.0.2.0/24, 2001:db8::/32 may connect")


def test_the_remedy_of_a_shared_fault_is_for_this_service_and_its_node() -> None:
    state = cluster({"a": ("10.20.30.1",), "b": ("10.20.30.2",)}, placed={"a": "iris1", "b": "iris3"})
    wrong = {"metallb.io/typo": "x"}
    services = {
        key: replace(each, annotations={**each.annotations, **wrong}) for key, each in state.services.items()
    }
    state = change_documents(replace(state, services=services), kube_proxy=KubeProxyStatus("silent", AT))
    state = with_host(state, "iris1", kube_proxy="iptables")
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
    hinted = change_documents(
        state, keeping=lambda node: KeepingStatus(enabled=True, problem=f"a reason of {node}")
    )
    for each in (state, hinted):
        explanation = explain(each, each.services["default/web"], tests, own)
        short, wide = printed_lines(explanation), printed_lines(explanation, render_all)
        assert short[0] == wide[0] == "It works from this machine, as far as a handshake shows."
        assert len(short) <= 10 < len(wide)
        assert short[-1].endswith("crier why default/web -o wide")
    assert sum("a reason of" in line for line in short) == 1  # only the owner's hint


def test_the_short_form_has_every_step_that_fails() -> None:
    state = cluster(placed={"web": "iris1"})
    tests = {"iris2": [LanConnection(f"n{number}", "10.20.30.1", 80, sent=3) for number in range(9)]}
    lines = printed_lines(explain(state, state.services["default/web"], tests))
    assert sum("answers no connections" in line for line in lines) == 9


def test_a_test_of_the_ports_that_got_no_answer_is_named() -> None:
    state = cluster(placed={"web": "iris1"})
    owner, *others = state.speakers
    state = replace(state, speakers=(add_result(owner, None, "no answer within 10 s"), *others))
    lines = printed_lines(explain(state, state.services["default/web"]))
    assert lines[0].startswith("Not confirmed: a node answers")
    assert any("iris1 has not tested its ports: no answer within 10 s" in line for line in lines)
