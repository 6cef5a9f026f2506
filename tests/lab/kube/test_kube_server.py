"""Tests that a real API server ends with its `with` block, and if its parent process is killed."""

from __future__ import annotations

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from lab.errors import LabError
from lab.host.process import descendants
from lab.host.run_directory import start_time
from lab.kube import Kube, KubePrograms, start_kube
from lab.kube.install import SYSTEM
from lab.rest import RestError
from tests.e2e.lab import run_demo
from tests.tools.waiting import PATIENCE, wait_until

pytestmark = pytest.mark.system


@pytest.mark.long
def test_a_server_that_does_not_start_has_a_reason(kube_programs: KubePrograms, tmp_path: Path) -> None:
    broken = tmp_path / "kube-apiserver"
    broken.write_text("#!/bin/sh\necho the dog ate my flags >&2\nexit 1\n")
    broken.chmod(0o755)
    programs = KubePrograms(kube_programs.etcd, broken, kube_programs.kubectl, None)
    with (
        pytest.raises(LabError, match="ended before it was ready\nthe dog ate my flags"),
        start_kube(programs),
    ):
        pass


@pytest.mark.long
def test_a_wrong_token_is_refused(kube: Kube) -> None:
    stranger = type(kube.rest).from_kubeconfig(kube.write_kubeconfig("stranger.kubeconfig", "guess"))
    with pytest.raises(RestError, match="401"):
        stranger.get("/api/v1/namespaces")
    for path in kube.directory.iterdir():
        if path.suffix in {".key", ".csv", ".kubeconfig"}:
            assert path.stat().st_mode & 0o077 == 0, path
    assert kube.directory.stat().st_mode & 0o077 == 0


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGKILL])
@pytest.mark.usefixtures("kube_programs")
@pytest.mark.long
def test_it_ends_with_its_parent(number: signal.Signals) -> None:
    parent = subprocess.Popen([sys.executable, "-m", "lab.kube"], stdout=subprocess.PIPE, text=True)
    try:
        assert parent.stdout is not None
        with parent.stdout:
            # It prints "export KUBECONFIG=FILE", and then the controller's kubeconfig.
            directory = Path(parent.stdout.readline().strip().partition("=")[2]).parent
            assert f"{SYSTEM}-controller" in parent.stdout.readline()
            processes = {pid: start_time(pid) for pid in descendants(parent.pid)}
            assert len(processes) == 2  # etcd and kube-apiserver
            parent.send_signal(number)
            assert parent.wait(PATIENCE) == (-number if number == signal.SIGKILL else 0)
        wait_until(
            lambda: [pid for pid, started in processes.items() if start_time(pid) == started],
            lambda left: not left,
        )
        assert directory.exists() == (number == signal.SIGKILL), "who is killed leaves its keys behind"
    finally:
        parent.kill()
        parent.wait()
    if directory.exists():
        subprocess.run(["rm", "-r", str(directory)], check=True)


@pytest.mark.netns
@pytest.mark.long
def test_the_demo_runs_on_a_real_api_server(kube_programs: KubePrograms, tmp_path: Path) -> None:
    """The programs use real service accounts, and a VIP stays on its node when only the speaker stops."""
    data_path = "lab" if kube_programs.proxy is None else "kube-proxy"
    arguments = ("--nodes", "2", "--services", "web", "--scenario", "stop")
    report = run_demo(tmp_path, "--api", "kube", "--data-path", data_path, *arguments)
    (scenario,) = report["scenarios"]
    (vip,) = scenario["vips"]
    assert vip["recovered"]
    assert vip["owners_after"] == [vip["to"]] == [vip["from"]]
