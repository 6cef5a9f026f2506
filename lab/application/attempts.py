"""Defines what the application's clients do, and what they record."""

from __future__ import annotations

from typing import Final, Literal, NamedTuple, TypeAlias

Kind: TypeAlias = Literal["connect", "request", "query", "stream", "busy", "idle"]
"""
connect   a new TCP connection with one request; it fails after `TIMEOUT`
request   the same, but it waits for longer than a proxy does
query     a datagram from a new socket, like a DNS query
stream    datagrams from fixed source ports
busy      open TCP connections with two requests a second
idle      open TCP connections that only wait for data
"""
TIMEOUT: Final = 1.0
"""Seconds.  TCP repeats a SYN after this time, so a lost SYN counts as a failure."""
REQUEST_TIMEOUT: Final = 65.0
FLOWS: Final = 12
"""The number of fixed source ports, or of open connections, to one target."""
HANGS: Final = "hangs"
"""The error of an open connection that was broken at the end of the watch, and had got no reset."""


class Target(NamedTuple):
    """The job of one client."""

    name: str
    kind: Kind
    address: str
    port: int
    app: str
    """A reply from a pod of another app is a failure."""


class Attempt(NamedTuple):
    """A request or a datagram.  For open connections, only a failure is recorded."""

    target: str
    began_at: float
    """Unix time.  For an idle connection, that of its reset; if it hangs, that of its last reply."""
    ended_at: float
    pod: str
    """The pod that replied, or that had the open connection."""
    error: str
    """Empty after a success."""
    source_port: int = 0
    """Finds the attempt in conntrack, and shows whether an earlier one has used the same entry."""
