"""hack/setup.sh on a machine on which it cannot install packages."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

SETUP = Path(__file__).parents[2] / "hack" / "setup.sh"


@pytest.mark.parametrize(("purpose", "needs_git"), [("demo", False), ("test", True)])
def test_it_names_only_the_packages_that_the_command_needs(purpose, needs_git, tmp_path):
    for program in ("dirname", "cat", "sha256sum", "cut", "sort", "id"):
        (tmp_path / program).symlink_to(shutil.which(program))
    without_sbin = SETUP.read_text().replace(":/usr/sbin:/sbin", "")
    environment = {"PATH": tmp_path, "HOME": tmp_path, "PYTHON": sys.executable}
    command = [shutil.which("bash"), "-c", without_sbin, SETUP, purpose]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 1
    apt, dnf, pacman = (set(line.split()) for line in done.stderr.splitlines()[1:])
    assert {"apt", "iproute2", "nftables"} <= apt
    assert {"dnf", "iproute", "iproute-tc"} <= dnf
    assert {"pacman", "iproute2"} <= pacman
    assert ("git" in apt) is needs_git
    assert apt.isdisjoint({"arping", "tcpdump", "kubernetes-client"})
