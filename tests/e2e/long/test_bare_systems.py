"""Runs the README's commands and the release on a new, minimal Debian, with the commit of a release.

`.ci/run` covers the commit as it is.
"""

import subprocess
from pathlib import Path

import pytest

from tests.hack.releasing import NUMBER, commit_release
from tests.hack.workflows import read_jobs

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(3600)]


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    commit_release(copy := tmp_path / "crier")
    return copy


def test_the_demo_and_the_tests_pass(checkout: Path) -> None:
    assert subprocess.run(["make", "test-bare"], cwd=checkout, check=False).returncode == 0


def test_the_release_needs_only_what_its_workflow_installs(checkout: Path) -> None:
    job = read_jobs("release")["build"]
    installation, _safe_directory, build = (step["run"] for step in job["steps"] if "run" in step)
    packages = installation.partition("--no-install-recommends")[2].split()
    suite = job["container"].removeprefix("debian:")
    command = f"""set -e
        GITHUB_SERVER_URL=https://github.com GITHUB_REPOSITORY=Owner/Crier GITHUB_REF_NAME=v{NUMBER}
        {build}
        cd dist
        sha256sum --check SHA256SUMS
        grep -q "image: ghcr.io/owner/crier:{NUMBER}$" crier.yaml
    """
    assert subprocess.run([checkout / "hack/bare.sh", suite, command, *packages], check=False).returncode == 0
