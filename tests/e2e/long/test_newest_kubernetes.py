"""Runs Crier on the newest Kubernetes: manifests, chart, and the lab with kube-proxy in nftables mode.

`run_demo` runs `crier demo`, asserts that it finds no problem, and returns its report (lab/README.md).
`vips` lists the client's results for a fault and for its end.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from lab.host.gobuild import Progress
from lab.kube import build, start_kube
from tests.e2e.lab import run_demo, vips

ROOT = Path(__file__).parents[3]
WITH_KUBE_PROXY = "--api", "kube", "--data-path", "kube-proxy"

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600), pytest.mark.usefixtures("newest_kubernetes")]


@pytest.fixture
def newest_kubernetes(progress: Progress, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let this process and its children find the programs of the newest version first."""
    directory = build.build_newest(progress)
    monkeypatch.setenv("KUBEBUILDER_ASSETS", str(directory))
    monkeypatch.setenv("PATH", str(directory), prepend=os.pathsep)


def test_the_lab_runs_this_version() -> None:
    programs = build.programs(print)
    with start_kube(programs) as kube:
        assert kube.rest.request("GET", "/version")["gitVersion"] == f"v{build.NEWEST_VERSION}"
    assert build.NEWEST_VERSION in subprocess.check_output([str(programs.proxy), "--version"], text=True)


@pytest.mark.parametrize("folder", ["manifests", "docs", "e2e/installers"])
def test_manifests_and_chart(folder: str) -> None:
    command = [sys.executable, "hack/tests.py", "system", "--no-skips", f"tests/{folder}"]
    assert subprocess.run(command, cwd=ROOT, check=False).returncode == 0


@pytest.mark.parametrize("flags", [(), ("--bgp", "frr")], ids=["layer2", "bgp"])
def test_failover(flags: tuple[str, ...], tmp_path: Path) -> None:
    report = run_demo(tmp_path, *WITH_KUBE_PROXY, *flags, "--services", "web,web6", "--scenario", "power-off")
    (scenario,) = report["scenarios"]
    assert any(vip["from"] == scenario["node"] for vip in scenario["vips"])
    for vip in vips(scenario):
        assert vip["recovered"], vip
        assert vip["owners_after"] == [vip["to"]] != [scenario["node"]], vip


def test_egress(tmp_path: Path) -> None:
    report = run_demo(tmp_path, *WITH_KUBE_PROXY, "--services", "web", "--scenario", "egress")
    (scenario,) = report["scenarios"]
    off, back = scenario["outgoing"], scenario["afterwards"]["outgoing"]  # power-off, and return
    # All 100 new connections from the pods to a server outside have the Service's VIP as their source.
    assert off["sources"] == back["sources"] == {"172.30.0.200": 100}
    assert (back["connections_open"], back["connections_reset"]) == (100, 0)
