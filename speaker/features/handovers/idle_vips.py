"""Finds in conntrack which of this node's VIPs are *idle*, so that moving them resets no connection.

A VIP is idle if it has no open connection or UDP flow, and has had no new one since the previous scan.
`reporter.py` scans only while a VIP is waiting to move, and connection persistence cannot protect that move.
"""

from __future__ import annotations

import struct
from collections.abc import Collection
from typing import Final

from crier.net import conntrack
from crier.net.netlink import BadNetlink
from speaker.features.handovers.vip_flows import read_entries

MAX_CLOSED: Final = 10_000
"""A VIP with more closed connections in conntrack counts as busy.  This limits the memory of a scan."""
_CLOSED_STATES: Final = (conntrack.TCP_TIME_WAIT, conntrack.TCP_CLOSE)
"""A half-closed connection is not among these, because it still carries data."""


class IdleVips:
    """Compares each scan of conntrack with the previous one."""

    def __init__(self) -> None:
        self.has_seen_dnat = False
        """True once conntrack has shown a connection to a VIP with DNAT.  A network plugin that replaces
        kube-proxy may bypass conntrack, and then every VIP looks idle."""
        self._closed: dict[str, set[int]] = {}
        """For each VIP without open flows in the previous scan, the hashes of its closed connections."""

    def forget(self) -> None:
        """Forget the previous scan, because the next one will not follow soon."""
        self._closed = {}

    def find_idle(self, vips: Collection[str]) -> set[str]:
        """Return those of the VIPs that are idle; none if conntrack cannot be read.  Blocks the thread."""
        previous, closed = self._closed, {vip: set[int]() for vip in vips}
        try:
            # A VIP leaves `closed` at its first open flow, and `read_entries` then skips its other entries.
            for vip, entry in read_entries(closed):
                self.has_seen_dnat |= bool(entry.status & conntrack.IPS_DST_NAT)
                if entry.tcp_state not in _CLOSED_STATES or len(closed[vip]) >= MAX_CLOSED:
                    del closed[vip]
                elif entry.status & conntrack.IPS_ASSURED:  # a test SYN completes no handshake
                    closed[vip].add(hash((entry.id, entry.original)))
        except OSError, BadNetlink, struct.error:  # for example without the capability NET_ADMIN
            closed = {}
        self._closed = closed
        # A closed connection that the previous scan did not have shows that a client has come in between.
        return {vip for vip, flows in closed.items() if vip in previous and flows <= previous[vip]}
