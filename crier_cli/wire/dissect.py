"""Decodes captured ARP and NDP frames.

It accepts more than the speaker's decoders do, because a capture must show what hosts have really sent, and
has no valid checksum where a network card computes it.
"""

from __future__ import annotations

import socket
import struct
from typing import Final, Literal, TypeAlias

from msgspec import Struct

from crier.net import ndp
from crier.net.arp import Operation
from crier.net.ethernet import ETH_P_ARP, ETH_P_IPV6, BadFrame, render_mac
from crier_cli.wire.frames import Kind, NeighborFrame
from memberlist.cli import pcap

ETHERTYPE_ARP: Final = ETH_P_ARP.to_bytes(2)
ETHERTYPE_IPV6: Final = ETH_P_IPV6.to_bytes(2)
MAX_FRAME_SIZE: Final = 256
"""Bytes of a frame that are decoded.  A neighbor advertisement with two VLAN tags has 94."""
VXLAN_PORTS: Final = (4789, 8472)
"""The port of RFC 7348, and the default of Linux."""
_VXLAN_HEADER_SIZE, _VXLAN_HAS_VNI = 8, 0x08
_ARP: Final = struct.Struct("!6sH6s4s6x4s")
"""Types and lengths, operation, the sender's MAC and IP address, and the target's IP address."""
_ARP_FOR_IPV4: Final = (bytes.fromhex("0001 0800 06 04"), bytes.fromhex("0006 0800 06 04"))
"""Ethernet or IEEE 802, IPv4, and addresses of 6 and 4 bytes."""
_NDP: Final = struct.Struct("!4xH2x16s16sB3xB3x16s")
"""IPv6: payload length, source and destination.  ICMPv6: type, flags and target."""
_SLL: Final = struct.Struct("!H4x6s")
"""Packet type and source."""
_SLL2: Final = struct.Struct("!4xI2xBx6s")
"""Interface, packet type and source."""
_IPV6_HEADER_SIZE, _NEXT_HEADER_OFFSET, _VLAN_TAG_SIZE, _VLAN_ID = 40, 6, 4, 0x0FFF
_NEIGHBOR_MESSAGES: Final = (ndp.NEIGHBOUR_SOLICITATION, ndp.NEIGHBOUR_ADVERTISEMENT)
_PACKET_OUTGOING: Final = 4

Direction: TypeAlias = Literal["in", "out", "unknown"]


class Sighting(Struct, frozen=True, gc=False):
    """A frame, and where the capture has seen it."""

    frame: NeighborFrame
    message: bytes
    """The frame without link header and padding.  It is the same on each interface that the frame passes."""
    interface: int | None
    """None if the capture mixes interfaces without naming them (SLL), and in VXLAN."""
    direction: Direction
    vni: int | None = None
    """The VXLAN network that has carried the frame."""


class _LinkHeader(Struct, frozen=True, gc=False):
    """What an Ethernet header, or the cooked header of `tcpdump -i any`, says."""

    source_mac: str
    interface: int | None
    direction: Direction


class _Message(Struct, frozen=True, gc=False):
    """The fields of `NeighborFrame` that come from ARP or NDP.  NDP may omit the MAC address."""

    kind: Kind
    address: str
    mac: str
    requester: str = ""


def is_neighbor_frame(captured: pcap.Frame) -> bool:
    """Return whether a frame has ARP, or a neighbor solicitation or advertisement."""
    if captured.link not in pcap.LINK_HEADERS:
        return False
    ethertype, packet = pcap.split_network_layer(captured.data, captured.link)
    if ethertype == ETHERTYPE_IPV6 and len(packet) > _IPV6_HEADER_SIZE:
        is_icmp = packet[_NEXT_HEADER_OFFSET] == socket.IPPROTO_ICMPV6
        return is_icmp and packet[_IPV6_HEADER_SIZE] in _NEIGHBOR_MESSAGES
    return ethertype == ETHERTYPE_ARP


def unwrap_vxlan(datagram: pcap.Datagram) -> tuple[pcap.Frame, int] | None:
    """Return the ARP or NDP frame in a VXLAN packet, and its VNI.  Return None for any other datagram."""
    header = datagram.payload[:_VXLAN_HEADER_SIZE]
    inner = pcap.Frame(datagram.time, datagram.payload[_VXLAN_HEADER_SIZE:], pcap.ETHERNET)
    if datagram.destination_port in VXLAN_PORTS and is_neighbor_frame(inner) and header[0] & _VXLAN_HAS_VNI:
        return inner, int.from_bytes(header[4:7])
    return None


def dissect_ethernet(at: float, data: bytes) -> NeighborFrame | None:
    """Decode an Ethernet frame.  Return None unless it is valid ARP or NDP."""
    captured = pcap.Frame(at, data, pcap.ETHERNET)
    sighting = dissect(captured) if is_neighbor_frame(captured) else None
    return sighting.frame if sighting else None


def dissect(captured: pcap.Frame, vni: int | None = None) -> Sighting | None:
    """Decode a frame that `is_neighbor_frame`.  Return None if it is cut off or invalid."""
    data = captured.data[:MAX_FRAME_SIZE]
    ethertype, packet = pcap.split_network_layer(data, captured.link)
    header = data[: len(data) - len(packet)]
    if ethertype == ETHERTYPE_ARP:
        packet = packet[: _ARP.size]
        message = _dissect_arp(packet)
    else:
        message = _dissect_ndp(packet)
    if message is None:
        return None
    link, vlans = _dissect_link_header(captured), _read_vlans(header, captured.link)
    mac = message.mac or link.source_mac
    frame = NeighborFrame(
        captured.time, message.kind, message.address, mac, link.source_mac, message.requester, vlans
    )
    return Sighting(frame, packet, link.interface if vni is None else None, link.direction, vni)


def _dissect_link_header(captured: pcap.Frame) -> _LinkHeader:
    if captured.link == pcap.ETHERNET:
        return _LinkHeader(render_mac(captured.data[6:12]), captured.interface, "unknown")
    if captured.link == pcap.SLL:
        interface, (packet_type, source) = None, _SLL.unpack_from(captured.data)
    else:
        interface, packet_type, source = _SLL2.unpack_from(captured.data)
    return _LinkHeader(render_mac(source), interface, "out" if packet_type == _PACKET_OUTGOING else "in")


def _read_vlans(header: bytes, link: int) -> tuple[int, ...]:
    _, size = pcap.LINK_HEADERS[link]
    vlans: tuple[int, ...] = ()
    for at in range(size, len(header), _VLAN_TAG_SIZE):
        if vlan := int.from_bytes(header[at : at + 2]) & _VLAN_ID:  # a tag with ID 0 only carries a priority
            vlans += (vlan,)
    return vlans


def _dissect_arp(packet: bytes) -> _Message | None:
    if len(packet) < _ARP.size:
        return None
    types, operation, sender_mac, sender, target = _ARP.unpack(packet)
    is_reply = operation == Operation.REPLY
    if types not in _ARP_FOR_IPV4 or not (is_reply or operation == Operation.REQUEST):
        return None
    mac, sender_ip, target_ip = render_mac(sender_mac), socket.inet_ntoa(sender), socket.inet_ntoa(target)
    if not is_reply and sender_ip == "0.0.0.0":
        return _Message("probe", target_ip, mac, sender_ip)
    if sender_ip == target_ip:
        return _Message("announcement", sender_ip, mac)
    if is_reply:
        return _Message("reply", sender_ip, mac, target_ip)
    return _Message("request", target_ip, mac, sender_ip)


def _dissect_ndp(packet: bytes) -> _Message | None:
    if len(packet) < _NDP.size:
        return None
    length, source, destination, kind, flags, target = _NDP.unpack_from(packet)
    # Without its option, a stand-in's advertisement would seem to claim the address for the stand-in.
    if not _NDP.size <= _IPV6_HEADER_SIZE + length <= len(packet):
        return None
    is_request = kind == ndp.NEIGHBOUR_SOLICITATION
    option = ndp.SOURCE_LINK_LAYER if is_request else ndp.TARGET_LINK_LAYER
    try:
        link_layer = ndp.find_link_layer(packet[_IPV6_HEADER_SIZE : _IPV6_HEADER_SIZE + length], option)
    except BadFrame:
        return None
    address, mac = _render_ipv6(target), render_mac(link_layer or b"")
    if is_request:
        return _Message("request" if any(source) else "probe", address, mac, _render_ipv6(source))
    if flags & ndp.SOLICITED:
        return _Message("reply", address, mac, _render_ipv6(destination))
    return _Message("announcement", address, mac)


def _render_ipv6(address: bytes) -> str:
    return socket.inet_ntop(socket.AF_INET6, address)
