"""Reads the prefixes of sessions with ADD-PATH, which have a path identifier before each prefix (RFC 7911).

The OPEN messages of both sides show whether a session has them.  If a capture lacks an OPEN, the bytes must
show it: a path identifier such as 0.0.0.1 looks like several default routes.
"""

from __future__ import annotations

import struct
from typing import Final

from bgp_lite.errors import Code, PeerError
from bgp_lite.prefix import Family, Prefix, decode_prefixes
from bgp_lite.wire.codec import PrefixDecoder
from bgp_lite.wire.messages import Capabilities

_SIZE: Final = 4


class PathPrefix(Prefix):
    """A prefix with a path identifier."""

    path_id: int


def decode_with_ids(data: bytes, family: Family) -> list[Prefix]:
    """Do the same as `decode_prefixes` for prefixes with path identifiers.  Raises PeerError."""
    prefixes: list[Prefix] = []
    at = 0
    while at < len(data):
        start = at + _SIZE
        if start >= len(data):
            # Subcode 10: Invalid Network Field (RFC 4271 §6.3).
            raise PeerError(Code.UPDATE, 10, "path identifier cut short")
        # After the identifier come the prefix length in bits, and as many bytes as that needs.
        at = start + 1 + (data[start] + 7) // 8
        with_id = PathPrefix(*decode_prefixes(data[start:at], family)[0])
        (with_id.path_id,) = struct.unpack_from("!I", data, start - _SIZE)
        prefixes.append(with_id)
    return prefixes


def decode_either(data: bytes, family: Family) -> list[Prefix]:
    """Decode prefixes, with or without path identifiers.  Raises PeerError if both fail."""
    try:
        plain = decode_prefixes(data, family)
    except PeerError:
        return decode_with_ids(data, family)
    if len(set(plain)) < len(plain):  # no UPDATE names a prefix twice
        try:
            return decode_with_ids(data, family)
        except PeerError:
            pass
    return plain


def decoder(sender: Capabilities | None, receiver: Capabilities | None) -> PrefixDecoder:
    """Return the function that decodes the sender's prefixes.  None means that the OPEN is unknown."""
    if sender is None or receiver is None:
        return decode_either
    families = sender.sends_path_ids & receiver.receives_path_ids

    def decode(data: bytes, family: Family) -> list[Prefix]:
        return decode_with_ids(data, family) if family in families else decode_prefixes(data, family)

    return decode
