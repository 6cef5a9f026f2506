"""Encodes and decodes ARP messages for IPv4 over Ethernet (RFC 826, RFC 5227).

Addresses are bytes: 6 for Ethernet, 4 for IPv4.
"""

from __future__ import annotations

import struct
from enum import IntEnum
from typing import Final, NamedTuple

from crier.net.ethernet import BROADCAST, MIN_FRAME, BadFrame


class Operation(IntEnum):
    """The field `ar$op` of RFC 826.  Other values, such as those of RARP, are ignored."""

    REQUEST = 1
    REPLY = 2


class Arp(NamedTuple):
    """An Ethernet frame with an ARP message, in the order of its fields."""

    ether_destination: bytes
    ether_source: bytes
    constant: bytes
    """The bytes from the EtherType to the protocol length, which must equal `ETHERNET_IPV4`."""
    operation: int
    sender_mac: bytes
    sender_ip: bytes
    target_mac: bytes
    target_ip: bytes


# destination, source, then EtherType to protocol length, which have one value each; operation, addresses
_LAYOUT: Final = struct.Struct("!6s6s8sH6s4s6s4s")

ETHERNET_IPV4: Final = bytes.fromhex("0806 0001 0800 06 04")
"""Bytes that all ARP messages for IPv4 have in common: EtherType ARP, hardware Ethernet, protocol IPv4, and
the address lengths 6 and 4."""

_PADDING: Final = bytes(MIN_FRAME - _LAYOUT.size)


def decode(frame: bytes) -> Arp:
    """Decode an Ethernet frame without VLAN tag.  Raises only BadFrame, if it is invalid."""
    if len(frame) < _LAYOUT.size:
        raise BadFrame(f"{len(frame)} bytes, need {_LAYOUT.size}")
    arp = Arp._make(_LAYOUT.unpack_from(frame))
    if arp.constant != ETHERNET_IPV4:
        raise BadFrame("not ARP for IPv4 over Ethernet")
    return arp


def encode(arp: Arp) -> bytes:
    """Encode a frame, with padding to the shortest length of an Ethernet frame."""
    return _LAYOUT.pack(*arp) + _PADDING


def reply_middle(mac: bytes, address: bytes, owner: bytes = b"") -> bytes:
    """Return the bytes of a reply that do not depend on the requester; `reply` adds the others.

    A speaker prepares them once for each address.  `mac`: the MAC address that sends the reply.  `owner`: the
    MAC address that the reply names for `address`, if it is another node's (proxy ARP).
    """
    return mac + ETHERNET_IPV4 + Operation.REPLY.to_bytes(2, "big") + (owner or mac) + address


def reply(middle: bytes, requester_mac: bytes, requester_ip: bytes) -> bytes:
    """Return a whole reply frame, unicast to the requester."""
    return requester_mac + middle + requester_mac + requester_ip + _PADDING


def probe(mac: bytes, address: bytes, receiver: bytes = b"") -> bytes:
    """Return an ARP probe: it asks for `address` and changes no neighbor table (RFC 5227 section 2.1.1).

    `receiver`: the MAC address of the receiver.  If empty, all hosts get the probe.
    """
    destination = receiver or BROADCAST
    return encode(Arp(destination, mac, ETHERNET_IPV4, Operation.REQUEST, mac, bytes(4), bytes(6), address))


def unicast_request(mac: bytes, source: bytes, target: bytes, target_mac: bytes) -> bytes:
    """Return a request for `target` to one MAC address.  The receiver learns the sender's address."""
    return encode(Arp(target_mac, mac, ETHERNET_IPV4, Operation.REQUEST, mac, source, bytes(6), target))


def gratuitous(mac: bytes, address: bytes) -> tuple[bytes, bytes]:
    """Return the gratuitous request and reply that announce `address` at `mac`.

    Some receivers update their table on requests only, others on replies only.  The target MAC address
    is the broadcast address, as in MetalLB.
    """
    head, addresses = (BROADCAST, mac, ETHERNET_IPV4), (mac, address, BROADCAST, address)
    return (
        _LAYOUT.pack(*head, Operation.REQUEST, *addresses) + _PADDING,
        _LAYOUT.pack(*head, Operation.REPLY, *addresses) + _PADDING,
    )
