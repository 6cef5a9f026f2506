#!/usr/bin/env python3
"""Plants small mistakes, one at a time, and prints those that the tests of `make quick` miss.

Without paths, it mutates the lines that differ from HEAD or, if there are none, those of the last commit.
A second run tries only new and changed functions and tests.  Tests that need a network namespace do not run.
"""

from __future__ import annotations

import argparse
import json
import random
import re
import subprocess
import sys
from collections import Counter
from collections.abc import Container, Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Final

import pytest
from mirrored_tests import find_tests, list_changed_files
from mutant_runs import History, Mutant, MutantRuns
from mutations import Source

PACKAGES: Final = ("allocator", "bgp_lite", "crier", "crier_cli", "memberlist", "speaker")
DECIDING_CODE: Final = (
    "allocator/addresses",
    "allocator/placement",
    "allocator/features/dynamic_pools",
    "allocator/features/pod_failover",
    "crier/election",
    "crier/diagnosis/scales.py",
    "crier_cli/check/preflight",
    "crier_cli/why/conclusion.py",
    "memberlist/swim",
    "speaker/controlplane/bgp/route_table.py",
    "speaker/controlplane/bgp/routes.py",
    "speaker/controlplane/bgp/service_routes.py",
    "speaker/controlplane/l2",
    "speaker/dataplane/ownership",
    "speaker/features/dhcp",
    "speaker/features/lan_prefix",
)
MARKERS: Final = "not system and not extended and not netns and not root"
CACHE: Final = Path(".mutants_cache")
ALL_LINES: Final = range(sys.maxsize)


def find_changed_lines() -> dict[Path, Container[int]]:
    """Return the numbers of the changed lines in each changed source file."""

    def git(*arguments: str | Path) -> str:
        return subprocess.run(["git", *arguments], capture_output=True, text=True, check=True).stdout

    base = "HEAD" if git("status", "--porcelain") else "HEAD^"
    changed: dict[Path, Container[int]] = {}
    for path in list_changed_files(Path.cwd()):
        if path.suffix == ".py" and path.parts[0] in PACKAGES and path.exists():
            hunks = re.findall(r"^@@ \S+ \+(\d+),?(\d*)", git("diff", "-U0", base, "--", path), re.MULTILINE)
            lines = {int(first) + offset for first, count in hunks for offset in range(int(count or 1))}
            changed[path] = lines if hunks else ALL_LINES  # Git has no diff for an untracked file
    return changed


def list_mutants(lines_by_file: dict[Path, Container[int]], use_cache: bool) -> list[Mutant]:
    mutants = []
    for path, lines in sorted(lines_by_file.items()):
        source = Source(path)
        test_files = frozenset(file.resolve() for file in find_tests(Path.cwd(), path))
        histories = read_cache(path) if use_cache else {}
        for mutant_id, mutation in source.mutations.items():
            if any(line in lines for line in mutation.lines):
                history = History(**histories.get(mutant_id, {}))
                mutants.append(Mutant(mutant_id, source, mutation, test_files, history))
    return mutants


def read_cache(path: Path) -> dict[str, dict[str, object]]:
    """Return the fields of the histories of a source file's mutants, by their IDs."""
    file = CACHE / path.with_suffix(".json")
    return json.loads(file.read_text(encoding="utf-8")) if file.exists() else {}


def write_cache(mutants: Sequence[Mutant]) -> None:
    for source in {mutant.source for mutant in mutants}:
        histories = {key: value for key, value in read_cache(source.path).items() if key in source.mutations}
        histories |= {mutant.id: asdict(mutant.history) for mutant in mutants if mutant.source is source}
        file = CACHE / source.path.with_suffix(".json")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(json.dumps(histories), encoding="utf-8")


def print_if_missed(mutant: Mutant) -> None:
    if mutant.history.noticed_by:
        return
    reason = "the tests pass" if mutant.history.is_reached else "no test has this case"
    if mutant.untried_tests:
        reason += f"; {mutant.untried_tests} slower ones are left for the next run"
    place = f"{mutant.source.path}:{mutant.mutation.lines[0]} in {mutant.mutation.function.name}"
    print(f"{place}: {reason}\n{mutant.source.format_diff(mutant.mutation)}", flush=True)


def print_counts(mutants: Sequence[Mutant]) -> int:
    """Print how many mutants the tests have noticed in each folder, and return the total."""
    planted = Counter(mutant.source.path.parent for mutant in mutants)
    noticed = Counter(mutant.source.path.parent for mutant in mutants if mutant.history.noticed_by)
    for folder in sorted(planted):
        print(f"{folder}: {noticed[folder]} of {planted[folder]}")
    print(f"{noticed.total()} of {len(mutants)} mistakes noticed")
    return noticed.total()


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("paths", nargs="*", type=Path, help="files and folders to mutate as a whole")
    parser.add_argument("--deciding", action="store_true", help="mutate all code that decides")
    parser.add_argument("--sample", type=int, metavar="COUNT", help="draw this many mutants")
    parser.add_argument("--seed", type=int, default=0, help="the seed of the sample")
    parser.add_argument("--seconds", type=float, default=10, help="the time of the tests for one mutant")
    parser.add_argument(
        "--fresh", action="store_true", help="forget earlier runs, as after a change of a harness"
    )
    parser.add_argument("--min-percent", type=int, default=90, help="fail if the tests notice fewer")
    return parser.parse_args()


def main() -> int:
    arguments = parse_arguments()
    paths = [*arguments.paths, *map(Path, DECIDING_CODE if arguments.deciding else ())]
    if missing := [str(path) for path in paths if not path.exists()]:
        sys.exit(f"mutants: no such file or folder: {', '.join(missing)}")
    paths = [path.resolve().relative_to(Path.cwd()) for path in paths]
    files = [file for path in paths for file in (path.rglob("*.py") if path.is_dir() else [path])]
    lines_by_file = dict.fromkeys(files, ALL_LINES) if paths else find_changed_lines()
    mutants = list_mutants(lines_by_file, use_cache=not arguments.fresh)
    if arguments.sample is not None and arguments.sample < len(mutants):
        drawn = random.Random(arguments.seed).sample(range(len(mutants)), arguments.sample)
        mutants = [mutants[index] for index in sorted(drawn)]
    test_files = sorted({str(file) for mutant in mutants for file in mutant.test_files})
    if not test_files:
        print("mutants: no tests mirror these lines" if mutants else "mutants: these lines decide nothing")
        return 1 if mutants else 0
    options = ["-qq", "--tb=no", "--few-examples", "--hypothesis-profile=unshrunk", "-m", MARKERS]
    runs = MutantRuns(mutants, arguments.seconds, print_if_missed)
    status = pytest.main([*options, *test_files], plugins=[runs])
    write_cache(mutants)
    if status != pytest.ExitCode.OK:
        return int(status)
    return 0 if 100 * print_counts(mutants) >= arguments.min_percent * len(mutants) else 1


if __name__ == "__main__":
    sys.exit(main())
