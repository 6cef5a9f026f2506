"""Tests the findings about nodes that cannot serve a VIP, and about other hosts in a pool.

`cluster()` is a healthy cluster with the nodes iris1 to iris3 and the Service default/web with 10.20.30.1.
`placed` sets a Service's node.  `with_host` changes what a speaker reports about its node.
`change_documents` changes the `/status` of all speakers; a function gets the node's name.
`CannotServe(reason, text, vip, interfaces)` is a speaker's report that its node should get a VIP only as the
last choice.  `diagnose` returns the findings of all checks.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from crier.diagnosis.checks.survey import Survey
from crier.diagnosis.diagnose import diagnose
from crier.diagnosis.spread import plan_rebalancing
from crier.documents.speaker_documents import CannotServe, FailedTest, KernelRoute, SpeakerMember
from crier.kube.model.node_facts import NodeFacts
from crier_cli.simulate import simulate
from tests.crier.diagnosis.builders import WEB, with_host
from tests.crier.diagnosis.findings import problems
from tests.crier_cli.builders import NODES, change_documents, cluster
from tests.speaker.controlplane.builders import ad_object, on_node


@pytest.mark.parametrize(
    ("reason", "severity", "words"),
    [
        ("cut_off", "error", "in either direction on eth0"),
        ("unheard", "warning", "got no ARP or NDP replies from it on eth0"),
        ("interface_missing", "note", "has no interface eth0"),
    ],
)
def test_a_node_that_cannot_serve_is_named_once(reason: str, severity: str, words: str) -> None:
    faults = tuple(CannotServe(reason, "", address, ("eth0",)) for address in ("10.20.30.1", "fd00::1"))
    state = change_documents(cluster(), cannot_serve=lambda node: faults if node == "iris2" else ())
    (finding,) = (each for each in diagnose(state) if each.check == "serving")
    assert (finding.severity, finding.subject_names("Node")) == (severity, ("iris2",))
    assert words in finding.text


def test_a_pool_that_contains_a_gateway_should_be_smaller() -> None:
    # The speaker reports its node's gateways.  The pool is 10.20.30.0/24.
    lease = NodeFacts(node="iris1", other_hosts="10.20.30.254=gateway,198.51.100.1=gateway")
    (finding,) = (
        each for each in diagnose(replace(cluster(), leases=(lease,))) if each.check == "other-hosts"
    )
    assert "10.20.30.254, the address of a gateway" in finding.text
    assert "edit ipaddresspool default" in finding.remedy.command


@pytest.mark.parametrize(("owner", "is_problem"), [("iris1", False), ("iris2", True)])
def test_a_node_that_is_passed_over_needs_no_route(owner: str, is_problem: bool) -> None:
    """iris2 has no route to the VIP's subnet.  That is a problem only while it has the VIP anyway."""
    faults = (CannotServe("interface_missing", "", "10.20.30.1", ("net1",)),)
    state = with_host(cluster(placed={"web": owner}), "iris2", routes=(KernelRoute("192.0.2.0/24", "eth0"),))
    state = change_documents(state, cannot_serve=lambda node: faults if node == "iris2" else ())
    assert any(each.is_problem for each in diagnose(state) if each.check == "routes") == is_problem


def with_failing_node(state, node="iris1"):
    failed = (FailedTest(node, (WEB,)),)
    return change_documents(state, failed_tests=lambda tester: failed if tester == "iris3" else ())


@pytest.mark.parametrize(("owner", "severity"), [("iris2", "warning"), ("iris1", "error")])
def test_a_node_that_fails_test_syns_is_named_with_the_vips_that_stay(owner: str, severity: str) -> None:
    state = cluster({"web": (WEB,), "dns": ("10.20.30.2",)}, placed={"web": owner, "dns": "iris1"})
    (finding,) = problems(with_failing_node(state))
    assert (finding.about, finding.severity) == ("iris1", severity)
    assert "FORWARD" in str(finding)
    assert "not failed: 10.20.30.2" in finding.evidence
    assert (f"keeps these, although they fail: {WEB}" in finding.evidence) == (owner == "iris1")
    assert not problems(with_failing_node(state, "deleted"))


def test_no_prediction_returns_a_vip_to_a_preferred_node_that_fails() -> None:
    prefers = ad_object(preferredNodeSelectors=[{"weight": 1, "preference": on_node("iris1")[0]}])
    state = cluster(placed={"web": "iris1"}, owners={WEB: "iris2"}, l2_advertisements=(prefers,))
    (shift,) = simulate(with_failing_node(state), "drain", "iris2").shifts
    assert (shift.before, shift.after) == ("iris2", "iris3")


def test_rebalancing_leaves_a_failing_node_empty() -> None:
    services = {f"web{number}": (f"10.20.30.{number}",) for number in range(1, 7)}
    state = with_failing_node(cluster(services, placed=dict.fromkeys(services, "iris2")))
    doubts = {"iris1": "fails_other_vip"}
    members = (SpeakerMember(name, reachable=True, doubt=doubts.get(name, "")) for name in NODES)
    survey = Survey(change_documents(state, members=tuple(members)))
    assert {move.after for move in plan_rebalancing(survey.cluster, survey.vips, survey.nodes)} == {"iris3"}


def test_a_vip_that_the_speakers_leave_with_a_crashed_speaker_is_predicted_there() -> None:
    crashed = SpeakerMember("iris1", away=True, hung=True)
    members = (crashed, *(SpeakerMember(name, reachable=True) for name in NODES[1:]))
    state = change_documents(cluster(placed={"web": "iris1"}), members=members)
    (shift,) = simulate(state, "drain", "iris1").shifts
    assert (shift.before, shift.outcome) == ("iris1", "moves")


def test_a_crashed_speakers_vips_do_not_count_for_its_stand_in() -> None:
    state = cluster(placed={"web": "iris1"}, answering={WEB: ["iris2"]})
    state = change_documents(state, members=(SpeakerMember("iris1", away=True, hung=True),))
    assert [node.vips for node in Survey(state).nodes] == [1, 0, 0]
