"""hack/setup.sh on a machine on which it cannot install packages."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

SETUP = Path(__file__).parents[2] / "hack" / "setup.sh"


def run_setup(target, directory, python=sys.executable, **programs):
    """Run the script in an empty checkout.  It finds only coreutils, and `programs` that print a text."""
    for program in ("dirname", "head", "sort", "id", "uname", "cat", "cut", "sha256sum"):
        (directory / program).symlink_to(shutil.which(program))
    for program, text in programs.items():
        (directory / program).write_text(f"#!/bin/sh\necho '{text}'\n")
        (directory / program).chmod(0o755)
    (directory / "hack").mkdir()
    without_sbin = SETUP.read_text().replace(":/usr/sbin:/sbin", "")
    environment = {"PATH": directory, "HOME": directory, "PYTHON": python}
    command = [shutil.which("bash"), "-c", without_sbin, directory / "hack" / "setup.sh", target]
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(("target", "needs_git"), [("demo", False), ("test", True)])
def test_it_names_only_the_packages_that_the_command_needs(target, needs_git, tmp_path):
    done = run_setup(target, tmp_path)
    assert done.returncode == 1
    apt, dnf, pacman = (set(line.split()) for line in done.stderr.splitlines()[1:])
    assert {"apt", "iproute2", "nftables"} <= apt
    assert {"dnf", "iproute", "iproute-tc"} <= dnf
    assert {"pacman", "iproute2"} <= pacman
    assert ("git" in apt) is needs_git
    assert apt.isdisjoint({"arping", "tcpdump", "kubernetes-client"})


@pytest.mark.parametrize(
    ("printed", "complaint"),
    [
        ('Client Version: version.Info{Major:"1", GitVersion:"v1.20.2", GoVersion:"go1.21"}', "1.20.2"),
        ("Client Version: v1.9.0", "1.9.0"),
        ("Client Version: v1.21.0", None),
        ("Client Version: v1.100.1+k3s1", None),
        ("a build without a version", None),
    ],
)
def test_make_image_refuses_an_old_kubectl_before_it_builds(printed, complaint, tmp_path):
    done = run_setup("image", tmp_path, kubectl=printed)
    assert done.returncode == bool(complaint), done.stderr
    if complaint:
        assert f"kubectl is version {complaint}; 1.21 or newer is needed" in done.stderr


def test_make_image_names_a_missing_kubectl(tmp_path):
    assert "kubectl is not installed" in run_setup("image", tmp_path).stderr
