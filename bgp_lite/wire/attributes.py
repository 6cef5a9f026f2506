"""Path attributes of routes, and their encoding (RFC 4271 §5, RFC 1997, RFC 8092, RFC 4760).

A field of the type `Field[Given, Stored]` accepts values of the first type, and stores the second.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Iterable
from dataclasses import dataclass, replace
from enum import IntEnum
from ipaddress import ip_address
from typing import Final

from bgp_lite.arguments import AddressLike, Field, default
from bgp_lite.errors import UsageError
from bgp_lite.wire.messages import AS_TRANS, RawAttribute


class Attribute(IntEnum):
    """Path attribute type codes (IANA)."""

    ORIGIN = 1
    AS_PATH = 2
    NEXT_HOP = 3
    MULTI_EXIT_DISC = 4
    LOCAL_PREF = 5
    COMMUNITIES = 8
    MP_REACH = 14
    MP_UNREACH = 15
    AS4_PATH = 17
    LARGE_COMMUNITIES = 32


OPTIONAL, TRANSITIVE, PARTIAL, EXTENDED_LENGTH = 0x80, 0x40, 0x20, 0x10

DEFAULT_LOCAL_PREF: Final = 100
"""LOCAL_PREF of routes to iBGP peers if `Path.local_pref` is None.  Routers use the same default."""

MAX_COMMUNITIES: Final = 255
"""Limit for the communities of each type on one route, so that the attributes fit into a message."""

MAX_PREPEND: Final = 254
"""Limit for `Path.prepend`, because a segment of AS_PATH has at most 255 AS numbers."""

_ROOM: Final = 3970
"""Bytes that communities and AS numbers may need together, so that a message also has room for the rest."""
_MAX_32: Final = 0xFFFFFFFF

GRACEFUL_SHUTDOWN: Final = 0xFFFF0000
"""The community 65535:0 (RFC 8326).  A router that receives a route with it prefers all other routes to the
same prefix."""

WELL_KNOWN: Final = {
    "no-export": 0xFFFFFF01,
    "no-advertise": 0xFFFFFF02,
    "local-as": 0xFFFFFF03,
    "no-peer": 0xFFFFFF04,
    "blackhole": 0xFFFF029A,
    "graceful-shutdown": GRACEFUL_SHUTDOWN,
}

LargeCommunity = tuple[int, int, int]


@dataclass(frozen=True, slots=True)
class Path:
    """The attributes of a route.  Routes with equal paths share UPDATE messages.

    Raises UsageError for an invalid value.
    """

    communities: Field[Iterable[int | LargeCommunity], tuple[int, ...]] = default(())
    """Communities (RFC 1997), sorted, each one once.  `parse_community` reads texts.  Large communities may
    be given here, too."""
    large_communities: Field[Iterable[int | LargeCommunity], tuple[LargeCommunity, ...]] = default(())
    """Large communities (RFC 8092), sorted, each one once.  `parse_community` reads texts."""
    local_pref: int | None = None
    """LOCAL_PREF, 0..4294967295.  Only iBGP peers get it.  If None, `DEFAULT_LOCAL_PREF` is sent."""
    next_hop: Field[AddressLike | bytes | None, bytes | None] = default(None)
    """Next hop: an address, or 32 bytes (a global and a link-local address, RFC 2545).  If None, the next
    hop is this end's address in each session."""
    prepend: int = 0
    """Number of times that this end's AS number is in AS_PATH in addition, 0..`MAX_PREPEND`.  Routers prefer
    shorter paths.  iBGP peers get an empty AS_PATH."""

    def __post_init__(self) -> None:
        given: set[object] = set()
        for name, is_valid, example in (
            ("communities", lambda value: _is_u32(value) or _is_large(value), "parse_community('64500:100')"),
            ("large_communities", _is_large, "parse_community('large:64500:1:2')"),
        ):
            values = getattr(self, name)
            if not isinstance(values, Iterable) or not all(map(is_valid, values := tuple(values))):
                raise UsageError(f"{name}: {values!r} must be a tuple of values such as {example}")
            given.update(values)
        object.__setattr__(self, "communities", tuple(sorted(c for c in given if isinstance(c, int))))
        object.__setattr__(self, "large_communities", tuple(sorted(c for c in given if isinstance(c, tuple))))
        if self.local_pref is not None and not _is_u32(self.local_pref):
            raise UsageError(f"local_pref: {self.local_pref!r} is not a number in 0..{_MAX_32}")
        if not isinstance(self.prepend, int) or not 0 <= self.prepend <= MAX_PREPEND:
            raise UsageError(f"prepend: {self.prepend!r} is not a number in 0..{MAX_PREPEND}")
        if self.next_hop is not None:
            object.__setattr__(self, "next_hop", check_next_hop("next_hop", self.next_hop))

    def with_communities(self, *more: int | LargeCommunity) -> Path:
        """Return a copy that also has these communities."""
        return replace(self, communities=(*self.communities, *more))


def _is_u32(value: object) -> bool:
    return isinstance(value, int) and 0 <= value <= _MAX_32


def _is_large(value: object) -> bool:
    return isinstance(value, tuple) and len(value) == 3 and all(map(_is_u32, value))


def check_next_hop(name: str, next_hop: object) -> bytes:
    """Return the bytes of a next hop, or raise UsageError.  `name`: the setting that has it."""
    if not isinstance(next_hop, bytes):
        try:
            return ip_address(str(next_hop)).packed
        except ValueError:
            raise UsageError(f"{name}: {next_hop!r} is not an IP address") from None
    if len(next_hop) not in (4, 16, 32):
        raise UsageError(f"{name}: {next_hop!r} must have 4, 16 or 32 bytes")
    return next_hop


def fits_into_message(path: Path) -> bool:
    """Return whether the attributes of a path leave room for a prefix in an UPDATE of any session."""
    # `_ROOM` leaves space for GRACEFUL_SHUTDOWN, so a path that fits still does with that community.
    standard = len(path.communities) - (GRACEFUL_SHUTDOWN in path.communities)
    large = len(path.large_communities)
    # A peer that supports only 2-octet AS numbers gets the path twice, with 2 and with 4 bytes.
    size = 4 * standard + 12 * large + 6 * path.prepend
    return max(standard, large) <= MAX_COMMUNITIES and size <= _ROOM


def graceful_shutdown_path(path: Path) -> Path:
    """Return the path of a route that will be withdrawn soon, so that routers prefer others (RFC 8326)."""
    return replace(path.with_communities(GRACEFUL_SHUTDOWN), local_pref=0)


def parse_community(text: str) -> int | LargeCommunity:
    """Parse a community: `65000:100`, `large:65000:1:2` or a well-known name such as `no-export`.

    Raises UsageError for any other text.
    """
    if not isinstance(text, str):
        raise UsageError(f"{text!r} is not a text such as '64500:100'")
    if text in WELL_KNOWN:
        return WELL_KNOWN[text]
    if match := re.fullmatch(r"([0-9]{1,5}):([0-9]{1,5})", text):
        high, low = map(int, match.groups())
        if high <= 0xFFFF and low <= 0xFFFF:
            return high << 16 | low
    if match := re.fullmatch(r"large:([0-9]{1,10}):([0-9]{1,10}):([0-9]{1,10})", text):
        one, two, three = map(int, match.groups())
        if max(one, two, three) <= 0xFFFFFFFF:
            return one, two, three
    raise UsageError(f"{text!r} is not a community: A:B (16 bits each), large:A:B:C (32 bits each) or a name")


@dataclass(frozen=True, slots=True)
class AsNumbers:
    """The AS numbers of a session.  AS_PATH and LOCAL_PREF depend on them."""

    local_as: int
    peer_as: int
    four_octet_as: bool
    """True if the peer supports AS numbers of 4 bytes (RFC 6793)."""

    @property
    def internal(self) -> bool:
        """True for an iBGP session."""
        return self.local_as == self.peer_as


def check_med(med: object) -> None:
    """Raise UsageError unless a value is None or a valid MULTI_EXIT_DISC."""
    if med is not None and not _is_u32(med):
        raise UsageError(f"med: {med!r} is not a number in 0..{_MAX_32}")


def encode_path(path: Path, as_numbers: AsNumbers, med: int | None = None) -> tuple[bytes, bytes]:
    """Encode the attributes of a path in two parts: those that come before NEXT_HOP, and those after it.

    The attributes are sorted by their type codes, as RFC 4271 §5 recommends.  `med`: the session's
    MULTI_EXIT_DISC; None leaves this attribute out.
    """
    # Origin 0 is IGP.
    before = _attribute(TRANSITIVE, Attribute.ORIGIN, b"\0")
    after = b"" if med is None else _attribute(OPTIONAL, Attribute.MULTI_EXIT_DISC, struct.pack("!I", med))
    if as_numbers.internal:
        before += _attribute(TRANSITIVE, Attribute.AS_PATH, b"")
        preference = DEFAULT_LOCAL_PREF if path.local_pref is None else path.local_pref
        after += _attribute(TRANSITIVE, Attribute.LOCAL_PREF, struct.pack("!I", preference))
    elif as_numbers.four_octet_as:
        before += _attribute(TRANSITIVE, Attribute.AS_PATH, _sequence(as_numbers.local_as, path, "I"))
    else:
        asn = as_numbers.local_as if as_numbers.local_as <= 0xFFFF else AS_TRANS
        before += _attribute(TRANSITIVE, Attribute.AS_PATH, _sequence(asn, path, "H"))
    if path.communities:
        value = struct.pack(f"!{len(path.communities)}I", *path.communities)
        after += _attribute(OPTIONAL | TRANSITIVE, Attribute.COMMUNITIES, value)
    if not as_numbers.internal and not as_numbers.four_octet_as and as_numbers.local_as > 0xFFFF:
        # RFC 6793 §4.2.2: a peer that supports only 2-octet AS numbers forwards the real one in this
        # attribute.
        value = _sequence(as_numbers.local_as, path, "I")
        after += _attribute(OPTIONAL | TRANSITIVE, Attribute.AS4_PATH, value)
    if path.large_communities:
        value = b"".join(struct.pack("!III", *community) for community in path.large_communities)
        after += _attribute(OPTIONAL | TRANSITIVE, Attribute.LARGE_COMMUNITIES, value)
    return before, after


def _sequence(asn: int, path: Path, size: str) -> bytes:
    """Encode an AS_SEQUENCE.  `size`: "H" or "I", the format of an AS number for `struct`."""
    count = 1 + path.prepend
    # Segment type 2 is AS_SEQUENCE.
    return struct.pack(f"!BB{count}{size}", 2, count, *[asn] * count)


def encode_next_hop(next_hop: bytes) -> bytes:
    return _attribute(TRANSITIVE, Attribute.NEXT_HOP, next_hop)


def encode_raw(attribute: RawAttribute) -> bytes:
    return _attribute(attribute.flags, attribute.type, attribute.value)


def _attribute(flags: int, kind: int, value: bytes) -> bytes:
    if len(value) > 255:
        return struct.pack("!BBH", flags | EXTENDED_LENGTH, kind, len(value)) + value
    return bytes((flags & ~EXTENDED_LENGTH, kind, len(value))) + value
