"""Encodes and decodes the capabilities in an OPEN message (RFC 5492)."""

from __future__ import annotations

import struct
from collections.abc import Iterator

from bgp_lite.errors import Code, PeerError
from bgp_lite.prefix import UNICAST, Family
from bgp_lite.wire.messages import Capabilities, Capability, GracefulRestart

_RESTARTING, _NOTIFICATION = 0x8000, 0x4000
"""The R bit and the N bit of Graceful Restart.  The lowest 12 bits of that field are the restart time."""
_FORWARDING = 0x80
"""The F bit of an address family in Graceful Restart."""
_RECEIVES, _SENDS = 1, 2
"""Bits of the field Send/Receive in the capability ADD-PATH (RFC 7911 §4)."""


def encode(capabilities: Capabilities) -> bytes:
    """Encode the capabilities as the value of an optional parameter of type 2 (RFC 5492 §4)."""
    out = bytearray()

    def add(code: Capability, value: bytes = b"") -> None:
        out.extend((code, len(value)))
        out.extend(value)

    families = {(int(family), UNICAST) for family in capabilities.families} | capabilities.other_families
    for afi, safi in sorted(families):
        add(Capability.MULTIPROTOCOL, struct.pack("!HBB", afi, 0, safi))
    if capabilities.route_refresh:
        add(Capability.ROUTE_REFRESH)
    if capabilities.extended_next_hop:
        add(Capability.EXTENDED_NEXT_HOP, struct.pack("!HHH", Family.IPV4, UNICAST, Family.IPV6))
    if capabilities.extended_message:
        add(Capability.EXTENDED_MESSAGE)
    if (restart := capabilities.graceful_restart) is not None:
        add(Capability.GRACEFUL_RESTART, _encode_restart(restart, capabilities))
    if capabilities.asn is not None:
        add(Capability.FOUR_OCTET_AS, struct.pack("!I", capabilities.asn))
    if path_ids := _encode_add_path(capabilities):
        add(Capability.ADD_PATH, path_ids)
    if capabilities.enhanced_refresh:
        add(Capability.ENHANCED_REFRESH)
    if capabilities.hostname:
        name = capabilities.hostname.encode()[:64]
        # The host name with its length, and an empty domain name.
        add(Capability.FQDN, bytes((len(name),)) + name + b"\0")
    if capabilities.link_local_next_hop:
        add(Capability.LINK_LOCAL_NEXT_HOP)
    return bytes(out)


def _encode_restart(restart: GracefulRestart, capabilities: Capabilities) -> bytes:
    """Encode the value of the capability Graceful Restart (RFC 4724 §3)."""
    flags = (_RESTARTING if restart.restarting else 0) | (_NOTIFICATION if restart.notification else 0)
    value = struct.pack("!H", flags | restart.restart_time)
    for family in sorted(capabilities.families):
        value += struct.pack("!HBB", family, UNICAST, _FORWARDING if family in restart.forwarding else 0)
    return value


def _encode_add_path(capabilities: Capabilities) -> bytes:
    """Encode the value of the capability ADD-PATH (RFC 7911 §4).  It is empty if no family has path IDs."""
    value = b""
    for family in sorted(capabilities.sends_path_ids | capabilities.receives_path_ids):
        sends = _SENDS if family in capabilities.sends_path_ids else 0
        receives = _RECEIVES if family in capabilities.receives_path_ids else 0
        value += struct.pack("!HBB", family, UNICAST, sends | receives)
    return value


def decode(parameters: bytes) -> Capabilities:
    """Decode the optional parameters of an OPEN.  Ignore unknown capabilities (RFC 5492 §3).

    Raises PeerError with NOTIFICATION code 2/0 if the lengths do not add up, or 2/4 for an unknown parameter.
    """
    families: set[tuple[int, int]] = set()
    asn: int | None = None
    other_codes: set[int] = set()
    extended_next_hop = False
    restart: GracefulRestart | None = None
    hostname = ""
    path_ids: list[tuple[Family, int]] = []
    for code, value in _capabilities(parameters):
        match code:
            case Capability.MULTIPROTOCOL if len(value) == 4:
                afi, _, safi = struct.unpack("!HBB", value)
                families.add((afi, safi))
            case Capability.FOUR_OCTET_AS if len(value) == 4:
                (asn,) = struct.unpack("!I", value)
            case Capability.EXTENDED_NEXT_HOP:
                extended_next_hop |= _offers_ipv6_next_hops(value)
            case Capability.GRACEFUL_RESTART if len(value) >= 2:
                restart = _graceful_restart(value)
            case Capability.ADD_PATH:
                path_ids += _path_id_modes(value)
            case Capability.FQDN if value and len(value) > value[0]:
                hostname = _hostname(value)
            case _:  # also a known capability whose value has the wrong length
                other_codes.add(code)
    supported = {(int(family), UNICAST) for family in Family}
    known_families = {Family(afi) for afi, _ in families & supported}
    return Capabilities(
        # RFC 4760 §8: without this capability the peer speaks IPv4 unicast.
        families=frozenset(known_families if families else {Family.IPV4}),
        other_families=frozenset(families - supported),
        asn=asn,
        route_refresh=Capability.ROUTE_REFRESH in other_codes,
        enhanced_refresh=Capability.ENHANCED_REFRESH in other_codes,
        extended_message=Capability.EXTENDED_MESSAGE in other_codes,
        extended_next_hop=extended_next_hop,
        link_local_next_hop=Capability.LINK_LOCAL_NEXT_HOP in other_codes,
        graceful_restart=restart,
        hostname=hostname,
        sends_path_ids=_families_with(_SENDS, path_ids),
        receives_path_ids=_families_with(_RECEIVES, path_ids),
    )


def _offers_ipv6_next_hops(value: bytes) -> bool:
    """Return whether IPv4 unicast routes may have IPv6 next hops (RFC 8950 §4)."""
    wanted = struct.pack("!HHH", Family.IPV4, UNICAST, Family.IPV6)
    return wanted in (value[at : at + 6] for at in range(0, len(value) - 5, 6))


def _path_id_modes(value: bytes) -> Iterator[tuple[Family, int]]:
    """Yield each known family of an ADD-PATH capability, with its field Send/Receive (RFC 7911 §4)."""
    for at in range(0, len(value) - 3, 4):
        afi, safi, mode = struct.unpack_from("!HBB", value, at)
        if safi == UNICAST and afi in set(Family):
            yield Family(afi), mode


def _families_with(direction: int, modes: list[tuple[Family, int]]) -> frozenset[Family]:
    return frozenset(family for family, mode in modes if mode & direction)


def _hostname(value: bytes) -> str:
    name = value[1 : 1 + value[0]].decode(errors="replace")
    return "".join(character for character in name if character.isprintable())


def _graceful_restart(value: bytes) -> GracefulRestart:
    (head,) = struct.unpack_from("!H", value)
    kept: set[Family] = set()
    for at in range(2, len(value) - 3, 4):
        afi, safi, flags = struct.unpack_from("!HBB", value, at)
        if safi == UNICAST and afi in set(Family) and flags & _FORWARDING:
            kept.add(Family(afi))
    return GracefulRestart(
        restart_time=head & 0x0FFF,
        restarting=bool(head & _RESTARTING),
        notification=bool(head & _NOTIFICATION),
        forwarding=frozenset(kept),
    )


def _capabilities(parameters: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the code and the value of each capability.  They are in optional parameters of type 2."""
    head, length_size = 2, 1
    if len(parameters) >= 3 and parameters[0] == 255:
        # RFC 9072: if the first type is 255, lengths have two bytes, and the total length comes first.
        if int.from_bytes(parameters[1:3], "big") != len(parameters) - 3:
            raise PeerError(Code.OPEN, 0, "extended parameters' length does not match")
        parameters, head, length_size = parameters[3:], 3, 2
    at = 0
    while at < len(parameters):
        if at + head > len(parameters):
            raise PeerError(Code.OPEN, 0, "optional parameter cut short")
        kind = parameters[at]
        length = int.from_bytes(parameters[at + 1 : at + 1 + length_size], "big")
        value = parameters[at + head : at + head + length]
        if len(value) != length:
            raise PeerError(Code.OPEN, 0, "optional parameter cut short")
        if kind != 2:
            raise PeerError(Code.OPEN, 4, f"optional parameter {kind} is not supported")
        inner = 0
        while inner < length:
            if inner + 2 > length or inner + 2 + value[inner + 1] > length:
                raise PeerError(Code.OPEN, 0, "capability cut short")
            yield value[inner], value[inner + 2 : inner + 2 + value[inner + 1]]
            inner += 2 + value[inner + 1]
        at += head + length
