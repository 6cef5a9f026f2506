"""Tests that an error about a Service decides the first line and exit status of `crier why`.

`RULES` has the checks of `crier doctor` as "module.function".  `cluster()` builds the healthy nodes iris1 to
iris3, each with a pod of default/web, whose address is `WEB`.  `local` gives a Service its only pod, `placed`
and `owners` set the VIP's node, `answering` those that respond to ARP, and `silent` speakers do not answer
`crier`.  `explain` computes the result: its `conclusion` is the first line, its `steps` are the further ones,
and the verdict `partial` means a fault although some connections work.

A finding is about its `subjects`, and its `grade` says whether its cause was `seen` or is only `possible`.
It can be the cause of another finding if it `explains` that one's `symptom`.  `rank` sorts basic ones first.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from types import CodeType, FunctionType, SimpleNamespace

import pytest
import trio

from crier.diagnosis import checks, diagnose
from crier.diagnosis.causes import rank
from crier.diagnosis.checks.survey import DeclaredCheck, Survey
from crier.diagnosis.finding import Finding, Subject, Symptom, make_subjects
from crier.diagnosis.overview import overview
from crier.documents.lan_document import LanConnection
from crier.documents.speaker_documents import (
    AvoidedPods,
    BalancingStatus,
    EgressStatus,
    FailedTest,
    KernelRoute,
    Mistake,
)
from crier.inspect.cluster import ClusterState
from crier.inspect.local_probe import ClientLocation, LocalProbe
from crier.kube.model.service import ServicePort
from crier.kube.model.timestamps import format_time
from crier.ops.containment import Failure
from crier.ops.remedies import Remedy
from crier_cli.common.command import build_document
from crier_cli.common.exit_status import Exit
from crier_cli.why import command, service_path
from lab.faults.agreement import find_contradictions
from tests.crier.diagnosis.builders import (
    WEB,
    with_dead_node,
    with_host,
    with_same_address,
    with_service_ports,
)
from tests.crier_cli.builders import AT, NODES, change_documents, cluster, event
from tests.crier_cli.why.clients import served, with_clients
from tests.speaker.controlplane.builders import endpoint, slice_of

KEY = "default/web"
RULES = {
    f"{rule.find.__module__.rpartition('.')[2]}.{rule.find.__name__}": rule for rule in diagnose.ALL_CHECKS
}
HEALTHY = cluster({"web": (WEB,), "other": ("10.20.30.2",)}, local={"web": "iris1", "other": "iris2"})


def with_web(state: ClusterState, **fields: object) -> ClusterState:
    return replace(state, services={**state.services, KEY: replace(state.services[KEY], **fields)})


def sharing(*, key: str) -> ClusterState:
    """Return a cluster in which `web` and `other` have the same address, and this sharing key."""
    state = cluster({"other": (WEB,), "web": (WEB,)}, owners={WEB: "iris1"})
    annotations = {"metallb.io/allow-shared-ip": key}
    services = {name: replace(each, annotations=annotations) for name, each in state.services.items()}
    return replace(state, services=services)


def without_a_pod_on_the_owner() -> ClusterState:
    state = with_web(sharing(key="home"), external_traffic_policy="Local")
    return replace(state, slices=(state.slices[0], slice_of("web", endpoint("iris2"))))


def sending(*, has_component: bool) -> ClusterState:
    """Return a cluster in which `web` asks for egress.  `has_component`: the speakers run with `--egress`."""
    state = with_web(cluster(), annotations={"crier.dev/egress": "true"}, selector={"app": "web"})
    return change_documents(state, egress=EgressStatus(enabled=has_component))


def overwritten() -> ClusterState:
    state = cluster(events=(event(KEY, "StatusOverwritten", "it was replaced", format_time(AT)),))
    web = state.services[KEY]
    return replace(state, services={KEY: replace(web, ingress_ips=(*web.ingress_ips, "203.0.113.9"))})


ERRORS: dict[str, Callable[[], ClusterState]] = {
    "addresses.answers": lambda: cluster(answering={WEB: ("iris1", "iris2")}),
    "addresses.duplicates": lambda: sharing(key=""),  # one address, but no sharing key
    "addresses.other_load_balancers": overwritten,
    "addresses.sharing": without_a_pod_on_the_owner,
    "addresses.waiting": lambda: cluster({"web": ()}),
    "configuration.mistakes": lambda: change_documents(
        replace(cluster(), pools={}),
        mistakes=(Mistake("service 'default/web' has not moved yet: it is in no pool"),),
    ),
    "egress.egress": lambda: sending(has_component=False),
    "egress.unready": lambda: replace(
        sending(has_component=True), slices=(slice_of("web", endpoint("iris1", ready=False)),)
    ),
    "routes.subnet_edges": lambda: with_host(
        cluster({"web": ("10.20.30.0",)}), "iris1", routes=(KernelRoute("10.20.30.0/24", "eth0"),)
    ),
    "serving.failed_tests": lambda: change_documents(
        cluster(placed={"web": "iris1"}), failed_tests=(FailedTest("iris1", (WEB,)),)
    ),
    "nodes.same_address": lambda: with_same_address(cluster(answering={WEB: NODES})),
    # No pod has a port named "tls".
    "ports.without_endpoints": lambda: with_web(
        cluster(), selector={"app": "web"}, ports=(ServicePort("TCP", 80), ServicePort("TCP", 443, "tls"))
    ),
    "programs.internal_errors": lambda: change_documents(
        cluster(), failures=(Failure("planning", services=(KEY,)),)
    ),
    "programs.speakers": lambda: with_dead_node("iris3", placed={"web": "iris1"}),  # its pod is still ready
}
"""For each check that can have an error about a Service or its address, a cluster in which it has one."""


def run_why(state: ClusterState, monkeypatch: pytest.MonkeyPatch) -> tuple[command.Explanation, Exit]:
    """Run `crier why web` on a client all of whose connections succeed."""
    service = state.services[KEY]
    # This machine is on the VIP's LAN, and port 80 has accepted all its 3 SYNs.
    own = [
        LocalProbe(
            each,
            ClientLocation("10.20.30.9", "eth0"),
            connections=(LanConnection("", each, 80, sent=3, accepted=3),),
        )
        for each in service.ingress_ips
    ]
    explanation = command.explain(state, service, {}, own)

    async def examine(*_: object) -> command.Explanation:
        await trio.lowlevel.checkpoint()
        return explanation

    monkeypatch.setattr(command, "_test_service", examine)
    silent = SimpleNamespace(print_result=lambda *_: None, options=SimpleNamespace(all=False, service="web"))
    return explanation, trio.run(command.show, silent)  # `show` returns the exit status


def test_a_service_works_while_its_pods_on_a_dead_node_are_avoided(monkeypatch: pytest.MonkeyPatch) -> None:
    state = change_documents(ERRORS["programs.speakers"](), avoided_pods=AvoidedPods(("iris3",), (KEY,)))
    explanation, _ = run_why(state, monkeypatch)
    assert explanation.verdict == "works"
    for document in (explanation, overview(state)):
        assert "new connections avoid the pods on iris3" in str(build_document("", document))


def test_a_service_does_not_count_as_avoiding_dead_pods_unless_its_owner_does() -> None:
    def report(node: str) -> AvoidedPods:
        return AvoidedPods(("iris3",), (KEY,)) if node == "iris2" else AvoidedPods()

    state = change_documents(ERRORS["programs.speakers"](), avoided_pods=report)
    assert command.explain(state, state.services[KEY], {}, []).verdict != "works"
    assert "new connections through iris2 avoid the pods on iris3" in str(build_document("", overview(state)))


def replace_check(
    rule: DeclaredCheck, subjects: tuple[Subject, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    error = Finding("error", "it has a new fault", Remedy("repair it"), subjects, grade="seen")
    rules = [
        DeclaredCheck(rule.name, "", (), lambda _: [error]) if each is rule else each
        for each in RULES.values()
    ]
    monkeypatch.setattr(diagnose, "ALL_CHECKS", rules)


def list_words(function: FunctionType) -> set[object]:
    """Return the constants and attribute names in a check's function, and in the helpers that it calls."""
    words: set[object] = set()
    waiting = [(function.__code__, function.__globals__)]
    while waiting:
        code, module = waiting.pop()
        words.update(code.co_consts, code.co_names)
        waiting += [(inner, module) for inner in code.co_consts if isinstance(inner, CodeType)]
        for helper in map(module.get, code.co_names):
            if isinstance(helper, FunctionType) and helper.__module__.startswith(checks.__name__):
                waiting.append((helper.__code__, helper.__globals__))
    return words


def test_the_table_has_each_check_that_can_report_an_error_about_a_service() -> None:
    """Such a check has a Service or an address as a subject, and a finding with the severity `error`."""
    able = set()
    for name, rule in RULES.items():
        words = list_words(rule.find)
        # The causes in `survey.vips_with_health` are errors, too.
        if words & {"Service", "Address"} and words & {"error", "vips_with_health"}:
            able.add(name)
    assert able == ERRORS.keys()


@pytest.mark.parametrize("name", ERRORS)
def test_the_error_of_a_check_is_the_first_line(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    state = ERRORS[name]()
    about_web = {*make_subjects("Service", KEY), *make_subjects("Address", *state.services[KEY].ingress_ips)}
    (error,) = [each for each in RULES[name].run(Survey(state)) if each.severity == "error"]
    assert not about_web.isdisjoint(error.subjects)
    explanation, status = run_why(state, monkeypatch)
    assert error.text in explanation.conclusion
    assert not list(find_contradictions(build_document("", overview(state)), build_document("", explanation)))
    assert (explanation.remedy, status) == (str(error.remedy), Exit.WRONG)
    assert not str(explanation.conclusion).startswith(("It works from", "It works:"))


@pytest.mark.variants
@pytest.mark.parametrize("subject", [Subject("Service", KEY), Subject("Address", WEB)], ids=str)
@pytest.mark.parametrize("name", RULES)
def test_a_new_error_of_any_check_about_the_service_is_the_first_line(
    name: str, subject: Subject, monkeypatch: pytest.MonkeyPatch
) -> None:
    replace_check(RULES[name], (subject,), monkeypatch)
    explanation, status = run_why(HEALTHY, monkeypatch)
    assert str(explanation.conclusion).endswith(": it has a new fault")
    assert (explanation.verdict, explanation.remedy, status) == ("partial", "repair it", Exit.WRONG)


@pytest.mark.variants
@pytest.mark.parametrize("name", RULES)
def test_an_error_about_another_service_does_not_appear(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    others = (
        *make_subjects("Service", "default/other"),
        *make_subjects("Address", "10.20.30.2"),
        *make_subjects("Node", "iris2"),
    )
    replace_check(RULES[name], others, monkeypatch)
    explanation, status = run_why(HEALTHY, monkeypatch)
    assert (explanation.verdict, status) == ("works", Exit.OK)
    assert {step.state for step in explanation.steps} == {"ok"}


ON_IRIS1 = cluster(placed={"web": "iris1"})
ERROR = Finding("error", "a fault", subjects=make_subjects("Service", KEY), grade="seen", check="new")
OF_OWNER, OF_IRIS2 = (replace(ERROR, subjects=make_subjects("Node", node)) for node in ("iris1", "iris2"))
OF_PODS = replace(OF_IRIS2, explains=Symptom.PODS_FAIL)  # counts only if a pod on iris2 can get packets
RISK = replace(ERROR, severity="warning", explains=Symptom.CLIENTS_FAIL)
BALANCED = change_documents(ON_IRIS1, balancing=BalancingStatus(enabled=True))
UNREADY = replace(ON_IRIS1, slices=(slice_of("web", endpoint("iris1"), endpoint("iris2", ready=False)),))
# Cluster, its only finding, and states of the steps that show it.  A node's error shows as a warning.
ON_PATH = {
    "an effect of another fault": (ON_IRIS1, replace(OF_OWNER, is_effect=True), []),  # only a cause is shown
    "a note stays a note": (ON_IRIS1, replace(OF_OWNER, severity="note"), ["ok"]),  # printed as "ok"
    # The check `answers` has a step of its own, which is about this Service alone.
    "a warning that a step repeats": (ON_IRIS1, replace(RISK, check="answers"), []),
    "a candidate that may serve": (BALANCED, OF_IRIS2, ["warn"]),  # balancing uses all candidate nodes
    "a candidate while none serves": (cluster(silent=NODES), OF_IRIS2, ["warn"]),
    "a remote pod with the policy Local": (with_web(ON_IRIS1, external_traffic_policy="Local"), OF_PODS, []),
    "a pod that is not ready": (UNREADY, OF_PODS, []),
}


@pytest.mark.parametrize(("state", "finding", "states"), ON_PATH.values(), ids=ON_PATH)
def test_only_findings_on_the_path_of_the_packets_are_steps(state, finding, states, monkeypatch):
    monkeypatch.setattr(service_path, "diagnose", lambda _: [finding])
    steps = command.explain(state, state.services[KEY]).steps
    assert [step.state for step in steps if str(step.text) == finding.text] == states


WARNS, WORKS = "Other clients may fail: a fault", "."  # "It works ..." ends with a period
# The only finding, and how the first line ends if clients have got replies, and if this machine connects.
RISKS = {
    "an observed risk": (RISK, WARNS, WARNS),
    "a connection disproves a guess": (replace(RISK, grade="possible"), WARNS, WORKS),
    "a hint is no risk": (replace(RISK, severity="hint"), WORKS, WORKS),
    "a node's error that spares clients": (OF_OWNER, WORKS, WORKS),
    # "It works only in part: a fault", and "Clients get through, but it has a fault: a fault".
    "replies may predate an error": (replace(RISK, severity="error"), "in part: a fault", "a fault: a fault"),
}


@pytest.mark.parametrize(("finding", "with_replies", "with_connection"), RISKS.values(), ids=RISKS)
def test_a_finding_is_weighed_against_working_clients(finding, with_replies, with_connection, monkeypatch):
    monkeypatch.setattr(service_path, "diagnose", lambda _: [finding])
    clients = {"iris1": [served(WEB, "TCP", 80)]}
    state = with_clients(with_service_ports(ON_IRIS1, ServicePort("TCP", 80)), clients)
    result = command.explain(state, state.services[KEY])
    assert str(result.conclusion).endswith(with_replies)
    assert result.healthy or result.command == "crier doctor", "a fault always has a next step"
    assert str(run_why(ON_IRIS1, monkeypatch)[0].conclusion).endswith(with_connection)


def test_egress_ranks_last():
    step = replace(ERROR, check="port")
    assert min(replace(ERROR, check="egress"), step, key=rank) is step


def test_a_node_that_is_back_is_not_called_silent() -> None:
    state = change_documents(cluster(), avoided_pods=AvoidedPods(("iris3",), (KEY,)))
    (problem,) = (each for each in overview(state).problems if each.check == "dead-nodes")
    assert (problem.severity, problem.about) == ("info", "iris3")
    assert "is back" in str(problem)
