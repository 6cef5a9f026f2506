"""Simulates the files that a node loses at a reboot: /run/crier, and the BPF file system (bpffs).

The speaker keeps state there across its own restarts.  All nodes of the lab share this machine's file system,
so each gets a directory that stands for its `/`.  A node's bpffs is mounted in a mount namespace of its own,
which a sleeping process of the node holds.  So the bpffs outlives the speaker, ends with the node or the lab,
and never appears among this machine's mounts.
"""

from __future__ import annotations

import shutil
from dataclasses import dataclass
from pathlib import Path
from typing import Final

MOUNTED: Final = "mounted"
"""The line that the process of `HostFiles.mount_command` prints when the bpffs exists."""


@dataclass(frozen=True, slots=True)
class HostFiles:
    """The directory that stands for the `/` of one node."""

    root: Path

    @property
    def state(self) -> Path:
        return self.root / "run/crier"

    @property
    def bpffs(self) -> Path:
        """The mount point of the bpffs.  Without one, it is an empty directory, as on the nodes of kind."""
        return self.root / "sys/fs/bpf"

    def create(self) -> None:
        for directory in (self.state, self.bpffs):
            directory.mkdir(parents=True, exist_ok=True)

    def remove(self) -> None:
        shutil.rmtree(self.root, ignore_errors=True)

    def mount_command(self) -> list[str]:
        """Return the command of the process that holds the bpffs."""
        hold = f'mount -t bpf bpf "$1" && echo {MOUNTED} && exec sleep infinity'
        return ["unshare", "--mount", "--propagation", "private", "sh", "-c", hold, "sh", str(self.bpffs)]


def seeing_mounts_of(pid: int) -> list[str]:
    """Return the words to put before a command so that its program sees the mounts of a process."""
    # Without --root, the program would get the root of the mount namespace, which differs in a chroot.
    return ["nsenter", f"--target={pid}", "--mount", "--root", "--wd", "--"]
