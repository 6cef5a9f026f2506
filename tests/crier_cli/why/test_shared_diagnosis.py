"""Tests that `crier why` says what `status` and `doctor` say.  iris1 has default/web's address, `WEB`."""

from __future__ import annotations

import io
import json
from dataclasses import replace
from types import SimpleNamespace

import pytest

from crier.diagnosis.causes import link_effects_to_causes
from crier.diagnosis.finding import Finding, Symptom, make_subjects
from crier.diagnosis.message import Message
from crier.diagnosis.overview import overview
from crier.documents.lan_document import LanConnection
from crier.documents.obstacles import Fix
from crier.documents.speaker_documents import NO_ROUTE, Connection, FailedTest, HinderedServices
from crier.inspect.cluster import Controller
from crier.inspect.local_probe import Answer, ClientLocation, LocalProbe
from crier.kube.model.annotations import ALLOCATED_FROM
from crier.kube.model.pool import PoolObject
from crier.kube.model.service import ServicePort
from crier_cli.common.cluster import has_missing_data
from crier_cli.common.command import CliError, build_document
from crier_cli.common.exit_status import Exit
from crier_cli.common.output import Output, Styled
from crier_cli.drill.plan import make_plan
from crier_cli.verify.command import Verifier
from crier_cli.verify.findings import CheckedVip, check_announcement
from crier_cli.verify.objects import Target
from lab.faults.agreement import find_contradictions
from tests.crier.diagnosis.builders import MAC, WEB, with_dead_node, with_host, with_service_ports
from tests.crier_cli.builders import (
    NODES,
    POOL,
    change_documents,
    change_vips,
    cluster,
    doctor_checks,
    pod,
    with_why,
)
from tests.crier_cli.why.clients import explain, served

KEY = "default/web"
HEALTHY = with_service_ports(cluster(placed={"web": "iris1"}), ServicePort("TCP", 80))


def from_here(accepted, **fields):
    connections = (LanConnection("", WEB, 80, sent=3, accepted=accepted),)
    return [LocalProbe(WEB, ClientLocation("10.20.30.9", "eth0"), connections=connections, **fields)]


def why(state, local=(), **more):
    result = explain(state, state.services[KEY], {}, local, **more)
    assert not list(find_contradictions(build_document("", overview(state)), build_document("", result)))
    return result


def unannounced(fix, value="false"):
    """Return a cluster in which no advertisement selects the pool.  Without a `fix`, it has no speakers."""
    annotations = {"crier.dev/alert-unannounced": value} if value else {}
    metadata = {"name": "default", "namespace": HEALTHY.namespace, "annotations": annotations}
    pool = {"metadata": metadata, "spec": {"addresses": [POOL]}}
    state = replace(
        HEALTHY, pools={"default": PoolObject.decode(json.dumps(pool).encode())}, l2_advertisements=()
    )
    if fix is None:
        return replace(state, speakers=())
    obstacle = HinderedServices("no advertisement", fix=fix.name, services=(KEY,))
    return change_documents(state, vips=(), unannounced=(obstacle,))


@pytest.mark.parametrize("fix", [Fix.ADVERTISE, Fix.ROUTE_FROM_NODES, None])
def test_an_address_that_another_program_announces_is_no_fault_and_not_checked(fix):
    state = unannounced(fix)
    summary = overview(state)
    assert (summary.problems, has_missing_data(state)) == ((), False)
    assert "another program" in summary.untested_warning
    assert [each.state for each in doctor_checks(state) if each.name == "answers"] == ["skipped"]
    result = why(state, from_here(3, answer=Answer(WEB, (MAC,), nodes=("",))))
    assert (result.verdict, result.exit_status, result.remedy) == ("works", Exit.OK, "")
    assert [each.state for each in result.steps if each.step in ("answer", "layer 2", "lan")] == ["skipped"]
    assert check_announcement(CheckedVip(Target("default", "IPv4"), WEB, 0), result).state == "skipped"


@pytest.mark.parametrize("fix", [Fix.ADVERTISE, None])
def test_without_the_annotation_an_unannounced_address_is_a_fault(fix):
    assert why(unannounced(fix, value="")).verdict == "broken"


async def test_verify_and_drill_do_not_ask_for_a_second_announcer():
    verifier = Verifier(SimpleNamespace(options=None))
    await verifier._run(None, unannounced(None))
    assert [each.state for each in verifier.checks] == ["skipped"]
    state = unannounced(Fix.ADVERTISE)
    service = replace(state.services[KEY], annotations={ALLOCATED_FROM: "default"})
    with pytest.raises(CliError, match="another program announces"):
        make_plan(state, service, (), power_off=False)


def test_a_wrong_value_of_the_annotation_is_named():
    fault, warning = overview(unannounced(Fix.ADVERTISE, value="no")).problems
    assert (fault.severity, warning.about, warning.check) == ("error", "IPAddressPool default", "annotations")


def test_the_annotation_hides_no_other_fault():
    state = unannounced(Fix.ADVERTISE)
    assert why(state, from_here(0)).verdict == "broken"
    without_pods = replace(state, slices=(replace(state.slices[0], endpoints=()),))
    without_pods = replace(
        without_pods, services={KEY: replace(state.services[KEY], selector={"app": "web"})}
    )
    assert "matches no running pod" in overview(without_pods).problems[0].text
    assert not why(without_pods).healthy
    assert not why(unannounced(Fix.SELECT_NODES)).healthy


def test_without_any_speaker_that_answers_why_repeats_the_election():
    state = replace(cluster(silent=NODES), l2_advertisements=())
    assert explain(state, state.services[KEY]).remedy.startswith(Fix.ADVERTISE.value)


def test_a_node_without_a_route_to_the_pods_does_not_count_as_serving():
    to_pod = Connection("10.1.0.1", 8080, "iris2", NO_ROUTE, service_port=80)
    state = with_why(HEALTHY, "iris1", connections=(Connection(WEB, 80), to_pod))
    result = explain(state, state.services[KEY], {"iris3": [LanConnection("iris1", WEB, 80, sent=3)]})
    assert not any("spoofing" in each.text for each in result.steps)
    assert result.conclusion.summary.endswith("iris1 has no route to the pods on iris2")
    assert result.ports[0].serving_nodes == "partial"


def test_earlier_replies_do_not_show_that_an_address_without_arp_replies_works():
    state = change_vips(HEALTHY, lambda *_: {"answered_by": (), "anomaly": "unanswered"})
    assert why(state, clients={"iris1": [served(WEB, "TCP", 80)]}).verdict == "broken"


def test_a_healthy_service_with_tcp_and_udp_begins_with_what_works():
    state = with_service_ports(HEALTHY, ServicePort("TCP", 80), ServicePort("UDP", 53))
    result = why(state, from_here(3))
    assert result.conclusion.summary == "It works from this machine on TCP port 80, and no fault was found."
    assert (result.verdict, "UDP port 53" in result.conclusion.details[0]) == ("unconfirmed", True)


WAITING = {"web": (), "other": (WEB,)}
FAULTS_OF_IRIS3 = {
    "ip_forward": with_host(cluster({"web": ()}), "iris3", sysctls={"all": {"forwarding": 0}}),
    "fail through it": change_documents(cluster(WAITING), failed_tests=(FailedTest("iris3", ()),)),
    "is down": with_dead_node("iris3", services={"web": ()}),
}


@pytest.mark.parametrize(("words", "state"), FAULTS_OF_IRIS3.items(), ids=FAULTS_OF_IRIS3)
def test_a_fault_of_its_node_explains_the_silence_of_the_controller(words, state):
    def with_silent_controller(node):
        return replace(state, controllers=(Controller(pod(node, "controller"), error="no answer"),))

    (problem,) = overview(with_silent_controller("iris3")).problems
    assert (problem.about, problem.severity, words in problem.text) == ("iris3", "error", True)
    assert "the controller runs there, and does not answer" in problem.text.details
    conclusion = str(why(with_silent_controller("iris3")).conclusion)
    assert (words in conclusion, "webhook" in conclusion) == (True, False)
    assert any("webhook" in each.text for each in overview(with_silent_controller("iris1")).problems)


def test_findings_that_explain_each_other_in_a_circle_do_not_all_disappear():
    symptoms = Symptom.NO_ROUTE, Symptom.REFUSED, Symptom.CUT_OFF
    circle = [
        Finding("error", "", subjects=make_subjects("Node", "a"), symptom=each, explains=symptoms[index - 1])
        for index, each in enumerate(symptoms)
    ]
    assert [each.is_effect for each in link_effects_to_causes(circle)].count(False) == 1


def test_a_terminal_gets_one_line_for_each_cause_and_json_one_string(monkeypatch):
    monkeypatch.setenv("COLUMNS", "32")
    terminal = io.StringIO()
    monkeypatch.setattr(terminal, "isatty", lambda: True, raising=False)
    message = Message(
        "node-1 does not answer on any port", ["it replies to pings"], ["a cable", "a firewall"]
    )
    Output(terminal, color=False).print_message(message, Styled("error "))
    assert terminal.getvalue().splitlines() == [
        "error node-1 does not answer on",
        "      any port",
        "      - it replies to pings",
        "      Possible causes:",
        "      1. a cable",
        "      2. a firewall",
    ]
    line = "node-1 does not answer on any port; it replies to pings; possible causes: a cable, or a firewall"
    assert build_document("", {"text": message})["text"] == line
