"""Address families and IP prefixes.

A prefix is stored in the format of BGP messages (NLRI, RFC 4271 §4.3): its length in bits, then as many
bytes as this length needs.  So a table of 100,000 prefixes is sent without conversions.
"""

from __future__ import annotations

import socket
from enum import IntEnum
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network
from typing import Final, NamedTuple, TypeAlias

from bgp_lite.errors import Code, PeerError, UsageError


class Family(IntEnum):
    """The supported address families, IPv4 and IPv6 unicast.  The numbers are their AFIs."""

    IPV4 = 1
    IPV6 = 2

    # The hash function of Enum is written in Python, and would slow down each look-up of a prefix.
    __hash__ = int.__hash__

    @property
    def bits(self) -> int:
        return 32 if self is Family.IPV4 else 128

    @property
    def af(self) -> int:
        return socket.AF_INET if self is Family.IPV4 else socket.AF_INET6


_HOST: Final = {family: bytes((family.bits,)) for family in Family}
"""The first byte of the NLRI of a single address: its length, 32 or 128."""
UNICAST: Final = 1
"""SAFI of unicast.  Other SAFIs are not supported."""


class Prefix(NamedTuple):
    """An IP prefix.  `parse_prefix` creates one from text such as 192.0.2.0/24, and `str()` returns it."""

    family: Family
    nlri: bytes

    @property
    def length(self) -> int:
        """Number of bits."""
        return self.nlri[0]

    def __str__(self) -> str:
        packed = self.nlri[1:].ljust(self.family.bits // 8, b"\0")
        return f"{socket.inet_ntop(self.family.af, packed)}/{self.nlri[0]}"


PrefixLike: TypeAlias = Prefix | str | IPv4Address | IPv6Address | IPv4Network | IPv6Network


def parse_prefix(text: PrefixLike) -> Prefix:
    """Parse a prefix, such as `192.0.2.0/24`.  An address without length is a prefix of one address.

    Raises UsageError for invalid text, and for a prefix like `192.0.2.7/24`, whose length is probably wrong.
    """
    if isinstance(text, Prefix):
        return text
    if not isinstance(text, PrefixLike):
        raise UsageError(f"{text!r} is not a text such as '192.0.2.0/24', nor an object of `ipaddress`")
    text = str(text)
    address, slash, length_text = text.strip().partition("/")
    family = Family.IPV6 if ":" in address else Family.IPV4
    try:
        packed = socket.inet_pton(family.af, address)
    except OSError, ValueError:
        raise UsageError(f"{text!r}: {address!r} is not an IP address") from None
    if not slash:
        return Prefix(family, _HOST[family] + packed)
    if not (length_text.isascii() and length_text.isdigit()) or int(length_text) > family.bits:
        raise UsageError(f"{text!r}: prefix length must be 0 to {family.bits}")
    length = int(length_text)
    kept = (length + 7) // 8
    if int.from_bytes(packed, "big") & ((1 << (family.bits - length)) - 1):
        raise UsageError(f"{text!r}: bits are set beyond the prefix length")
    return Prefix(family, bytes((length,)) + packed[:kept])


def decode_prefixes(data: bytes, family: Family) -> list[Prefix]:
    """Decode the prefixes in a field of an UPDATE.

    Raises PeerError with subcode 10, Invalid Network Field, if the field is invalid (RFC 4271 §6.3).
    """
    prefixes: list[Prefix] = []
    at, end, most = 0, len(data), family.bits
    while at < end:
        length = data[at]
        if length > most:
            raise PeerError(Code.UPDATE, 10, f"prefix length {length} in family {family.name}")
        after = at + 1 + (length + 7) // 8
        if after > end:
            raise PeerError(Code.UPDATE, 10, "NLRI cut short")
        nlri = data[at:after]
        # The number of bits in the last byte that lie beyond the prefix length.
        if spare := -length % 8:
            # The last bits have no meaning (RFC 4271 §4.3).  Clear them, so that equal prefixes compare
            # equal.
            nlri = nlri[:-1] + bytes((nlri[-1] & (0xFF << spare) & 0xFF,))
        prefixes.append(Prefix(family, nlri))
        at = after
    return prefixes
