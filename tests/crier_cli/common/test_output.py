"""Tests the output of `crier` with hostile text, closed pipes and full disks.

The fixture `stage` is an API server, embedded or real, without a running controller or speaker.  It has the
nodes iris1 and iris2, the pool `one`, and the Services `web` (192.0.2.1) and `waits` (no address).  `crier`
runs the command in this process.  Without speakers, a subcommand may exit with `WRONG` (a problem was found)
or `PARTIAL` (a pod did not answer).  A failed write gives `WRONG`, too.  `ARGUMENTS` has valid arguments for
each subcommand, and `CRIER` is the installed program.
"""

from __future__ import annotations

import ast
import io
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from rich.text import Text

from crier_cli import main as main_module
from crier_cli.common.exit_status import Exit
from crier_cli.common.output import Output, Styled, Table
from crier_cli.common.streams import CannotWrite
from tests.crier_cli.command import ARGUMENTS, CLUSTER_SUBCOMMANDS, CRIER, TIMEOUT, crier
from tests.crier_cli.conftest import Stage

EMBEDDED = pytest.mark.parametrize("stage", ["embedded"], indirect=True)
"""The kind of API server does not matter for pipes and control characters."""
HOSTILE = "[/x] [bold]loud[/bold] \x1b]0;title\x07 \x1b[2J \x9b1A \r\n\u202e"


def test_markup_and_control_characters_are_shown_as_text() -> None:
    stream = io.StringIO()
    out = Output(stream)
    table = Table("WHAT", title="Problems")
    table.add_row(HOSTILE)
    table.add_row(Styled(HOSTILE, "red"))
    out.print_table(table)
    out.say(HOSTILE, Styled(HOSTILE, "red"))
    out.say(HOSTILE, indent=4)
    out.redraw([Text(HOSTILE)])
    written = stream.getvalue()
    assert all(char.isprintable() or char == "\n" for char in written)
    assert written.count("[/x] [bold]loud[/bold] \\x1b]0;title\\x07") == 5  # 2 rows and 3 arguments of `say`


def test_only_output_writes_to_a_terminal() -> None:
    """Text from a `print`, or from a rich object in another module, would keep its control characters."""
    for_redraw = {("picture.py", "rich.text"), ("view.py", "rich.text")}  # `Output.redraw` escapes them
    for path in Path(main_module.__file__).parent.rglob("*.py"):
        if path.name == "output.py":
            continue
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            if isinstance(node, ast.Call):
                assert ast.unparse(node.func) not in ("print", "sys.stdout.write", "sys.stderr.write"), path
            if isinstance(node, ast.ImportFrom) and (path.name, node.module) not in for_redraw:
                assert (node.module or "").partition(".")[0] != "rich", path


def test_a_closed_pipe_discards_the_rest() -> None:
    reading, writing = os.pipe()
    os.close(reading)
    with os.fdopen(writing, "w", encoding="utf-8") as stream:
        for _ in range(3):
            Output(stream).say("x" * 100_000)


def test_a_full_disk_is_an_error() -> None:
    with (
        Path("/dev/full").open("w", encoding="utf-8") as stream,
        pytest.raises(CannotWrite, match="No space"),
    ):
        Output(stream).say("x")


@pytest.fixture
def hostile(stage: Stage) -> Iterator[Stage]:
    """Add the hostile text to every free-text field that a tenant or a pod can write."""
    services = "/api/v1/namespaces/default/services"
    notes = {"metallb.io/loadBalancerIPs": HOSTILE, "metallb.io/address-pool": HOSTILE}
    stage.rest.merge(f"{services}/waits", {"metadata": {"annotations": notes}})
    stage.rest.create(
        "/api/v1/namespaces/default/events",
        {
            "metadata": {"name": "waits.hostile"},
            "involvedObject": {"kind": "Service", "namespace": "default", "name": "waits"},
            "reason": "AllocationFailed", "message": HOSTILE, "type": "Warning", "count": 1,
            "firstTimestamp": "2026-01-01T00:00:00Z", "lastTimestamp": "2026-01-01T00:00:00Z",
            "source": {"component": "metallb-controller", "host": HOSTILE},
        },
    )  # fmt: skip
    yield stage
    stage.rest.delete("/api/v1/namespaces/default/events/waits.hostile")
    stage.rest.merge(f"{services}/waits", {"metadata": {"annotations": dict.fromkeys(notes)}})


@pytest.mark.system
@EMBEDDED
@pytest.mark.parametrize("subcommand", CLUSTER_SUBCOMMANDS)
def test_no_subcommand_lets_hostile_text_through(hostile: Stage, subcommand: str, tmp_path: Path) -> None:
    arguments = {**ARGUMENTS, "why": ["waits"], "support-bundle": ["--output", str(tmp_path / "bundle")]}
    done = crier(hostile.kubeconfig, subcommand, *arguments.get(subcommand, []), "--timeout", TIMEOUT)
    assert done.returncode in (Exit.OK, Exit.WRONG, Exit.PARTIAL)
    assert all(char.isprintable() or char == "\n" for char in done.stdout + done.stderr)
    if subcommand in ("status", "events", "why"):
        assert "[/x]" in done.stdout


def run_shell(script: str, stage: Stage) -> subprocess.CompletedProcess[str]:
    environment = {
        **os.environ,
        "KUBECONFIG": str(stage.kubeconfig),
        "PATH": f"{CRIER.parent}:{os.environ['PATH']}",
    }
    return subprocess.run(
        ["bash", "-c", script], capture_output=True, text=True, timeout=120, check=False, env=environment
    )


@pytest.mark.system
@EMBEDDED
@pytest.mark.parametrize(
    "arguments", ["status", "status --json", "doctor", "events", "why web", "status --help", "--help"]
)
def test_a_reader_that_stops_causes_no_error(stage: Stage, arguments: str) -> None:
    """The subcommand finishes and keeps its exit status, as if everything had been read."""
    done = run_shell(f"crier {arguments} | true; echo ${{PIPESTATUS[0]}}", stage)
    assert done.stderr == ""
    assert int(done.stdout) in (Exit.OK, Exit.WRONG, Exit.PARTIAL)


@pytest.mark.system
@EMBEDDED
def test_streams_that_are_closed_or_full(stage: Stage) -> None:
    # A closed stdout is no error.  The status is `WRONG` only because the cluster has problems.
    done = run_shell("crier status >&-; echo $?", stage)
    assert (done.stdout, done.stderr) == (f"{Exit.WRONG.value}\n", "")
    done = run_shell("crier status --json >/dev/full; echo $?", stage)
    assert done.stdout == f"{Exit.WRONG.value}\n"
    assert done.stderr == "crier status: cannot write the output: No space left on device\n"


@pytest.mark.parametrize(
    ("arguments", "status"),
    [("--version", Exit.WRONG), ("--help", Exit.WRONG), ("why --help", Exit.WRONG),
     ("wy", Exit.USAGE), ("status --bad", Exit.USAGE)],
)  # fmt: skip
@pytest.mark.variants
def test_a_full_disk_causes_no_traceback(arguments: str, status: Exit) -> None:
    """argparse's help is buffered, so its write fails only at exit.  A usage error keeps its own status."""
    with Path("/dev/full").open("wb") as full:
        command = [str(CRIER), *arguments.split()]
        done = subprocess.run(command, stdout=full, stderr=subprocess.PIPE, text=True, check=False)
        # With a full stderr instead, help and version succeed, and a usage error stays one.
        assert subprocess.run(command, stdout=subprocess.DEVNULL, stderr=full, check=False).returncode in (
            Exit.OK,
            status,
        )
    assert done.returncode == status
    assert "Traceback" not in done.stderr
    assert ("cannot write the output: No space left" in done.stderr) == (status is Exit.WRONG)
