"""Encodes and decodes neighbor solicitations and advertisements (RFC 4861 sections 4.3, 4.4, 7.1, 7.2).

Supports only Ethernet, and IPv6 without extension headers.  Addresses are bytes: 6 for Ethernet, 16 for IPv6.
"""

from __future__ import annotations

import struct
from typing import Final, NamedTuple, TypeAlias

from crier.net.ethernet import BadFrame, multicast_mac
from crier.net.packets import add_words, checksum

ALL_NODES: Final = bytes.fromhex("ff02 0000 0000 0000 0000 0000 0000 0001")
_SOLICITED_NODE: Final = bytes.fromhex("ff02 0000 0000 0000 0000 0001 ff")
_UNSPECIFIED: Final = bytes(16)

NEIGHBOUR_SOLICITATION: Final = 135
NEIGHBOUR_ADVERTISEMENT: Final = 136
ICMPV6: Final = 58
_HOP_LIMIT: Final = 255

ROUTER, SOLICITED, OVERRIDE = 0x80, 0x40, 0x20
"""Bits in the first byte of an advertisement's flags."""

SOURCE_LINK_LAYER: Final = 1
TARGET_LINK_LAYER: Final = 2

# Ethernet, then IPv6: version to flow label, payload length, next header, hop limit, source, destination;
# then ICMPv6: type, code, checksum, flags (reserved in a solicitation), target.
_LAYOUT: Final = struct.Struct("!6s6sHIHBB16s16sBBHB3x16s")
_ICMP: Final = 54
"""The offset of the ICMPv6 message: 14 bytes of Ethernet, and 40 of IPv6."""
_MIN_PAYLOAD: Final = _LAYOUT.size - _ICMP
_ETHERTYPE: Final = 0x86DD


class NeighbourSolicitation(NamedTuple):
    ether_destination: bytes
    ether_source: bytes
    source: bytes
    destination: bytes
    target: bytes
    source_link_layer: bytes | None


class NeighbourAdvertisement(NamedTuple):
    ether_destination: bytes
    ether_source: bytes
    source: bytes
    destination: bytes
    target: bytes
    flags: int
    target_link_layer: bytes | None


Neighbour: TypeAlias = NeighbourSolicitation | NeighbourAdvertisement


def decode(frame: bytes) -> Neighbour:
    """Decode an Ethernet frame without VLAN tag.  Raises only BadFrame, if it is invalid."""
    if len(frame) < _LAYOUT.size:
        raise BadFrame(f"{len(frame)} bytes, need {_LAYOUT.size}")
    (
        ether_destination, ether_source, ethertype, version, length, next_header, hop_limit,
        source, destination, kind, code, _checksum, flags, target,
    ) = _LAYOUT.unpack_from(frame)  # fmt: skip
    if ethertype != _ETHERTYPE or version >> 28 != 6 or next_header != ICMPV6:
        raise BadFrame("not ICMPv6 directly after an IPv6 header")
    # RFC 4861 sections 7.1.1 and 7.1.2, in their order.
    if hop_limit != _HOP_LIMIT:
        raise BadFrame(f"hop limit {hop_limit}: the packet came through a router")
    if not _MIN_PAYLOAD <= length <= len(frame) - _ICMP:
        raise BadFrame(f"payload length {length} in a frame of {len(frame)} bytes")
    message = frame[_ICMP : _ICMP + length]
    _check_message(message, source, destination, code, target)
    if kind == NEIGHBOUR_SOLICITATION:
        link_layer = find_link_layer(message, SOURCE_LINK_LAYER)
        if source == _UNSPECIFIED and (destination != solicited_node(target) or link_layer is not None):
            raise BadFrame("unspecified source, but not duplicate address detection")
        return NeighbourSolicitation(ether_destination, ether_source, source, destination, target, link_layer)
    if kind == NEIGHBOUR_ADVERTISEMENT:
        link_layer = find_link_layer(message, TARGET_LINK_LAYER)
        # An IPv6 multicast address begins with 0xFF.
        if destination[0] == 0xFF and flags & SOLICITED:
            raise BadFrame("a solicited advertisement to a multicast address")
        return NeighbourAdvertisement(
            ether_destination, ether_source, source, destination, target, flags, link_layer
        )
    raise BadFrame(f"ICMPv6 type {kind}")


def _check_message(message: bytes, source: bytes, destination: bytes, code: int, target: bytes) -> None:
    """Raise BadFrame if the ICMPv6 message breaks a rule for both solicitations and advertisements."""
    if (_pseudo_header_sum(source, destination, len(message)) + add_words(message)) % 0xFFFF:
        raise BadFrame("checksum")
    if code != 0:
        raise BadFrame(f"code {code}")
    if target[0] == 0xFF:
        raise BadFrame("target is multicast")


def find_link_layer(message: bytes, wanted: int) -> bytes | None:
    """Return the first link-layer address of this type among the options (section 4.6).

    Raises BadFrame if an option is invalid.
    """
    address: bytes | None = None
    at = _MIN_PAYLOAD
    while at < len(message):
        if at + 2 > len(message):
            raise BadFrame("an option is cut off")
        kind, length = message[at], message[at + 1] * 8
        if length == 0:
            raise BadFrame("an option of length 0")
        if at + length > len(message):
            raise BadFrame("an option is cut off")
        if kind == wanted and address is None and length == 8:
            address = message[at + 2 : at + 8]
        at += length
    return address


def _pseudo_header_sum(source: bytes, destination: bytes, length: int) -> int:
    """Return the sum of the pseudo-header, which is a part of the checksum (RFC 8200 section 8.1)."""
    return add_words(source) + add_words(destination) + length + ICMPV6


class Template(NamedTuple):
    """An advertisement without its destination, which `advertise` adds."""

    before_destination: bytes
    """The bytes from the Ethernet source to the IPv6 source."""
    after_checksum: bytes
    """The bytes after the checksum: flags, target and option."""
    total: int
    """Sum for the checksum of all parts except the destination."""

    @property
    def link_layer(self) -> bytes:
        """The MAC address that is advertised."""
        return self.after_checksum[-6:]


_KIND: Final = bytes((NEIGHBOUR_ADVERTISEMENT, 0))
"""The ICMPv6 type and code of an advertisement."""


def template(mac: bytes, target: bytes, flags: int, owner: bytes = b"") -> Template:
    """Prepare advertisements which say that `target` is at `mac`, or at `owner` if that is given.

    Their source is `target`, as in the kernel's advertisements, because some tools and filters compare them.
    """
    # An option's length counts units of 8 bytes.  The 2 below is the checksum, and 6 << 28 the IP version.
    after = bytes((flags, 0, 0, 0)) + target + bytes((TARGET_LINK_LAYER, 1)) + (owner or mac)
    length = len(_KIND) + 2 + len(after)
    head = struct.pack("!HIHBB", _ETHERTYPE, 6 << 28, length, ICMPV6, _HOP_LIMIT)
    total = _pseudo_header_sum(target, _UNSPECIFIED, length) + add_words(_KIND) + add_words(after)
    return Template(mac + head + target, after, total)


def advertise(prepared: Template, mac: bytes, destination: bytes) -> bytes:
    """Return the whole frame.  `mac`, `destination`: the Ethernet and the IPv6 address of the receiver."""
    total = checksum(prepared.total + add_words(destination))
    return b"".join((mac, prepared.before_destination, destination, _KIND, total, prepared.after_checksum))


def unsolicited(mac: bytes, target: bytes, owner: bytes = b"") -> bytes:
    """Return an unsolicited advertisement to all nodes, with the override flag (section 7.2.6)."""
    return advertise(template(mac, target, OVERRIDE, owner), multicast_mac(ALL_NODES), ALL_NODES)


def probe(mac: bytes, target: bytes) -> bytes:
    """Return a probe for duplicate address detection (RFC 4862 section 5.4.2).

    Its source address is unspecified, so a host that has `target` sends its reply to all nodes.
    """
    return _solicit(mac, target, _UNSPECIFIED, b"")


def solicit(mac: bytes, source: bytes, target: bytes, receiver: bytes = b"") -> bytes:
    """Return a solicitation for `target` whose reply goes to `source` (RFC 4861 section 4.3).

    `receiver` is the MAC address of the receiver.  If it is empty, the multicast group gets the message.
    """
    frame = _solicit(mac, target, source, bytes((SOURCE_LINK_LAYER, 1)) + mac)
    return receiver + frame[len(receiver) :]


def _solicit(mac: bytes, target: bytes, source: bytes, options: bytes) -> bytes:
    group = solicited_node(target)
    after = bytes(4) + target + options
    kind = bytes((NEIGHBOUR_SOLICITATION, 0))
    length = len(kind) + 2 + len(after)
    total = checksum(_pseudo_header_sum(source, group, length) + add_words(kind) + add_words(after))
    head = struct.pack("!HIHBB", _ETHERTYPE, 6 << 28, length, ICMPV6, _HOP_LIMIT)
    return b"".join((multicast_mac(group), mac, head, source, group, kind, total, after))


def solicited_node(target: bytes) -> bytes:
    """Return the multicast group in which the owner of `target` listens (RFC 4291 section 2.7.1)."""
    return _SOLICITED_NODE + target[13:]
