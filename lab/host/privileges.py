"""Finds out whether this process may create the lab's network namespaces.

Without root, `crier demo` restarts itself in a user namespace, where it may.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from enum import IntEnum
from pathlib import Path
from typing import Final

from lab.errors import LabError
from lab.host import netns

_INITIAL_UID_MAP: Final = ["0", "0", "4294967295"]  # user_namespaces(7)
_PREPARE: Final = """
(   # The lab needs a /run that it can write.  The checkout or TMPDIR may be in the real one.
    cd /run
    mount -t tmpfs -o mode=755 lab /run
    for kept in media user; do
        if [ -d $kept ]; then mkdir /run/$kept; mount --no-canonicalize --rbind $kept /run/$kept; fi
    done
)
ip link set lo up
exec "$@"
"""
_IN_USER_NAMESPACE: Final = ("unshare", "--map-root-user", "--net", "--mount", "sh", "-ec", _PREPARE, "sh")


class Privileges(IntEnum):
    """What this process may do.  A higher value includes the lower ones."""

    NONE = 0
    NAMESPACES = 1
    """Root in a user namespace: it can build networks, but neither load BPF nor become another user."""
    ROOT = 2


def find_privileges() -> Privileges:
    if not _succeeds("unshare", "--net", "--mount", "ip", "link", "set", "lo", "up"):
        return Privileges.NONE
    return Privileges.NAMESPACES if _is_in_user_namespace() else Privileges.ROOT


def restart_in_user_namespace() -> None:
    """Replace this process by the same command in a user namespace.  Return if that is needless or forbidden.

    It also gets a network namespace, so it reaches nothing of this machine's network.
    """
    os.environ["PATH"] = f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin"  # for ip and nft
    can_run_lab = find_privileges() is not Privileges.NONE and _can_write_run()
    if not can_run_lab and _succeeds(*_IN_USER_NAMESPACE, "unshare", "--net", "--mount", "true"):
        sys.stdout.flush()
        os.execvp("unshare", [*_IN_USER_NAMESPACE, sys.executable, *sys.orig_argv[1:]])  # noqa: S606


def advise_root(command: str) -> str:
    """Say how to run a command with the privileges of root."""
    if os.geteuid() == 0 and _read_uid_map()[1] == "0":  # it is root already, but lacks capabilities
        return f"run `{command}` with all capabilities, as in `docker run --privileged`"
    return f"run `sudo {command}`"


def _can_write_run() -> bool:
    return os.access(netns.DIRECTORY.parent, os.W_OK)


def _is_in_user_namespace() -> bool:
    return _read_uid_map() != _INITIAL_UID_MAP


def _read_uid_map() -> list[str]:
    with suppress(FileNotFoundError):  # a kernel without user namespaces
        return Path("/proc/self/uid_map").read_text(encoding="ascii").split()
    return _INITIAL_UID_MAP


def _succeeds(*command: str) -> bool:
    try:
        netns.run(*command)
    except LabError:
        return False
    return True
