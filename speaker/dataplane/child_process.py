"""Starts a control plane as a child process that is connected by a socket.

This module is separate from the supervisor, because `__main__` starts the first control plane before it
imports most other modules.
"""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from crier.ops.http import early_port

FD_VARIABLE: Final = "CRIER_DATAPLANE_FD"

# The kernel kills the child when the data plane dies (PR_SET_PDEATHSIG survives exec).  `preexec_fn` would
# run Python code in a forked copy of the data plane instead.
_WRAPPER: Final = """
import ctypes, os, sys
ctypes.CDLL(None).prctl(1, 9, 0, 0, 0)
if os.getppid() == int(sys.argv[1]): os.execvp(sys.argv[2], sys.argv[2:])
"""


@dataclass(frozen=True, slots=True)
class ChildProcess:
    """The process of a new control plane, and the socket that connects it to the data plane."""

    process: subprocess.Popen[bytes]
    socket: socket.socket
    """The data plane's end of the connection."""


def start(
    command: Sequence[str], environ: Mapping[str, str], descriptors: Sequence[int] = ()
) -> ChildProcess:
    """Start a control plane.  Call this only from the main thread.  Raises OSError if that fails.

    `descriptors`: the file descriptors that it inherits from the features.

    The kernel kills the child when the *thread* that started it ends.  trio would start the process in a
    worker thread, which ends after ten idle seconds.
    """
    ours, theirs = socket.socketpair()
    with theirs:
        try:
            process = subprocess.Popen(
                [sys.executable, "-I", "-S", "-c", _WRAPPER, str(os.getpid()), *command],
                stdin=subprocess.DEVNULL,
                pass_fds=[theirs.fileno(), *early_port.inherited(environ), *descriptors],
                # Otherwise glibc gives the thread of each watch a heap of its own.
                env={"MALLOC_ARENA_MAX": "1", **environ, FD_VARIABLE: str(theirs.fileno())},
            )
        except BaseException:
            ours.close()
            raise
    return ChildProcess(process, ours)
