"""Encodes IP addresses and TCP segments without data, and computes the Internet checksum (RFC 1071)."""

from __future__ import annotations

import socket
import struct
from typing import Final, NamedTuple

FIN, SYN, RST, ACK = 1, 2, 4, 16
_TCP: Final = 6
_WINDOW: Final = 1024
_FIVE_WORDS: Final = 5
"""The length of a TCP or IPv4 header without options, in words of 4 bytes."""
# ports, sequence number, acknowledged number, length, flags, window, checksum (bytes 16 and 17), urgent
# pointer
_TCP_HEADER: Final = struct.Struct("!HHIIBBHHH")
# version and length, TOS, total length, ID, fragment, TTL, protocol; the checksum and the addresses follow
_IPV4_START: Final = struct.Struct("!BBHHHBB")
# version, payload length, next header, hop limit; the addresses follow
_IPV6_START: Final = struct.Struct("!IHBB")


def ip_to_bytes(address: str) -> bytes:
    """Convert an IP address to bytes.  Raises ValueError if it is invalid."""
    # This is several times faster than `ipaddress`.  A message can have 10,000 addresses.
    try:
        return socket.inet_pton(socket.AF_INET6 if ":" in address else socket.AF_INET, address)
    except OSError, ValueError, UnicodeEncodeError:
        raise ValueError(f"{address!r} is not an IP address") from None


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
        addresses = self.source + self.target
        numbers = self.source_port, self.port, self.sequence, self.acknowledged
        tcp = _TCP_HEADER.pack(*numbers, _FIVE_WORDS << 4, self.flags, _WINDOW, 0, 0)
        pseudo_header = addresses + struct.pack("!II", len(tcp), _TCP)
        tcp = tcp[:16] + checksum(add_words(pseudo_header + tcp)) + tcp[18:]
        if len(self.source) == 16:
            return _IPV6_START.pack(6 << 28, len(tcp), _TCP, ttl) + addresses + tcp
        start = _IPV4_START.pack(4 << 4 | _FIVE_WORDS, 0, 4 * _FIVE_WORDS + len(tcp), 0, 0, ttl, _TCP)
        return start + checksum(add_words(start + addresses)) + addresses + tcp
