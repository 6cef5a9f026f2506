"""Tests that the tests of `crier why`, and not its faults alone, say whether a Service works."""

from __future__ import annotations

from dataclasses import replace

import pytest
from msgspec.structs import replace as change

from crier.inspect.lan_document import LanConnection
from crier.inspect.local_probe import Answer, ClientLocation, LocalProbe
from crier.inspect.speaker_documents import Connection, KernelRoute, PortCheck, ServicePlacement, WhyDocument
from crier_cli.why.command import explain
from tests.crier.diagnosis.builders import with_host
from tests.crier_cli.builders import cluster

VIP = "10.20.30.1"
HEALTHY = cluster(placed={"web": "iris1"})
WEB = HEALTHY.services["default/web"]
ON_A_NODE = replace(HEALTHY.nodes["iris1"], internal_ips=(VIP,))
FAULTS = {
    "no advertisement": (cluster(l2_advertisements=()), "It does not work"),
    "a node's own address": (
        cluster(answering={VIP: ()}, nodes={**HEALTHY.nodes, "iris1": ON_A_NODE}),
        "It does not work",
    ),
    "another class": (
        replace(HEALTHY, services={WEB.key: replace(WEB, load_balancer_class="example.org/other")}),
        "Crier does not serve it",
    ),
}


def from_here(*accepted: int, answer: Answer | None = None) -> list[LocalProbe]:
    """Return a test in which the ports 80, 81 and so on have each accepted so many of 3 connections."""
    connections = (
        LanConnection("", VIP, port, sent=3, accepted=count) for port, count in enumerate(accepted, 80)
    )
    return [
        LocalProbe(VIP, ClientLocation("10.20.31.9", "eth0"), answer=answer, connections=tuple(connections))
    ]


def verdict(state, own=(), tests=None) -> str:
    explanation = explain(state, state.services["default/web"], tests or {}, own)
    assert not explanation.healthy
    return explanation.conclusion.partition(":")[0]


@pytest.mark.parametrize("fault", FAULTS)
def test_a_fault_does_not_hide_that_clients_get_through(fault: str) -> None:
    state, untested = FAULTS[fault]
    assert verdict(state) == untested
    assert explain(state, state.services["default/web"], {}, from_here(3)).verdict == "partial"


def test_a_failed_connection_does() -> None:
    assert verdict(cluster(l2_advertisements=()), from_here(0)) == "It does not work"


def test_a_connection_proves_nothing_if_another_host_answers() -> None:
    stranger = Answer(VIP, ("02:00:00:00:00:99",), nodes=("",))
    assert verdict(cluster(l2_advertisements=()), from_here(3, answer=stranger)) == "It does not work"


def test_one_closed_port_of_two_is_a_part() -> None:
    assert verdict(HEALTHY, from_here(3, 0)) == "It works only in part"
    ports = [
        LanConnection("iris1", VIP, 80, sent=3, accepted=3),
        LanConnection("iris1", VIP, 81, sent=3, refused=3),
    ]
    assert verdict(HEALTHY, tests={"iris2": ports}) == "It works only in part"


def test_nodes_that_connect_count_unless_this_machine_fails() -> None:
    split = cluster(answering={VIP: ("iris1", "iris2")})
    tests = {"iris3": [LanConnection("iris1", VIP, 80, sent=3, accepted=3)]}
    assert verdict(split, tests=tests) == "Other nodes get through, but it has a fault"
    assert verdict(split, from_here(0), tests) == "It does not work"


def with_master(state):
    return replace(state, nodes={**state.nodes, "master": replace(state.nodes["iris1"], name="master")})


def test_a_node_without_a_speaker_is_no_fault() -> None:
    state = with_master(HEALTHY)
    explanation = explain(state, WEB)
    assert {step.state for step in explanation.steps} == {"ok"}
    assert (explanation.nodes[-1].node, explanation.nodes[-1].objection) == (
        "master",
        "no speaker is meant to run there",
    )


def test_a_service_whose_only_pod_is_on_such_a_node_is_not_announced() -> None:
    state = with_master(cluster(local={"web": "master"}))
    explanation = explain(state, state.services["default/web"])
    assert explanation.conclusion.startswith("It does not work")
    assert "master: no speaker is meant to run there" in explanation.conclusion


def test_some_connections_that_work_make_a_part_whatever_else_fails() -> None:
    split = cluster(answering={VIP: ("iris1", "iris2")}, placed={"web": "iris1"})
    assert verdict(split, from_here(2)) == "It works only in part"


def with_why(state, node, **fields):
    speakers = (replace(s, why=WhyDocument(node, **fields)) if s.node == node else s for s in state.speakers)
    return replace(state, speakers=tuple(speakers))


@pytest.mark.parametrize(
    ("error", "expected"), [("", "It works only in part"), ("timeout", "It does not work")]
)
def test_pods_of_which_only_some_answer_make_a_part(error: str, expected: str) -> None:
    pods = (
        Connection(address="10.244.1.2", port=80, error=error, node="iris1"),
        Connection(address="10.244.2.2", port=80, error="timeout", node="iris2"),
    )
    state = with_why(HEALTHY, "iris1", connections=(Connection(VIP, 80, error="timeout"), *pods))
    assert verdict(state) == expected
    some_syns = {"iris2": [LanConnection("iris1", VIP, 80, sent=3, accepted=1)]}
    assert verdict(state, tests=some_syns) == "It works only in part"


def test_speakers_may_exclude_a_node_without_a_speaker_before_gossip_does() -> None:
    state = replace(HEALTHY, speakers=tuple(each for each in HEALTHY.speakers if each.node != "iris3"))
    state = with_why(state, "iris1", services={WEB.key: ServicePlacement((VIP,), ("iris1", "iris2"))})
    assert "election" not in {step.step for step in explain(state, WEB).steps}


@pytest.mark.parametrize("answers_for_nodes", [True, False])
def test_the_router_of_a_private_vlan_is_no_conflict(answers_for_nodes: bool) -> None:
    router = "02:00:00:00:00:99"
    routes = KernelRoute("10.20.30.0/24", "eth0"), KernelRoute("0.0.0.0/0", "eth0", "10.20.30.254", router)
    other_node = PortCheck("iris2", mac=router if answers_for_nodes else "")
    state = with_host(HEALTHY, "iris1", routes=routes, gossip=(other_node,))
    claimed = tuple(change(vip, claimed_by=router) for vip in state.documents["iris1"].vips)
    state = with_why(state, "iris1", vips=claimed)
    explanation = explain(state, WEB, {}, from_here(3, answer=Answer(VIP, (router,), nodes=("",))))
    assert explanation.conclusion.startswith(
        "It works from this machine" if answers_for_nodes else "It does not work"
    )


@pytest.mark.parametrize(
    ("default", "subnet", "is_limited"),
    [("eth1", "10.20.30.0/23", True), ("eth0", "10.20.30.0/23", False), ("eth1", "10.20.30.0/24", False)],
)
def test_only_a_routed_client_tests_an_asymmetric_return_path(
    default: str, subnet: str, is_limited: bool
) -> None:
    routes = KernelRoute(subnet, "eth0"), KernelRoute("0.0.0.0/0", default, "10.9.9.1")
    explanation = explain(with_host(HEALTHY, "iris1", routes=routes), WEB, {}, from_here(3))
    assert explanation.healthy
    assert ("Not tested: clients behind a router" in explanation.conclusion) == is_limited
    untested = explain(with_host(HEALTHY, "iris1", routes=routes), WEB, {})
    assert untested.verdict == "unconfirmed"
    assert ("Not tested: clients behind a router" in untested.conclusion) == (default == "eth1")
