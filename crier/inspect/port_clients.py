"""Defines what a speaker reports in `/status` about the real clients of each port that its node serves.

An *attempt* is a SYN, a new UDP flow, or a second of a UDP flow that lasts.  It has *failed* if it gets
no reply.  A client is *known* if it has had a reply from that port on that node.  The speaker decides a
port's state (`speaker/features/clients/history.py`), and `crier status`, `crier why` and the status page
only word it.
"""

from __future__ import annotations

from typing import Final, NamedTuple

import msgspec

RECENT: Final = 60
"""Seconds for which a served client shows that a port works."""
SHARE_WINDOW: Final = 10
"""Seconds over which the share of failed attempts is taken."""

SERVED: Final = "served"
"""A client has been served recently, and no known client has failed since."""
PARTIAL: Final = "partial"
"""Some attempts get a reply, but a notable share of the known clients' attempts fails."""
FAILING: Final = "failing"
"""All attempts fail, although the port should reply."""
UNREPLIED: Final = "unreplied"
"""Attempts get no reply, but that may be right, as with syslog or a denied client.  Or they are too few."""

ON_LAN: Final = "lan"
ROUTED: Final = "routed"
"""The origins of clients: a subnet of the node, or behind a router."""


class Port(NamedTuple):
    """One port of a VIP."""

    address: str
    protocol: str
    port: int


class PortClients(msgspec.Struct, frozen=True):
    """The recent attempts of clients on one port of a VIP, on one node."""

    address: str
    protocol: str
    port: int
    state: str = ""
    """`served`, `partial`, `failing` or `unreplied`; "" if handshakes get a reply, but none is completed."""
    attempts: int = 0
    """With `partial`, those of known clients in the last ten seconds.  With `failing`, all since the last
    reply.  Otherwise 0.
    """
    failures: int = 0
    """How many of `attempts` have failed."""
    age: int = 0
    """Seconds since the last served client with `served`, and otherwise since the last failure."""
    has_known_clients: bool = False
    """True if the failures include clients that the port has replied to before."""
    is_refused: bool = False
    """True if the failures include resets, or ICMP errors which say that nothing listens."""
    served: tuple[str, ...] = ()
    """The origins, `lan` and `routed`, of the clients that were served in the last minute."""
    stalled: tuple[str, ...] = ()
    """The origins of the TCP handshakes that have stopped after the SYN-ACK in the last minute."""
