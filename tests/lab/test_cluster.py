"""Tests helpers of `lab.cluster` that need no LAN."""

from __future__ import annotations

import stat
import subprocess
from pathlib import Path

import pytest

from lab import lan
from lab.cluster import check_machine, hiding
from lab.errors import LabError, NotPossible
from lab.host import netns
from lab.host.process import Processes, entry_point
from lab.host.run_directory import Run
from lab.node.kubelet import Kubelet
from lab.rest import Rest, RestError
from tests.lab.lans import open_lan
from tests.tools.waiting import PATIENCE, wait_until


@pytest.mark.netns
def test_a_machines_own_settings_are_hidden_from_the_lab(tmp_path: Path) -> None:
    """`hiding` returns a command prefix that mounts an empty directory over an existing one."""
    (tmp_path / "excludel2.yaml").write_text("mine", encoding="utf-8")
    shown = subprocess.run(
        [*hiding(tmp_path), "ls", str(tmp_path)], capture_output=True, text=True, check=True
    )
    assert shown.stdout == ""
    assert (tmp_path / "excludel2.yaml").read_text(encoding="utf-8") == "mine"
    assert hiding(tmp_path / "nothing") == []


@pytest.mark.netns
def test_this_machine_can_run_the_lab_and_a_lack_is_named() -> None:
    check_machine()
    with pytest.raises(NotPossible, match="nftables does not support a rule that the lab needs"):
        lan.check_machine("table ip nonsense { chain c { levitate } }\n")


def test_a_program_that_is_not_installed_is_named() -> None:
    with pytest.raises(LabError, match="crier-nothing is missing"):
        entry_point("crier-nothing")


@pytest.mark.netns
async def test_a_program_gets_only_the_given_environment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("KUBECONFIG", "HTTP_PROXY", "METALLB_NODE_NAME"):
        monkeypatch.setenv(name, "the caller's own")
    with open_lan(tmp_path) as (network, _, processes):
        host = network.nodes["node-1"]
        process = processes.start("env", ["env"], namespace=host.netns, environment={"METALLB_POD_NAME": "p"})
        assert await process.wait(PATIENCE) == 0
        environment = dict(line.split("=", 1) for line in process.tail(50).splitlines())
        assert environment["METALLB_POD_NAME"] == "p"
        assert "the caller's own" not in environment.values()
        assert processes.unexpected_deaths() == [process]  # even an exit with status 0 counts
        assert processes.unexpected_deaths() == [], "each is reported once"


@pytest.mark.netns
async def test_descendants_of_a_program_die_with_it(tmp_path: Path) -> None:
    with open_lan(tmp_path) as (network, _, processes):
        host = network.nodes["node-1"]
        script = "setsid sleep 300 & exec sleep 300"  # a descendant that even left the process group
        process = processes.start("parent", ["sh", "-c", script], namespace=host.netns)
        wait_until(lambda: len(list(netns.members(host.netns))) == 2)  # the processes in the namespace
        process.kill_tree()
        await process.wait(PATIENCE)
        wait_until(lambda: not list(netns.members(host.netns)))
        process.kill_tree()  # the process has ended: nothing happens


async def test_a_program_that_does_not_end_is_an_error(tmp_path: Path) -> None:
    run = Run("abcdef", tmp_path)
    run.directory.mkdir()
    process = Processes(run).start("sleeper", ["sleep", "300"])
    try:
        with pytest.raises(LabError, match=r"sleeper .* did not end within 0 s"):
            await process.wait(0.0)
    finally:
        process.popen.kill()
        process.popen.wait(timeout=PATIENCE)


def test_an_unreachable_api_is_one_error() -> None:
    with pytest.raises(RestError, match=r"GET /api/v1/nodes: .*refused"):
        Rest("http://127.0.0.1:1").get("/api/v1/nodes")
    with pytest.raises(LabError, match="API server 'https://x'"):
        Rest("https://x")  # it lacks a port and TLS settings


def test_the_secret_is_mounted_for_its_owner_only(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    kubelet = Kubelet(Rest("http://127.0.0.1:1"), (), (), tmp_path)  # no nodes, no Services
    monkeypatch.setattr(Rest, "get", lambda *_: None)
    assert not kubelet.mount_secret("node-1"), "there is none yet"
    monkeypatch.setattr(Rest, "get", lambda *_: {"data": {"secretkey": "c2VjcmV0"}})
    assert kubelet.mount_secret("node-1")
    file = kubelet.secret_directory("node-1") / "secretkey"
    assert file.read_bytes() == b"secret"
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert stat.S_IMODE(file.parent.stat().st_mode) == 0o700
