"""Calls a function in a short-lived fork, so that the modules that it imports take no memory here.

A new interpreter would do the same, but needs 80 ms more of CPU time to import what this process has already.
"""

from __future__ import annotations

import json
import os
import signal
from collections.abc import Callable
from typing import Any, Final, NoReturn

TIMEOUT: Final = 10
"""Seconds until the fork is ended.  It hangs if it needs a lock that another thread held at the fork."""


def call_in_fork(function: Callable[[], object]) -> Any:
    """Return the function's result, which must be JSON data.  Raises OSError if there is none.

    The function must only compute: it shares all sockets and files with this process.
    """
    reading, writing = os.pipe()
    with open(reading, "rb") as result:
        try:
            if (pid := os.fork()) == 0:
                _write_result_and_exit(function, writing)
        finally:
            os.close(writing)
        encoded = result.read()
    if status := os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]):
        raise ChildProcessError(f"the fork has ended with the status {status}")
    return json.loads(encoded)


def _write_result_and_exit(function: Callable[[], object], fd: int) -> NoReturn:
    """Run in the fork.  It ends with `os._exit`, so that no cleanup of the parent's program runs twice."""
    status = 1
    try:
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        signal.alarm(TIMEOUT)
        with open(fd, "w", encoding="utf-8") as result:
            json.dump(function(), result)
        status = 0
    finally:
        os._exit(status)
