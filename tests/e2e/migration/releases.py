"""Runs the programs of earlier versions, from the history of this repository."""

from __future__ import annotations

import subprocess
import sys
from configparser import ConfigParser
from pathlib import Path
from typing import Final

import pytest

from lab.cluster import CONTROLLER_FLAGS, Programs

ROOT: Final = Path(__file__).parents[3]
RELEASES: Final = ("264cb15",)
"""The versions from which users may update, oldest first.  Add the tag of each release."""


def unpack(version: str, directory: Path) -> None:
    """Write the source of a version to `directory`.

    Skip the test if the history is missing, as in an archive of the source.
    """
    archive = subprocess.run(
        ["git", "-C", str(ROOT), "archive", "--format=tar", version], capture_output=True, check=False
    )
    if archive.returncode != 0:
        pytest.skip(f"the source of {version} is missing: run this in a clone with the whole history")
    directory.mkdir(parents=True, exist_ok=True)
    subprocess.run(["tar", "-x"], input=archive.stdout, cwd=directory, check=True)


def programs(version: str, directory: Path) -> Programs:
    """Write the source of a version to `directory`, and return the commands that run its programs."""
    unpack(version, directory)
    return programs_in(directory)


def programs_in(directory: Path) -> Programs:
    """Return the commands that run the programs of the source in `directory`."""
    controller = (*command_in(directory, "crier-controller"), *CONTROLLER_FLAGS)
    return Programs(controller, command_in(directory, "crier-speaker"))


def command_in(directory: Path, script: str) -> tuple[str, ...]:
    """Return the command that runs one program of the source in `directory`."""
    setup = ConfigParser()
    setup.read(directory / "setup.cfg")
    scripts = dict(
        line.split(" = ") for line in setup["options.entry_points"]["console_scripts"].split("\n") if line
    )
    module, _, function = scripts[script].partition(":")
    code = f"import sys; sys.argv[0] = {script!r}; from {module} import {function}; sys.exit({function}())"
    return (*python_in(directory), "-c", code)


def python_in(directory: Path) -> tuple[str, ...]:
    """Return the command for a Python that imports the source in `directory`, and not the current one's."""
    return ("env", "PYTHONSAFEPATH=1", f"PYTHONPATH={directory}", sys.executable)
