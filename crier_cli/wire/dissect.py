"""Decodes captured ARP and NDP frames with scapy.

scapy is too slow for each packet of a large capture.  So `is_neighbor_frame` selects the frames by a few
bytes, and repeated headers and messages come from a cache.
"""

from __future__ import annotations

import importlib
import logging
import socket
import warnings
from functools import cache, lru_cache
from typing import Final, Literal, NamedTuple, TypeAlias

from crier.net.ethernet import ETH_P_ARP, ETH_P_IPV6
from crier.net.ndp import NEIGHBOUR_ADVERTISEMENT, NEIGHBOUR_SOLICITATION
from crier_cli.wire.frames import Kind, NeighborFrame
from memberlist.cli import pcap

ETHERTYPE_ARP: Final = ETH_P_ARP.to_bytes(2)
ETHERTYPE_IPV6: Final = ETH_P_IPV6.to_bytes(2)
MAX_FRAME_SIZE: Final = 256
"""Bytes of a frame that are decoded.  A neighbor advertisement with two VLAN tags has 94."""
VXLAN_PORTS: Final = (4789, 8472)
"""The port of RFC 7348, and the default of Linux."""
_VXLAN_HEADER_SIZE, _VXLAN_HAS_VNI = 8, 0x08
_CACHED: Final = 16_384
_ARP_SIZE, _IPV6_HEADER_SIZE, _NDP_SIZE, _VLAN_TAG_SIZE = 28, 40, 24, 4
_NEXT_HEADER_OFFSET: Final = 6
_ARP_REQUEST, _ARP_REPLY = 1, 2
_PACKET_OUTGOING: Final = 4

Direction: TypeAlias = Literal["in", "out", "unknown"]


class NoScapy(Exception):
    """scapy is not installed.  The text says what to do."""


class Sighting(NamedTuple):
    """A frame, and where the capture has seen it."""

    frame: NeighborFrame
    message: bytes
    """The frame without link header and padding.  It is the same on each interface that the frame passes."""
    interface: int | None
    """None if the capture mixes interfaces without naming them (SLL), and in VXLAN."""
    direction: Direction
    vni: int | None = None
    """The VXLAN network that has carried the frame."""


class _LinkHeader(NamedTuple):
    """What an Ethernet header, or the cooked header of `tcpdump -i any`, says."""

    source_mac: str
    vlans: tuple[int, ...]
    interface: int | None
    direction: Direction


class _Message(NamedTuple):
    """The fields of `NeighborFrame` that come from ARP or NDP.  NDP may omit the MAC address."""

    kind: Kind
    address: str
    mac: str
    requester: str = ""


@cache
def load_scapy() -> None:
    """Import scapy, without its warnings about this machine's interfaces and ciphers.  Raises NoScapy."""
    logging.getLogger("scapy").setLevel(logging.CRITICAL)
    try:
        with warnings.catch_warnings(action="ignore"):
            importlib.import_module("scapy.layers.inet6")
    except ImportError:
        raise NoScapy(
            "ARP and NDP frames need scapy, which Crier's image does not include: "
            "run crier on your own machine, or `pip install scapy`"
        ) from None


def is_neighbor_frame(captured: pcap.Frame) -> bool:
    """Return whether a frame has ARP, or a neighbor solicitation or advertisement.  Needs no scapy."""
    if captured.link not in pcap.LINK_HEADERS:
        return False
    ethertype, packet = pcap.split_network_layer(captured.data, captured.link)
    if ethertype == ETHERTYPE_IPV6 and len(packet) > _IPV6_HEADER_SIZE:
        is_icmp = packet[_NEXT_HEADER_OFFSET] == socket.IPPROTO_ICMPV6
        return is_icmp and packet[_IPV6_HEADER_SIZE] in (NEIGHBOUR_SOLICITATION, NEIGHBOUR_ADVERTISEMENT)
    return ethertype == ETHERTYPE_ARP


def unwrap_vxlan(datagram: pcap.Datagram) -> tuple[pcap.Frame, int] | None:
    """Return the ARP or NDP frame in a VXLAN packet, and its VNI.  Return None for any other datagram."""
    header = datagram.payload[:_VXLAN_HEADER_SIZE]
    inner = pcap.Frame(datagram.time, datagram.payload[_VXLAN_HEADER_SIZE:], pcap.ETHERNET)
    if datagram.destination_port in VXLAN_PORTS and is_neighbor_frame(inner) and header[0] & _VXLAN_HAS_VNI:
        return inner, int.from_bytes(header[4:7])
    return None


def dissect_ethernet(at: float, data: bytes) -> NeighborFrame | None:
    """Decode an Ethernet frame.  Return None unless it is valid ARP or NDP.  Raises NoScapy."""
    captured = pcap.Frame(at, data, pcap.ETHERNET)
    sighting = dissect(captured) if is_neighbor_frame(captured) else None
    return sighting.frame if sighting else None


def dissect(captured: pcap.Frame, vni: int | None = None) -> Sighting | None:
    """Decode a frame that `is_neighbor_frame`.  Return None if it is cut off or invalid.  Raises NoScapy."""
    load_scapy()
    data = captured.data[:MAX_FRAME_SIZE]
    ethertype, packet = pcap.split_network_layer(data, captured.link)
    header = data[: len(data) - len(packet)]
    if ethertype == ETHERTYPE_ARP:
        packet = packet[:_ARP_SIZE]
        message = _dissect_arp(packet)
    else:
        message = _dissect_ndp(packet)
    if message is None:
        return None
    link = _dissect_link_header(header, captured.link, captured.interface)
    kind, address, mac, requester = message
    frame = NeighborFrame(
        captured.time, kind, address, mac or link.source_mac, link.source_mac, requester, link.vlans
    )
    return Sighting(frame, packet, link.interface if vni is None else None, link.direction, vni)


@lru_cache(_CACHED)
def _dissect_link_header(header: bytes, link: int, interface: int) -> _LinkHeader:
    from scapy.layers.l2 import CookedLinux, CookedLinuxV2, Dot1Q, Ether

    _, size = pcap.LINK_HEADERS[link]
    tags = (Dot1Q(header[at : at + _VLAN_TAG_SIZE]) for at in range(size, len(header), _VLAN_TAG_SIZE))
    vlans = tuple(tag.vlan for tag in tags if tag.vlan)  # a tag with ID 0 only carries a priority
    if link == pcap.ETHERNET:
        return _LinkHeader(Ether(header[:size]).src, vlans, interface, "unknown")
    cooked = CookedLinux(header[:size]) if link == pcap.SLL else CookedLinuxV2(header[:size])
    direction: Direction = "out" if cooked.pkttype == _PACKET_OUTGOING else "in"
    return _LinkHeader(cooked.src[:6].hex(":"), vlans, cooked.fields.get("ifindex"), direction)


@lru_cache(_CACHED)
def _read_arp(packet: bytes) -> tuple[int, str, str, str]:
    """Return the operation, the sender's MAC and IP address, and the target's IP address."""
    from scapy.layers.l2 import ARP

    arp = ARP(b"\x00\x01" + packet[2:])
    return arp.op, arp.hwsrc, arp.psrc, arp.pdst


@lru_cache(_CACHED)
def _dissect_arp(packet: bytes) -> _Message | None:
    # Only Ethernet or IEEE 802, IPv4, and addresses of 6 and 4 bytes.  scapy would trust any lengths.
    if len(packet) < _ARP_SIZE or packet[:6].hex() not in ("000108000604", "000608000604"):
        return None
    # A LAN has few hosts, but many pairs of them.  So the cache gets the sender and the target separately.
    header, sender, target = packet[:8], packet[8:18], packet[18:]
    operation, mac, sender_ip, _ = _read_arp(header + sender + bytes(len(target)))
    *_, target_ip = _read_arp(header + bytes(len(sender)) + target)
    if operation not in (_ARP_REQUEST, _ARP_REPLY):
        return None
    if operation == _ARP_REQUEST and sender_ip == "0.0.0.0":
        return _Message("probe", target_ip, mac, sender_ip)
    if sender_ip == target_ip:
        return _Message("announcement", sender_ip, mac)
    if operation == _ARP_REPLY:
        return _Message("reply", sender_ip, mac, target_ip)
    return _Message("request", target_ip, mac, sender_ip)


@lru_cache(_CACHED)
def _dissect_ndp(packet: bytes) -> _Message | None:
    from scapy.layers import inet6

    if len(packet) < _IPV6_HEADER_SIZE + _NDP_SIZE:
        return None
    ip = inet6.IPv6(packet)
    # Without its option, a stand-in's advertisement would seem to claim the address for the stand-in.
    if not _NDP_SIZE <= ip.plen <= len(packet) - _IPV6_HEADER_SIZE:
        return None
    ndp = ip.payload
    if isinstance(ndp, inet6.ICMPv6ND_NS):
        option = ndp.getlayer(inet6.ICMPv6NDOptSrcLLAddr)
        mac = option.fields.get("lladdr", "") if option else ""
        return _Message("probe" if ip.src == "::" else "request", ndp.tgt, mac, ip.src)
    if isinstance(ndp, inet6.ICMPv6ND_NA):
        option = ndp.getlayer(inet6.ICMPv6NDOptDstLLAddr)
        mac = option.fields.get("lladdr", "") if option else ""
        return _Message("reply", ndp.tgt, mac, ip.dst) if ndp.S else _Message("announcement", ndp.tgt, mac)
    return None
