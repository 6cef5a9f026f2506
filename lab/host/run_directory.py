"""Records the processes and network namespaces of each run of the lab, and removes the remains of ended runs.

Each run has a directory `/run/crier-lab/<id>/`, which is created first and removed last.  A file in it names
the owner of the run: the process id and start time of the demo or test.  Both are needed, because process ids
are reused.  The names of the run's network namespaces contain the id, and the run's processes are listed in a
file.  So the next run can remove everything that is left of an ended run, but nothing of an active one.
"""

from __future__ import annotations

import fcntl
import json
import os
import re
import secrets
import shutil
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from crier.ops.system_calls import pidfd_open, pidfd_send_signal
from lab.errors import LabError
from lab.host import netns

BASE: Final = Path("/run/crier-lab")
KILL_TIMEOUT: Final = 20.0
"""Seconds after which `remove` fails if killed processes still exist."""
_NAME: Final = re.compile(r"[0-9a-f]{6}")
_MAX_INCOMPLETE_AGE: Final = 60.0
"""Seconds after which a run directory without an owner file counts as abandoned."""


def start_time(pid: int) -> int | None:
    """Return the start time of a process in clock ticks since boot; None if it has ended (proc(5))."""
    try:
        stat = Path(f"/proc/{pid}/stat").read_text(encoding="utf-8", errors="replace")
    except OSError:
        return None
    # Start after the command in parentheses, which may contain any character.
    fields = stat.rpartition(")")[2].split()
    return None if fields[0] in ("Z", "X") else int(fields[19])


@dataclass(frozen=True, slots=True)
class Owner:
    """The process that has created a run: its id and its start time."""

    pid: int
    started: int
    kept: bool = False
    """True after `crier demo --keep`.  Then only `crier demo --remove` removes the run."""

    @property
    def alive(self) -> bool:
        return start_time(self.pid) == self.started


class Run:
    """The directory, network namespaces and processes of a run.  `with` removes them at the end."""

    def __init__(self, run_id: str, base: Path = BASE) -> None:
        if not _NAME.fullmatch(run_id):
            raise LabError(f"run id {run_id!r}: six hexadecimal digits expected")
        self.id = run_id
        self.directory = base / run_id

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.remove()

    # -- the record

    def owner(self) -> Owner | None:
        return _read_owner(self.directory)

    def keep(self) -> None:
        """Keep the run after the end of its owner, until `crier demo --remove`."""
        owner = self.owner()
        if owner is None:
            raise LabError(f"run {self.id} has no owner file")
        _write_owner(self.directory, Owner(owner.pid, owner.started, kept=True))

    def record_process(self, pid: int, name: str) -> None:
        started = start_time(pid)
        if started is not None:
            with (self.directory / "processes").open("a", encoding="utf-8") as record:
                record.write(json.dumps({"pid": pid, "started": started, "name": name}) + "\n")

    def processes(self) -> dict[int, int]:
        """Return process id and start time of all recorded processes that still run."""
        running = {}
        with suppress(FileNotFoundError):
            for line in (self.directory / "processes").read_text(encoding="utf-8").splitlines():
                # If a process was killed while it wrote, the last line is incomplete.
                with suppress(ValueError, KeyError, TypeError):
                    entry = json.loads(line)
                    if start_time(entry["pid"]) == entry["started"]:
                        running[int(entry["pid"])] = int(entry["started"])
        return running

    # -- namespaces

    def netns(self, role: str) -> str:
        return f"crier-{self.id}-{role}"

    def namespaces(self) -> list[str]:
        if not netns.DIRECTORY.is_dir():
            return []
        return sorted(p.name for p in netns.DIRECTORY.iterdir() if p.name.startswith(f"crier-{self.id}-"))

    # -- the end

    def remove(self) -> None:
        """Kill all processes of the run, and remove its network namespaces and its directory.

        Raises LabError if a process cannot be killed.
        """
        names = self.namespaces()
        deadline = time.monotonic() + KILL_TIMEOUT
        while True:
            left = set(self.processes())
            for name in names:
                left.update(netns.members(name))
            left.discard(os.getpid())
            if not left:
                break
            if time.monotonic() > deadline:
                raise LabError(f"run {self.id}: killed processes that still exist: {sorted(left)}")
            for pid, started in self.processes().items():
                _kill(pid, started)
            for name in names:
                with suppress(FileNotFoundError):
                    netns.signal_members(name, signal.SIGKILL)
            time.sleep(0.01)
        for name in names:
            netns.delete(name)
        shutil.rmtree(self.directory, ignore_errors=True)


def create(base: Path = BASE) -> Run:
    """Remove the remains of ended runs, and create a run with this process as its owner."""
    with _locked(base):
        sweep(base)
        run = Run(secrets.token_hex(3), base)
        while run.directory.exists():
            run = Run(secrets.token_hex(3), base)
        incomplete = base / f".new-{run.id}"  # renamed when it has an owner file
        incomplete.mkdir(mode=0o700)
        started = start_time(os.getpid())
        assert started is not None
        _write_owner(incomplete, Owner(os.getpid(), started))
        incomplete.rename(run.directory)
    return run


def sweep(base: Path = BASE) -> list[str]:
    """Remove all runs whose owner has ended, except kept ones.  Return their ids."""
    swept = []
    for run in all_runs(base):
        owner = run.owner()
        if owner is None or not (owner.alive or owner.kept):
            run.remove()
            swept.append(run.id)
    for incomplete in base.glob(".new-*"):
        owner = _read_owner(incomplete)
        with suppress(FileNotFoundError):
            abandoned = (
                time.time() - incomplete.stat().st_mtime > _MAX_INCOMPLETE_AGE
                if owner is None
                else not owner.alive
            )
            if abandoned:
                shutil.rmtree(incomplete, ignore_errors=True)
    return swept


def all_runs(base: Path = BASE) -> list[Run]:
    if not base.is_dir():
        return []
    return [Run(p.name, base) for p in sorted(base.iterdir()) if _NAME.fullmatch(p.name) and p.is_dir()]


def kept_runs(base: Path = BASE) -> list[Run]:
    return [run for run in all_runs(base) if (owner := run.owner()) is not None and owner.kept]


@contextmanager
def _locked(base: Path) -> Iterator[None]:
    """Hold a lock, so that only one process at a time creates or removes runs."""
    base.mkdir(mode=0o755, parents=True, exist_ok=True)
    with (base / ".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def _read_owner(directory: Path) -> Owner | None:
    try:
        record = json.loads((directory / "owner.json").read_text(encoding="utf-8"))
        return Owner(int(record["pid"]), int(record["started"]), bool(record["kept"]))
    except OSError, ValueError, KeyError, TypeError:
        return None


def _write_owner(directory: Path, owner: Owner) -> None:
    fresh = directory / ".owner.json"
    fresh.write_text(
        json.dumps({"pid": owner.pid, "started": owner.started, "kept": owner.kept}) + "\n", encoding="utf-8"
    )
    fresh.rename(directory / "owner.json")


def _kill(pid: int, started: int) -> None:
    with suppress(OSError):
        pidfd = pidfd_open(pid)  # from now on the process id cannot be reused
        try:
            if start_time(pid) == started:
                pidfd_send_signal(pidfd, signal.SIGKILL)
        finally:
            os.close(pidfd)
