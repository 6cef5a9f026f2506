"""Pins the BPF maps that keep connections alive when a VIP moves, so that a restarted speaker reuses them.

Without the capability SYS_ADMIN, a process has no other way to the maps of a program that it has not loaded.
A node may have no bpffs.  Then all functions do nothing, and the next speaker reads the flows from conntrack.
"""

from __future__ import annotations

import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final

from crier.net.ebpf import calls

FORMAT: Final = 1
"""The version of the structs `flow_key`, `flow` and `limits`.  A speaker uses only pins of its version."""
REQUIRED_MAPS: Final = ("lease", "connections", "overflow", "streams", "clients", "recent", "fragments")
"""The maps that every release pins.  If one is missing, none is reused."""
PINNED_MAPS: Final = (*REQUIRED_MAPS, "limits")
"""The maps that the next speaker's program shares with the present one.

`limits` says how far the flows can be trusted: whether a table was full, or a network plugin hides replies.
"""
MORE_CONNECTIONS: Final = "more_connections"
MORE_STREAMS: Final = "more_streams"
"""The names of the second tables for TCP and UDP flows, which are added when the first ones fill up."""


def _locate(directory: Path, name: str) -> Path:
    return directory / f"{name}-v{FORMAT}"


def find(directory: Path, name: str) -> int | None:
    """Return a descriptor of a pinned map; None if there is no such pin."""
    try:
        return calls.open_pinned(_locate(directory, name))
    except OSError:
        return None


def pin(directory: Path, name: str, fd: int) -> bool:
    """Pin a map.  Return False if the node has no bpffs."""
    try:
        directory.mkdir(mode=0o700, exist_ok=True)
        _locate(directory, name).unlink(missing_ok=True)
        calls.pin(fd, _locate(directory, name))
    except OSError:
        with suppress(OSError):
            directory.rmdir()
        return False
    return True


def remove(directory: Path) -> None:
    """Remove all pins.  The kernel frees a map when no program uses it any more."""
    shutil.rmtree(directory, ignore_errors=True)
