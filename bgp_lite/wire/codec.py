"""Encodes and decodes BGP messages (RFC 4271 §4 and §6, RFC 4760, RFC 7606, RFC 8654).

`Framer` splits the received bytes into messages, and `decode` decodes one message.  Both raise PeerError for
invalid input, with the numbers of the NOTIFICATION that the peer must get.

The subcodes that this module uses (RFC 4271 §4.5):

- HEADER: 1 Connection Not Synchronized, 2 Bad Message Length, 3 Bad Message Type.
- OPEN: 0 unspecific, 1 Unsupported Version Number, 3 Bad BGP Identifier, 6 Unacceptable Hold Time.
- UPDATE: 1 Malformed Attribute List, 9 Optional Attribute Error.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import Final, TypeAlias

from bgp_lite.errors import Code, PeerError
from bgp_lite.prefix import UNICAST, Family, Prefix, decode_prefixes
from bgp_lite.wire import capabilities
from bgp_lite.wire.attributes import EXTENDED_LENGTH, OPTIONAL, Attribute, encode_raw
from bgp_lite.wire.messages import (
    Keepalive,
    Message,
    Notification,
    Open,
    RawAttribute,
    RouteRefresh,
    Type,
    Update,
)

PrefixDecoder: TypeAlias = Callable[[bytes, Family], list[Prefix]]
"""Decodes the prefixes in a field of an UPDATE, such as `decode_prefixes`."""

MARKER: Final = b"\xff" * 16
HEADER: Final = 19
"""Length of the header in bytes."""
MAX_MESSAGE: Final = 4096
"""Longest message in bytes."""
MAX_EXTENDED: Final = 65535
"""Longest message in bytes if both sides support extended messages (RFC 8654).  OPEN and KEEPALIVE have the
normal limit even then."""

_MIN_LENGTH: Final = {
    Type.OPEN: 29,
    Type.UPDATE: 23,
    Type.NOTIFICATION: 21,
    Type.KEEPALIVE: 19,
    Type.ROUTE_REFRESH: 23,
}
KEEPALIVE: Final = MARKER + struct.pack("!HB", HEADER, Type.KEEPALIVE)


class Framer:
    """Splits received bytes into messages."""

    def __init__(self) -> None:
        self._buffer = bytearray()
        self.max_message = MAX_MESSAGE
        """Limit for the length of a message.  Set it to `MAX_EXTENDED` if both sides support this."""

    def feed(self, data: bytes) -> None:
        self._buffer += data

    def next_frame(self) -> tuple[Type, bytes] | None:
        """Return type and body of the next message, or None if it is incomplete.

        Raises PeerError if the header is invalid.
        """
        buffer = self._buffer
        # Check the marker even if the header is incomplete, because the peer may use another protocol.
        if not MARKER.startswith(buffer[:16]):
            raise PeerError(Code.HEADER, 1, "connection not synchronised: wrong marker")
        if len(buffer) < HEADER:
            return None
        length, kind = struct.unpack_from("!HB", buffer, 16)
        try:
            message_type = Type(kind)
        except ValueError:
            raise PeerError(Code.HEADER, 3, f"message type {kind}", bytes((kind,))) from None
        longest = MAX_MESSAGE if message_type in (Type.OPEN, Type.KEEPALIVE) else self.max_message
        exact = message_type is Type.KEEPALIVE
        if not _MIN_LENGTH[message_type] <= length <= longest or (exact and length != HEADER):
            raise PeerError(
                Code.HEADER, 2, f"{message_type.name} of {length} bytes", struct.pack("!H", length)
            )
        if len(buffer) < length:
            return None
        body = bytes(buffer[HEADER:length])
        del buffer[:length]
        return message_type, body


def decode(kind: Type, body: bytes, decode_prefixes: PrefixDecoder = decode_prefixes) -> Message:
    """Decode the body of a message.  Raises PeerError if it is invalid."""
    match kind:
        case Type.OPEN:
            return _decode_open(body)
        case Type.UPDATE:
            return decode_update(body, decode_prefixes)
        case Type.NOTIFICATION:
            return Notification(body[0], body[1], body[2:])
        case Type.KEEPALIVE:
            return Keepalive()
        case Type.ROUTE_REFRESH:
            afi, subtype, safi = struct.unpack_from("!HBB", body)
            return RouteRefresh(afi, safi, subtype)


def encode(message: Message) -> bytes:
    match message:
        case Open():
            parameters = capabilities.encode(message.capabilities)
            if parameters:
                # Optional parameter 2 has the capabilities.  The 4 below is BGP's version.
                parameters = bytes((2, len(parameters))) + parameters
            head = struct.pack(
                "!BHHIB", 4, message.asn, message.hold_time, message.router_id, len(parameters)
            )
            return _frame(Type.OPEN, head + parameters)
        case Update():
            return _encode_update(message)
        case Notification(code, subcode, data):
            return _frame(Type.NOTIFICATION, bytes((code, subcode)) + data)
        case Keepalive():
            return KEEPALIVE
        case RouteRefresh(afi, safi, subtype):
            return _frame(Type.ROUTE_REFRESH, struct.pack("!HBB", afi, subtype, safi))


def frame_update(*, withdrawn: bytes = b"", attributes: bytes = b"", nlri: bytes = b"") -> bytes:
    """Return an UPDATE with these fields, which are encoded already."""
    lengths = struct.pack("!H", len(withdrawn)), struct.pack("!H", len(attributes))
    return _frame(Type.UPDATE, lengths[0] + withdrawn + lengths[1] + attributes + nlri)


def _frame(kind: Type, body: bytes) -> bytes:
    return MARKER + struct.pack("!HB", HEADER + len(body), kind) + body


def _decode_open(body: bytes) -> Open:
    version, asn, hold_time, router_id, length = struct.unpack_from("!BHHIB", body)
    if version != 4:
        raise PeerError(Code.OPEN, 1, f"BGP version {version}", struct.pack("!H", 4))
    parameters = body[10:]
    # RFC 9072 §2: the extended form has its own length.
    if not (length == 255 and parameters[:1] == b"\xff") and len(parameters) != length:
        raise PeerError(Code.OPEN, 0, f"optional parameters of {len(parameters)} bytes, {length} announced")
    if hold_time in (1, 2):
        raise PeerError(Code.OPEN, 6, f"hold time {hold_time} s")
    if router_id == 0:
        raise PeerError(Code.OPEN, 3, "BGP identifier 0")
    return Open(asn, hold_time, router_id, capabilities.decode(parameters))


def split_update(body: bytes) -> tuple[bytes, bytes, bytes]:
    """Split the body of an UPDATE into withdrawn routes, path attributes and announced prefixes (NLRI).

    Raises PeerError if the lengths in it are invalid.
    """
    (withdrawn,) = struct.unpack_from("!H", body)
    if 4 + withdrawn > len(body):
        raise PeerError(Code.UPDATE, 1, "withdrawn routes longer than the message")
    (attributes,) = struct.unpack_from("!H", body, 2 + withdrawn)
    start = 4 + withdrawn
    if start + attributes > len(body):
        raise PeerError(Code.UPDATE, 1, "path attributes longer than the message")
    return body[2 : 2 + withdrawn], body[start : start + attributes], body[start + attributes :]


def decode_update(body: bytes, decode_prefixes: PrefixDecoder = decode_prefixes) -> Update:
    """Decode the body of an UPDATE.  Raises PeerError if it is invalid."""
    withdrawn_field, attributes_field, nlri_field = split_update(body)
    withdrawn = decode_prefixes(withdrawn_field, Family.IPV4)
    announced = decode_prefixes(nlri_field, Family.IPV4)
    attributes: list[RawAttribute] = []
    next_hop = b""
    end_of_rib = Family.IPV4 if not (withdrawn_field or attributes_field or nlri_field) else None
    for attribute in _raw_attributes(attributes_field):
        match attribute.type:
            case Attribute.MP_REACH:
                family, next_hop, nlri = _decode_reach(attribute.value)
                if family is not None:
                    announced += decode_prefixes(nlri, family)
            case Attribute.MP_UNREACH:
                family, nlri = _family(attribute.value), attribute.value[3:]
                if family is not None:
                    withdrawn += decode_prefixes(nlri, family)
                    # An end-of-RIB has only an empty MP_UNREACH: at most 4 bytes of header, AFI and SAFI.
                    alone = len(attributes_field) <= 7 and not (withdrawn_field or nlri_field)
                    end_of_rib = family if alone and not nlri else end_of_rib
            case _:
                attributes.append(attribute)
    return Update(tuple(withdrawn), tuple(attributes), tuple(announced), next_hop, end_of_rib)


def _raw_attributes(data: bytes) -> list[RawAttribute]:
    attributes: list[RawAttribute] = []
    at = 0
    while at < len(data):
        length_size = 2 if data[at] & EXTENDED_LENGTH else 1
        start = at + 2 + length_size
        length = int.from_bytes(data[at + 2 : start], "big")
        if start > len(data) or start + length > len(data):
            raise PeerError(Code.UPDATE, 1, "path attribute cut short")
        attributes.append(
            RawAttribute(data[at] & ~EXTENDED_LENGTH, data[at + 1], data[start : start + length])
        )
        at = start + length
    return attributes


def _family(value: bytes) -> Family | None:
    """Return the family of a multiprotocol attribute; None if it is not IPv4 or IPv6 unicast."""
    if len(value) < 3:
        raise PeerError(Code.UPDATE, 9, "multiprotocol attribute cut short")
    afi, safi = struct.unpack_from("!HB", value)
    return Family(afi) if safi == UNICAST and afi in set(Family) else None


def _decode_reach(value: bytes) -> tuple[Family | None, bytes, bytes]:
    """Return the family, the next hop and the NLRI of MP_REACH_NLRI.  Byte 3 is the next hop's length."""
    family = _family(value)
    if len(value) < 5 or 5 + value[3] > len(value):
        raise PeerError(Code.UPDATE, 9, "MP_REACH_NLRI cut short")
    return family, value[4 : 4 + value[3]], value[5 + value[3] :]


def reach(family: Family, next_hop: bytes, nlri: bytes) -> RawAttribute:
    """Return the attribute MP_REACH_NLRI, which announces prefixes (RFC 4760 §3)."""
    head = struct.pack("!HBB", family, UNICAST, len(next_hop))
    return RawAttribute(OPTIONAL, Attribute.MP_REACH, head + next_hop + b"\0" + nlri)


def unreach(family: Family, nlri: bytes) -> RawAttribute:
    """Return the attribute MP_UNREACH_NLRI, which withdraws prefixes (RFC 4760 §4).

    An UPDATE that has only this attribute and no prefix is an end-of-RIB marker.
    """
    return RawAttribute(OPTIONAL, Attribute.MP_UNREACH, struct.pack("!HB", family, UNICAST) + nlri)


def _encode_update(update: Update) -> bytes:
    def nlri(prefixes: tuple[Prefix, ...], family: Family) -> bytes:
        return b"".join(prefix.nlri for prefix in prefixes if prefix.family is family)

    # IPv4 with an IPv6 next hop goes into MP_REACH too (RFC 8950).
    classic = len(update.next_hop) in (0, 4)
    multi = b""
    for family in Family:
        new, gone = nlri(update.announced, family), nlri(update.withdrawn, family)
        if new and (family is Family.IPV6 or not classic):
            multi += encode_raw(reach(family, update.next_hop, new))
        if family is Family.IPV6 and (gone or update.end_of_rib is family):
            multi += encode_raw(unreach(family, gone))
    withdrawn = nlri(update.withdrawn, Family.IPV4)
    attributes = multi + b"".join(encode_raw(attribute) for attribute in update.attributes)
    announced = nlri(update.announced, Family.IPV4) if classic else b""
    return frame_update(withdrawn=withdrawn, attributes=attributes, nlri=announced)
