"""The effects that a BGP `Session` returns: its orders to the driver, which does the I/O.

The session itself has no sockets.  The driver (`driver/peer.py`) carries the effects out in their order.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TypeAlias

from bgp_lite.fsm import State


@dataclass(frozen=True, slots=True)
class Connect:
    """Open a TCP connection, then call `Session.connected` or `Session.failed`."""


@dataclass(frozen=True, slots=True)
class Flush:
    """Call `Session.next_octets` and write the result to the socket."""


@dataclass(frozen=True, slots=True)
class Close:
    """Send `last`, an encoded NOTIFICATION or b"", if the socket can take it, and close the connection."""

    last: bytes = b""


@dataclass(frozen=True, slots=True)
class Adopt:
    """Switch to the connection that the peer has opened, and for which `Session.accepted` was called."""


@dataclass(frozen=True, slots=True)
class Changed:
    """Report that the state of the session has changed."""

    old: State
    new: State
    why: str
    """The reason, for the operator."""


Effect: TypeAlias = Connect | Flush | Close | Adopt | Changed
