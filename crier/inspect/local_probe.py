"""Defines the results of the test that `crier why` runs from the user's own machine ("this machine").

The machine acts as a client of one address of a Service.  On the address's LAN, it first sends ARP requests
or neighbor solicitations, and TCP SYNs in raw frames.  Then it sends SYNs through its kernel.
`crier_cli/why/local_probes.py` runs the test, and `crier/diagnosis/checks/client/` explains failures.

A `LanConnection` counts for one port how many SYNs were `sent`, and how many were `accepted`.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from crier.documents.lan_document import LanConnection

REACH_APPLICATION: Final = "--reach-application"
"""The flag without which `crier why` completes no handshake, and lets no speaker send a datagram."""


@dataclass(frozen=True, slots=True)
class Answer:
    """The hosts that replied to the ARP requests or neighbor solicitations for one address."""

    address: str
    """The address that was asked for."""
    macs: tuple[str, ...]
    """The MAC address in each reply."""
    problem: str = ""
    """Why the request could not be sent; "" if it was."""
    nodes: tuple[str, ...] = ()
    """The node of each MAC address; "" for another host."""

    @property
    def foreign_macs(self) -> list[str]:
        """The MAC addresses that have replied, but belong to no node."""
        return [mac for mac, node in zip(self.macs, self.nodes, strict=True) if not node]


@dataclass(frozen=True, slots=True)
class ClientLocation:
    """Where this machine is, relative to one address of a Service."""

    source: str = ""
    """The source address of this machine's packets to the Service."""
    interface: str = ""
    """This machine's interface in the subnet of the address; "" if a router is between them."""
    doubt: str = ""
    """Why a failed test from this machine proves nothing; "" if this machine is on the LAN of the nodes."""
    obstacle: str = ""
    """Why this machine sends no test at all; "" if it does."""
    gateway: str = ""
    """The next hop to the address; "" if there is none, or if it is unknown."""
    next_node: str = ""
    """The node that is this next hop; "" for a router."""
    redirected_by: str = ""
    """The router in the routing table, if an ICMP redirect has replaced it as the next hop."""

    @property
    def may_be_routed(self) -> bool:
        """True if this machine sends tests, and a gateway or a tunnel may lie between it and the nodes."""
        return not self.obstacle and bool(self.gateway or self.doubt or not self.interface)


@dataclass(frozen=True, slots=True)
class LocalProbe:
    """The test of one address from this machine."""

    address: str
    location: ClientLocation
    answer: Answer | None = None
    """The hosts that replied to its ARP or NDP requests; None if it sent none."""
    connections: tuple[LanConnection, ...] = ()
    ports_failing_in_kernel: frozenset[int] = frozenset()
    """The ports that have accepted SYNs in raw frames, but not the connections of this machine's kernel."""
    known_mac: str = ""
    """The entry for the address in this machine's neighbor table before the test; "" if there was none."""
    has_tested_close: bool = False
    """True if the test also closed connections, which shows whether packets pass after the handshake."""
    stalled_ports: frozenset[int] = frozenset()
    """The ports that have completed the handshake, but not acknowledged the packet after it."""

    @property
    def open_ports(self) -> set[int]:
        return {each.port for each in self.connections if 0 < each.sent == each.accepted}

    @property
    def closed_ports(self) -> set[int]:
        return {each.port for each in self.connections if each.sent and not each.accepted}
