"""Defines a speaker's response to `/why?service=NAMESPACE/NAME&to=NODE,NODE`, which `crier why` requests.

For this request, the speaker acts as a client: it sends TCP SYNs for the Service's address over the LAN to
the named nodes.

The named nodes are those that serve the Service.  `crier why` asks a few speakers, so that each of these
nodes is tested from another node.  A serving node also tests the Service itself, on the ports of
`select_ports`.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from crier.kube.model.service import ServicePort

MAX_PORTS: Final = 128
"""Largest number of a Service's ports to which a speaker or `crier why` connects."""
MAX_TARGETS: Final = 2 * MAX_PORTS
"""Largest number of combinations of node, address and port that one request tests."""
SYNS: Final = 3
"""Number of SYNs for each combination.  One can get lost, and each can go to another pod."""


def select_ports(ports: Iterable[ServicePort]) -> list[ServicePort]:
    """Return the ports on which a node tests a Service that it serves, TCP first."""
    testable = (port for port in ports if port.protocol in ("TCP", "UDP"))
    return sorted(testable, key=lambda port: port.protocol)[:MAX_PORTS]


class LanConnection(msgspec.Struct, frozen=True):
    """The SYNs for one port of a Service that were sent over the LAN, to the MAC address of one node."""

    node: str
    address: str
    port: int
    sent: int = 0
    """Number of SYNs; 0 if the port was not tested."""
    accepted: int = 0
    """Number of SYN-ACKs."""
    refused: int = 0
    """Number of resets."""


class LanDocument(msgspec.Struct, frozen=True):
    """The whole response.  `node` is the node of the speaker."""

    node: str
    over_lan: tuple[LanConnection, ...] = ()
    """Only for TCP ports, and for the nodes that the speaker reaches on a LAN."""
