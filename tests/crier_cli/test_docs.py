"""Runs every command in the guide to `crier`, and checks the guide for completeness.

The fixture `stage` is an API server, embedded or real, without a running controller or speaker.  It has the
nodes iris1 and iris2, the pool `one`, and the Services `web` (192.0.2.1) and `waits` (no address).  `crier`
runs the command in this process.  The exit statuses `WRONG` (a problem was found) and `PARTIAL` (a pod did
not answer) are normal here.  `verbs()` lists the subcommands.
"""

from __future__ import annotations

import re
import shlex
import subprocess
from pathlib import Path

import pytest

from crier_cli.common.exit_status import Exit
from crier_cli.main import verbs
from tests.crier_cli.command import TIMEOUT, crier
from tests.crier_cli.conftest import Stage

DOCS = Path(__file__).parents[2] / "docs"
GUIDE = (DOCS / "operate/cli.md").read_text(encoding="utf-8")
COMMANDS = [
    line
    for block in re.findall(r"^```sh\n(.*?)^```", GUIDE, re.DOTALL | re.MULTILINE)
    for line in block.splitlines()
    if line
]
TEST_NAMES = {"node-1": "iris1", "lan": "one"}
"""Names in the document, and the names that replace them on the test's API server."""


def test_the_document_has_commands() -> None:
    assert len(COMMANDS) >= 18
    assert {command.split()[0] for command in COMMANDS} == {"crier", "kubectl"}


@pytest.mark.system
@pytest.mark.parametrize("command", [line for line in COMMANDS if line.startswith("crier")])
def test_a_crier_command(stage: Stage, command: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    arguments = [TEST_NAMES.get(word, word) for word in shlex.split(command)[1:]]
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


def test_every_subcommand_is_documented() -> None:
    # The first cell of a row names one subcommand, or two with a comma.
    assert set(re.findall(r"(?:^\||,) `crier ([a-z-]+)", GUIDE, re.MULTILINE)) == set(verbs())


@pytest.mark.parametrize("status", list(Exit))
def test_every_exit_status_is_documented(status: Exit) -> None:
    assert f"| {status.value} |" in GUIDE
