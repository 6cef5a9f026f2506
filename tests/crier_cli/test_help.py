"""Tests that the help of `crier` imports only what it needs.

`SUMMARIES` has one line of help for each subcommand.
"""

from __future__ import annotations

import subprocess
import sys

import pytest

from crier_cli.common.subcommands import SUMMARIES
from crier_cli.main import main

PROGRAM = """
import sys
from crier_cli.main import main
main(["--help"])
print(*sys.modules, file=sys.stderr)
"""


def test_the_help_lists_all_subcommands_and_imports_none() -> None:
    ran = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=True)
    assert all(summary in ran.stdout for summary in SUMMARIES.values())
    modules = [name.split(".") for name in ran.stderr.split()]
    assert {name[1] for name in modules if name[0] == "crier_cli" and name[1:]} == {"common", "main"}
    assert {name[0] for name in modules}.isdisjoint({"allocator", "lab", "speaker"})


@pytest.mark.parametrize("name", ["status", "manifest", "completion"])
def test_the_help_of_a_subcommand_has_its_summary(name: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        main([name, "--help"])
    assert SUMMARIES[name] in " ".join(capsys.readouterr().out.split())
