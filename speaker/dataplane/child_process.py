"""Starts a control plane as a child process of the data plane, connected with it by a socket.

The first control plane is a fork, so both processes share the memory of the modules that both need, and
import them only once.  A later one is a new program, because by then the data plane has threads and holds
the gossip key.  This module imports little, because it runs before most other modules are imported.
"""

from __future__ import annotations

import ctypes
import gc
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple, NoReturn, TypeAlias

from crier.ops import heap
from crier.ops.http import early_port

FD_VARIABLE: Final = "CRIER_DATAPLANE_FD"
"""The environment variable that tells the child the file descriptor of its end of the socket."""
_PR_SET_PDEATHSIG, _PR_SET_NAME = 1, 15  # prctl(2)
_FORK_NAME: Final = b"controlplane"
"""The fork's name in `top`.  Its command line is that of the data plane."""

# `prctl(1, 9)` is PR_SET_PDEATHSIG with SIGKILL, and survives exec: the kernel kills the child when the data
# plane dies.  The test of the parent's PID covers a death before that call.  `preexec_fn` would run Python
# code in a forked copy of the data plane instead.
_WRAPPER: Final = """
import ctypes, os, sys
ctypes.CDLL(None).prctl(1, 9, 0, 0, 0)
if os.getppid() == int(sys.argv[1]): os.execvp(sys.argv[2], sys.argv[2:])
"""


class Fork:
    """A forked child, with the part of `subprocess.Popen`'s interface that the supervisor uses."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self.returncode: int | None = None

    def wait(self, options: int = 0) -> int | None:
        if self.returncode is None:
            ended_pid, status = os.waitpid(self.pid, options)
            self.returncode = os.waitstatus_to_exitcode(status) if ended_pid else None
        return self.returncode

    def poll(self) -> int | None:
        return self.wait(os.WNOHANG)

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            os.kill(self.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


Process: TypeAlias = subprocess.Popen[bytes] | Fork


class ChildProcess(NamedTuple):
    """The process of a new control plane, and the data plane's end of the socket to it."""

    process: Process
    socket: socket.socket


def fork(run: Callable[[], None]) -> ChildProcess:
    """Call `run` in a fork of this process.  Raises OSError if that fails.

    Call this only before the first thread starts, and before any secret is read.
    """
    ours, theirs = socket.socketpair()
    parent = os.getpid()
    heap.release_free_pages()
    gc.freeze()  # a collection writes to each object that it visits, which would copy all shared pages
    with theirs:
        if (pid := os.fork()) == 0:
            ours.close()
            os.environ[FD_VARIABLE] = str(theirs.detach())
            _run_in_fork(run, parent)
    return ChildProcess(Fork(pid), ours)


def _run_in_fork(run: Callable[[], None], parent: int) -> NoReturn:
    """Turn each `Exception` into SystemExit, or the caller might catch it and be a second data plane."""
    try:
        prctl = ctypes.CDLL(None).prctl
        prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
        prctl(_PR_SET_NAME, _FORK_NAME, 0, 0, 0)
        # If the data plane has died before the call of prctl, no signal will come.
        if os.getppid() == parent:
            run()
    except Exception as problem:  # noqa: BLE001
        sys.excepthook(type(problem), problem, problem.__traceback__)
        raise SystemExit(1) from None
    raise SystemExit


def start(
    command: Sequence[str], environ: Mapping[str, str], descriptors: Sequence[int] = ()
) -> ChildProcess:
    """Start a control plane as a new program.  Raises OSError if that fails.

    `descriptors`: further file descriptors to inherit, such as those of BPF maps.

    Call this only from the main thread.  The kernel kills the child when the *thread* that started it ends,
    and trio would use a worker thread, which ends after ten idle seconds.
    """
    ours, theirs = socket.socketpair()
    with theirs:
        try:
            process = subprocess.Popen(
                [sys.executable, "-I", "-S", "-c", _WRAPPER, str(os.getpid()), *command],
                stdin=subprocess.DEVNULL,
                # `early_port`: the listening socket for the kubelet's probes, which the child serves.
                pass_fds=[theirs.fileno(), *early_port.inherited_fds(environ), *descriptors],
                env={**environ, FD_VARIABLE: str(theirs.fileno())},
            )
        except BaseException:
            ours.close()
            raise
    return ChildProcess(process, ours)
