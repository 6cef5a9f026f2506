"""Encodes the ARP requests and neighbor solicitations of the lab's test client, and decodes the replies.

With them, the client measures which node responds for a VIP.  This module shares no code with Crier's own ARP
and NDP, because the same bug on both sides would hide an error.

ARP and NDP have no sequence number.  So the client sends each request from another source address, and the
destination of the reply identifies the request.  The client's kernel does not know these addresses and their
MAC address, so it ignores the replies.  It learns of a failover like any other host: from gratuitous ARP or
an unsolicited neighbor advertisement.
"""

from __future__ import annotations

import socket
import struct
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address
from typing import Final, TypeAlias

IPAddress: TypeAlias = IPv4Address | IPv6Address

ARP_SOURCE_MAC: Final = "02:c7:1e:07:ff:01"
SOURCE_COUNT: Final = 64
"""Number of source addresses from which the client sends its requests.  With a request every 20 ms, each
address is used again after 1.28 s.
"""
_FIRST_SOURCE4: Final = int(IPv4Address("172.30.0.128"))
_FIRST_SOURCE6: Final = int(IPv6Address("fe80::c71e:a51e:0"))


def list_ndp_sources() -> tuple[IPv6Address, ...]:
    """Return the source addresses of the neighbor solicitations.

    No host has these addresses.  So a node needs static neighbor entries for them if its kernel routes the
    replies, as with MetalLB.
    """
    return tuple(IPv6Address(_FIRST_SOURCE6 + number) for number in range(SOURCE_COUNT))


BROADCAST: Final = "ff:ff:ff:ff:ff:ff"
ETH_ARP: Final = 0x0806
ETH_IPV6: Final = 0x86DD
_ETHERNET: Final = struct.Struct("!6s6sH")
# hardware type, protocol type, their lengths, operation, sender MAC and IP, target MAC and IP (RFC 826)
_ARP: Final = struct.Struct("!HHBBH6s4s6s4s")
# version and flow, payload length, next header, hop limit, source, destination (RFC 8200 section 3)
_IPV6: Final = struct.Struct("!IHBB16s16s")
# type, code, checksum, flags or reserved, target (RFC 4861 sections 4.3 and 4.4)
_NDP: Final = struct.Struct("!BBHI16s")
_ICMPV6: Final = 58
_SOLICITATION: Final = 135
_ADVERTISEMENT: Final = 136
_SOURCE_LINK: Final = 1
_TARGET_LINK: Final = 2


class BadFrame(Exception):
    """Raised by `decode` for an invalid frame."""


@dataclass(frozen=True, slots=True)
class Claim:
    """What an ARP or NDP packet says: that an IP address is at a MAC address."""

    address: IPAddress
    mac: str
    source_number: int | None
    """The number of the request's source address, to which this reply goes.

    None for a gratuitous frame, and for a reply to another host.
    """
    gratuitous: bool


def mac_bytes(mac: str) -> bytes:
    return bytes.fromhex(mac.replace(":", ""))


def mac_text(raw: bytes) -> str:
    return raw.hex(":")


def encode_request(address: IPAddress, source_number: int) -> bytes:
    """Return the Ethernet frame with an ARP request or neighbor solicitation for an address.

    `source_number` selects one of the `SOURCE_COUNT` source addresses.
    """
    own_mac = mac_bytes(ARP_SOURCE_MAC)
    if isinstance(address, IPv4Address):
        source = (_FIRST_SOURCE4 + source_number).to_bytes(4, "big")
        body = _ARP.pack(1, 0x0800, 6, 4, 1, own_mac, source, bytes(6), address.packed)
        return _ETHERNET.pack(mac_bytes(BROADCAST), own_mac, ETH_ARP) + body
    source = (_FIRST_SOURCE6 + source_number).to_bytes(16, "big")
    group = IPv6Address("ff02::1:ff00:0").packed[:13] + address.packed[13:]  # RFC 4291 section 2.7.1
    link = struct.pack("!BB6s", _SOURCE_LINK, 1, own_mac)
    unsummed = _NDP.pack(_SOLICITATION, 0, 0, 0, address.packed) + link
    body = unsummed[:2] + struct.pack("!H", checksum(source, group, unsummed)) + unsummed[4:]
    header = _IPV6.pack(6 << 28, len(body), _ICMPV6, 255, source, group)
    return _ETHERNET.pack(b"\x33\x33" + group[12:], own_mac, ETH_IPV6) + header + body


def checksum(source: bytes, destination: bytes, body: bytes) -> int:
    """Return the ICMPv6 checksum (RFC 4443 section 2.3).  The checksum field in `body` must be 0."""
    data = source + destination + struct.pack("!II", len(body), _ICMPV6) + body + bytes(len(body) % 2)
    total: int = sum(struct.unpack(f"!{len(data) // 2}H", data))
    while total >> 16:
        total = (total & 0xFFFF) + (total >> 16)
    return ~total & 0xFFFF


def decode(frame: bytes) -> Claim | None:
    """Return the claim in an Ethernet frame; None if it has no claim.  Raises BadFrame if it is invalid."""
    if len(frame) < _ETHERNET.size:
        raise BadFrame(f"{len(frame)} bytes, need {_ETHERNET.size}")
    _, _, ethertype = _ETHERNET.unpack_from(frame)
    if ethertype == ETH_ARP:
        return _decode_arp(frame[_ETHERNET.size :])
    if ethertype == ETH_IPV6:
        return _decode_ndp(frame[_ETHERNET.size :])
    return None


def _decode_arp(body: bytes) -> Claim | None:
    if len(body) < _ARP.size:
        raise BadFrame(f"{len(body)} bytes of ARP, need {_ARP.size}")
    hardware, protocol, hlen, plen, operation, mac, sender, _, target = _ARP.unpack_from(body)
    if (hardware, protocol, hlen, plen) != (1, 0x0800, 6, 4):
        raise BadFrame("ARP for something else than IPv4 on Ethernet")
    gratuitous = sender == target
    if sender == bytes(4) or (operation != 2 and not gratuitous):
        return None
    source_number = (
        None if gratuitous else _check_source_number(int.from_bytes(target, "big") - _FIRST_SOURCE4)
    )
    return Claim(IPv4Address(sender), mac_text(mac), source_number, gratuitous)


def _decode_ndp(packet: bytes) -> Claim | None:
    if len(packet) < _IPV6.size:
        raise BadFrame(f"{len(packet)} bytes of IPv6, need {_IPV6.size}")
    _, length, header, hops, source, destination = _IPV6.unpack_from(packet)
    body = packet[_IPV6.size : _IPV6.size + length]
    if header != _ICMPV6 or not body or body[0] != _ADVERTISEMENT:
        return None
    if len(body) < max(length, _NDP.size) or hops != 255:
        raise BadFrame("a neighbor advertisement that is cut short, or came through a router")
    if checksum(source, destination, body[:2] + b"\0\0" + body[4:]) != int.from_bytes(body[2:4], "big"):
        raise BadFrame("a neighbor advertisement with a wrong checksum")
    target = body[8:24]
    options = body[_NDP.size :]
    while len(options) >= 2:
        size = options[1] * 8
        if size == 0 or size > len(options):
            raise BadFrame("an option of no length, or longer than the packet")
        if options[0] == _TARGET_LINK and size == 8:
            gratuitous = destination[0] == 0xFF
            source_number = (
                None
                if gratuitous
                else _check_source_number(int.from_bytes(destination, "big") - _FIRST_SOURCE6)
            )
            return Claim(IPv6Address(target), mac_text(options[2:8]), source_number, gratuitous)
        options = options[size:]
    return None  # without this option, hosts do not update their neighbor cache


def _check_source_number(number: int) -> int | None:
    """Return the number if it belongs to one of the client's source addresses, and otherwise None."""
    return number if 0 <= number < SOURCE_COUNT else None


# Classic BPF for a packet socket on ETH_IPV6: next header is ICMPv6 and its type is neighbor advertisement.
# (code, jump if true, jump if false, operand), from linux/filter.h.
_ADVERTISEMENTS_ONLY: Final = (
    (0x30, 0, 0, 20),  # load byte 20: next header
    (0x15, 0, 3, _ICMPV6),
    (0x30, 0, 0, 54),  # load byte 54: ICMPv6 type
    (0x15, 0, 1, _ADVERTISEMENT),
    (0x06, 0, 0, 0xFFFF),  # accept
    (0x06, 0, 0, 0),  # drop
)
_SO_ATTACH_FILTER: Final = 26


def listen(ethertype: int, interface: str) -> socket.socket:
    """Return a packet socket that receives ARP frames or, for `ETH_IPV6`, neighbor advertisements."""
    sock = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0)
    if ethertype == ETH_IPV6:
        import ctypes

        code = b"".join(struct.pack("HBBI", *line) for line in _ADVERTISEMENTS_ONLY)
        buffer = ctypes.create_string_buffer(code)
        program = struct.pack("HL", len(_ADVERTISEMENTS_ONLY), ctypes.addressof(buffer))
        sock.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, program)
    sock.bind((interface, ethertype))
    sock.setblocking(False)
    return sock
