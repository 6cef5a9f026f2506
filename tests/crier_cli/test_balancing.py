"""Tests that each subcommand says which nodes take no part in layer 2 balancing (`--balance`), and why.

`cluster()` is a healthy cluster with the nodes iris1 to iris3 and the Service default/web.  With balancing,
the node that has a VIP passes a *share* of its connections to each other node.  `change_documents` and
`change_vips` change the speakers' reports; a function gets the node's name.
"""

from __future__ import annotations

from dataclasses import replace

from crier.diagnosis.overview import overview
from crier.documents.speaker_documents import BalancingStatus
from crier.inspect.cluster import ClusterState
from crier_cli.verify.findings import check_speakers
from crier_cli.why.command import explain
from tests.crier_cli.builders import NODES, change_documents, change_vips, cluster, doctor_checks

WORKS = BalancingStatus(enabled=True)
BROKEN = BalancingStatus(enabled=True, problem="nftables: Operation not supported")
OFF = BalancingStatus()


def balancing(*statuses: BalancingStatus) -> ClusterState:
    """Return a cluster whose three speakers report these states."""
    return change_documents(cluster(), balancing=dict(zip(NODES, statuses, strict=True)).get)


def find_warnings(state: ClusterState) -> dict[str, list[str]]:
    """Return the warnings of each subcommand about the cluster."""
    steps = explain(state, state.services["default/web"]).steps
    return {
        "doctor": [str(check.text) for check in doctor_checks(state) if check.state != "ok"],
        "status": [str(problem) for problem in overview(state).problems],
        "why": [str(step.text) for step in steps if step.state != "ok"],
        "verify": [str(check) for check in check_speakers(state) if check.state != "ok"],
    }


def test_each_subcommand_names_the_node_and_the_reason() -> None:
    state = balancing(WORKS, BROKEN, OFF)
    for subcommand, texts in find_warnings(state).items():
        assert [text[:5] for text in texts] == ["iris2", "iris3"], subcommand
        assert texts[0].endswith(BROKEN.problem), subcommand
        assert texts[1].endswith("runs without --balance"), subcommand
    assert overview(state).healthy, "the node with the address serves its connections itself"
    assert explain(state, state.services["default/web"]).healthy


def test_nodes_with_the_same_reason_are_one_problem() -> None:
    (problem,) = overview(balancing(BROKEN, WORKS, BROKEN)).problems
    assert problem.about == "iris1, iris3"


def test_nothing_is_said_if_all_nodes_balance_or_none() -> None:
    for status in (WORKS, OFF):
        assert not any(find_warnings(balancing(status, status, status)).values())


def test_the_shares_are_those_of_the_node_with_the_vip() -> None:
    """Each node reports other shares, which depend on its own tests.  Only the owner's are in use."""
    state = change_vips(cluster(), lambda node, _: {"shares": {node: 1.0}})
    for order in (state.speakers, state.speakers[::-1]):
        vip = overview(replace(state, speakers=order)).vips[0]
        assert vip.shares == {vip.owner: 1.0}
