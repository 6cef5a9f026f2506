"""Tests encoding and decoding of BGP messages.

`Framer` splits a stream into pairs of type and body, and `decode` decodes one.  Both raise only `PeerError`,
which has the code, subcode and data of the NOTIFICATION for the peer.  `messages`, `opens`, `updates` and
`prefixes` generate valid values.  `MAX_EXTENDED` allows extended messages, of more than 4096 bytes.
"""

from __future__ import annotations

import contextlib
import socket

import pytest
from hypothesis import given
from hypothesis import strategies as st
from scapy.contrib import bgp as scapy_bgp  # type: ignore[import-untyped, unused-ignore]

from bgp_lite.errors import PeerError
from bgp_lite.prefix import Family, decode_prefixes, parse_prefix
from bgp_lite.wire.codec import HEADER, MAX_EXTENDED, Framer, decode, encode
from bgp_lite.wire.messages import (
    Capabilities,
    GracefulRestart,
    Keepalive,
    Message,
    Notification,
    Open,
    RouteRefresh,
    Type,
    Update,
)
from tests.bgp_lite.strategies import messages, opens, prefixes, updates

MARKER = "ff" * 16


def frame(message: Message) -> tuple[Type, bytes]:
    framer = Framer()
    framer.max_message = MAX_EXTENDED
    framer.feed(encode(message))
    next_frame = framer.next_frame()
    assert next_frame is not None
    assert framer.next_frame() is None
    return next_frame


# Each message with its bytes after the marker: length, type, body.  `Open` takes AS, hold time and router ID.
GOLDEN: list[tuple[Message, str]] = [
    (Keepalive(), "0013 04"),
    (Notification(6, 2, b"\x03bye"), "0019 03 06 02 03627965"),  # code, subcode, data
    (RouteRefresh(1, 1), "0017 05 0001 00 01"),  # AFI, SAFI
    (
        Open(
            65001,
            90,
            0x0A090002,
            Capabilities(frozenset(Family), asn=65001, route_refresh=True, extended_message=True),
        ),
        "0035 01 04 fde9 005a 0a090002 18 02 16 0104 0001 00 01 0104 0002 00 01 0200 0600 4104 0000fde9",
    ),
    # End-of-RIB: an empty UPDATE for IPv4, an empty MP_UNREACH for the others (RFC 4724 §2).
    (Update(end_of_rib=Family.IPV4), "0017 02 0000 0000"),
    (Update(end_of_rib=Family.IPV6), "001d 02 0000 0006 80 0f 03 0002 01"),
    (Update(withdrawn=(parse_prefix("192.0.2.0/24"),)), "001b 02 0004 18c00002 0000"),
]


@pytest.mark.parametrize(("message", "text"), GOLDEN, ids=lambda each: type(each).__name__)
def test_messages_have_the_expected_bytes(message: Message, text: str) -> None:
    assert encode(message).hex() == MARKER + text.replace(" ", "")
    assert decode(*frame(message)) == message


def test_the_graceful_restart_flags_of_frr_are_decoded() -> None:
    """FRR's `c078`: R and N bits, 120 s, no families."""
    body = bytes.fromhex("04 fde9 00b4 0a090001 06 02 04 40 02 c078".replace(" ", ""))
    message = decode(Type.OPEN, body)
    assert isinstance(message, Open)
    assert message.capabilities.graceful_restart == GracefulRestart(120, restarting=True, notification=True)


def test_extended_optional_parameters_are_understood() -> None:
    """RFC 9072: first parameter type 255, lengths of two bytes."""
    parameters = bytes.fromhex("02 0006 4104 00010000".replace(" ", ""))
    body = bytes.fromhex("04 5ba0 005a 0a090001 ff ff 0009".replace(" ", "")) + parameters
    message = decode(Type.OPEN, body)
    assert isinstance(message, Open)
    assert message.real_asn == 65536  # from the capability 0x41; the header has only AS_TRANS, 0x5ba0


@pytest.mark.parametrize(
    ("data", "code", "subcode", "extra"),
    [
        ("00" * 16 + "001304", 1, 1, ""),  # a wrong marker
        (MARKER + "0012 04", 1, 2, "0012"),  # shorter than a header
        (MARKER + "0014 04 00", 1, 2, "0014"),  # a KEEPALIVE is exactly 19 bytes
        (MARKER + "1001 02", 1, 2, "1001"),  # 4097 bytes, without extended messages
        (MARKER + "0013 06", 1, 3, "06"),  # an unknown type
        (MARKER + "001d 01 03 fde9 005a 0a090002 00", 2, 1, "0004"),  # BGP version 3
        (MARKER + "001d 01 04 fde9 0002 0a090002 00", 2, 6, ""),  # hold time 2 s
        (MARKER + "001d 01 04 fde9 005a 00000000 00", 2, 3, ""),  # router ID 0
        (MARKER + "001f 01 04 fde9 005a 0a090002 02 0100", 2, 4, ""),  # an unknown optional parameter
        (MARKER + "001f 01 04 fde9 005a 0a090002 02 0201", 2, 0, ""),  # a parameter that is cut off
        (MARKER + "0017 02 0001 0000", 3, 1, ""),  # withdrawals longer than the message
        (MARKER + "0017 02 0000 0001", 3, 1, ""),  # attributes longer than the message
        (MARKER + "0019 02 0000 0000 2101", 3, 10, ""),  # a prefix of 33 bits
    ],
)
def test_invalid_messages_raise_the_notification_of_the_rfc(
    data: str, code: int, subcode: int, extra: str
) -> None:
    framer = Framer()
    framer.feed(bytes.fromhex(data.replace(" ", "")))

    def read() -> None:
        next_frame = framer.next_frame()
        assert next_frame is not None
        decode(*next_frame)

    with pytest.raises(PeerError) as caught:
        read()
    assert (caught.value.code, caught.value.subcode, caught.value.data.hex()) == (code, subcode, extra)


@given(messages)
def test_decoding_reverses_encoding(message: Message) -> None:
    again = decode(*frame(message))
    if isinstance(message, Update) and isinstance(again, Update):
        assert set(again.withdrawn) == set(message.withdrawn)  # the order of prefixes may change
        assert set(again.announced) == set(message.announced)
        assert again.attributes == message.attributes
    else:
        assert again == message


@given(st.sampled_from(Type), st.binary(max_size=400))
def test_any_body_is_a_message_or_a_peer_error(kind: Type, body: bytes) -> None:
    # `Framer` refuses shorter bodies, so `decode` never gets them.
    least = {Type.OPEN: 10, Type.UPDATE: 4, Type.NOTIFICATION: 2, Type.KEEPALIVE: 0, Type.ROUTE_REFRESH: 4}
    with contextlib.suppress(PeerError):
        decode(kind, body.ljust(least[kind], b"\0") if kind is not Type.KEEPALIVE else b"")


@given(opens | updates, st.data())
def test_a_damaged_message_is_a_message_or_a_peer_error(message: Message, data: st.DataObject) -> None:
    encoded = bytearray(encode(message))
    at = data.draw(st.integers(HEADER, len(encoded) - 1))
    encoded[at] = data.draw(st.integers(0, 255))
    framer = Framer()
    framer.max_message = MAX_EXTENDED
    framer.feed(bytes(encoded))
    with contextlib.suppress(PeerError):
        next_frame = framer.next_frame()
        assert next_frame is not None
        decode(*next_frame)


@given(st.lists(messages, max_size=5), st.lists(st.integers(1, 50), min_size=1))
def test_a_stream_can_be_split_anywhere(sent: list[Message], cuts: list[int]) -> None:
    whole = b"".join(map(encode, sent))
    framer = Framer()
    framer.max_message = MAX_EXTENDED
    kinds, at, turn = [], 0, 0
    while at < len(whole):
        step = cuts[turn % len(cuts)]
        framer.feed(whole[at : at + step])
        at, turn = at + step, turn + 1
        while (next_frame := framer.next_frame()) is not None:
            kinds.append(next_frame[0])
    expected = [Type(encode(message)[18]) for message in sent]  # the byte after the marker and the length
    assert kinds == expected


@given(prefixes())
def test_prefixes_can_be_parsed_from_their_text(prefix: object) -> None:
    text = str(prefix)
    assert str(parse_prefix(text)) == text
    parsed = parse_prefix(text)
    assert decode_prefixes(parsed.nlri, parsed.family) == [parsed] == [prefix]


def test_scapy_reads_our_update() -> None:
    """`AdjRibOut` has the routes for one peer, and `messages` encodes them as UPDATEs."""
    from bgp_lite.adj_rib_out import AdjRibOut, SessionEncoding
    from bgp_lite.wire.attributes import AsNumbers, Path

    rib = AdjRibOut()
    rib.session_up([])  # no family gets an End-of-RIB, so there is only one message
    rib.announce(parse_prefix("203.0.113.9/32"), Path(communities=(65001 << 16 | 7, 0xFFFFFF01)))
    encoding = SessionEncoding(
        AsNumbers(65001, 65000, four_octet_as=False),  # our AS, and the peer's
        {Family.IPV4: socket.inet_aton("10.9.0.2")},  # our next hop
        frozenset({Family.IPV4}),
    )
    (encoded,) = rib.messages(encoding)
    update = scapy_bgp.BGPHeader(encoded)[scapy_bgp.BGPUpdate]
    kinds = [attribute.type_code for attribute in update.path_attr]
    assert kinds == [1, 2, 3, 8]  # ORIGIN, AS_PATH, NEXT_HOP, COMMUNITIES
    assert update.path_attr[2].attribute.next_hop == "10.9.0.2"
    assert update.path_attr[1].attribute.segments[0].segment_value == [65001]
    assert update.nlri[0].prefix == "203.0.113.9/32"
