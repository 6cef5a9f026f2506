"""Compares neighbor solicitations and advertisements with scapy's.  Our advertisements come from the target.

A message is (MAC destination, MAC source, IP source, IP destination, target, [flags,] link-layer option).
"""

from __future__ import annotations

import struct
from contextlib import suppress
from ipaddress import IPv6Address

import pytest
from hypothesis import given
from hypothesis import strategies as st
from scapy.layers.inet6 import (
    ICMPv6EchoRequest,
    ICMPv6ND_NA,
    ICMPv6ND_NS,
    ICMPv6NDOptDstLLAddr,
    ICMPv6NDOptMTU,
    ICMPv6NDOptSrcLLAddr,
    IPv6,
    IPv6ExtHdrFragment,
    IPv6ExtHdrHopByHop,
)
from scapy.layers.l2 import Ether
from scapy.packet import Packet, Raw
from scapy.utils import checksum
from scapy.utils6 import in6_getnsma, in6_getnsmac

from crier.net import ndp
from crier.net.ethernet import BadFrame, multicast_mac, render_mac
from crier.net.ndp import NeighbourAdvertisement, NeighbourSolicitation

MACS = st.binary(min_size=6, max_size=6)
ADDRESSES = st.binary(min_size=16, max_size=16)
UNICAST = ADDRESSES.filter(lambda address: address[0] != 0xFF and any(address))

ME, ASKER = "02:00:00:00:00:01", "02:00:00:00:00:09"
VIP = "2001:db8::1:2345"
# Offsets in a frame: two fields of the IPv6 header, then the ICMPv6 message and its fields.
LENGTH_AT, SOURCE_AT, ICMP_AT, CHECKSUM_AT, TARGET_AT, OPTIONS_AT = 18, 22, 54, 56, 62, 78


def text(address: bytes) -> str:
    return str(IPv6Address(address))


def solicitation(*, ip: Packet | None = None, target: str = VIP, options: Packet | None = None) -> Packet:
    """Return a valid solicitation with some fields replaced."""
    ether = Ether(dst="33:33:ff:01:23:45", src=ASKER)
    ip = ip or IPv6(src="fe80::9", dst="ff02::1:ff01:2345", hlim=255)
    return ether / ip / ICMPv6ND_NS(tgt=target) / (options or ICMPv6NDOptSrcLLAddr(lladdr=ASKER))


@given(MACS, MACS, UNICAST, ADDRESSES, UNICAST, MACS)
def test_scapys_solicitation_is_decoded(
    to: bytes, sender: bytes, source: bytes, destination: bytes, target: bytes, link_layer: bytes
) -> None:
    frame = bytes(
        Ether(dst=render_mac(to), src=render_mac(sender))
        / IPv6(src=text(source), dst=text(destination), hlim=255)
        / ICMPv6ND_NS(tgt=text(target))
        / ICMPv6NDOptMTU()  # an option that the decoder must skip
        / ICMPv6NDOptSrcLLAddr(lladdr=render_mac(link_layer))
    )
    assert ndp.decode(frame) == NeighbourSolicitation(to, sender, source, destination, target, link_layer)


@given(
    MACS, UNICAST, UNICAST, MACS, st.sampled_from([ndp.SOLICITED, ndp.OVERRIDE, ndp.SOLICITED | ndp.OVERRIDE])
)
def test_encoded_messages_equal_scapys(
    mac: bytes, target: bytes, destination: bytes, to: bytes, flags: int
) -> None:
    ours = ndp.advertise(ndp.template(mac, target, flags), to, destination)  # one template for all receivers
    expected = (
        Ether(dst=render_mac(to), src=render_mac(mac))
        / IPv6(src=text(target), dst=text(destination), hlim=255)
        / ICMPv6ND_NA(tgt=text(target), R=0, S=bool(flags & ndp.SOLICITED), O=bool(flags & ndp.OVERRIDE))
        / ICMPv6NDOptDstLLAddr(lladdr=render_mac(mac))
    )
    assert ours == bytes(expected)
    assert ndp.decode(ours) == NeighbourAdvertisement(to, mac, target, destination, target, flags, mac)


@given(MACS, UNICAST)
def test_an_unsolicited_advertisement_equals_metallbs(mac: bytes, target: bytes) -> None:
    frame = Ether(ndp.unsolicited(mac, target))
    assert frame.dst == "33:33:00:00:00:01"
    assert (frame[IPv6].dst, frame[IPv6].hlim) == ("ff02::1", 255)
    advertisement = frame[ICMPv6ND_NA]
    assert (advertisement.R, advertisement.S, advertisement.O) == (0, 0, 1)
    assert frame[ICMPv6NDOptDstLLAddr].lladdr == render_mac(mac)


@given(UNICAST)
def test_solicited_node_group(target: bytes) -> None:
    group = ndp.solicited_node(target)
    assert group == in6_getnsma(target)
    assert render_mac(multicast_mac(group)) == in6_getnsmac(group)


@given(st.binary(max_size=200))
def test_any_input_is_a_message_or_raises_bad_frame(frame: bytes) -> None:
    with suppress(BadFrame):
        ndp.decode(frame)


def with_valid_length_and_checksum(frame: bytearray) -> bytes:
    length = len(frame) - ICMP_AT
    struct.pack_into("!H", frame, LENGTH_AT, length)
    struct.pack_into("!H", frame, CHECKSUM_AT, 0)
    pseudo_header = frame[SOURCE_AT:ICMP_AT] + struct.pack("!II", length, ndp.ICMPV6)
    struct.pack_into("!H", frame, CHECKSUM_AT, checksum(bytes(pseudo_header + frame[ICMP_AT:])))
    return bytes(frame)


@given(st.binary(max_size=40), st.data())
def test_a_damaged_solicitation_is_decoded_or_raises_bad_frame(tail: bytes, data: st.DataObject) -> None:
    """The checksum is computed after the damage, so that the checks behind it see the message."""
    frame = bytearray(bytes(solicitation()) + tail)
    assert with_valid_length_and_checksum(frame) == bytes(solicitation() / Raw(tail))
    for _ in range(data.draw(st.integers(0, 3))):
        frame[data.draw(st.integers(SOURCE_AT, len(frame) - 1))] = data.draw(st.integers(0, 255))
    for end in range(OPTIONS_AT, len(frame) + 1):
        with suppress(BadFrame):
            message = ndp.decode(with_valid_length_and_checksum(frame[:end]))
            assert message.target == frame[TARGET_AT:OPTIONS_AT]
            assert (end - OPTIONS_AT) % 8 == 0, "a whole option has a multiple of 8 bytes"


def test_a_truncated_solicitation_is_refused() -> None:
    frame = bytes(solicitation())
    for end in range(len(frame)):
        with pytest.raises(BadFrame):
            ndp.decode(frame[:end])


@given(st.integers(0, 85), st.integers(1, 255))  # the frame has 86 bytes
def test_a_changed_byte_breaks_the_checksum_or_leaves_the_target_alone(at: int, flip: int) -> None:
    frame = bytearray(bytes(solicitation()))
    before = ndp.decode(bytes(frame))
    frame[at] ^= flip
    if at >= SOURCE_AT:  # the checksum covers all from the IPv6 source address on
        with pytest.raises(BadFrame):
            ndp.decode(bytes(frame))
    else:
        with suppress(BadFrame):
            assert ndp.decode(bytes(frame)).target == before.target


BAD = {  # RFC 4861 §7.1.  Duplicate address detection has the source "::".
    "came through a router": solicitation(ip=IPv6(src="fe80::9", dst="ff02::1:ff01:2345", hlim=254)),
    "multicast target": solicitation(target="ff02::1"),
    "option of length 0": solicitation(options=Raw(b"\1\0" + bytes(6))),
    "option cut off": solicitation(options=Raw(b"\1\2" + bytes(6))),
    "half an option": solicitation(options=ICMPv6NDOptSrcLLAddr(lladdr=ASKER) / Raw(b"\1")),
    "address detection with a link-layer address": solicitation(
        ip=IPv6(src="::", dst="ff02::1:ff01:2345", hlim=255)
    ),
    "address detection to another group": Ether(dst="33:33:00:00:00:01", src=ASKER)
    / IPv6(src="::", dst="ff02::1", hlim=255)
    / ICMPv6ND_NS(tgt=VIP),
    "extension header": Ether(dst=ME) / IPv6(dst=VIP, hlim=255) / IPv6ExtHdrHopByHop() / ICMPv6ND_NS(tgt=VIP),
    "fragment": Ether(dst=ME) / IPv6(dst=VIP, hlim=255) / IPv6ExtHdrFragment() / ICMPv6ND_NS(tgt=VIP),
    "code": Ether(dst=ME) / IPv6(src="fe80::9", dst=VIP, hlim=255) / ICMPv6ND_NS(code=1, tgt=VIP),
    "echo request": Ether(dst=ME)
    / IPv6(src="fe80::9", dst=VIP, hlim=255)
    / ICMPv6EchoRequest(data=bytes(30)),
    "multicast, yet solicited": Ether(dst="33:33:00:00:00:01")
    / IPv6(src="fe80::9", dst="ff02::1", hlim=255)
    / ICMPv6ND_NA(tgt=VIP, S=1),
}


@pytest.mark.parametrize("packet", BAD.values(), ids=BAD.keys())
def test_invalid_messages_and_unsupported_headers_and_types_are_refused(packet: Packet) -> None:
    with pytest.raises(BadFrame):
        ndp.decode(bytes(packet))


def test_bytes_after_the_payload_are_ignored() -> None:
    frame = bytes(solicitation())
    assert ndp.decode(frame + b"trailer") == ndp.decode(frame)
