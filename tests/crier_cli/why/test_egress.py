"""Tests what the subcommands say about egress: a Service's pods send from its address, by SNAT.

The nodes iris1 to iris3 each have a pod of `web`, and each speaker reports an `EgressStatus`, which is
`enabled` by `--egress`.  `why`, `doctor_checks` and `overview` are the results of `crier why`,
`doctor` and `status`.  `change_documents` changes the `/status` of all speakers; a function gets the node's
name.  An `EgressService` has the Service, its pods that send and that wait, its addresses and its problems.
An `EgressAddress` has the node's source ports, the networks that are `replying`, and the `unreplied` servers.
An `EgressProblem` has a kind, subjects, a text and an annotation that would help.  `render` prints the short
output of `crier why`, and `render_all` the wide one.  `with_sessions` replaces layer 2 with BGP.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import asdict, replace
from typing import Any

import pytest
from msgspec.structs import replace as change

from crier.diagnosis.overview import overview
from crier.documents.speaker_documents import (
    EgressAddress,
    EgressProblem,
    EgressService,
    EgressStatus,
    GatewayStatus,
)
from crier.inspect.cluster import ClusterState, Speaker
from crier_cli.common.election import elect, elect_after_failure
from crier_cli.drain.command import count_outgoing
from crier_cli.why.command import explain
from crier_cli.why.explanation import Explanation, Step, render, render_all
from tests.crier.diagnosis.builders import ESTABLISHED, with_sessions
from tests.crier_cli.builders import NODES, change_documents, cluster, doctor_checks, pod
from tests.crier_cli.why.rendering import printed_lines
from tests.speaker.controlplane.builders import endpoint, slice_of

VIP = "10.20.30.1"
EGRESS = {"crier.dev/egress": "true"}
# host_network and two_services leave out only some pods, so they are warnings.  So is an unknown kind.
KINDS = (
    "pool", "host_network", "two_services", "no_ports", "no_rules", "bypassed", "no_path", "not_passed_on",
    "replies_dropped", "replies_not_forwarded", "no_replies", "ports_exhausted", "of_a_newer_speaker",
)  # fmt: skip
REPLIED = EgressAddress(
    VIP, ports=4096, used_ports=7, reply_age=3, replying=("192.0.2.0/24",), connections=33
)


def sending(node: str, *problems: EgressProblem, **fields: Any) -> EgressStatus:
    """Return the report of a node whose pod sends from the VIP, and gets replies."""
    usual = EgressService("default/web", (f"web-{node}",), (), (REPLIED,), problems)
    return EgressStatus(enabled=True, services=(change(usual, **fields),))


def with_egress(
    report: Callable[[str], EgressStatus] = sending, annotations: dict[str, str] = EGRESS
) -> ClusterState:
    """Return a cluster in which `web` asks for egress, and each node's speaker sends `report(node)`."""
    state = cluster({"web": (VIP,), "other": ("10.20.30.2",)})
    web = replace(state.services["default/web"], annotations=annotations, selector={"app": "web"})
    return change_documents(replace(state, services={**state.services, web.key: web}), egress=report)


def with_pods(state: ClusterState, *pods: Any) -> ClusterState:
    return replace(state, slices=(slice_of("web", *pods), *state.slices[1:]))  # slice 0 is that of `web`


def why(state: ClusterState, name: str = "web") -> Explanation:
    return explain(state, state.services[f"default/{name}"])


def egress_steps(state: ClusterState, name: str = "web") -> list[Step]:
    return [step for step in why(state, name).steps if step.step == "egress"]


def show(explanation: Explanation, how: Any = render) -> str:
    return re.sub(" +", " ", " ".join(printed_lines(explanation, how)))


def find_only_problem(state: ClusterState, *, is_broken: bool = True) -> Step:
    """Check that all subcommands name the same one problem, only for `web`.  Return its step in `why`."""
    (step,) = [step for step in egress_steps(state) if step.state in ("warn", "fail")]
    (check,) = [check for check in doctor_checks(state) if check.name == "egress"]
    (problem,) = overview(state).problems
    assert (str(step.text), step.remedy) == (str(check.text), check.advice) == (str(problem), problem.remedy)
    explanation, usual = why(state), why(with_egress())
    assert check.state == step.state == ("fail" if is_broken else "warn")
    assert explanation.healthy == overview(state).healthy == (not is_broken)
    expected = (
        (f"Its egress fails: {step.text}", step.remedy)
        if is_broken
        else (str(usual.conclusion), usual.remedy)
    )
    assert (str(explanation.conclusion), explanation.remedy) == expected
    for how in (render, render_all):
        assert step.text.summary in show(explanation, how)
        assert step.remedy in show(explanation, how)
    assert show(explanation).count(step.remedy) == 1
    assert egress_steps(state, "other") == []
    return step


def test_why_shows_the_pods_and_ports_of_each_node() -> None:
    alone = (change(REPLIED, ports=60000, used_ports=1, keeps_source_ports=True),)
    reports = {"iris1": sending("iris1", waiting=("new",)), "iris2": sending("iris2", addresses=alone)}
    state = with_egress(lambda node: reports.get(node, EgressStatus(enabled=True)))
    state = with_pods(state, *map(endpoint, reports))
    for how in (render, render_all):
        text = show(why(state), how)
        assert f"2 pods on iris1, iris2 send from {VIP} to the outside" in text
        assert f"iris1 web-iris1, new (waits) {VIP}: 7 of 4096 in use -" in text
        assert f"iris2 web-iris2 {VIP}: 1 of 60000 in use, pods keep their own" in text
    assert asdict(why(state))["egress"][0] == {
        "node": "iris1",
        "pods": ("web-iris1",),
        "waiting": ("new",),
        "addresses": (
            {
                "address": VIP,
                "ports": 4096,
                "used_ports": 7,
                "keeps_source_ports": False,
                "reply_age": 3,
                "replying": ("192.0.2.0/24",),
                "unreplied": (),
                "connections": 33,
            },
        ),
        "problems": (),
    }
    assert overview(state).problems == ()
    assert [check.state for check in doctor_checks(state) if check.name == "egress"] == ["ok"]


def test_a_node_without_pods_and_ports_has_a_row_with_its_problem() -> None:
    state = with_egress(lambda node: sending(node, EgressProblem("pool", (), "none"), pods=(), addresses=()))
    assert "Egress NODE PODS SOURCE PORTS PROBLEMS iris1 - - pool" in show(why(state))


def test_without_the_annotation_no_subcommand_speaks_of_egress() -> None:
    assert "egress" not in show(why(cluster()), render_all).lower()
    assert "egress" not in {check.name for check in doctor_checks(cluster())}


def test_why_names_the_destinations() -> None:
    (step,) = egress_steps(with_egress(annotations=EGRESS | {"crier.dev/egress-to": "198.51.100.0/24"}))
    assert str(step.text).endswith(f"send from {VIP} to 198.51.100.0/24; 192.0.2.0/24 replied 3 s ago")


@pytest.mark.parametrize("kind", KINDS)
def test_each_problem_is_one_finding_with_a_remedy(kind: str) -> None:
    problem = EgressProblem(kind, ("x",), "it fails, so the pods send from the node's address")
    state = with_egress(lambda node: sending(node) if node == "iris1" else sending(node, problem))
    step = find_only_problem(
        state, is_broken=kind not in ("host_network", "two_services", "of_a_newer_speaker")
    )
    assert str(step.text) == f"default/web: on iris2, iris3: {problem.text}"
    assert step.remedy
    # `grade` says how certain the cause is.  For these kinds, it is only a guess.
    assert (step.grade == "possible") == (kind in ("no_ports", "no_path", "no_replies", "of_a_newer_speaker"))
    (works,) = [str(step.text) for step in egress_steps(state) if step.state == "ok"]
    # After a warning, all nodes still count as working; after a failure, only iris1 does.
    assert works.startswith("3 pods" if step.state == "warn" else "1 pod on iris1 sends")


def test_a_wrong_annotation_is_a_finding() -> None:
    state = with_egress(lambda _: EgressStatus(enabled=True), {"crier.dev/egress": "on"})
    step = find_only_problem(state)
    assert str(step.text).endswith("its address: annotation crier.dev/egress: 'on' is no switch")
    assert step.remedy == 'write "true" or "false": kubectl -n default edit service web'


def test_a_missing_component_is_a_finding() -> None:
    step = find_only_problem(with_egress(lambda _: EgressStatus()))
    assert str(step.text).endswith("no speaker runs with --egress")
    assert step.remedy.startswith("add the component egress")


def test_a_speaker_that_does_not_report_the_service_of_its_pod_may_lack_a_permission() -> None:
    step = find_only_problem(
        with_egress(lambda node: EgressStatus(enabled=True) if node == "iris2" else sending(node)),
        is_broken=False,
    )
    assert "the speaker sees none of them; possible causes: it lacks the permission" in step.text
    assert step.remedy.endswith("logs speaker-iris2")


def test_a_speaker_without_egress_is_a_finding_only_if_its_node_has_pods() -> None:
    state = with_egress(lambda node: EgressStatus() if node == "iris3" else sending(node))
    assert "on iris3, its pods do not send from its address" in find_only_problem(state).text
    slices = tuple(replace(each, endpoints=each.endpoints[:2]) for each in state.slices)  # without iris3
    assert [step.state for step in egress_steps(replace(state, slices=slices))] == ["ok"]


def test_nothing_is_claimed_about_a_node_whose_speaker_is_silent() -> None:
    state = with_egress()
    silent = Speaker(pod("iris3"), error="no answer")
    works, unknown = egress_steps(replace(state, speakers=(*state.speakers[:2], silent)))
    assert str(works.text).startswith("2 pods on iris1, iris2 send")
    assert unknown.state == "skipped"
    assert "pods on iris3" in unknown.text


def test_a_service_without_a_ready_pod_fails_although_speakers_announce_it() -> None:
    state = with_pods(with_egress(), endpoint("iris1", ready=False))
    assert [str(each) for each in overview(state).problems] == ["default/web: its pod is not ready"]
    assert not overview(state).healthy
    explanation = why(state)
    assert str(explanation.conclusion) == "It does not work: its pod is not ready"
    assert [step.step for step in explanation.steps if step.state != "ok"] == ["endpoints"]
    # Egress keeps the address announced, so each node has a rank among the candidates.
    assert all(node.rank for node in explanation.nodes), "the candidates are those of the speakers"


def test_a_simulation_knows_that_the_address_stays_without_the_last_pod() -> None:
    state = with_pods(with_egress(), endpoint("iris1"))
    for report, stays in ((sending, True), (lambda _: EgressStatus(), False)):
        # As `crier simulate fail iris1` does.  With egress, the address keeps an owner without any pod.
        after = elect_after_failure(elect(change_documents(state, egress=report)), "iris1")
        assert bool(after.owner(after.plan.decisions["default/web"])) == stays


def test_many_nodes_give_one_finding_and_a_short_table() -> None:
    state = with_egress()
    document = state.speaker_reports["iris1"]
    speakers = []
    for node in (f"node-{number}" for number in range(100, 300)):
        problems = [EgressProblem("host_network", (), f"pod of {node}")] if node >= "node-250" else []
        report = sending(node, *problems, pods=tuple(f"{node}-{number}" for number in range(50)))
        # `view="own"` is the short `/status` of large clusters, with only the node's own VIPs.
        speakers.append(Speaker(pod(node), change(document, node=node, vips=(), egress=report, view="own")))
    state = replace(state, speakers=(*state.speakers, *speakers))
    (step,) = [step for step in egress_steps(state) if step.state == "warn"]
    assert str(step.text).endswith(
        "of node-250; a similar problem is on node-251, node-252, node-253 and 46 more"
    )
    explanation = why(state)
    short = show(explanation)
    assert "Egress, 10 of 203 nodes" in short
    assert "node-250-2 and 47 more" in short, "the nodes with a problem come first"
    assert "node-100-49" in show(explanation, render_all)


def test_the_words_of_a_speaker_stay_text() -> None:
    problem = EgressProblem("pool\x1b[2J", (), "[bold]a\x1b[2J")
    explanation = why(with_egress(lambda node: sending(node, problem, pods=("[red]b\x1b[H",))))
    for how in (render, render_all):
        text = show(explanation, how)
        assert "\x1b" not in text
        assert r"[bold]a\x1b[2J" in text
        assert r"[red]b\x1b[H" in text


@pytest.mark.parametrize(
    ("address", "words"),
    [
        (EgressAddress(VIP, ports=4096, used_ports=7, connections=7), "no recent reply"),
        (EgressAddress(VIP, unreplied=("203.0.113.9",), connections=0), "no reply from 203.0.113.9"),
    ],
)
def test_without_evidence_a_node_is_not_tested(address: EgressAddress, words: str) -> None:
    """Only a recent reply proves that egress works."""
    state = with_egress(
        lambda node: sending(node, addresses=(address,)) if node == "iris3" else sending(node)
    )
    works, unknown = egress_steps(state)
    assert (works.state, unknown.state, why(state).healthy) == ("ok", "skipped", True)
    assert str(unknown.text).startswith("not tested: 1 pod on iris3")
    assert str(unknown.text).endswith(words)
    assert "egress" in why(state).untested
    nowhere = with_egress(lambda node: sending(node, addresses=(address,)))
    assert [check.state for check in doctor_checks(nowhere) if check.name == "egress"] == ["skipped"]


def test_a_network_that_may_not_reply_is_a_warning_with_the_annotation_to_paste() -> None:
    def find_command(annotation: str) -> str:
        doubt = EgressProblem("doubtful_network", ("10.50.0.0/24",), "replies may not arrive", annotation)
        return find_only_problem(with_egress(lambda node: sending(node, doubt)), is_broken=False).command

    annotation = "crier.dev/egress-except=10.50.0.0/24"
    assert find_command(annotation) == f"kubectl -n default annotate --overwrite service web {annotation}"
    # A speaker's text must not become a flag of the command.
    assert "--all" not in find_command("--all")


def test_a_service_between_two_jobs_is_healthy() -> None:
    state = with_pods(with_egress(lambda _: EgressStatus(enabled=True)))  # no pod at all
    assert overview(state).healthy
    assert why(state).healthy
    assert "but no pod with app=web runs now, which is normal" in why(state).conclusion
    assert why(state).grade == ""  # there is no fault
    assert str(egress_steps(state)[0].text).startswith("no speaker reports a pod")
    assert "no address to SNAT" in str(explain(state, replace(state.services["default/web"], ingress_ips=())))


def test_a_drain_counts_outgoing_connections() -> None:
    assert count_outgoing(with_egress(), "iris1") == 33  # from `REPLIED`


@pytest.mark.parametrize(
    ("also_silent", "gateway", "words"),
    [((), "", "replies to the pods on iris1, iris2"), ((), "active", "no interface to the pool's gateway"),
     (("192.0.2.9",), "active", "")],
)  # fmt: skip
def test_other_nodes_show_whether_a_silent_server_is_down(
    also_silent: tuple[str, ...], gateway: str, words: str
) -> None:
    """iris3 gets no reply from a server.  That is its fault, unless the other nodes get none either.

    `gateway` is the state of the pool's gateway on the other nodes; iris3 has none.  `words` is the
    evidence in the conclusion, or "" if there is no fault.
    """
    silent, others = EgressAddress(VIP, unreplied=("192.0.2.9",)), change(REPLIED, unreplied=also_silent)
    state = with_egress(lambda node: sending(node, addresses=(silent if node == "iris3" else others,)))
    gateways = (GatewayStatus("default", "10.20.30.254/24", "eth2", gateway),) if gateway else ()
    explanation = why(change_documents(state, gateways=lambda node: () if node == "iris3" else gateways))
    assert str(explanation.conclusion).startswith("Its egress fails: default/web: on iris3") == bool(words)
    assert explanation.healthy == (not words)
    assert words in explanation.conclusion


@pytest.mark.parametrize(("silent_on", "is_healthy"), [(NODES, True), (NODES[:1], False)])
def test_with_bgp_a_dead_server_does_not_prove_a_missing_path(
    silent_on: tuple[str, ...], is_healthy: bool
) -> None:
    """`no_path`: nodes cannot pass replies on.  With BGP, it is an error only if replies differ by node."""

    def report(node: str) -> EgressStatus:
        address = change(REPLIED, unreplied=("192.0.2.9",) if node in silent_on else ())
        return sending(
            node, EgressProblem("no_path", ("iris2",), "no test frame returns"), addresses=(address,)
        )

    assert why(with_sessions(with_egress(report), **dict.fromkeys(NODES, ESTABLISHED))).healthy == is_healthy
