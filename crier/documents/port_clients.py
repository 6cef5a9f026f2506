"""Defines what a speaker reports in `/status` about the real clients of each port that its node serves.

An *attempt* is a SYN, a new UDP flow, or a second of a UDP flow that lasts.  It gets a reply, a refusal, or
nothing.  The speaker decides which of these are failures, and a port's state
(`speaker/features/clients/history.py`).  `crier status`, `crier why` and the status page only word it.
"""

from __future__ import annotations

from typing import Final, NamedTuple

import msgspec

RECENT: Final = 60
"""Seconds for which a served client shows that a port works."""

SERVED: Final = "served"
"""A client has been served recently, and no attempt has failed since."""
PARTIAL: Final = "partial"
"""Some attempts get a reply, but a notable share fails."""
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
    """The most recent ones; with `failing` and `unreplied`, only those since the last reply."""
    unreplied: int = msgspec.field(default=0, name="failures")
    """How many of `attempts` have got no reply."""
    refusals: int = 0
    """How many of these have got a reset, or an ICMP error which says that nothing listens."""
    age: int = 0
    """Seconds since the last served client with `served`, and otherwise since the last failure."""
    served: tuple[str, ...] = ()
    """The origins, `lan` and `routed`, of the clients that were served in the last minute."""
    stalled: tuple[str, ...] = ()
    """The origins of the TCP handshakes that have stopped after the SYN-ACK in the last minute."""

    @property
    def replies(self) -> int:
        return self.attempts - self.unreplied

    @property
    def is_faulty(self) -> bool:
        return self.state in (FAILING, PARTIAL)
