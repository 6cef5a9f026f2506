"""Runs the command `crier` in the test's process, and returns what it prints."""

from __future__ import annotations

import io
import json
import os
import sys
from contextlib import redirect_stderr, redirect_stdout
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from crier_cli.common.exit_status import Exit
from crier_cli.main import main
from tests.crier_cli.conftest import Stage

CRIER = Path(sys.executable).parent / "crier"
CLUSTER_SUBCOMMANDS = (
    "status",
    "pools",
    "history",
    "events",
    "why",
    "simulate",
    "drain",
    "undrain",
    "rebalance",
    "doctor",
    "support-bundle",
)
TIMEOUT = "30"
"""Timeout of each request in seconds.  It is long, because only an overloaded machine needs it."""
ARGUMENTS = {
    "why": ["web"],
    "simulate": ["fail", "iris1"],
    "drain": ["iris1"],
    "undrain": ["iris1", "--speaker-timeout=0.1"],
}


@dataclass(frozen=True, slots=True)
class Finished:
    returncode: int
    stdout: str
    stderr: str


def crier(kubeconfig: Path | str, *arguments: str) -> Finished:
    """Run a subcommand in this process, because starting Python takes longer than the subcommand."""
    out, err = io.StringIO(), io.StringIO()
    before = os.environ.get("KUBECONFIG")
    os.environ["KUBECONFIG"] = str(kubeconfig)
    try:
        with redirect_stdout(out), redirect_stderr(err):
            try:
                status = main(list(arguments))
            except SystemExit as end:
                status = int(end.code or 0)
    finally:
        if before is None:
            del os.environ["KUBECONFIG"]
        else:
            os.environ["KUBECONFIG"] = before
    return Finished(status, out.getvalue(), err.getvalue())


def crier_json(stage: Stage, *arguments: str, status: Exit) -> dict[str, Any]:
    done = crier(stage.kubeconfig, *arguments, "--json", "--timeout", TIMEOUT)
    assert done.returncode == status, done.stdout + done.stderr
    output: dict[str, Any] = json.loads(done.stdout)
    assert output["apiVersion"] == "crier.dev/v1"
    return output
