"""Tests that a new run removes the remains of ended runs, but no run that is still active.

A run is one use of the lab, with network namespaces and processes.  Its directory lists the processes, and
`owner.json` names the process that created it, by id and `start_time` (None for an ended process).  `sweep`
removes the runs of dead owners, unless they are marked by `keep`, and returns their ids.  `create` sweeps,
too.  The script `OWNER` creates a run with two `sleep`s, which die with it ("tied") or "outlive" it.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from lab.errors import LabError
from lab.host import netns, run_directory
from lab.host.run_directory import Owner, Run, start_time
from tests.tools.waiting import PATIENCE, wait_until

OWNER = """
import sys, time
from pathlib import Path
from lab.host import run_directory
from lab.lan import Lan
from lab.host.process import Processes
run = run_directory.create(Path(sys.argv[1]))
lan = Lan(run, 2)
lan.up()
processes = Processes(run, outlive_us=sys.argv[2] == "outlive")
inside = processes.start("inside", ["sleep", "300"], namespace=lan.nodes["node-1"].netns)
outside = processes.start("outside", ["sleep", "300"])
if "kept" in sys.argv:
    run.keep()
print(run.id, inside.pid, outside.pid, flush=True)
time.sleep(300)
"""


def _owner(base: Path, *arguments: str) -> tuple[subprocess.Popen[str], Run, list[int]]:
    process = subprocess.Popen(
        [sys.executable, "-c", OWNER, str(base), *arguments], stdout=subprocess.PIPE, text=True
    )
    assert process.stdout is not None
    run_id, *pids = process.stdout.readline().split()
    process.stdout.close()
    return process, Run(run_id, base), [int(pid) for pid in pids]


def _command(pid: int) -> str:
    return Path(f"/proc/{pid}/comm").read_text(encoding="ascii").strip()


@pytest.mark.netns
@pytest.mark.parametrize("tie", ["tied", "outlive"])
def test_the_next_run_removes_what_a_killed_run_left(tmp_path: Path, tie: str) -> None:
    process, dead, pids = _owner(tmp_path, tie)
    try:
        assert len(dead.namespaces()) == 5  # switch, client, control plane and two nodes
        # A wrapper ties each process to its parent (PR_SET_PDEATHSIG), and then becomes `sleep`.
        wait_until(lambda: all(_command(pid) == "sleep" for pid in pids))
        process.kill()
        process.wait(timeout=PATIENCE)
        if tie == "tied":
            wait_until(lambda: not any(map(start_time, pids)))
        else:
            assert all(map(start_time, pids)), "these outlive it, which is what has to be cleaned up"
        after = run_directory.create(tmp_path)
        assert dead.namespaces() == []
        assert not dead.directory.exists()
        assert not any(map(start_time, pids))
        after.remove()
    finally:
        process.kill()
        process.wait(timeout=PATIENCE)
        run_directory.sweep(tmp_path)


@pytest.mark.netns
def test_a_living_run_is_left_alone(tmp_path: Path) -> None:
    process, living, pids = _owner(tmp_path, "tied")
    try:
        other = run_directory.create(tmp_path)
        assert len(living.namespaces()) == 5
        assert all(map(start_time, pids))
        other.remove()
        assert len(living.namespaces()) == 5
    finally:
        process.kill()
        process.wait(timeout=PATIENCE)
        run_directory.sweep(tmp_path)
    assert living.namespaces() == []


@pytest.mark.netns
def test_a_run_left_up_on_purpose_is_removed_only_by_name(tmp_path: Path) -> None:
    process, kept, pids = _owner(tmp_path, "outlive", "kept")
    try:
        process.kill()
        process.wait(timeout=PATIENCE)
        assert run_directory.sweep(tmp_path) == []
        assert [run.id for run in run_directory.kept_runs(tmp_path)] == [kept.id]
        assert all(map(start_time, pids))
    finally:
        process.kill()
        kept.remove()
    assert kept.namespaces() == []
    assert not any(map(start_time, pids))


def test_a_reused_process_id_is_not_the_owner(tmp_path: Path) -> None:
    run = run_directory.create(tmp_path)
    started = start_time(os.getpid())
    assert started is not None
    assert Owner(os.getpid(), started).alive
    record = {"pid": os.getpid(), "started": started + 1, "kept": False}  # an owner with our id
    (run.directory / "owner.json").write_text(json.dumps(record), encoding="utf-8")
    assert run_directory.sweep(tmp_path) == [run.id]


def test_a_process_with_a_reused_id_is_not_killed(tmp_path: Path) -> None:
    stranger = subprocess.Popen(["sleep", "60"])
    try:
        run = run_directory.create(tmp_path)
        started = start_time(stranger.pid)
        assert started is not None
        line = json.dumps({"pid": stranger.pid, "started": started - 1, "name": "was ours once"})
        # The last line is truncated, as after a kill during the write.
        (run.directory / "processes").write_text(line + '\n{"pid": 1, "sta', encoding="utf-8")
        run.remove()
        assert start_time(stranger.pid) == started
    finally:
        stranger.kill()
        stranger.wait(timeout=PATIENCE)


def test_a_half_created_run_is_removed_only_if_its_owner_is_dead(tmp_path: Path) -> None:
    run_directory.create(tmp_path).remove()
    unborn = tmp_path / ".new-123456"  # a run's directory has this name until it is complete
    unborn.mkdir()
    assert run_directory.sweep(tmp_path) == []
    assert unborn.exists(), "its maker may be at it right now"  # it has no owner.json yet
    # No process has this start time, so the owner is dead.
    (unborn / "owner.json").write_text(json.dumps({"pid": 1, "started": -1, "kept": False}), encoding="utf-8")
    run_directory.sweep(tmp_path)
    assert not unborn.exists()


def test_a_zombie_and_a_missing_process_have_no_start_time(tmp_path: Path) -> None:
    process = subprocess.Popen(["true"])
    wait_until(lambda: start_time(process.pid) is None)
    process.wait(timeout=PATIENCE)
    assert start_time(process.pid) is None
    assert start_time(os.getpid()) is not None


@pytest.mark.parametrize("name", ["", "../etc", "ABCDEF", "12345", "1234567"])
def test_a_run_id_is_six_hexadecimal_digits(name: str) -> None:
    with pytest.raises(LabError, match="run id"):
        Run(name)


@pytest.mark.netns
def test_a_function_runs_in_another_namespace_and_its_errors_are_raised(tmp_path: Path) -> None:
    with run_directory.create(tmp_path) as run:
        netns.add(run.netns("one"))
        ours = os.stat("/proc/thread-self/ns/net").st_ino
        assert netns.inside(run.netns("one"), lambda: os.stat("/proc/thread-self/ns/net").st_ino) != ours
        assert os.stat("/proc/thread-self/ns/net").st_ino == ours
        with pytest.raises(ZeroDivisionError):
            netns.inside(run.netns("one"), lambda: 1 // 0)
        with pytest.raises(OSError, match="crier-no"):
            netns.inside("crier-no", lambda: None)  # no such namespace
        with pytest.raises(LabError, match="failed"):
            netns.ip(run.netns("one"), "link set nothing up")  # runs `ip` there, for an unknown interface
