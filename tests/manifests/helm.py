"""Runs Helm, which is built from its Go module if it is not installed."""

from __future__ import annotations

import re
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import yaml

from lab.host import gobuild
from lab.kube.install import MANIFESTS
from tests.manifests.render import Document, parse_documents

VERSION = "v3.18.6"
KUBERNETES = "1.34.0"
IMAGE = "registry.example.org/crier"
CHART = MANIFESTS / "chart"


def program(progress: Callable[[str], None] = lambda _: None) -> Path:
    """Return the path of Helm; build it if it is not installed.  Raises NotPossible if Go is missing, too."""
    if found := shutil.which("helm", path=gobuild.search_path()):
        return Path(found)
    return gobuild.build_once(gobuild.cache_directory("tools") / f"helm-{VERSION}", "Helm", _build, progress)


def _build(go: str, scratch: Path) -> Path:
    gobuild.run_go(go, "install", f"helm.sh/helm/v3/cmd/helm@{VERSION}", cwd=scratch, GOBIN=str(scratch))
    return scratch / "helm"


def run(kubeconfig: Path, directory: Path, *arguments: str) -> str:
    """Run a Helm command that needs a cluster, and return its output.  The command must succeed."""
    environment = gobuild.clean_environment(directory) | {"KUBECONFIG": str(kubeconfig)}
    command = [str(program()), *arguments, "--namespace", "metallb-system"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, env=environment, check=False)
    assert done.returncode == 0, f"{' '.join(arguments)}: {done.stdout}{done.stderr}"
    return done.stdout


def template(
    values: dict[str, Any], directory: Path, release: str = "metallb", chart: Path | None = None
) -> subprocess.CompletedProcess[str]:
    """Run `helm template` with these values, and return the finished process.

    The default chart is that of the checkout, with `IMAGE` as its image.
    """
    if chart is None:
        chart = shutil.copytree(CHART, directory / "named-chart", dirs_exist_ok=True)
        for defaults in (chart / "values.yaml", chart / "files" / "defaults.json"):
            defaults.write_text(re.sub('(repository"?): ""', rf'\1: "{IMAGE}"', defaults.read_text()))
    file = directory / "values.yaml"
    file.write_text(yaml.safe_dump(values), encoding="utf-8")
    command = [str(program()), "template", release, str(chart), "--namespace", "metallb-system"]
    command += ["--kube-version", KUBERNETES, "--values", str(file)]
    environment = gobuild.clean_environment(directory)
    return subprocess.run(command, capture_output=True, text=True, timeout=60, env=environment, check=False)


def render(values: dict[str, Any], directory: Path) -> tuple[Document, ...]:
    done = template(values, directory)
    assert done.returncode == 0, done.stderr
    return parse_documents(done.stdout)
