"""Runs `make image` and `make demo` as on other machines, with stand-ins for the outside programs."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.docs.blocks import CHECKOUT

ENGINE = """
echo "${0##*/} $*" >>"$HOME/calls"
for last; do :; done
case $1 in
--version) echo "podman version 5.6.2" ;;
info) echo "  OsArch: linux/arm64" ;;
build) [ "$last" = . ] || cp -RL "$last/bgp_lite/cli" "$HOME/built" ;;
save) set -o noclobber; echo image >"${2#--output=}" ;;
esac
"""
"""Logs its calls, and keeps a folder of the build context that has symbolic links."""
SOURCES = (
    ".gitattributes .gitignore LICENSE Makefile setup.cfg hack manifests crier/version.py bgp_lite/cli "
    "memberlist/cli crier/kube/model/distributions.py"
)
MAKE_IMAGE = "make image IMAGE=registry.example.org/crier ARCH=amd64"


class Laptop:
    """A machine with only the basic programs, and a repository `origin` with the `SOURCES`."""

    def __init__(self, home: Path) -> None:
        self.home = home
        (home / "bin").mkdir()
        for name in ("bash", "chmod", "cp", "dirname", "git", "head", "make", "mkdir", "rm", "sort", "tar"):
            (home / "bin" / name).symlink_to(shutil.which(name))
        # Without site-packages, even Debian needs a container engine.
        self.install(uname="echo Darwin", kubectl="echo v1.34.0", python3=f'exec {sys.executable} -S "$@"')
        self.run(f"mkdir origin; cd '{CHECKOUT}'; cp -R --parents {SOURCES} ~/origin")
        self.run("cd origin; git init; git add .; git -c user.name=a -c user.email=a commit -m first")

    def install(self, **scripts: str) -> None:
        for name, script in scripts.items():
            (self.home / "bin" / name).write_text(f"#!/bin/sh\n{script}\n")
            (self.home / "bin" / name).chmod(0o755)

    def run(self, script: str, *, fails: bool = False) -> str:
        """Run a script in the home directory, and return its standard error."""
        done = subprocess.run(
            ["bash", "-ec", script], cwd=self.home, env={"PATH": f"{self.home}/bin", "HOME": self.home},
            stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False,
        )  # fmt: skip
        assert bool(done.returncode) == fails, done.stderr
        return done.stderr

    def last_call(self) -> str:
        return (self.home / "calls").read_text().splitlines()[-1]


@pytest.fixture
def laptop(tmp_path):
    return Laptop(tmp_path)


@pytest.mark.variants
@pytest.mark.parametrize(
    "download",
    [
        "git clone -c core.autocrlf=true -c core.symlinks=false origin crier",
        "git -C origin archive --prefix=crier/ HEAD | tar -x",
        "git -C origin archive -o ../crier.zip HEAD; python3 -m zipfile -e crier.zip crier",
        "git clone origin crier; rm -rf crier/.git",
    ],
    ids=["Git for Windows", "tar", "ZIP without modes and links", "no commit"],
)
def test_every_copy_of_the_source_builds_the_same_files(laptop, download):
    laptop.install(docker=ENGINE)
    laptop.run(f"{download}; cd crier; {MAKE_IMAGE}")
    for source in (CHECKOUT / "bgp_lite/cli").glob("*.py"):
        assert (laptop.home / "built" / source.name).read_bytes() == source.read_bytes()


def test_podman_builds_again_and_again_if_docker_does_not_run(laptop):
    laptop.install(docker="echo no daemon >&2; exit 1", podman="exit 1")
    assert "info` fails" in laptop.run(f"cd origin; {MAKE_IMAGE}", fails=True)
    laptop.install(podman=ENGINE)
    laptop.run(f"cd origin; {MAKE_IMAGE}; {MAKE_IMAGE}")
    assert laptop.last_call().startswith("podman push registry.example.org/crier:")
    assert "BUILDPLATFORM=linux/arm64" in (laptop.home / "calls").read_text()


def test_on_macos_the_demo_runs_in_a_container_and_the_tests_refuse(laptop):
    laptop.install(docker="exit 1", podman="exit 1")
    assert "needs Linux" in laptop.run("cd origin; make test", fails=True)
    assert "Docker or Podman" in laptop.run("cd origin; make demo", fails=True)
    for engine in ("podman", "docker"):
        laptop.install(**{engine: ENGINE})
        laptop.run("cd origin; make demo ARGS='--nodes 5'")
        assert laptop.last_call().startswith(f"{engine} run --rm --privileged")
        assert laptop.last_call().endswith("crier-demo --nodes 5")
