"""Computes the checksum of IP, TCP and ICMPv6 (RFC 1071), and encodes TCP segments without data."""

from __future__ import annotations

import struct
from typing import Final, NamedTuple

FIN, SYN, RST, ACK = 1, 2, 4, 16
_TCP: Final = 6
_WINDOW: Final = 1024


def add_words(data: bytes) -> int:
    """Return the one's complement sum of the 16-bit words, modulo 0xFFFF."""
    if len(data) & 1:
        data += b"\0"
    # The bytes are a number in base 65536, and 65536 is 1 modulo 65535.
    return int.from_bytes(data, "big") % 0xFFFF


def checksum(total: int) -> bytes:
    """Return the checksum of data whose parts have this sum (`add_words`)."""
    return ((0xFFFF - total % 0xFFFF) % 0xFFFF).to_bytes(2, "big")


class Segment(NamedTuple):
    """A TCP segment without data (RFC 9293), between two IPv4 or two IPv6 addresses."""

    source: bytes
    target: bytes
    source_port: int
    port: int
    """The destination port."""
    flags: int
    sequence: int
    acknowledged: int = 0

    def encode(self, ttl: int = 64) -> bytes:
        """Return the IP packet."""
        # 5 << 4: a TCP header of five words.  Its checksum is in bytes 16 and 17, and covers a pseudo-header.
        numbers = self.source_port, self.port, self.sequence, self.acknowledged
        tcp, addresses = (
            struct.pack("!HHIIBBHHH", *numbers, 5 << 4, self.flags, _WINDOW, 0, 0),
            self.source + self.target,
        )
        tcp = tcp[:16] + checksum(add_words(addresses + struct.pack("!II", len(tcp), _TCP) + tcp)) + tcp[18:]
        if len(self.source) == 16:
            return struct.pack("!IHBB", 6 << 28, len(tcp), _TCP, ttl) + addresses + tcp
        # 0x45: version 4, and a header of five words.  Its checksum is in bytes 10 and 11.
        head = struct.pack("!BBHHHBBH", 0x45, 0, 20 + len(tcp), 0, 0, ttl, _TCP, 0)
        return head[:10] + checksum(add_words(head + addresses)) + addresses + tcp
