"""Tests that each node of the lab has its own /run/crier and bpffs, which this machine does not see."""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import Any

import pytest

from lab.errors import LabError
from lab.node.host_files import MOUNTED, HostFiles, seeing_mounts_of
from lab.node.pods import PodPlacement, Workloads
from tests.lab.lans import open_lan
from tests.tools.waiting import wait_until


def find_source(host_path: dict[str, str], files: HostFiles, scratch: Path) -> Path:
    """Return the directory that a pod gets for a hostPath volume."""
    place = PodPlacement("pod", "system", "node-1", "192.0.2.1", scratch, ("192.0.2.2", 6443), {}, files.root)
    spec: dict[str, Any] = {"volumes": [{"name": "host", "hostPath": host_path}]}
    container = {"volumeMounts": [{"name": "host", "mountPath": "/host"}]}
    mounts = Workloads((), scratch).wanted_mounts(spec, container, place, scratch)
    return next(source for target, source, _ in mounts if target == "/host")


def test_a_pod_gets_the_directories_of_its_node(tmp_path: Path) -> None:
    files = HostFiles(tmp_path / "node-1")
    assert find_source({"path": "/run/crier", "type": "DirectoryOrCreate"}, files, tmp_path) == files.state
    bpffs = {"path": "/sys/fs/bpf", "type": "Directory"}
    with pytest.raises(LabError, match="the node has no directory /sys/fs/bpf"):
        find_source(bpffs, files, tmp_path)
    files.create()
    assert find_source(bpffs, files, tmp_path) == files.bpffs
    with pytest.raises(LabError, match="not supported"):
        find_source({"path": "/../node-2", "type": "DirectoryOrCreate"}, files, tmp_path)


@pytest.mark.root
def test_only_the_programs_of_a_node_see_its_bpffs(tmp_path: Path) -> None:
    files = HostFiles(tmp_path / "node-1")
    files.create()
    with open_lan(tmp_path) as (network, _, processes):
        holder = processes.start("bpffs", files.mount_command(), namespace=network.nodes["node-1"].netns)
        wait_until(lambda: holder.has_logged(MOUNTED))  # it then sleeps, to keep its mount namespace

        def run(*command: str) -> str:
            return subprocess.check_output([*seeing_mounts_of(holder.pid), *command], text=True)

        assert run("stat", "--file-system", "--format=%T", str(files.bpffs)) == "bpf_fs\n"
        run("mkdir", str(files.bpffs / "pins"))
        assert "pins" in run("ls", str(files.bpffs)), "it outlives the program"
        assert list(files.bpffs.iterdir()) == []
        assert str(files.bpffs) not in Path("/proc/self/mountinfo").read_text(encoding="utf-8")
        network.power_off("node-1")
        wait_until(lambda: not holder.running)
