"""Names the files and kernel objects that one installation of Crier leaves on a node.

Two installations in one cluster differ in their namespace or loadBalancerClass.  The names contain a hash of
both, so they do not collide.
"""

from __future__ import annotations

import hashlib
import os
from pathlib import Path
from typing import Final

from msgspec import Struct

from speaker.settings import Settings

PREFIX: Final = "crier-"
BOOT_ID_FILE: Final = Path("/proc/sys/kernel/random/boot_id")


def _short_hash(text: str) -> str:
    return hashlib.blake2b(text.encode("utf-8", "surrogateescape"), digest_size=4).hexdigest()


class Installation(Struct, frozen=True):
    """The names of one installation's files, pinned BPF maps and nftables tables on a node."""

    name: str
    """`crier-` and a hash of the namespace and the loadBalancerClass.  Classic tc filters have this name."""
    node: str
    """A hash of the boot ID and the network namespace.  So files from before a reboot are ignored, and nodes
    that are containers can share their directories.
    """
    state_dir: Path
    bpffs_dir: Path

    @classmethod
    def of(cls, settings: Settings) -> Installation:
        network = os.stat("/proc/thread-self/ns/net").st_ino
        return cls(
            PREFIX + _short_hash(f"{settings.namespace}/{settings.lb_class}"),
            _short_hash(f"{BOOT_ID_FILE.read_text(encoding='ascii')} {network}"),
            settings.state_dir,
            settings.bpffs_dir,
        )

    @property
    def state_file(self) -> Path:
        """The file in which a speaker tells the next one about its BPF program."""
        return self.state_dir / f"{self.name}-{self.node}.json"

    @property
    def pin_dir(self) -> Path:
        """The directory of the pinned BPF maps."""
        return self.bpffs_dir / f"{self.name}-{self.node}"

    @property
    def egress_table(self) -> str:
        """The name of the nftables table with which pods send from their Service's address (`--egress`)."""
        return f"{self.name}-egress"

    @property
    def dead_nodes_table(self) -> str:
        """The name of the nftables table that sends new flows past the pods of dead nodes."""
        return f"{self.name}-dead-nodes"

    @property
    def return_path_table(self) -> str:
        """The name of the nftables table that routes replies through the gateway of their request."""
        return f"{self.name}-return-path"

    @property
    def return_path_file(self) -> Path:
        """The file in which a speaker lists its routing rules, so that the next one can remove them."""
        return self.state_dir / f"{self.name}-{self.node}-return-path.json"

    @property
    def bgp_file(self) -> Path:
        """The file in which a speaker tells the next one whether the node has announced routes."""
        return self.state_dir / f"{self.name}-{self.node}-bgp"

    def list_other_state_files(self) -> list[Path]:
        """Return the state files of the other installations on this node."""
        return [
            file for file in self.state_dir.glob(f"{PREFIX}*-{self.node}.json") if file != self.state_file
        ]
