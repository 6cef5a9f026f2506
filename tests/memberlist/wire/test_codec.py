"""Tests the encoding of single gossip messages: one byte for the type, and a MessagePack map as Go writes it.

`TOLERANCE` has odd inputs, each with what several releases of Go's decoder made of it: "OK" and the struct,
or an error.  `measure` returns where a MessagePack object ends, or None if it is incomplete.  The type bytes
used here are 0x02 for an ack, 0x04 for alive and 0x0b for a nack.  In MessagePack, 0x8N begins a map of N
pairs, 0x9N an array, and 0xaN a text of N bytes; 0xdc to 0xdf are long arrays and maps, and 0xc1 is invalid.
A `StructCodec` encodes one Go struct.  `Vsn` has six version bytes, and `Meta` at most 512 bytes.
"""

from __future__ import annotations

import json
import re
import struct
from pathlib import Path
from typing import Any

import msgpack
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from memberlist.errors import DecodeError
from memberlist.wire import codec
from memberlist.wire.gomsgpack import MAX_BODY, MAX_ELEMENTS, StructCodec, measure, unpack
from memberlist.wire.messages import (
    Ack,
    Alive,
    Dead,
    MessageType,
    Nack,
    PacketMessage,
    Ping,
    PushNodeState,
    Suspect,
    User,
)
from tests.memberlist.messages import NODE_STATES, PACKET_MESSAGES

DATA = Path(__file__).parents[1] / "data" / "memberlist_formulas_and_tolerance.json"
TOLERANCE: list[dict[str, str]] = json.loads(DATA.read_text())["decoder_tolerance"]
LAYOUTS = [value for value in vars(codec).values() if isinstance(value, StructCodec)]


# --- both directions ----------------------------------------------------------------------------------------


@given(PACKET_MESSAGES)
def test_decode_reverses_encode(message: PacketMessage) -> None:
    assert codec.decode(codec.encode(message)) == message


@given(NODE_STATES)
def test_decode_reverses_encode_for_node_states(state: PushNodeState) -> None:
    assert codec.NODE_STATE.decode(codec.NODE_STATE.encode(state)) == state


@given(PACKET_MESSAGES)
def test_encoded_keys_ascend_and_the_newer_types_bin_and_str8_are_not_used(message: PacketMessage) -> None:
    data = codec.encode(message)
    if isinstance(message, User):  # an application's raw bytes, without a map
        return
    fields: dict[bytes, object] = msgpack.unpackb(data[1:], raw=True)
    assert list(fields) == sorted(fields)
    again = msgpack.packb(fields, use_bin_type=False)
    assert again == data[1:], "the old raw family and the shortest integers"


WIRE_NAMES = [field.wire for layout in LAYOUTS for field in layout.fields]
SCALARS = (
    st.none() | st.booleans() | st.integers(-(1 << 63), (1 << 64) - 1) | st.floats() | st.binary(max_size=20)
)
ODD_OBJECTS = st.recursive(
    SCALARS | st.text(max_size=5),
    lambda inner: (
        st.lists(inner, max_size=8)
        | st.dictionaries(st.sampled_from(WIRE_NAMES) | st.text(max_size=3), inner, max_size=8)
    ),
    max_leaves=20,
)


@given(st.integers(0, 13), ODD_OBJECTS, st.booleans())  # the type bytes of messages are 0 to 13
def test_any_object_is_a_message_or_an_error(kind: int, value: object, new_types: bool) -> None:
    data = bytes((kind,)) + msgpack.packb(value, use_bin_type=new_types)
    try:
        message = codec.decode(data)
    except DecodeError:
        return
    assert codec.decode(codec.encode(message)) == message


# --- what Go tolerates --------------------------------------------------------------------------------------


def go_text(layout: StructCodec[Any], message: object) -> str:
    """Return a message as text in the format of Go's `%+v`."""
    words = []
    for field in layout.fields:
        value = getattr(message, field.attribute)
        if isinstance(value, bytes) or value is None:
            value = f"[{' '.join(map(str, value or b''))}]"
        words.append(f"{field.wire}:{str(value).lower() if isinstance(value, bool) else value}")
    return "{" + " ".join(words) + "}"


BODIES: dict[str, StructCodec[Any]] = {
    "ping": codec.PING,
    "alive": codec.ALIVE,
    "indirect": codec.INDIRECT_PING,
    "pns": codec.NODE_STATE,  # pushNodeState, an entry of a member list
}
# Rows without bytes in the table, made from their names.
MISSING_BYTES = {
    "ping empty input": b"",
    "indirect nack int 1": b"\x81\xa4Nack\x01",
    "indirect nack int 0": b"\x81\xa4Nack\x00",
    "indirect nack int 2": b"\x81\xa4Nack\x02",
    "pns state negative": b"\x81\xa5State\xff",
}
# The first word of a row's name is its struct.  Rows about other inputs are left out.
ROWS = [row for row in TOLERANCE if row["name"].split()[0] in BODIES]


@pytest.mark.parametrize("row", ROWS, ids=lambda row: row["name"])
def test_a_struct_is_accepted_if_and_only_if_some_go_release_accepts_it(row: dict[str, str]) -> None:
    layout = BODIES[row["name"].split()[0]]
    encoded = bytes.fromhex(row["hex"]) or MISSING_BYTES[row["name"]]
    accepted = [text.removeprefix("OK ") for text in row.values() if text.startswith("OK ")]
    if not accepted:
        with pytest.raises(DecodeError):
            layout.decode(encoded)
        return
    assert go_text(layout, layout.decode(encoded)) in accepted


def test_a_key_that_is_no_text_is_refused() -> None:
    # An integer, a bool, an array, a map and a float.
    for key in (b"\x01", b"\xc3", b"\x90", b"\x80", b"\xca" + bytes(4)):
        with pytest.raises(DecodeError, match="no text"):
            codec.decode(b"\x0b\x82\xa5SeqNo\x09" + key + b"\x01")


def test_extensions_and_odd_keys_are_passed_over() -> None:
    # Values of the unknown field x: two extensions, two maps whose key is a container, and a float.
    for skipped in (b"\xc7\x03\xfeabc", b"\xd5\x85ab", b"\x81\x90\x80", b"\x81\x80\x01", b"\xcb" + bytes(8)):
        assert codec.decode(b"\x0b\x82\xa1x" + skipped + b"\xa5SeqNo\x09") == Nack(9)


# --- bounds -------------------------------------------------------------------------------------------------


def packed(**fields: object) -> bytes:
    return bytes(msgpack.packb(fields, use_bin_type=False))


@pytest.mark.parametrize(
    ("kind", "fields", "named"),
    [
        (MessageType.ALIVE, {"Meta": bytes(513)}, "Meta"),
        (MessageType.ALIVE, {"Meta": [1] * 513}, "Meta"),
        (MessageType.ALIVE, {"Addr": bytes(5)}, "Addr"),  # neither IPv4 nor IPv6
        (MessageType.ALIVE, {"Port": 65536}, "Port"),
        (MessageType.ALIVE, {"Incarnation": 1 << 32}, "Incarnation"),
        (MessageType.ALIVE, {"Incarnation": -1}, "Incarnation"),
        (MessageType.ALIVE, {"Incarnation": True}, "Incarnation"),
        (MessageType.ALIVE, {"Node": 3}, "Node"),
        (MessageType.ALIVE, {"Node": {}}, "Node"),
        (MessageType.PING, {"SourceAddr": [256]}, "SourceAddr"),
        (MessageType.PING, {"SourceAddr": ["x"]}, "SourceAddr"),
        (MessageType.INDIRECT_PING, {"Nack": 1.0}, "Nack"),
        *((MessageType.ALIVE, {"Vsn": bytes(size)}, "Vsn") for size in range(1, 6)),
    ],
)
def test_errors_name_the_message_and_the_field(
    kind: MessageType, fields: dict[str, object], named: str
) -> None:
    with pytest.raises(DecodeError, match=f"^{kind.name}: {named}: "):
        codec.decode(bytes((kind,)) + packed(**fields))


def test_versions_may_be_nil_or_more_than_six_as_in_go() -> None:
    # The fields are Incarnation, Node, Addr, Port, Meta and Vsn.  Missing ones get Go's zero values.
    assert codec.decode(b"\x04" + packed(Vsn=None)) == Alive(0, "", b"", 0, None, b"")
    assert codec.decode(b"\x04" + packed(Vsn=bytes(7))) == Alive(0, "", b"", 0, None, bytes(7))


def test_a_push_pull_never_carries_nil_versions() -> None:
    """Missing versions in a member list crash some Go programs, so they are sent as zeros."""
    state = PushNodeState("a", b"", 0, None, 1, 0, b"")  # an entry of that list; the last field is `Vsn`
    assert codec.NODE_STATE.decode(codec.NODE_STATE.encode(state)).vsn == bytes(6)


@pytest.mark.parametrize(
    ("message", "named"),
    [
        (Ping(1 << 32, "a"), "Ping SeqNo"),  # sequence numbers and incarnations are uint32
        (Ping(-1, "a"), "Ping SeqNo"),
        (Ping(1, "a", b"abc"), "Ping SourceAddr"),  # an address has 4 or 16 bytes
        (Ping(1, "a", bytes(4), 65536, "b"), "Ping SourcePort"),
        (Ping(1, "\ud800"), "Ping Node"),  # a lone surrogate has no UTF-8
        (Ack(-1), "Ack SeqNo"),
        (Nack(1 << 32), "Nack SeqNo"),
        (Suspect(-1, "a", "b"), "Suspect Incarnation"),
        (Dead(1 << 40, "a", "b"), "Dead Incarnation"),
        (Alive(1, "a", bytes(4), 65536), "Alive Port"),
        (Alive(1, "a", bytes(4), 1, bytes(513)), "Alive Meta"),
        (Alive(1, "a", bytes(4), 1, None, bytes(5)), "Alive Vsn"),
        (Alive(1, "a", bytes(7), 1), "Alive Addr"),
    ],
)
def test_an_invalid_field_is_named(message: PacketMessage, named: str) -> None:
    with pytest.raises(ValueError, match=f"^{re.escape(named)}: "):
        codec.encode(message)


def test_other_message_types_are_refused_in_a_packet() -> None:
    # Only 0 to 5, 8 and 11 are single messages.  Others are unknown, only for TCP, or wrappers such as a CRC.
    for kind in (*range(6, 8), 9, 10, *range(12, 256)):
        with pytest.raises(DecodeError, match=f"type {kind} "):
            codec.decode(bytes((kind, 0x80)))


def test_a_message_has_a_size_limit() -> None:
    fits = packed(Payload=bytes(MAX_BODY - 20))  # 20 bytes leave room for the map and its key
    assert isinstance(codec.decode(b"\x02" + fits), Ack)
    with pytest.raises(DecodeError, match="at most"):
        codec.decode(b"\x02" + packed(Payload=bytes(MAX_BODY)))


@pytest.mark.parametrize("head", [b"\xdc", b"\xde"])
def test_a_declared_length_does_not_reserve_memory(head: bytes) -> None:
    """A thousand nested arrays that each claim 65535 items would reserve half a gigabyte."""
    with pytest.raises(DecodeError):
        codec.decode(b"\x0b" + (head + b"\xff\xff") * 1000)


def test_deep_nesting_is_refused() -> None:
    for opening in (b"\x91", b"\x81\xa1x"):
        with pytest.raises(DecodeError):
            codec.decode(b"\x0b\x81\xa1x" + opening * 20_000)


# --- measuring ----------------------------------------------------------------------------------------------

OBJECTS = st.recursive(
    st.none() | st.booleans() | st.integers(-(1 << 63), (1 << 64) - 1) | st.floats() | st.binary(max_size=300)
    | st.text(max_size=40) | st.builds(msgpack.ExtType, st.integers(0, 127), st.binary(max_size=300)),
    lambda inner: st.lists(inner, max_size=20) | st.dictionaries(st.text(max_size=3), inner, max_size=20),
    max_leaves=50,
)  # fmt: skip


@given(OBJECTS, st.binary(max_size=5), st.binary(max_size=5), st.booleans())
def test_measure_finds_the_end_of_an_object(
    value: object, before: bytes, after: bytes, new_types: bool
) -> None:
    body = msgpack.packb(value, use_bin_type=new_types)
    assert measure(before + body + after, len(before)) == len(before) + len(body)
    for cut in range(len(body)):
        assert measure(before + body[:cut], len(before)) is None


@pytest.mark.parametrize("size", [0, 1, 255, 256, 65535, 65536])
def test_measure_reads_length_fields_of_every_width(size: int) -> None:
    for value in (bytes(size), "x" * size, msgpack.ExtType(5, bytes(size))):
        for new_types in (False, True):
            body = msgpack.packb(value, use_bin_type=new_types)
            assert measure(body + b"z") == len(body)


def test_measure_agrees_with_msgpack_for_each_first_byte() -> None:
    for head in range(256):
        data = bytes((head,)) + bytes(100)
        if head == 0xC1:
            with pytest.raises(DecodeError):
                measure(data)
            continue
        unpacker = msgpack.Unpacker(
            strict_map_key=False, raw=True, object_pairs_hook=tuple, ext_hook=lambda *_: None
        )
        unpacker.feed(data)
        if head == 0xC7:  # a zero length extension of type 0
            assert measure(data) == 3
            continue
        unpacker.skip()
        assert measure(data) == unpacker.tell(), hex(head)


def test_many_items_are_refused_before_they_come() -> None:
    with pytest.raises(DecodeError, match="items"):
        measure(b"\xdd" + struct.pack("!I", MAX_ELEMENTS + 1))
    with pytest.raises(DecodeError, match="items"):
        measure(b"\xdc\x00\x80" * 40)  # nested arrays of 128 items, together more than `MAX_ELEMENTS`
    assert (
        measure(b"\xdc" + struct.pack("!H", MAX_ELEMENTS - 1) + bytes(MAX_ELEMENTS - 1)) == MAX_ELEMENTS + 2
    )  # the array itself counts as an item; it has a head of three bytes, and one byte for each item


TIMESTAMP = re.compile(rb"(?:[\xd4-\xd8]|\xc7.|\xc8..|\xc9....)\xff", re.DOTALL)
"""Matches the head of an extension of type -1.  Only `unpack` checks its content."""


def try_measure(data: bytes) -> int | None:
    """Return the end of the first object, or None if it is incomplete or invalid."""
    try:
        return measure(data)
    except DecodeError:
        return None


def try_unpack(data: bytes) -> str | None:
    """Return the first object as text, in which NaN equals itself; None if it is incomplete or invalid."""
    try:
        return repr(unpack(data))
    except DecodeError:
        return None


@given(st.binary(max_size=64))
@example(b"\x92\x01\xa1xrest")  # an array, and bytes after it
@example(b"\x92\x01")  # an incomplete array
@example(b"\x91\xc1")  # an invalid byte
@example(b"\xd4\xff\x00")  # a timestamp that is too short
def test_measure_and_unpack_agree(data: bytes) -> None:
    end, value = try_measure(data), try_unpack(data)
    if end is None:
        assert value is None
    else:
        assert value is not None or TIMESTAMP.search(data[:end])
        assert try_unpack(data[:end]) == value, "the object needs bytes after its end"
        assert try_unpack(data[: end - 1]) is None, "the object ends earlier"
