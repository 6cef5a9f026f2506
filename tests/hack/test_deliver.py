"""Runs the `make image` commands of the documents, with stand-ins for the build, the nodes and Docker."""

from __future__ import annotations

import json
import os
import shlex
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest

from tests.docs.blocks import CHECKOUT, find_block, import_hack
from tests.manifests import helm

pytestmark = pytest.mark.usefixtures("helm_program")

deliver = import_hack("deliver")
# These deliver the image with IMAGE=registry.example.org/crier, LOAD="ssh -l root" and LOAD="docker exec -i".
PUSH, SSH, KIND = find_block("docs/install/installation.md", "make image").splitlines()
IMPORT = "ctr --namespace k8s.io images import - <archive"


@pytest.fixture
def calls(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the file in which `ssh` and `docker` write their arguments and their input."""
    nodes = [{"metadata": {"name": name}, "status": {"nodeInfo": {"architecture": "arm64"}}} for name in "ab"]
    # Each stand-in logs its call, and fails if the file `down` exists.  A script for `sh` on a node runs
    # here, with the temporary directory as /var/lib.  kubectl lists the nodes a and b.
    record = f'echo "${{0##*/}} $* <$([ "$1" = push ] || cat)" >>{tmp_path}/calls; [ ! -e {tmp_path}/down ]'
    record = f'case "$*" in info) exit;; *" sh") sed "s|/var/lib/|{tmp_path}/|" | sh; exit;; esac; {record}'
    kubectl = (
        f'[ "$1" = get ] || exec {shutil.which("kubectl")} "$@"; echo \'{json.dumps({"items": nodes})}\''
    )
    for name, script in {"ssh": record, "docker": record, "kubectl": kubectl}.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)

    def build(made: Any, arch: str, *_: Any) -> Any:
        assert arch == "arm64"
        made.archive(arch).write_text("archive")  # the image's tar file; the log shows it as "<archive"
        return made.archive(arch)

    monkeypatch.setattr(deliver, "build", build)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setenv("SOURCE_DATE_EPOCH", "0")  # hack/deliver.py sets it; this restores it afterwards
    monkeypatch.chdir(tmp_path)  # so `dist/` is there
    return tmp_path / "calls"


def make(line: str) -> None:
    """Run hack/deliver.py with the Makefile's arguments.  It writes to `dist/` in the current directory."""
    command = [*shlex.split(line, comments=True), "--dry-run", "--no-print-directory"]
    recipe = subprocess.run(command, cwd=CHECKOUT, capture_output=True, text=True, check=True).stdout
    deliver.main(shlex.split(recipe.splitlines()[-1])[2:])  # without "python3 hack/deliver.py"


@pytest.mark.parametrize(
    ("line", "name", "expected"),
    [
        (PUSH, "registry.example.org/crier", ["docker load <archive", "docker push {} <"]),
        (SSH, "localhost/crier", [f"ssh -l root {node} {IMPORT}" for node in "ab"]),
        (KIND, "localhost/crier", [f"docker exec -i {node} {IMPORT}" for node in "ab"]),
    ],
)
def test_all_files_name_the_image_that_the_nodes_got(
    line: str, name: str, expected: list[str], calls: Path, tmp_path: Path
) -> None:
    make(line)
    # An empty `speaker:` in the values makes the chart use files/defaults.json, which must name the image.
    chart = helm.template({"speaker": None}, tmp_path, chart=tmp_path / "dist/manifests/chart").stdout
    files = [(tmp_path / "dist" / name).read_text() for name in ("crier.yaml", "crier-base.yaml")]
    lines = "".join([chart, *files]).splitlines()
    (image,) = {line.split()[-1].strip('"') for line in lines if line.strip().startswith("image: ")}
    assert image.startswith(f"{name}:")
    assert calls.read_text().splitlines() == [call.format(image) for call in expected]


@pytest.mark.usefixtures("calls")
@pytest.mark.parametrize(
    ("line", "said"),
    [
        (SSH, "no manifests were written"),
        ("make image", "say how the nodes get the image"),
        ("make image IMAGE=crier", "with a registry"),
        ("make image IMAGE=registry.example.org/crier:1", "without a tag"),
    ],
)
def test_no_manifest_names_an_image_that_did_not_arrive(line: str, said: str, tmp_path: Path) -> None:
    (tmp_path / "down").touch()
    with pytest.raises(SystemExit, match=said):
        make(line)
    assert not (tmp_path / "dist/crier.yaml").exists()


def test_nodes_without_a_shell_need_a_registry(calls: Path, tmp_path: Path) -> None:
    kubectl = tmp_path / "kubectl"
    kubectl.write_text(kubectl.read_text().replace('"arm64"', '"arm64", "osImage": "Talos (v1.13.2)"'))
    with pytest.raises(SystemExit, match="a runs Talos, which has no shell: use a registry"):
        make(SSH)
    assert not calls.exists()


def test_the_chart_of_a_checkout_asks_for_an_image(tmp_path: Path) -> None:
    # `helm.CHART` is the chart's source, which names no image.  {}: the user sets no values.
    assert "run `make image`" in helm.template({}, tmp_path, chart=helm.CHART).stderr


@pytest.mark.parametrize("runs", [True, False])
@pytest.mark.parametrize(
    "ctr",
    [
        "k3s ctr",
        "k0s ctr",
        "microk8s ctr",
        "rancher/rke2/bin/ctr --address /run/k3s/containerd/containerd.sock",
    ],
)
def test_the_ctr_of_a_running_distribution_loads_the_image(ctr, runs, calls, tmp_path):
    program = tmp_path / ctr.split()[0]  # in the node's PATH or /var/lib; it succeeds if containerd `runs`
    program.parent.mkdir(parents=True, exist_ok=True)
    program.write_text(f"#!/bin/sh\nexit {int(not runs)}\n")
    program.chmod(0o755)
    # `find_ctr` returns a distribution's own `ctr` if that works on the node, and otherwise plain `ctr`.
    assert " ".join(deliver.find_ctr(["ssh", "a"])) == (f"{tmp_path}/{ctr}" if runs else "ctr")
