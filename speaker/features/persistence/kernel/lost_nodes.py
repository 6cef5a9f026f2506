"""Tells the BPF program that a node has failed, before this node announces its VIPs.

The program passes the UDP flows of these VIPs on to their former owner until it knows that.  The control
plane tells it too, but needs 15 ms, and much longer on a busy node.  So the data plane bridges this time.  It
is the only writer of the map `lost`, and each entry expires by itself.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from itertools import islice
from typing import Final

from crier.net.ebpf.calls import Map
from speaker.features.persistence.kernel import loader
from speaker.features.persistence.kernel.node_ids import node_id

BRIDGE_NS: Final = 250_000_000
"""Nanoseconds for which an entry counts.  The control plane finds a node that returns no sooner."""
MAX_AT_ONCE: Final = 32
"""Limit for the nodes that delay a take-over, by 10 microseconds each.  A partition can lose hundreds."""


class LostNodes:
    """The data plane's access to the BPF map of failed nodes, which it updates before a failover."""

    def __init__(self, lost: Map) -> None:
        self._lost = lost

    @classmethod
    def inherit(cls, environ: Mapping[str, str]) -> LostNodes | None:
        """Return None without a program, or if this process may not use its maps.

        It has no effective capability for BPF.  Before Linux 5.19, most distributions then refuse the maps.
        """
        try:
            return cls(Map(loader.inherit(environ).maps["lost"]))
        except (loader.NotLoaded, OSError):
            return None

    def add(self, names: Iterable[str]) -> None:
        until = (time.monotonic_ns() + BRIDGE_NS).to_bytes(8, "little")
        with suppress(OSError):  # the control plane's write follows anyway
            for name in islice(names, MAX_AT_ONCE):
                self._lost.put(node_id(name), until)
