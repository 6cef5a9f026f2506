"""Runs the README's commands and the release on new, minimal systems.  `.ci/run` covers Debian 13."""

import subprocess

import pytest
import yaml

from tests.docs.blocks import CHECKOUT

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(3600)]


def test_the_demo_and_the_tests_pass_on_debian_12() -> None:
    assert subprocess.run(["make", "test-bare", "SUITE=bookworm"], cwd=CHECKOUT, check=False).returncode == 0


def test_the_release_needs_only_what_its_workflow_installs() -> None:
    job = yaml.safe_load((CHECKOUT / ".github/workflows/release.yaml").read_text())["jobs"]["build"]
    (installation,) = [step["run"] for step in job["steps"] if "apt-get install" in step.get("run", "")]
    packages = installation.partition("--no-install-recommends")[2].split()
    suite = job["container"].removeprefix("debian:")
    command = "make release && cd dist && sha256sum --check SHA256SUMS && grep -q DaemonSet crier.yaml"
    assert subprocess.run([CHECKOUT / "hack/bare.sh", suite, command, *packages], check=False).returncode == 0
