"""Compares the DHCP frames with those of scapy, and fuzzes the decoder."""

from __future__ import annotations

from contextlib import suppress
from ipaddress import IPv4Address

import pytest
from hypothesis import given
from hypothesis import strategies as st
from scapy.layers.dhcp import BOOTP, DHCP
from scapy.layers.inet import IP, UDP
from scapy.layers.l2 import Ether

from crier.net.ethernet import BadFrame
from speaker.features.dhcp.messages import ClientMessage, MessageType, Reply, decode, encode

CHADDR, NODE_MAC = bytes.fromhex("02aabbccddee"), bytes.fromhex("020000000001")
ADDRESS, SERVER = IPv4Address("192.0.2.50"), IPv4Address("192.0.2.1")
ACK = Reply(MessageType.ACK, 7, CHADDR, ADDRESS, SERVER, 3600)  # message type 5, xid 7, lease time 3600


def build(reply=ACK, options=None, **fields):
    """Return a server's frame, made by scapy.  `fields` override those of BOOTP."""
    if options is None:
        options = [("message-type", int(reply.type)), "pad", ("router", "192.0.2.1")]
        options += [("server_id", str(reply.server)), ("lease_time", reply.lease_time), "end"]
    bootp = BOOTP(
        **{"op": 2, "xid": reply.xid, "yiaddr": str(reply.address), "chaddr": reply.chaddr, **fields}
    )
    ether = Ether(src="02:00:00:00:00:02", dst="ff:ff:ff:ff:ff:ff")
    return bytes(
        ether
        / IP(src="192.0.2.1", dst="255.255.255.255")
        / UDP(sport=67, dport=68)
        / bootp
        / DHCP(options=options)
    )


VALID = build()
SERVER_OPTION = ("server_id", str(SERVER))
WORDS, ADDRESSES = st.integers(0, 2**32 - 1), st.ip_addresses(v=4)
KINDS = st.sampled_from([MessageType.OFFER, MessageType.ACK, MessageType.NAK])


@given(st.builds(Reply, KINDS, WORDS, st.binary(min_size=6, max_size=6), ADDRESSES, ADDRESSES, WORDS))
def test_a_reply_of_scapy_is_decoded(reply):
    assert decode(build(reply) + bytes(4)) == reply  # bytes after the IP packet are padding


def test_options_may_continue_in_the_field_file():
    """Option 52 (overload) says so.  54 is the server's address, here in two parts, and 51 the lease time."""
    file = bytes([54, 2, 2, 1, 51, 4]) + (3600).to_bytes(4) + b"\xff"
    options = [("message-type", 5), bytes([52, 1, 1, 54, 2, 192, 0]), "end"]
    assert decode(build(options=options, file=file)) == ACK


@pytest.mark.parametrize(
    "kind", [MessageType.DISCOVER, MessageType.REQUEST, MessageType.DECLINE, MessageType.RELEASE]
)
def test_scapy_decodes_the_messages_of_the_client(kind):
    """`CHADDR` is made up for a Service, so the frame itself comes from the node's MAC address."""
    frame = Ether(encode(ClientMessage(kind, 7, CHADDR, "web-default-crier", ADDRESS, SERVER), NODE_MAC))
    bootp, options = frame[BOOTP], dict(each for each in frame[DHCP].options if isinstance(each, tuple))
    assert frame.src == NODE_MAC.hex(":")
    assert frame.dst == "ff:ff:ff:ff:ff:ff"
    assert frame[IP].dst == "255.255.255.255"
    assert frame[UDP].sport == 68
    assert frame[UDP].dport == 67
    assert bootp.op == 1
    assert bootp.xid == 7
    assert int(bootp.flags) == 0x8000  # asks for a broadcast reply
    assert (bootp.chaddr[:6], options["client_id"]) == (CHADDR, b"\1" + CHADDR)
    assert (options["message-type"], options["server_id"]) == (kind, str(SERVER))
    expected = (str(ADDRESS), None) if kind is MessageType.RELEASE else ("0.0.0.0", str(ADDRESS))
    assert (bootp.ciaddr, options.get("requested_addr")) == expected
    assert ("hostname" in options) is (kind in (MessageType.DISCOVER, MessageType.REQUEST))
    sent_checksum, frame[IP].chksum = frame[IP].chksum, None
    assert Ether(bytes(frame))[IP].chksum == sent_checksum


def overwrite(offset, digits):
    """Return `VALID` with other bytes at an offset.  Its IP header begins at 14, and UDP at 34."""
    return VALID[:offset] + bytes.fromhex(digits) + VALID[offset + len(digits) // 2 :]


@pytest.mark.parametrize(
    "frame",
    [
        pytest.param(build(op=1), id="a request"),
        pytest.param(build(hlen=16), id="no Ethernet address"),
        pytest.param(build(options=[("message-type", 5), "end"]), id="no server"),
        pytest.param(build(options=[("message-type", 9), ("server_id", "192.0.2.1")]), id="unknown type"),
        pytest.param(build(options=[("message-type", 5), bytes([54, 9, 1])]), id="cut option"),
        pytest.param(
            build(options=[("message-type", 5), SERVER_OPTION, bytes([12, 9, 1])]), id="cut host name"
        ),
        pytest.param(overwrite(12, "86dd"), id="the EtherType of IPv6"),
        pytest.param(overwrite(14, "65"), id="IP version 6"),
        pytest.param(overwrite(16, "0014"), id="no room for a UDP header"),
        pytest.param(overwrite(20, "20"), id="a fragment"),
        pytest.param(overwrite(23, "06"), id="TCP"),
        pytest.param(overwrite(36, "0043"), id="for the port of a server"),
        pytest.param(overwrite(38, "ffff"), id="a UDP length beyond the packet"),
        pytest.param(overwrite(38, "0010"), id="no room for BOOTP"),
    ],
)
def test_an_invalid_reply_is_refused(frame):
    with pytest.raises(BadFrame):
        decode(frame)


def test_every_truncated_frame_is_refused():
    for length in range(len(VALID)):
        with pytest.raises(BadFrame):
            decode(VALID[:length])


# From the EtherType to the start of BOOTP, and the options with their magic cookie.
PARSED_OFFSETS = st.integers(12, 46) | st.integers(278, len(VALID) - 1)


@given(st.lists(st.dictionaries(PARSED_OFFSETS, st.integers(0, 255), max_size=4), min_size=20, max_size=20))
def test_a_damaged_frame_raises_only_bad_frame(damages):
    for damage in damages:
        with suppress(BadFrame):
            reply = decode(bytes(damage.get(offset, byte) for offset, byte in enumerate(VALID)))
            assert reply.chaddr == CHADDR


@given(st.binary(max_size=100), st.binary(max_size=128), st.integers(0, 3))
def test_random_options_raise_only_bad_frame(options, file, overload):
    required = [("message-type", 5), SERVER_OPTION, ("lease_time", 3600)]  # or all frames would be refused
    with suppress(BadFrame):
        assert (
            decode(build(options=[*required, bytes([52, 1, overload]) + options], file=file)).xid == ACK.xid
        )
