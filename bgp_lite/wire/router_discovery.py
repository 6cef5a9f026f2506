"""Finds the address of the router on an interface by IPv6 router advertisements (RFC 4861).  Does no I/O.

Unnumbered BGP peers need it: only their interface is configured, not their address.  FRR accepts a session
only from a neighbor that sends router advertisements itself.  So this end sends them, too.  Their router
lifetime is 0, so that no host uses this one as its default router (RFC 4861 §6.2.5).
"""

from __future__ import annotations

import ipaddress
import math
import random
import struct
from dataclasses import dataclass
from typing import Final

ALL_NODES: Final = "ff02::1"
ALL_ROUTERS: Final = "ff02::2"
SOLICITATION: Final = 133
ADVERTISEMENT: Final = 134
HOP_LIMIT: Final = 255
"""Required hop limit.  It proves that the packet comes from the same link, because a router would have
lowered it (RFC 4861 §6.1)."""
FIRST_PAUSE: Final = 4.0
"""Seconds between the first two solicitations.  Each later pause is twice as long (RFC 7559 §2)."""
LONGEST_PAUSE: Final = 60.0
"""Longest pause between two solicitations, in seconds."""
BURST: Final = 3
"""Number of advertisements that are sent in short intervals at the start."""
BURST_PAUSE: Final = 3.0
"""Seconds between the advertisements at the start.  Also the shortest time between any two advertisements
(RFC 4861 §10)."""
ADVERTISE_EVERY: Final = 10.0
"""Seconds between later advertisements.  FRR uses the same interval for unnumbered peers."""
MAX_REPLY_DELAY: Final = 0.5
"""Longest random delay of the reply to a solicitation, in seconds (MAX_RA_DELAY_TIME in RFC 4861 §10)."""

_ADVERTISEMENT: Final = struct.Struct("!BBHBBHII")
"""Type, code, checksum, hop limit for hosts, flags, router lifetime, reachable time, retransmission timer."""
_SOURCE_LINK_ADDRESS: Final = 1


@dataclass(frozen=True, slots=True)
class Send:
    """An ICMPv6 message to send.  The kernel adds the checksum."""

    to: str
    data: bytes


def encode_solicitation(mac: bytes) -> bytes:
    """Encode a router solicitation, which asks routers for an advertisement."""
    return struct.pack("!BBHI", SOLICITATION, 0, 0, 0) + _link_address(mac)


def encode_advertisement(mac: bytes) -> bytes:
    """Encode a router advertisement with router lifetime 0."""
    # 64 is the usual hop limit for hosts.
    return _ADVERTISEMENT.pack(ADVERTISEMENT, 0, 0, 64, 0, 0, 0, 0) + _link_address(mac)


def decode(data: bytes) -> int | None:
    """Return the type of an ICMPv6 message, `SOLICITATION` or `ADVERTISEMENT`.

    Return None for other types and for invalid messages (RFC 4861 §6.1).
    """
    # Byte 0 is the type, and byte 1 the code, which must be 0.  A solicitation has 8 bytes.
    if len(data) < 8 or data[1] != 0 or data[0] not in (SOLICITATION, ADVERTISEMENT):
        return None
    options = _ADVERTISEMENT.size if data[0] == ADVERTISEMENT else 8
    if len(data) < options:
        return None
    at = options
    # The second byte of each option is its length, in units of 8 bytes.
    while at < len(data):
        if at + 2 > len(data) or data[at + 1] == 0:
            return None
        at += data[at + 1] * 8
    return data[0] if at == len(data) else None


def _link_address(mac: bytes) -> bytes:
    """Return the option "source link-layer address", or b"".  Its length counts units of 8 bytes."""
    return bytes((_SOURCE_LINK_ADDRESS, (len(mac) + 9) // 8)) + mac if mac else b""


class Discovery:
    """Finds the router on one interface.  `router` is its link-local address, or None if it is unknown."""

    def __init__(self, mac: bytes, *, rng: random.Random, now: float) -> None:
        self.router: str | None = None
        self._mac, self._rng = mac, rng
        self._solicit_at = self._advertise_at = now
        self._pause = FIRST_PAUSE
        self._burst = BURST
        self._last_advertised = -math.inf

    def received(self, data: bytes, source: str, hop_limit: int, now: float) -> None:
        """Handle an ICMPv6 message that came in on the interface.  Ignore it if it is invalid."""
        try:
            address = ipaddress.IPv6Address(source.partition("%")[0])
        except ValueError:
            return
        if hop_limit != HOP_LIMIT:
            return
        kind = decode(data)
        if kind == ADVERTISEMENT and address.is_link_local:
            self.router = str(address)
            self._solicit_at = math.inf
        elif kind == SOLICITATION:  # reply with an advertisement soon
            soon = now + self._rng.uniform(0, MAX_REPLY_DELAY)
            self._advertise_at = min(self._advertise_at, max(soon, self._last_advertised + BURST_PAUSE))

    def lost(self, now: float) -> None:
        """Forget the router and search again, because it did not reply at its address."""
        self.router = None
        self._pause = FIRST_PAUSE
        self._solicit_at = min(self._solicit_at, now)

    def tick(self, now: float) -> list[Send]:
        """Return the messages that are due."""
        out: list[Send] = []
        if self._advertise_at <= now:
            self._burst = max(self._burst - 1, 0)
            pause = BURST_PAUSE if self._burst else ADVERTISE_EVERY * self._rng.uniform(0.75, 1.0)
            self._last_advertised, self._advertise_at = now, now + pause
            out.append(Send(ALL_NODES, encode_advertisement(self._mac)))
        if self._solicit_at <= now:
            self._solicit_at = now + self._pause * self._rng.uniform(0.9, 1.1)
            self._pause = min(self._pause * 2, LONGEST_PAUSE)
            out.append(Send(ALL_ROUTERS, encode_solicitation(self._mac)))
        return out

    def next_deadline(self) -> float:
        return min(self._solicit_at, self._advertise_at)
