"""Tests that the help of `crier` imports only what it needs.

`SUMMARIES` has one line of help for each subcommand.
"""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from crier.inspect.local_probe import REACH_APPLICATION
from crier.kube.model.node import EXCLUDE_LABEL
from crier_cli.common.parsers import BUILDERS
from crier_cli.common.subcommands import SUMMARIES
from crier_cli.main import main

PROGRAM = """
import os, sys
from crier_cli.main import main
os._exit = sys.exit
for line in sys.argv[1:]:
    if line.startswith("crier "):
        os.environ.update(_ARGCOMPLETE="1", COMP_LINE=line, COMP_POINT=str(len(line)))
    try:
        main(line.split())
    except SystemExit:
        pass
print(*sys.modules, file=sys.stderr)
"""


def test_the_help_and_a_tab_import_no_subcommand_and_no_networking_library(tmp_path) -> None:
    lines = "--help", *(f"{name} --help" for name in BUILDERS), "crier dr", "crier why --rea"
    environment = {**os.environ, "_ARGCOMPLETE_STDOUT_FILENAME": str(tmp_path / "choices")}
    command = sys.executable, "-c", PROGRAM, *lines
    ran = subprocess.run(command, env=environment, capture_output=True, text=True, check=True)
    assert all(summary in ran.stdout for summary in SUMMARIES.values())
    assert EXCLUDE_LABEL in ran.stdout, "the help of `drain` names the label"
    assert (tmp_path / "choices").read_text().strip() == REACH_APPLICATION
    modules = [name.split(".") for name in ran.stderr.split()]
    own = {name[1] for name in modules if name[0] == "crier_cli" and name[1:]}
    assert own == {"common", "completion", "main"}
    slow = {"allocator", "lab", "speaker", "memberlist", "msgspec", "rich", "ssl", "trio", "urllib3", "yaml"}
    assert {name[0] for name in modules}.isdisjoint(slow)
    assert SUMMARIES.keys() - BUILDERS.keys() == {"decode", "demo"}


@pytest.mark.parametrize("name", ["status", "manifest", "completion"])
def test_the_help_of_a_subcommand_has_its_summary(name: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        main([name, "--help"])
    assert SUMMARIES[name] in " ".join(capsys.readouterr().out.split())
