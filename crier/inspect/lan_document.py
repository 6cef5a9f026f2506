"""The document of `/why?service=NAMESPACE/NAME&to=NODE,NODE`: a speaker's connections to other nodes, and
the replies that its own node has sent to clients."""

from __future__ import annotations

from typing import Final

import msgspec

MAX_TARGETS: Final = 12
"""Largest number of combinations of node, address and port that one request tests."""
SYNS: Final = 3
"""Number of SYNs for each of them.  One can get lost, and each can go to another pod."""
RECENT_REPLY: Final = 60
"""Seconds for which a client's flow counts after its last packet."""


class LanConnection(msgspec.Struct, frozen=True):
    """The SYNs for one port of a Service that were sent over the LAN, to the MAC address of one node."""

    node: str
    address: str
    port: int
    sent: int = 0
    """0 if the sender has no way to this node's MAC address, for example because a router is between them."""
    accepted: int = 0
    refused: int = 0


class ClientFlows(msgspec.Struct, frozen=True):
    """The recent flows in a node's conntrack from hosts outside the cluster to one port of a Service."""

    address: str
    protocol: str
    port: int
    is_routed: bool = False
    """True for the clients behind a router, False for those in a subnet of the node."""
    replied: int = 0
    """The number of flows with a reply; for TCP, with a complete handshake."""
    unreplied: int = 0
    """The number of UDP flows without one."""
    age: int = 0
    """Seconds since the last packet of a flow with a reply."""


class LanDocument(msgspec.Struct, frozen=True):
    node: str
    over_lan: tuple[LanConnection, ...] = ()
    """Empty if the speaker is older, or the Service has no TCP port."""
    clients: tuple[ClientFlows, ...] = ()
    """Empty if the speaker is older, or an eBPF plugin bypasses conntrack."""
