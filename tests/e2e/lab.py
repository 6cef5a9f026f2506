"""Runs `crier demo` as a user does, finds what it leaves on the machine, and removes other test clusters."""

from __future__ import annotations

import json
import os
import selectors
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from lab.cluster import Cluster
from lab.host import run_directory
from lab.host.process import Processes
from lab.host.run_directory import Run, start_time
from tests.tools.waiting import PATIENCE, eventually

CRIER = Path(sys.executable).parent / "crier"
DEMO_SECONDS = 300.0
"""Limit for a whole demo.  On an idle machine, it takes a fifth of this time."""


@contextmanager
def demo(directory: Path, *arguments: str) -> Iterator[subprocess.Popen[str]]:
    """Start `crier demo` with standard output and error in one pipe.  Kill it at the end if it still runs."""
    process = subprocess.Popen(
        [CRIER, "demo", "--no-color", "--report-dir", str(directory), *arguments],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    try:
        yield process
    finally:
        process.kill()
        process.wait(timeout=PATIENCE)
        assert process.stdout is not None
        process.stdout.close()
        sweep()


def run_demo(directory: Path, *arguments: str) -> dict[str, Any]:
    """Run the demo to its end, and return its report.  The demo must succeed and leave nothing."""
    with demo(directory, *arguments) as process:
        run = run_of(process)
        said, _ = process.communicate(timeout=DEMO_SECONDS)
        assert process.returncode == 0, said
        assert left_of(run) == []
    document: dict[str, Any] = json.loads((directory / "report.json").read_text(encoding="utf-8"))
    assert document["problems"] == []
    return document


def read_until(process: subprocess.Popen[str], text: str) -> None:
    """Read the output until it contains `text`."""
    assert process.stdout is not None
    output = ""
    deadline = time.monotonic() + DEMO_SECONDS
    with selectors.DefaultSelector() as selector:
        selector.register(process.stdout, selectors.EVENT_READ)
        while text not in output:
            assert selector.select(deadline - time.monotonic()), (
                f"the output does not contain {text!r}:\n{output}"
            )
            piece = os.read(process.stdout.fileno(), 65536).decode()
            assert piece, f"it ended before it said {text!r}:\n{output}"
            output += piece


def run_of(process: subprocess.Popen[str]) -> Run:
    """Wait until a demo has created its run directory, and return it."""
    for attempt in eventually():
        with attempt:
            runs = [
                run for run in run_directory.all_runs() if (who := run.owner()) and who.pid == process.pid
            ]
            assert runs or process.poll() is not None
    assert runs, f"the demo has ended without a run: {process.communicate()[0]}"
    return runs[0]


def left_of(run: Run, processes: Mapping[int, int] | None = None) -> list[str]:
    """Return what a run has left: network namespaces, directory, and `processes` (id and start time)."""
    directory = [str(run.directory)] if run.directory.exists() else []
    alive = [str(pid) for pid, started in (processes or {}).items() if start_time(pid) == started]
    return [*run.namespaces(), *directory, *alive]


def sweep() -> None:
    """Remove the remains of runs that have ended, as the next demo does."""
    run_directory.create().remove()


def remove_cluster(cluster: Cluster) -> None:
    remove_run(cluster.run, cluster.processes)


def remove_run(run: Run, processes: Processes) -> None:
    """Remove the namespaces of a run, and wait for its processes.  One that is left fails a later test."""
    run.remove()
    for process in processes.all.values():
        process.popen.wait(timeout=PATIENCE)
        for pipe in (process.popen.stdin, process.popen.stdout):
            if pipe is not None:
                pipe.close()


def vips(scenario: dict[str, Any]) -> Sequence[dict[str, Any]]:
    """Return the results for all VIPs, of a fault and of its end."""
    undone: dict[str, Any] = scenario["afterwards"] or {"vips": []}
    return [*scenario["vips"], *undone["vips"]]
