"""Runs every command in docs/cli.md, and checks that the output has every field that the document names."""

from __future__ import annotations

import dataclasses
import re
import shlex
import subprocess
from pathlib import Path

import pytest

from crier.diagnosis.history import Move, Outage
from crier.diagnosis.lines import ControllerLine, FamilyLine, NodeLine, PoolLine, SessionLine, VersionLine
from crier.diagnosis.overview import Overview, Problem
from crier.diagnosis.vips import Cause, VipLine
from crier.inspect.local_probe import Answer
from crier.inspect.objects import Event
from crier_cli import rebalance, undrain
from crier_cli.common.command import Exit
from crier_cli.doctor import Check, Report
from crier_cli.drain import command as drain
from crier_cli.drain.steps import Moved, Stuck
from crier_cli.main import verbs
from crier_cli.simulate import Shift, Simulation
from crier_cli.verify import command as verify
from crier_cli.why import command as why
from crier_cli.why.egress import Sender, SourcePorts
from tests.crier_cli.command import TIMEOUT, crier
from tests.crier_cli.conftest import Stage

DOCUMENT = Path(__file__).parents[2] / "docs" / "cli.md"
TEXT = DOCUMENT.read_text(encoding="utf-8")
COMMANDS = [
    line
    for block in re.findall(r"^```sh\n(.*?)^```", TEXT, re.DOTALL | re.MULTILINE)
    for line in block.splitlines()
    if line
]
HERE = {"node-1": "iris1", "lan": "one"}
"""Names in the document, and the names that replace them on the test's API server."""


def test_the_document_has_commands() -> None:
    assert len(COMMANDS) >= 18
    assert {command.split()[0] for command in COMMANDS} == {"crier", "kubectl"}


@pytest.mark.system
@pytest.mark.parametrize("command", [line for line in COMMANDS if line.startswith("crier")])
def test_a_crier_command(stage: Stage, command: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    arguments = [HERE.get(word, word) for word in shlex.split(command)[1:]]
    if arguments[0] in ("drain", "undrain"):
        # no speaker runs in this test, so no move can be verified
        arguments += ["--force", "--move-timeout", "0.5"]
    done = crier(stage.kubeconfig, *arguments, "--timeout", TIMEOUT)
    assert done.returncode in (Exit.OK, Exit.WRONG, Exit.PARTIAL), done.stderr
    if arguments[0] == "rebalance":
        assert "no speaker can confirm a move" in done.stderr
    else:
        assert done.stdout


@pytest.mark.system
@pytest.mark.parametrize("stage", ["kube"], indirect=True)
@pytest.mark.parametrize("command", [line for line in COMMANDS if line.startswith("kubectl create")])
def test_a_kubectl_command(stage: Stage, command: str) -> None:
    done = subprocess.run(
        [*shlex.split(command), f"--kubeconfig={stage.kubeconfig}", "--dry-run=server"],
        capture_output=True, text=True, timeout=60, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    role = re.search(r"role=([a-z-]+)", command)
    if role:
        kind = "clusterroles" if "clusterrole=" in command else "namespaces/metallb-system/roles"
        assert stage.rest.get(f"/apis/rbac.authorization.k8s.io/v1/{kind}/{role[1]}"), (
            "it binds what there is"
        )


def test_every_verb_is_documented() -> None:
    told = set(re.findall(r"^\| `crier ([a-z-]+)|, `crier ([a-z-]+)", TEXT, re.MULTILINE))
    assert {one or other for one, other in told} == set(verbs())


@pytest.mark.parametrize(
    "record",
    [
        Overview, VersionLine, NodeLine, SessionLine, PoolLine, FamilyLine, VipLine, ControllerLine, Move,
        Outage, Problem, Cause, why.Explanation, why.Step, why.NodeRole, Answer, Event, Simulation, Shift,
        drain.Drained, undrain.Undrained, Moved, rebalance.Rebalanced, rebalance.Planned, Stuck, Report,
        Check, verify.Verification, Sender, SourcePorts,
    ],
)  # fmt: skip
def test_every_json_field_is_documented(record: type) -> None:
    described = DOCUMENT.with_name("json.md").read_text(encoding="utf-8")
    missing = [each.name for each in dataclasses.fields(record) if f"`{each.name}`" not in described]
    assert missing == []


@pytest.mark.parametrize("status", list(Exit))
def test_every_exit_status_is_documented(status: Exit) -> None:
    assert f"| {status.value} |" in TEXT
