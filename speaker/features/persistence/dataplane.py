"""The part of connection persistence that runs in the data plane.

Connection persistence forwards the packets of open connections to their old node after a VIP has moved.  This
part loads its BPF program at the start, while the process still has the capabilities for that.  It keeps the
file descriptors open, so the maps outlive a restart of the control plane, the child process that fills them.

It also tells the program of a failed node before this node sends the gratuitous ARP for that node's VIPs.
Until the program knows of the failure, it forwards the UDP flows of those VIPs to their dead owner.  The
control plane writes the same fact, but 15 ms later, and much later on a busy node.
"""

from __future__ import annotations

import os
import time
from collections.abc import Collection, Sequence
from contextlib import suppress
from itertools import islice
from typing import Final

from crier.net.ebpf.calls import Map
from speaker.dataplane.feature import DataPlaneFeature
from speaker.features.persistence.kernel import loader
from speaker.features.persistence.kernel.node_ids import node_id
from speaker.installation import Installation
from speaker.settings import Settings

LOST_TIMEOUT_NS: Final = 250_000_000
"""Nanoseconds after which an entry of the map `lost` expires.  By then the control plane has caught up."""
MAX_LOST_NODES: Final = 32
"""Limit for the entries per failure.  Each delays the takeover by 10 µs, and a partition loses hundreds."""


class BpfProgramHolder(DataPlaneFeature):
    """Loads the BPF program, passes it to each control plane, and tells it of failed nodes."""

    def __init__(self, settings: Settings) -> None:
        # `--remove-bpf`: delete the programs, pins and tables that earlier speakers have left on this node.
        if settings.remove_bpf:
            from speaker.features.persistence.kernel import leftovers  # it needs nftables, which takes memory

            leftovers.remove_all(Installation.of(settings))
        self._settings = settings
        self._lost: Map | None = None
        """The BPF map of nodes that have just failed; None without a program."""

    def load(self) -> Sequence[int]:
        # This stores the descriptors, or the reason why loading has failed, in an environment variable.
        loader.load_for_children(self._settings)
        with suppress(loader.NotLoaded, OSError):
            self._lost = Map(loader.read_inherited_descriptors(os.environ).maps["lost"])
        return loader.list_inherited(os.environ)

    def handle_nodes_lost(self, nodes: Collection[str]) -> None:
        if self._lost is not None:
            mark_lost(self._lost, nodes)


def mark_lost(lost: Map, nodes: Collection[str]) -> None:
    """Write failed nodes into the BPF map `lost`, whose only writer is the data plane."""
    expires_at = (time.monotonic_ns() + LOST_TIMEOUT_NS).to_bytes(8, "little")
    # The data plane has dropped the capability BPF, so most kernels before 5.19 refuse the write.
    # The program then learns of the failure only from the control plane.
    with suppress(OSError):
        for node in islice(nodes, MAX_LOST_NODES):
            lost.put(node_id(node), expires_at)
