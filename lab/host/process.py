"""Runs the lab's programs as processes in network namespaces.  Each has a log file.

Each process has its own session, so that Ctrl-C on the terminal reaches only the demo.  If the demo is
killed, the kernel kills the processes, too (PR_SET_PDEATHSIG), unless the run is kept.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Final

import trio

from crier.ops.system_calls import pidfd_open, pidfd_send_signal
from lab.errors import LabError
from lab.host import gobuild, netns
from lab.host.run_directory import Run

BIN: Final = Path(sys.executable).parent
"""Directory with Crier's installed programs."""
_INHERITED: Final = ("LANG", "LC_ALL", "TZ", "PYTHONPATH", *gobuild.RUNTIME_VARIABLES)
_SYSTEM_PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


def entry_point(name: str) -> str:
    """Return the path of an installed program.  Raises LabError if it is missing."""
    program = BIN / name
    if not program.exists():
        raise LabError(f"{program} is missing: install Crier into this environment (make setup)")
    return str(program)


@dataclass(slots=True)
class LabProcess:
    """A program that the lab has started, with its log file."""

    name: str
    log: Path
    popen: subprocess.Popen[bytes]
    expected: bool = field(default=False)
    """True if `unexpected_deaths` must not report the end of this process."""
    log_start: int = 0
    """Size of the log when this process started.  Earlier processes of the same name wrote that part."""

    @property
    def pid(self) -> int:
        return self.popen.pid

    @property
    def running(self) -> bool:
        return self.popen.poll() is None

    def tail(self, lines: int = 12) -> str:
        with suppress(OSError):
            return "\n".join(self.log.read_text(encoding="utf-8", errors="replace").splitlines()[-lines:])
        return ""

    def has_logged(self, line: str) -> bool:
        return line in self.log.read_bytes()[self.log_start :].decode(errors="replace").splitlines()

    def send(self, number: signal.Signals) -> None:
        """Send a signal to the process, but not to its descendants."""
        self.popen.send_signal(number)

    def kill_tree(self) -> None:
        """Kill the process and all its descendants with SIGKILL, as when a container ends."""
        pidfds = []
        try:
            for pid in [self.pid, *descendants(self.pid)] if self.running else []:
                with suppress(OSError):
                    pidfds.append(pidfd_open(pid))
            for pidfd in pidfds:
                with suppress(ProcessLookupError):
                    pidfd_send_signal(pidfd, signal.SIGKILL)
        finally:
            for pidfd in pidfds:
                os.close(pidfd)

    async def wait(self, timeout: float) -> int:
        """Wait for the end of the process and return its exit status.

        Raises LabError after `timeout` seconds.
        """
        deadline = time.monotonic() + timeout
        while (status := self.popen.poll()) is None:
            if time.monotonic() > deadline:
                raise LabError(f"{self.name} (pid {self.pid}) did not end within {timeout:g} s")
            await trio.sleep(0.01)
        return status


class Processes:
    """Starts the processes of one run."""

    def __init__(self, run: Run, *, outlive_us: bool = False) -> None:
        self._run = run
        self._outlive_us = outlive_us
        self.logs = run.directory / "logs"
        self.logs.mkdir(exist_ok=True)
        self.all: dict[str, LabProcess] = {}
        """Processes by name.  If a program was started again, only the newest process."""

    def start(
        self,
        name: str,
        argv: Sequence[str],
        *,
        namespace: str | None = None,
        environment: Mapping[str, str] | None = None,
        stdin: IO[bytes] | int = subprocess.DEVNULL,
        stdout: int | None = None,
        pass_fds: Sequence[int] = (),
    ) -> LabProcess:
        """Start a program.  It inherits no environment variables except those of `_INHERITED`.

        Call it from the main thread, because the kernel kills the process when the calling *thread* ends.
        """
        command = list(argv)
        if not self._outlive_us:
            command = ["setpriv", "--pdeathsig", "KILL", "--", *command]
        if namespace is not None:
            command = ["nsenter", f"--net={netns.path(namespace)}", "--", *command]
        # The lab must not see the caller's proxy, kubeconfig or METALLB_* variables.
        clean = {"PATH": f"{BIN}:{_SYSTEM_PATH}", "HOME": str(self._run.directory), "PYTHONUNBUFFERED": "1"}
        clean.update((key, value) for key, value in os.environ.items() if key in _INHERITED)
        log = self.logs / f"{name}.log"
        with log.open("ab") as output:
            log_start = output.tell()
            try:
                popen = subprocess.Popen(
                    command,
                    stdin=stdin,
                    stdout=output if stdout is None else stdout,
                    stderr=output,
                    env={**clean, **(environment or {})},
                    cwd="/",
                    start_new_session=True,
                    pass_fds=pass_fds,
                )
            except OSError as problem:
                raise LabError(f"cannot start {name}: {problem}") from None
        self._run.record_process(popen.pid, name)
        process = LabProcess(name, log, popen, log_start=log_start)
        self.all[name] = process
        return process

    def unexpected_deaths(self) -> list[LabProcess]:
        """Return the processes that have ended unexpectedly since the last call."""
        dead = [p for p in self.all.values() if not p.expected and not p.running]
        for process in dead:
            process.expected = True
        return dead

    def reap(self) -> None:
        for process in self.all.values():
            process.popen.poll()


def read_cpu_seconds(*pids: int) -> float:
    """Return the CPU time that these processes have used, more exactly than /proc has it."""
    # The argument is the id of a process's CPU clock, as clock_getcpuclockid(3) computes it.
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)


def descendants(pid: int) -> list[int]:
    """Return the process ids of all descendants of a process."""
    processes: list[int] = []
    queue = [pid]
    while queue:
        parent = queue.pop()
        threads: list[Path] = []
        with suppress(OSError):  # the process has just ended
            threads = list(Path(f"/proc/{parent}/task").iterdir())
        for thread in threads:
            with suppress(OSError):
                below = [int(text) for text in (thread / "children").read_text(encoding="ascii").split()]
                processes.extend(below)
                queue.extend(below)
    return processes
