"""Detects that egress SNAT has run out of source ports for a VIP on this node.  Does no I/O.

If SNAT finds no free port, the kernel drops the packet and raises conntrack's counter `insert_failed`.  That
counter belongs to the whole node.  Many flows alone prove nothing either: newer kernels reuse the ports of
closed connections.  So both must come together.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from ipaddress import ip_address
from typing import Final, NamedTuple

from crier.kube.model.addresses import Address
from speaker.features.egress.flows import Usage

REPORT_TIME: Final = 120.0
"""Seconds for which an exhaustion is reported after its last drop."""


class Exhaustion(NamedTuple):
    """The destination for which the ports did not suffice."""

    protocol: int
    server: Address
    server_port: int
    flows: int
    ports: int
    """The number of source ports that these flows have shared."""
    seen_at: float


class ExhaustedPorts:
    """Tracks the addresses for which SNAT finds no free source port on this node."""

    def __init__(self) -> None:
        self.recent: dict[Address, Exhaustion] = {}
        self.drops: Counter[Address] = Counter()
        """The packets that conntrack has dropped while the ports of each address were exhausted."""
        self._failed_inserts: int | None = None
        self._ports: Mapping[Address, int] = {}

    def update(
        self, usage: Mapping[Address, Usage], ports: Mapping[Address, int], failed_inserts: int, now: float
    ) -> None:
        """Apply a scan of conntrack.

        `usage`: for each VIP, its number of flows by destination.  `ports`: the number of this node's source
        ports for each VIP.  `failed_inserts`: the present value of `insert_failed`.
        """
        drops = 0 if self._failed_inserts is None else failed_inserts - self._failed_inserts
        self.drops = Counter({address: self.drops[address] for address in ports})
        self.recent = {
            address: each
            for address, each in self.recent.items()
            if address in ports and now < each.seen_at + REPORT_TIME
        }
        for address in usage.keys() & ports.keys() if drops > 0 else ():
            # The node may have got more ports since the drops.
            available = min(ports[address], self._ports.get(address, ports[address]))
            for (protocol, server, port), flows in usage[address].destinations.most_common(1):
                # Only flows to the same destination compete for ports.  Blame the busiest destination if it
                # uses half of them: the kernel tries only some ports, so SNAT fails before all are in use.
                if 2 * flows >= available:
                    self.recent[address] = Exhaustion(
                        protocol, ip_address(server), port, flows, available, now
                    )
                    self.drops[address] += drops
        self._failed_inserts, self._ports = failed_inserts, ports
