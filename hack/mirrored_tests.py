#!/usr/bin/env python3
"""Prints the test files that mirror the changed files, for `make quick`.

The changed files are those that differ from HEAD, or are new.  If there are none, they are those of the last
commit.  The tests of `a/b/c.py` are the files directly in `tests/a/b`, or in its nearest parent with tests.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from typing import Final

CHECKOUT: Final = Path(__file__).resolve().parents[1]
TESTS: Final = Path("tests")


def list_changed_files(checkout: Path) -> list[Path]:
    """Return the paths of the changed files, relative to the checkout."""

    def git(*arguments: str) -> list[Path]:
        done = subprocess.run(["git", *arguments, "-z"], cwd=checkout, stdout=subprocess.PIPE, check=True)
        return [Path(name) for name in done.stdout.decode().split("\0") if name]

    uncommitted = git("diff", "--name-only", "HEAD") + git("ls-files", "--others", "--exclude-standard")
    return uncommitted or git("diff-tree", "-r", "--root", "--name-only", "--no-commit-id", "HEAD")


def find_tests(checkout: Path, changed: Path) -> list[Path]:
    """Return the test files that mirror a changed file.  The list is empty if no folder mirrors it."""
    if changed.is_relative_to(TESTS) and changed.match("test_*.py"):
        return [changed] if (checkout / changed).exists() else []
    mirror = changed if changed.is_relative_to(TESTS) else TESTS / changed
    folders = [TESTS / "docs"] if changed.suffix == ".md" else mirror.parents[:-2]
    for folder in folders:
        if files := sorted((checkout / folder).glob("test_*.py")):
            return [file.relative_to(checkout) for file in files]
    return []


def main() -> int:
    tests = {changed: find_tests(CHECKOUT, changed) for changed in list_changed_files(CHECKOUT)}
    if unmirrored := [str(changed) for changed, files in tests.items() if not files]:
        print(f"quick: no tests mirror {', '.join(unmirrored)}; run `make test`", file=sys.stderr)
    selected = sorted({str(file) for files in tests.values() for file in files})
    print(*selected)
    return 0 if selected else 1


if __name__ == "__main__":
    sys.exit(main())
