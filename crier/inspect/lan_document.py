"""The document of `/why?service=NAMESPACE/NAME&to=NODE,NODE`: a speaker's connections to other nodes."""

from __future__ import annotations

from typing import Final

import msgspec

MAX_TARGETS: Final = 12
"""Largest number of combinations of node, address and port that one request tests."""
SYNS: Final = 3
"""Number of SYNs for each of them.  One can get lost, and each can go to another pod."""


class LanConnection(msgspec.Struct, frozen=True):
    """The SYNs for one port of a Service that were sent over the LAN, to the MAC address of one node."""

    node: str
    address: str
    port: int
    sent: int = 0
    """0 if the sender has no way to this node's MAC address, for example because a router is between them."""
    accepted: int = 0
    refused: int = 0


class LanDocument(msgspec.Struct, frozen=True):
    node: str
    over_lan: tuple[LanConnection, ...] = ()
    """Empty if the speaker is older, or the Service has no TCP port."""
