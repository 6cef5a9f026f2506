"""Tests what the subcommands say about connection persistence, which keeps connections when a VIP moves.

Speakers report it as `keeping`.  `cluster()` is a healthy cluster with the nodes iris1 to iris3, in which
iris3 has the VIP of default/web.  `local` gives a Service the policy Local and a pod on only that node.
`doctor_checks`, `overview` and `explain` are the results of `crier doctor`, `status` and `why`.  After a
drain, a node still serves its old connections, which `report_connections` counts.
"""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import msgspec
import pytest
import trio

from crier.diagnosis.overview import overview
from crier.documents.bpf_problems import ProblemCode
from crier.documents.speaker_documents import KeepingStatus, SpeakerDocument, decode
from crier.inspect.cluster import ClusterState
from crier.inspect.objects import ProgramPod
from crier.inspect.pod_client import Unreachable
from crier_cli.common.exit_status import Exit
from crier_cli.drain import command as drain
from crier_cli.drain.command import report_connections
from crier_cli.why.command import explain
from tests.crier_cli.builders import NODES, change_documents, cluster, doctor_checks

WORKS = KeepingStatus(enabled=True)
BROKEN = KeepingStatus(
    enabled=True, problem="the speaker lacks the capability NET_ADMIN", code="no_capability"
)
OFF = KeepingStatus()  # worth a hint only if another node has it on


def keeping(*statuses: KeepingStatus, **fields: Any) -> ClusterState:
    """Return a cluster whose three speakers report these states."""
    return change_documents(cluster(**fields), keeping=dict(zip(NODES, statuses, strict=True)).get)


def find_hints(state: ClusterState) -> dict[str, list[tuple[str, str]]]:
    """Return text and remedy of all that is not ok, by subcommand."""
    checks = doctor_checks(state)
    steps = explain(state, state.services["default/web"]).steps
    return {
        "doctor": [(str(check.text), check.advice) for check in checks if check.state != "ok"],
        "status": [(str(problem), problem.remedy) for problem in overview(state).problems],
        "why": [(str(step.text), step.remedy) for step in steps if step.state != "ok"],
    }


def test_each_subcommand_names_the_nodes_and_the_reason_and_finds_no_failure() -> None:
    state = keeping(BROKEN, OFF, BROKEN)
    hints = find_hints(state)
    assert [text[:6] for text, _ in hints.pop("why")] == ["iris3:"], "only the node that has the address"
    for subcommand, ((broken, remedy), (off, _)) in hints.items():
        assert broken.startswith("iris1, iris3:"), subcommand
        assert off.startswith("iris2:"), subcommand
        assert "NET_ADMIN" in remedy
        assert broken.endswith(BROKEN.problem), subcommand
        assert off.endswith("--keep-connections=false"), subcommand
    assert overview(state).healthy
    assert "fail" not in {check.state for check in doctor_checks(state)}
    assert explain(state, state.services["default/web"]).healthy


def test_a_refusal_of_the_kernel_is_a_problem_with_the_words_of_the_verifier() -> None:
    why = "Linux 8.0.0 refuses the BPF program: Permission denied (verifier: R2 !read_ok)"
    state = keeping(WORKS, KeepingStatus(enabled=True, problem=why, code=ProblemCode.KERNEL_REFUSES), WORKS)
    (problem,) = overview(state).problems
    assert problem.severity == "warning"
    assert str(problem).startswith("iris2:")
    assert str(problem).endswith(why)
    # Only the check which says that all nodes are fine has these words.
    assert not [check for check in doctor_checks(state) if "have connection persistence" in check.text]


@pytest.mark.parametrize("status", [WORKS, OFF])
def test_nothing_is_said_if_all_nodes_keep_connections_or_it_is_off(status: KeepingStatus) -> None:
    assert not any(find_hints(keeping(status, status, status)).values())


def test_why_leaves_out_nodes_that_cannot_get_the_address() -> None:
    assert find_hints(keeping(WORKS, BROKEN, WORKS, local={"web": "iris1"}))["why"] == []


@pytest.mark.parametrize(
    ("counts", "flags", "result", "text"),
    [
        ([3, 0], "", (6, Exit.OK), "still need iris1: 6; --wait-for-connections"),
        ([3, "gone", 1, 0], "wait", (0, Exit.OK), "no open connection needs iris1"),
        ([3, 2], "wait", (4, Exit.WRONG), "still need iris1: 4 after 9 s; --close-connections"),
        ([None], "wait", (None, Exit.OK), "none to wait for"),
        (["gone"], "", (None, Exit.OK), "not counted: the speaker on iris1 does not answer"),
        ([3, "gone"], "wait", (None, Exit.PARTIAL), "not counted"),
        ([3, 3, 0], "close", (0, Exit.OK), "no open connection needs iris1"),
        ([3], "wait close", (6, Exit.WRONG), "still need iris1: 6 after 24 s"),
    ],
)
async def test_a_drain_counts_the_connections_and_can_wait_for_them(
    autojump_clock: object, counts: list[Any], flags: str, result: tuple[int | None, Exit], text: str
) -> None:
    """`counts`: the connections of each of two VIPs, in one answer after the other; the last one repeats.

    "gone" is no answer, and None a node without persistence.  `result` is the sum for both VIPs, and the exit
    status: WRONG if the wait times out, PARTIAL if it ends without an answer.
    """
    answers, said = iter(counts), list[str]()

    async def fetch(pod: ProgramPod, path: str, *_: object) -> SpeakerDocument:
        await trio.lowlevel.checkpoint()
        assert (pod.node, path.partition("&")[0]) == ("iris1", "/status?connections=now")
        if isinstance(count := next(answers, counts[-1]), str):
            raise Unreachable(count)
        by_vip = None if count is None else {"10.20.30.1": count, "2001:db8::1": count}
        status = {"node": "iris1", "keeping": {"enabled": True, "problem": "", "connections": by_vip}}
        return decode(msgspec.json.encode(status), SpeakerDocument)

    options = SimpleNamespace(
        wait_for_connections="wait" in flags, close_connections="close" in flags, connections_timeout=9.0
    )
    api = SimpleNamespace(patch=AsyncMock())
    command: Any = SimpleNamespace(
        api=api, pods=SimpleNamespace(fetch=fetch), options=options, say=said.append
    )
    assert await report_connections(command, cluster(), "iris1") == result
    assert text in said[-1]
    assert any("default/web (" in line for line in said) == bool(result[0] or "close" in flags)
    annotations = [each.args[2]["metadata"]["annotations"] for each in api.patch.call_args_list]
    assert annotations == [
        {"crier.dev/close-connections": each} for each in ("true", None) if "close" in flags
    ]


@pytest.mark.parametrize(
    ("flags", "warns"),
    [
        ("--connections-timeout 9", True),
        ("--connections-timeout 9 --wait-for-connections", False),
        ("", False),
    ],
)
def test_a_timeout_without_waiting_gets_a_warning_before_the_cluster_is_read(
    flags: str, warns: bool, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    drain.main(["iris1", "--kubeconfig", str(tmp_path / "missing"), *flags.split()])
    assert ("no effect without --wait-for-connections" in capsys.readouterr().err) == warns
