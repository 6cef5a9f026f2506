"""Tests what `crier why` says about a VIP that should leave its node.

The VIP of `web` is on iris1, one of three nodes; `endpoint(node)` is a pod.  A VIP leaves a cordoned node,
preferably for one with a ready pod, and a terminating pod of a Local Service.  `CASES` maps a
part of the expected text to the cluster, whose clock is in 2027.  Without `keeping`, connection persistence,
a move waits until no connection is open.  `with_failed_tests` fails test connections through a node.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from crier.diagnosis.overview import overview
from crier.documents.speaker_documents import KeepingStatus
from crier.inspect.cluster import ClusterState
from crier.kube.model.endpoints import Endpoint
from crier.kube.model.move_history import PastMove
from crier_cli.why.command import explain
from crier_cli.why.explanation import choose_steps
from tests.crier_cli.builders import (
    NODES,
    change_documents,
    cluster,
    cordon,
    with_avoided_node,
    with_failed_tests,
)
from tests.speaker.controlplane.builders import endpoint, slice_of

TERMINATING = endpoint("iris1", ready=False, serving=True, terminating=True)


def on_iris1(*pods: Endpoint, policy: str = "Cluster") -> ClusterState:
    state = change_documents(cluster(placed={"web": "iris1"}), keeping=KeepingStatus(enabled=True))
    web = replace(state.services["default/web"], external_traffic_policy=policy)
    return replace(state, services={web.key: web}, slices=(slice_of("web", *pods),))


ELSEWHERE = on_iris1(TERMINATING, endpoint("iris2"), policy="Local")
SPREAD = on_iris1(endpoint("iris1"), endpoint("iris3"))
CASES = {
    "the node is cordoned, and the addresses move to iris3 as soon as": cordon(SPREAD, "iris1"),
    "move to iris2 as soon as": with_failed_tests(cordon(SPREAD, "iris1"), "iris3"),
    "but no other node can take over (iris2: it is cordoned, not ready": cordon(SPREAD, *NODES),
    "but the addresses stay until its pods terminate": cordon(on_iris1(endpoint("iris1")), "iris1"),
    "stay until a pod is ready elsewhere": cordon(on_iris1(TERMINATING, policy="Local"), "iris1"),
    "its pods are terminating, and a ready one runs on iris2": ELSEWHERE,
    "(iris2: it is cordoned": cordon(ELSEWHERE, "iris2"),
    "(iris2: test connections through it fail": with_failed_tests(ELSEWHERE, "iris2"),
    "(iris2: a move there was undone, so the Service avoids it (until 2027-": with_avoided_node(
        ELSEWHERE, "iris2"
    ),
    "without connection persistence on iris1, iris2": change_documents(ELSEWHERE, keeping=KeepingStatus()),
}


@pytest.mark.parametrize("text", CASES)
def test_the_step_says_what_a_move_waits_for(text: str) -> None:
    state = CASES[text]
    (step,) = [each for each in explain(state, state.services["default/web"]).steps if each.step == "node"]
    assert text in step.text


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        (
            {"session_affinity": "ClientIP"},
            "ClientIP), so the addresses stay until the node's pods or its speaker go",
        ),
        ({"tcp_ports": (21, 30000)}, "port range, so the addresses move to iris3 only when they are idle"),
    ],
)
def test_the_short_form_names_the_sessions_for_which_a_vip_stays(fields, text) -> None:
    web = replace(SPREAD.services["default/web"], **fields)
    state = cordon(replace(SPREAD, services={web.key: web}), "iris1")
    assert any(text in step.text for step in choose_steps(explain(state, web)))


def test_why_and_status_know_last_nights_move_without_events() -> None:
    web, move = (
        SPREAD.services["default/web"],
        PastMove.of(SPREAD.read_at - 30_000, "gone", "iris1", "no answer from gone", "owner_failed"),
    )
    web = replace(web, history=web.format_history_with(move))
    state = replace(SPREAD, services={web.key: web}, events=())
    explanation = explain(state, web)
    assert any(f"from gone at {move.at} (no answer from gone)" in step.text for step in explanation.steps)
    moves = *explanation.moves, *overview(state).moves
    assert [(each.why, each.cause) for each in moves] == [("no answer from gone", "owner_failed")] * 2
