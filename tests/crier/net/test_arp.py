"""ARP messages, compared with scapy.

The fields of `Arp` are the Ethernet destination and source, the hardware and protocol types with their
lengths, the operation, and MAC and IP address of sender and target.  A frame has 42 bytes, and is padded to
`MIN_FRAME`.  Bytes 12 to 19 are the EtherType, and the types and lengths, which scapy always sets itself.
"""

from __future__ import annotations

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from crier.net import arp
from crier.net.arp import Arp, Operation
from crier.net.ethernet import BROADCAST, MIN_FRAME, BadFrame
from tests.crier.net.scapy_arp import encode_with_scapy

MACS = st.binary(min_size=6, max_size=6)
IPS = st.binary(min_size=4, max_size=4)
ARPS = st.builds(Arp, MACS, MACS, st.just(arp.ETHERNET_IPV4), st.integers(0, 65535), MACS, IPS, MACS, IPS)


@given(ARPS)
def test_scapy_reads_encoded_messages_and_the_other_way_round(message: Arp) -> None:
    ours = arp.encode(message)
    assert len(ours) == MIN_FRAME
    theirs = encode_with_scapy(message)
    assert ours[: len(theirs)] == theirs
    assert not any(ours[len(theirs) :])
    assert arp.decode(theirs) == message == arp.decode(ours)


@given(st.binary(max_size=100))
def test_any_input_is_a_message_or_raises_the_declared_exception(frame: bytes) -> None:
    with suppress(BadFrame):
        assert arp.encode(arp.decode(frame))[:42] == frame[:42]


@given(ARPS, st.integers(0, 41))
def test_short_frames_are_refused(message: Arp, length: int) -> None:
    with pytest.raises(BadFrame):
        arp.decode(arp.encode(message)[:length])


@pytest.mark.parametrize("at", range(12, 20))
def test_other_hardware_and_protocols_are_refused(at: int) -> None:
    frame = bytearray(
        encode_with_scapy(Arp(BROADCAST, b"\2" * 6, b"", 1, b"\2" * 6, b"\1" * 4, b"\0" * 6, b"\3" * 4))
    )
    arp.decode(bytes(frame))
    frame[at] ^= 1
    with pytest.raises(BadFrame):
        arp.decode(bytes(frame))


@given(MACS, IPS)
def test_a_gratuitous_announcement_has_the_same_two_frames_as_metallbs(mac: bytes, address: bytes) -> None:
    frames = arp.gratuitous(mac, address)
    for frame, operation in zip(frames, (Operation.REQUEST, Operation.REPLY), strict=True):
        expected = Arp(BROADCAST, mac, arp.ETHERNET_IPV4, operation, mac, address, BROADCAST, address)
        assert frame[:42] == encode_with_scapy(expected)


@given(MACS, IPS, MACS, IPS)
def test_a_reply_equals_scapys(mac: bytes, address: bytes, asker: bytes, asker_ip: bytes) -> None:
    expected = Arp(asker, mac, arp.ETHERNET_IPV4, Operation.REPLY, mac, address, asker, asker_ip)
    # `reply_middle` is the part of a reply that is the same for all askers.
    reply = arp.reply(arp.reply_middle(mac, address), asker, asker_ip)
    assert len(reply) == MIN_FRAME
    assert reply[:42] == encode_with_scapy(expected)
