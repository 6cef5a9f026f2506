"""Tests that each failing port gets its own cause, and that a working one gets none.

iris1 has the address `WEB`.  A `Connection` is a test of iris1 itself; with a node's name, it goes to a pod.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from crier.diagnosis.checks.vip.serving_nodes import judge_serving_nodes
from crier.diagnosis.observer import observe_vips
from crier.diagnosis.overview import overview
from crier.diagnosis.vip_health import VipHealth
from crier.documents.lan_document import LanConnection
from crier.documents.speaker_documents import Connection
from crier.inspect.local_probe import ClientLocation, LocalProbe
from crier.kube.model.endpoints import EndpointPort
from crier.kube.model.service import ServicePort
from tests.crier.diagnosis.builders import (
    WEB,
    network_policy,
    with_dead_node,
    with_host,
    with_packet_loss,
    with_service_ports,
)
from tests.crier.diagnosis.findings import problems
from tests.crier_cli.builders import cluster, with_why
from tests.crier_cli.why.clients import explain, served

KEY, WEB6 = "default/web", "fd00::80"
REFUSED, TIMED_OUT = "Connection refused", "no answer"


def serving(*numbers, proxy="nftables", addresses=(WEB,), **fields):
    state = with_host(cluster({"web": addresses}, placed={"web": "iris1"}), "iris1", kube_proxy=proxy)
    state = with_service_ports(state, *(ServicePort("TCP", port, f"p{port}") for port in numbers))
    return replace(state, services={KEY: replace(state.services[KEY], **fields)})


def with_endpoint_port(state, name):
    return replace(state, slices=(replace(state.slices[0], ports=(EndpointPort(name, "TCP", 9999),)),))


def syns(port, **counts):
    return LanConnection("iris1", WEB, port, sent=3, **counts)


def pod(port, error="", *, address="10.1.0.1", node="iris2"):
    return Connection(address, 8000 + port, node, error, service_port=port)


def why(state, *over_lan, own=()):
    """Explain `web`.  iris2 and this machine have the same results `over_lan`."""
    here = LocalProbe(WEB, ClientLocation("10.20.30.9", "eth0"), connections=over_lan)
    return explain(
        with_why(state, "iris1", connections=own), state.services[KEY], {"iris2": over_lan}, [here]
    )


def failures(result, name):
    return {
        str(step.text).partition(": ")[0]: step
        for step in result.steps
        if (step.step, step.state) == (name, "fail")
    }


def test_ports_that_fail_differently_have_their_own_causes():
    to_vip = (
        Connection(WEB, port, error=error) for port, error in ((80, ""), (81, REFUSED), (90, TIMED_OUT))
    )
    steps = failures(why(serving(80, 81, 90), own=(*to_vip, pod(80), pod(81, REFUSED), pod(90))), "port")
    assert [*steps] == [f"{WEB} port 81", f"{WEB} port 90"]
    closed, dropped = steps.values()
    assert ("targetPort" in closed.text, "firewall" in closed.text) == (True, False)
    assert ("targetPort" in dropped.text, "firewall" in dropped.text) == (False, True)


def test_a_pod_that_listens_only_for_ipv4_fails_only_the_second_address():
    own = (
        Connection(WEB, 80),
        Connection(WEB6, 80, error=REFUSED),
        pod(80),
        pod(80, REFUSED, address="fd01::1"),
    )
    state = with_why(serving(80, addresses=(WEB, WEB6)), "iris1", connections=own)
    healths = [
        judge_serving_nodes(replace(each, announced_by=["iris1"]), VipHealth("ok"))
        for each in observe_vips(state)
    ]
    assert [each.health for each in healths] == ["ok", "unserved"]
    assert "do not listen on it at their IPv6 address" in str(healths[1].cause)


def test_a_port_without_an_endpoint_explains_no_other_port():
    state = with_endpoint_port(serving(80, 81, selector={"app": "web"}), "p80")
    steps = failures(why(state, syns(80), syns(81, refused=3)), "client")
    assert [step.grade for step in steps.values()] == ["possible", "follows"]


@pytest.mark.parametrize(
    ("over_lan", "own"),
    [
        ([syns(80, refused=3)], ()),
        ([syns(80, accepted=1, refused=2)], ()),
        ([], (Connection(WEB, 80), pod(80, REFUSED), pod(80, node="iris3"))),
    ],
)
def test_a_refusal_is_not_explained_as_a_loss(over_lan, own):
    result = why(with_packet_loss(serving(80), "iris1"), *over_lan, own=own)
    assert "targetPort" in result.conclusion
    assert not any(word in result.conclusion for word in ("lost", "network", "spoofing"))
    assert result.command == "kubectl -n default describe service web"


@pytest.mark.parametrize("proxy", ["", "nftables"])
def test_a_placeholder_endpoint_is_a_fault_only_if_connections_fail(proxy):
    state = with_endpoint_port(serving(80, proxy=proxy), "")
    assert "error" not in {each.severity for each in overview(state).problems}
    working, failing = why(state, syns(80, accepted=3)), why(state, syns(80, refused=3))
    assert (working.verdict, working.remedy) == ("works", "")
    assert (failing.verdict, failing.grade) == ("broken", "follows" if proxy else "possible")
    assert "port 80 has no endpoint" in failing.conclusion


def test_a_working_connection_outweighs_the_port_names_of_pods():
    state = with_endpoint_port(serving(80, selector={"app": "web"}), "other")
    assert why(state, syns(80, accepted=3)).verdict == "works"
    earlier_replies = {"iris1": [served(WEB, "TCP", 80)]}
    assert not explain(state, state.services[KEY], clients=earlier_replies).healthy


@pytest.mark.parametrize(("others", "verdict"), [((), "works"), ((pod(80, node="iris3"),), "partial")])
def test_a_silent_endpoint_is_a_placeholder_unless_another_has_served_the_connections(others, verdict):
    own = Connection(WEB, 80), pod(80, TIMED_OUT), *others
    assert why(serving(80, proxy=""), syns(80, accepted=3), own=own).verdict == verdict


@pytest.mark.parametrize(("silent", "is_shown"), [(["iris3"], False), (["iris2", "iris3"], True)])
def test_a_dead_node_does_not_hide_the_silent_pods_of_another(silent, is_shown):
    own = Connection(WEB, 80), *(pod(80, TIMED_OUT, node=node) for node in silent)
    state = with_why(with_dead_node("iris3", placed={"web": "iris1"}), "iris1", connections=own)
    assert bool(problems(state, "answers")) == is_shown


@pytest.mark.parametrize("lb_class", [None, "example.com/other"])
def test_the_network_policy_of_another_load_balancers_service_is_no_problem(lb_class):
    state = serving(80, selector={"app": "web"}, load_balancer_class=lb_class)
    state = replace(
        state, surroundings=replace(state.surroundings, policies=(network_policy(podSelector={}),))
    )
    assert bool(problems(state, "network-policy")) == (lb_class is None)
