"""A BPF file system that is mounted nowhere, so it ends with the test's process."""

from __future__ import annotations

import ctypes
import os
from contextlib import contextmanager
from pathlib import Path

_FSOPEN, _FSCONFIG, _FSMOUNT = 430, 431, 432
_CREATE, _CLOSE_ON_EXEC = 6, 1
_libc = ctypes.CDLL(None, use_errno=True)


def _call(*arguments):
    if (result := _libc.syscall(*arguments)) < 0:
        raise OSError(ctypes.get_errno(), f"no bpffs: {os.strerror(ctypes.get_errno())}")
    return result


@contextmanager
def open_bpffs():
    context = _call(_FSOPEN, b"bpf", _CLOSE_ON_EXEC)
    _call(_FSCONFIG, context, _CREATE, None, None, 0)
    mount = _call(_FSMOUNT, context, _CLOSE_ON_EXEC, 0)
    os.close(context)
    try:
        yield Path(f"/proc/{os.getpid()}/fd/{mount}")
    finally:
        os.close(mount)
