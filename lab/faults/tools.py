"""Runs `crier status`, `why` and `doctor` (the tools) against a lab cluster, and reads their JSON output.

The tests in this package use the result to check that a tool names the cause of an injected fault, and its
remedy.
"""

from __future__ import annotations

import json
import multiprocessing
import os
import re
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import redirect_stderr, redirect_stdout
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Final

from crier_cli.common.parsers import NO_CLIENT_TEST
from crier_cli.main import main
from lab.errors import LabError
from lab.faults.agreement import find_contradictions
from lab.faults.fault import Fault
from lab.host import netns
from lab.rest import Object

COMMAND_TIMEOUT: Final = 60.0
HARMLESS_STATES: Final = frozenset({"ok", "skipped", "info"})
"""States of a step or check, and severities of a problem, that are no problem."""
SUBCOMMANDS: Final = ("status", "why", "doctor")
MUST_NAME_CAUSE: Final = SUBCOMMANDS[:2]
"""The subcommands that must name the cause of each fault, because people try them first."""


@dataclass(frozen=True, slots=True)
class Statement:
    """One problem in `status`, one step of `why`, or one check of `doctor`."""

    tool: str
    state: str
    text: str
    """The finding, and the object that it is about."""
    remedy: str = ""
    command: str = field(default="", kw_only=True)
    """The shell command with which `remedy` ends."""
    is_first: bool = False
    """True for the first problem of `status` and for the conclusion of `why`, which people read first."""


@dataclass(frozen=True, slots=True)
class Report:
    """The output of several tools at one moment."""

    statements: tuple[Statement, ...]
    contradictions: tuple[str, ...] = ()
    """What `status` and `why` say differently about the Service."""

    @property
    def problems(self) -> tuple[Statement, ...]:
        return tuple(each for each in self.statements if each.state not in HARMLESS_STATES)

    def find(self, fault: Fault) -> Statement | None:
        """Return the statement that names the cause of a fault and its remedy; None if there is none.

        Only what a tool says first counts.
        """
        for statement in self.problems:
            if not statement.is_first:
                continue
            if re.search(fault.cause, statement.text) and re.search(fault.remedy, statement.remedy):
                return statement
        return None

    @property
    def tools_without_problem(self) -> list[str]:
        """The tools that report no problem at all."""
        tools = dict.fromkeys(each.tool for each in self.statements)
        return [tool for tool in tools if not any(each.tool == tool for each in self.problems)]


class Tools:
    """Runs the command `crier` as a user does.  Each run is forked from a server that has imported it
    already.
    """

    def __init__(self, kubeconfig: Path) -> None:
        self._kubeconfig = kubeconfig
        self._processes = multiprocessing.get_context("forkserver")
        self._processes.set_forkserver_preload(
            [
                "__main__",
                "crier_cli.common.dispatch",
                "crier_cli.status",
                "crier_cli.why.command",
                "crier_cli.doctor",
            ]
        )

    def show(self, service: str, why_flags: Sequence[str] = ()) -> str:
        """Return what a user reads on the terminal after `crier status` and `crier why`."""
        with tempfile.TemporaryDirectory() as directory:
            texts = []
            for words in (["status"], ["why", service, *why_flags]):
                output = str(Path(directory, words[0]))
                process = self._processes.Process(
                    target=_run_crier, args=([*words, "--no-color"], str(self._kubeconfig), output)
                )
                process.start()
                process.join(COMMAND_TIMEOUT)
                shown = (Path(output + end).read_text(encoding="utf-8") for end in (".out", ".err"))
                texts.append(f"$ crier {' '.join(words)}\n{''.join(shown)}")
        return "\n".join(texts)

    def run_json(self, namespace: str, *arguments: str) -> Object:
        """Run `crier` in a network namespace of the lab, and return its JSON document.  Raises LabError."""
        with tempfile.TemporaryDirectory() as directory:
            output, words = Path(directory, "output"), [*arguments, "--json", "--timeout=30"]
            process = self._processes.Process(
                target=_run_crier, args=(words, str(self._kubeconfig), str(output), namespace)
            )
            process.start()
            process.join()  # the command has its own timeout
            try:
                return dict(json.loads(output.with_suffix(".out").read_bytes()))
            except ValueError:
                raise LabError(
                    f"crier {words[0]}: {output.with_suffix('.err').read_text(encoding='utf-8')}"
                ) from None

    def run(
        self, service: str, subcommands: Sequence[str] = SUBCOMMANDS, why_flags: Sequence[str] = ()
    ) -> Report:
        """Run the tools at the same time, `why` for one Service."""
        with tempfile.TemporaryDirectory() as directory:
            running = {}
            for subcommand in subcommands:
                words = [
                    subcommand,
                    *([service, *why_flags] if subcommand == "why" else []),
                    "--json",
                    "--no-color",
                ]
                output = str(Path(directory, subcommand))
                process = self._processes.Process(
                    target=_run_crier, args=(words, str(self._kubeconfig), output)
                )
                process.start()
                running[subcommand] = process, output
            statements: list[Statement] = []
            documents: dict[str, Object] = {}
            for subcommand, (process, output) in running.items():
                process.join(COMMAND_TIMEOUT)
                if process.exitcode is None:
                    process.kill()
                    text = f"`crier {subcommand}` did not end within {COMMAND_TIMEOUT:g} s"
                    statements.append(Statement(subcommand, "error", text, is_first=True))
                    continue
                text, errors = (
                    Path(output + end).read_text(encoding="utf-8").strip() for end in (".out", ".err")
                )
                try:
                    documents[subcommand] = json.loads(text)
                except ValueError:
                    statements.append(Statement(subcommand, "error", errors, errors, is_first=True))
                else:
                    statements += _read(subcommand, documents[subcommand])
        if documents.keys() >= {"status", "why"}:
            return Report(
                tuple(statements), tuple(find_contradictions(documents["status"], documents["why"]))
            )
        return Report(tuple(statements))


def _run_crier(words: list[str], kubeconfig: str, output: str, namespace: str = "") -> None:
    """Run `crier` in this process, and write its output to the files `output`.out and `output`.err."""
    os.environ["KUBECONFIG"] = kubeconfig
    os.environ[NO_CLIENT_TEST] = "" if namespace else "1"  # no packet may leave the lab

    def open_file(end: str) -> IO[str]:
        return Path(output + end).open("w", encoding="utf-8")

    with open_file(".out") as out, open_file(".err") as err, redirect_stdout(out), redirect_stderr(err):
        if namespace:
            netns.inside(namespace, lambda: main(words))
        else:
            main(words)


def _read(tool: str, document: Object) -> Iterator[Statement]:
    """Yield the statements in a tool's JSON document."""
    key = {"status": "problems", "why": "steps", "doctor": "checks"}[tool]
    if not document[key]:
        yield Statement(tool, "ok", "no problem")
    if tool == "why":
        state = "fail" if document["grade"] else "ok"  # only a conclusion that names a problem has a grade
        yield Statement(
            tool,
            state,
            document["conclusion"],
            document["remedy"],
            is_first=True,
            command=document["command"],
        )
    is_first = tool == "status"
    for entry in document[key]:
        state = str(entry.get("severity") or entry["state"])
        about = entry.get("about") if entry.get("about") != entry.get("check") else ""  # as people see it
        text = ": ".join(filter(None, (about, entry["text"])))
        remedy = str(entry.get("remedy") or entry.get("advice") or "")
        yield Statement(
            tool,
            state,
            text,
            remedy,
            is_first=is_first and state not in HARMLESS_STATES,
            command=entry.get("command", ""),
        )
        is_first = is_first and state in HARMLESS_STATES
