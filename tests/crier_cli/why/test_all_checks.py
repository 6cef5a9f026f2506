"""Tests the verdict over all checks: an error about a Service decides its first line and the exit status."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from crier.diagnosis import diagnose
from crier.diagnosis.checks.survey import DeclaredCheck, Survey
from crier.diagnosis.finding import Finding, Subject, named
from crier.inspect.cluster import ClusterState
from crier.inspect.lan_document import LanConnection
from crier.inspect.local_probe import ClientLocation, LocalProbe
from crier.inspect.speaker_documents import EgressStatus, KernelRoute
from crier.kube.model.service import ServicePort
from crier.kube.model.timestamps import format_time
from crier.ops.remedies import Remedy
from crier_cli.common.command import Exit
from crier_cli.why import command
from tests.crier.diagnosis.builders import WEB, with_dead_node, with_host, with_same_address
from tests.crier_cli.builders import AT, NODES, change_documents, cluster, event
from tests.speaker.controlplane.builders import endpoint, slice_of

KEY = "default/web"
RULES = {
    f"{rule.find.__module__.rpartition('.')[2]}.{rule.find.__name__}": rule for rule in diagnose.ALL_CHECKS
}
HEALTHY = cluster({"web": (WEB,), "other": ("10.20.30.2",)}, local={"web": "iris1", "other": "iris2"})


def with_web(state: ClusterState, **fields: object) -> ClusterState:
    return replace(state, services={**state.services, KEY: replace(state.services[KEY], **fields)})


def sharing(*, key: str) -> ClusterState:
    """Return a cluster in which `web` has the address of `other`, but its only pod on another node."""
    state = cluster({"other": (WEB,), "web": (WEB,)}, owners={WEB: "iris1"})
    annotations = {"metallb.io/allow-shared-ip": key}
    services = {name: replace(each, annotations=annotations) for name, each in state.services.items()}
    return replace(state, services=services)


def without_a_pod_on_the_owner() -> ClusterState:
    state = with_web(sharing(key="home"), external_traffic_policy="Local")
    return replace(state, slices=(state.slices[0], slice_of("web", endpoint("iris2"))))


def sending(*, has_component: bool) -> ClusterState:
    state = with_web(cluster(), annotations={"crier.dev/egress": "true"}, selector={"app": "web"})
    return change_documents(state, egress=EgressStatus(has_component))


def overwritten() -> ClusterState:
    return cluster(events=(event(KEY, "StatusOverwritten", "it was replaced", format_time(AT)),))


ERRORS: dict[str, Callable[[], ClusterState]] = {
    "addresses.answers": lambda: cluster(answering={WEB: ("iris1", "iris2")}),
    "addresses.duplicates": lambda: sharing(key=""),
    "addresses.other_load_balancers": overwritten,
    "addresses.sharing": without_a_pod_on_the_owner,
    "addresses.waiting": lambda: cluster({"web": ()}),
    "egress.egress": lambda: sending(has_component=False),
    "egress.unready": lambda: replace(
        sending(has_component=True), slices=(slice_of("web", endpoint("iris1", ready=False)),)
    ),
    "hosts.subnet_edges": lambda: with_host(
        cluster({"web": ("10.20.30.0",)}), "iris1", routes=(KernelRoute("10.20.30.0/24", "eth0"),)
    ),
    "nodes.same_address": lambda: with_same_address(cluster(answering={WEB: NODES})),
    "ports.without_endpoints": lambda: with_web(cluster(), ports=(ServicePort("TCP", 80, "http"),)),
    "programs.speakers": lambda: with_dead_node("iris3", placed={"web": "iris1"}),
}
"""For each check that can have an error about a Service or its address, a cluster in which it has one."""
WITHOUT_SUCH_ERROR = {
    "addresses": "cluster_networks uneven",
    "bgp": "affinity bfd sessions",
    "configuration": "advertisements annotations_ external_ips kinds mistakes network_policies objects "
    "other_namespaces pools webhooks",
    "dhcp": "renewals",
    "failover": "pauses_delay_the_failover short_time_is_not_used",
    "gossip": "members ports",
    "hosts": "clocks interfaces realtime routed_on_the_lan routes_back rp_filter strict_arp unreported",
    "kernel": "forwarding limits",
    "links": "loss same_mac",
    "nodes": "down drains pressure renamed",
    "placement": "failed_moves",
    "programs": "controller kube_proxies lateness versions",
    "persistence": "balancing persistence",
    "return_path": "return_path",
    "serving": "cannot_serve other_hosts",
}
"""The other checks, by their module.  Their findings name a Service only as warnings, or as causes."""


def run_why(state: ClusterState, monkeypatch: pytest.MonkeyPatch) -> tuple[command.Explanation, Exit]:
    """Run `crier why web` on a client all of whose connections succeed."""
    service = state.services[KEY]
    own = [
        LocalProbe(each, ClientLocation("10.20.30.9", "eth0"), None, (LanConnection("", each, 80, 3, 3),))
        for each in service.ingress_ips
    ]
    explanation = command.explain(state, service, {}, own)

    async def examine(_: object) -> command.Explanation:
        await trio.lowlevel.checkpoint()
        return explanation

    monkeypatch.setattr(command, "_test_service", examine)
    silent = SimpleNamespace(report=lambda *_: None, options=SimpleNamespace(all=False))
    return explanation, trio.run(command.show, silent)


def replace_check(
    rule: DeclaredCheck, subjects: tuple[Subject, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    error = Finding("error", "it has a new fault", Remedy("repair it"), subjects, grade="seen")
    rules = [
        DeclaredCheck(rule.name, "", (), lambda _: [error]) if each is rule else each
        for each in RULES.values()
    ]
    monkeypatch.setattr(diagnose, "ALL_CHECKS", rules)


def test_each_check_is_in_one_of_the_tables() -> None:
    others = [f"{module}.{name}" for module, names in WITHOUT_SUCH_ERROR.items() for name in names.split()]
    assert sorted((*ERRORS, *others)) == sorted(RULES)


@pytest.mark.parametrize("name", ERRORS)
def test_the_error_of_a_check_is_the_first_line(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    state = ERRORS[name]()
    about_web = {*named("Service", KEY), *named("Address", *state.services[KEY].ingress_ips)}
    (error,) = [each for each in RULES[name].run(Survey(state)) if each.severity == "error"]
    assert not about_web.isdisjoint(error.subjects)
    found, status = run_why(state, monkeypatch)
    assert error.text in found.conclusion
    assert (found.remedy, status) == (str(error.remedy), Exit.WRONG)
    assert not found.conclusion.startswith("It works")


@pytest.mark.variants
@pytest.mark.parametrize("subject", [Subject("Service", KEY), Subject("Address", WEB)], ids=str)
@pytest.mark.parametrize("name", RULES)
def test_so_is_any_error_that_a_check_may_get(
    name: str, subject: Subject, monkeypatch: pytest.MonkeyPatch
) -> None:
    replace_check(RULES[name], (subject,), monkeypatch)
    found, status = run_why(HEALTHY, monkeypatch)
    assert found.conclusion.endswith(": it has a new fault")
    assert (found.verdict, found.remedy, status) == ("partial", "repair it", Exit.WRONG)


@pytest.mark.variants
@pytest.mark.parametrize("name", RULES)
def test_an_error_about_others_does_not_appear(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    others = *named("Service", "default/other"), *named("Address", "10.20.30.2"), *named("Node", "iris2")
    replace_check(RULES[name], others, monkeypatch)
    found, status = run_why(HEALTHY, monkeypatch)
    assert (found.verdict, status) == ("works", Exit.OK)
    assert {step.state for step in found.steps} == {"ok"}
