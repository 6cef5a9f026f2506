#!/usr/bin/env python3
"""Runs parts of the test suite: `hack/tests.py PART[,PART] [ARGUMENTS OF PYTEST]`.

A part runs its tests in parallel, and then those with the marker `alone`.  A test that fails is never
repeated, because that would hide races.  Only those whose lab could not be set up run once more.
tests/tools/suite.py is the other half of this program, inside pytest.

Without root, the parts `test` and `extended` run in a user namespace.  The last line says what the machine
did not permit.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import tempfile
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from heapq import nlargest
from pathlib import Path
from typing import Final

import pytest

from lab.host import run_directory
from lab.host.privileges import Privileges, find_privileges, restart_in_user_namespace

CORES: Final = min(len(os.sched_getaffinity(0)), 4)
PARTS: Final = {
    "test": ("-m", "not system and not extended", "--few-examples", f"-n{CORES + 1}"),  # some tests wait
    "extended": ("-m", "not system and (extended or hypothesis)", f"-n{CORES}"),
    "system": ("-m", "system and not long", f"-n{CORES + 1}"),  # with more, the labs starve each other
    "long": ("-m", "long", "-n0"),
}
"""The arguments of pytest for each part."""
GO_RUNTIME: Final = {"GOMAXPROCS": "1", "GOGC": "400"}
"""Saves a third of the CPU time of kube-apiserver, Helm and kubectl, which the system tests start often."""
SESSION_NICENESS: Final = -6
"""Gives a session the CPU share of four."""
SLOWEST_FILES: Final = 40
INTERRUPTED: Final = 130

Notes = defaultdict[str, dict[str, str]]
"""The tests with their details, by what happened to them."""


def run_pytest(arguments: Sequence[str]) -> Notes:
    """Run pytest and return its notes.  Exit if it could not run its tests, or if a signal ended it."""
    notes: Notes = defaultdict(dict)
    signals: list[int] = []
    with tempfile.NamedTemporaryFile("r", encoding="utf-8", prefix="crier-notes-") as file:
        with subprocess.Popen([sys.executable, "-m", "pytest", f"--notes={file.name}", *arguments]) as tests:
            # The terminal sends SIGINT to pytest as well.  A second one would interrupt its cleaning.
            signal.signal(signal.SIGINT, lambda number, _: signals.append(number))
            signal.signal(signal.SIGTERM, lambda number, _: (signals.append(number), tests.terminate()))
            status = tests.wait()
        for what, test, details in map(json.loads, file):
            notes[what].setdefault(test, details)
    if find_privileges() is not Privileges.NONE:
        run_directory.create().remove()  # removes the programs and namespaces of workers that were killed
    if signals:
        sys.exit(INTERRUPTED)
    explained = status == pytest.ExitCode.TESTS_FAILED and notes["failed"]
    if notes["broken"] or not (
        explained or status in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED)
    ):
        sys.exit(status or 1)
    return notes


def run_part(part: str, given: Sequence[str]) -> Notes:
    """Run one part, and once more the tests whose lab could not be set up."""
    arguments = ["-q", "-rfE", *PARTS[part], *given]

    def run_alone(*tests: str) -> Notes:
        return run_pytest([*arguments, "-n0", *(f"--only={test}" for test in tests)])

    notes = run_pytest(arguments)
    stopped = notes["failed"] and any(word in ("-x", "--exitfirst") for word in given)
    if notes["alone"] and not stopped:
        for what, tests in run_alone(*notes["alone"]).items():
            notes[what].update(tests)
    if notes["no lab"] and not stopped:
        print("\nsetting up again:", *notes["no lab"], sep="\n", flush=True)
        again = run_alone(*notes["no lab"])
        for test in again["passed"].keys() - again["failed"]:
            del notes["failed"][test]
            notes["passed"][test] = notes["with a second lab"][test] = ""
    return notes


@contextmanager
def raised_session_priority() -> Iterator[None]:
    """Keep the labs from starving the tests that drive them.

    With autogroups (sched(7)), each session gets the same CPU share.  Each program of a lab has its own
    session, while all workers of pytest and their commands share this one.
    """
    autogroup = Path("/proc/self/autogroup")
    with ExitStack() as stack:
        with suppress(OSError):  # no autogroups, or no root
            niceness = autogroup.read_text().rpartition(" ")[2]
            autogroup.write_text(str(SESSION_NICENESS))
            stack.callback(autogroup.write_text, niceness or "0")
        yield


def print_slowest_files(seconds: Mapping[str, str]) -> None:
    files: defaultdict[str, float] = defaultdict(float)
    for step, duration in seconds.items():
        files[step.partition("::")[0]] += float(duration)
    print(f"\nThe slowest files, of {sum(files.values()):.0f} s on all workers:")
    for file in nlargest(SLOWEST_FILES, files, key=files.__getitem__):
        print(f"{files[file]:5.0f} s  {file}")


def main(parts: Sequence[str], given: Sequence[str]) -> int:
    if set(parts) <= {"test", "extended"}:
        restart_in_user_namespace()
    os.environ.setdefault("PYTHONHASHSEED", "0")  # the order of sets must not change what a seed does
    if "system" in parts:
        os.environ.update(GO_RUNTIME)
    notes: Notes = defaultdict(dict)
    for part in parts:
        with raised_session_priority() if part == "system" else nullcontext():
            for what, tests in run_part(part, given).items():
                notes[what].update(tests)
    if "system" in parts:
        print_slowest_files(notes["seconds"])
    for what in ("with a second lab", "failed"):
        for test, error in notes[what].items():
            print(f"{what}: {test}" + (f"\n    {error}" if error else ""))
    counts = [f"{len(notes['passed'].keys() - notes['failed'])} passed"]
    counts += [f"{len(notes[what])} {what}" for what in ("with a second lab", "failed") if notes[what]]
    counts += [f"{count} left out ({why})" for why, count in Counter(notes["skipped"].values()).most_common()]
    more = (
        f"; `make test-all` adds further seeds, and {len(notes['system'])} tests with real programs: "
        "API server, Helm, routers, gossip peers, labs, image, updates, kernels"
    )
    print(", ".join(counts) + (more if parts == ["test"] and notes["system"] else ""))
    return 1 if notes["failed"] or not notes["passed"] else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1].split(","), sys.argv[2:]))
