"""Tests gossip's UDP packets: `Wire.seal` builds one from encoded messages, and `Wire.open` returns them.

A packet has optional layers, from the outside: the cluster's label (first byte 0xf4), encryption, a checksum
(0x0c), compression (0x09, made by `deflate`), and a compound of several messages (0x07).  `Wire.examine` also
lists the layers and the errors.

`NACK` is the encoded `Nack(8)`, 9 bytes, and `WIRES` generates any settings.  `make_keyring()` always has the
same key.  `Wire` takes the keyring and the label first; `skip_label` means that a proxy removes the label.  A
compound has a count byte, two length bytes for each part, and the parts.  0x63 (99) is no valid message type.
"""

from __future__ import annotations

import gc
import json
import struct
import zlib
from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from memberlist.errors import ConfigError, DecodeError
from memberlist.wire import codec, packet
from memberlist.wire.keyring import Keyring
from memberlist.wire.messages import Ack, Nack, PacketMessage, User
from memberlist.wire.packet import MAX_COMMANDS, MAX_DEPTH, MAX_INFLATED, MAX_PARTS, Wire
from tests.memberlist.compression import compress, deflate
from tests.memberlist.messages import PACKET_MESSAGES
from tests.memberlist.wire.samples import ENCRYPTION_STEPS, NACK, NONCE, WIRES, make_keyring

PLAIN = Wire(compress=False)


# --- both directions ----------------------------------------------------------------------------------------


@given(st.lists(PACKET_MESSAGES, min_size=1, max_size=12), WIRES, st.booleans())
def test_open_returns_the_sealed_messages(messages: list[PacketMessage], wire: Wire, crc: bool) -> None:
    sealed = wire.seal([codec.encode(message) for message in messages], crc=crc, nonce=NONCE)
    opened = wire.examine(sealed)
    assert (opened.messages, opened.problems) == (messages, [])
    assert wire.open(sealed) == messages
    assert ("label" in opened.layers, "encrypt" in opened.layers) == (
        wire.label != "",
        bool(wire.keyring) and wire.verify_outgoing,
    )
    assert ("crc" in opened.layers, "compound" in opened.layers) == (crc, len(messages) > 1)


@given(st.binary(max_size=300), WIRES)
def test_any_bytes_are_messages_or_a_decode_error(data: bytes, wire: Wire) -> None:
    for datagram in (data, wire.label_header + data):
        with suppress(DecodeError):
            wire.open(datagram)


@given(st.binary(max_size=300), st.sampled_from([0, 1]), st.booleans())
def test_any_bytes_within_valid_layers_are_messages_or_a_decode_error(
    data: bytes, version: int, crc: bool
) -> None:
    """The sender has the right key and label, but the content is invalid."""
    wire = Wire(make_keyring(), "blue")
    inner = struct.pack("!BI", 12, zlib.crc32(data)) + data if crc else data
    for text in (inner, deflate(inner)):
        payload = make_keyring().encrypt(text, aad=b"blue", nonce=NONCE, version=version)
        with suppress(DecodeError):
            wire.open(wire.label_header + payload)


@given(st.lists(PACKET_MESSAGES, min_size=1, max_size=5), WIRES, st.data())
def test_a_damaged_packet_raises_only_a_decode_error_and_does_not_pass_encryption(
    messages: list[PacketMessage], wire: Wire, data: st.DataObject
) -> None:
    sealed = bytearray(wire.seal([codec.encode(message) for message in messages], crc=True, nonce=NONCE))
    position = data.draw(st.integers(0, len(sealed) - 1))
    sealed[position] ^= data.draw(st.integers(1, 255))
    with suppress(DecodeError):
        opened = wire.open(bytes(sealed))
        if wire.keyring and wire.encryption_version == 1:
            version_byte = len(wire.label_header)  # the only one that is not authenticated
            assert position == version_byte, opened


# --- label --------------------------------------------------------------------------------------------------


def test_packets_with_another_label_are_refused() -> None:
    blue, red, none = Wire(label="blue"), Wire(label="red"), Wire()
    for sender in (blue, red, none):
        for receiver in (blue, red, none):
            sealed = sender.seal([NACK], crc=False, nonce=b"")
            if sender is receiver:
                assert receiver.open(sealed) == [Nack(8)]
            else:
                with pytest.raises(DecodeError, match="label"):
                    receiver.open(sealed)


def test_a_label_is_authenticated_when_encrypted() -> None:
    blue, red = Wire(make_keyring(), "blue"), Wire(make_keyring(), "redd")
    sealed = blue.seal([NACK], crc=False, nonce=NONCE)
    with pytest.raises(DecodeError, match="no installed keys"):
        red.open(red.label_header + sealed[len(blue.label_header) :])


@pytest.mark.parametrize("header", [b"\xf4", b"\xf4\x00", b"\xf4\x04blu", b"\xf4\xff"])
@pytest.mark.parametrize("wire", [Wire(), Wire(label="blue"), Wire(label="blue", skip_label=True)])
def test_an_invalid_label_header_is_refused(header: bytes, wire: Wire) -> None:
    with pytest.raises(DecodeError, match="label"):
        wire.open(header)


def test_behind_a_proxy_the_header_is_gone_and_still_authenticated() -> None:
    member = Wire(make_keyring(), "blue", skip_label=True)
    sealed = member.seal([NACK], crc=False, nonce=NONCE)
    assert sealed.startswith(b"\xf4\x04blue"), "what it sends still has the header"
    assert member.open(sealed.removeprefix(b"\xf4\x04blue")) == [Nack(8)]
    with pytest.raises(DecodeError, match="taken off"):
        member.open(sealed)
    assert Wire(label="blue", skip_label=True).open(NACK) == [Nack(8)]


def test_a_label_has_at_most_255_bytes() -> None:
    assert len(Wire(label="é" * 127).label_header) == 256  # 254 bytes of UTF-8, 0xf4 and the length
    with pytest.raises(ConfigError, match="label: 256 bytes; at most 255 are allowed"):
        Wire(label="é" * 128)


# --- encryption ---------------------------------------------------------------------------------------------


def test_a_cluster_can_change_from_plain_text_to_encryption() -> None:
    """The settings: no key; decrypt, but send plain text; encrypt, but accept plain text; encrypt only."""
    for one in range(4):
        for other in range(4):
            sealed = ENCRYPTION_STEPS[one].seal([NACK], crc=True, nonce=NONCE)
            if abs(one - other) <= 1:  # members change to the next setting one by one
                assert ENCRYPTION_STEPS[other].open(sealed) == [Nack(8)]
    with pytest.raises(DecodeError):
        ENCRYPTION_STEPS[3].open(ENCRYPTION_STEPS[0].seal([NACK], crc=False, nonce=b""))
    with pytest.raises(DecodeError):
        ENCRYPTION_STEPS[0].open(ENCRYPTION_STEPS[3].seal([NACK], crc=False, nonce=NONCE))


def test_keys_change_while_the_wire_is_in_use() -> None:
    keys = Keyring()
    wire = Wire(keys)
    assert wire.seal([NACK], crc=False, nonce=b"") == NACK

    keys.add(bytes(16))  # the first key encrypts until `use` chooses another; all keys decrypt

    sealed = wire.seal([NACK], crc=False, nonce=NONCE)
    assert len(sealed) == len(NACK) + wire.encryption_overhead
    keys.add(bytes(32))
    keys.use(bytes(32))
    assert wire.open(sealed) == [Nack(8)]
    keys.remove(bytes(16))
    with pytest.raises(DecodeError, match="no installed keys"):
        wire.open(sealed)


def test_both_encryption_versions_are_read() -> None:
    old, new = Wire(make_keyring(), encryption_version=0), Wire(make_keyring(), encryption_version=1)
    for sender in (old, new):
        sealed = sender.seal([NACK], crc=False, nonce=NONCE)
        assert sealed[0] == sender.encryption_version
        assert len(sealed) <= len(NACK) + sender.encryption_overhead
        assert old.open(sealed) == new.open(sealed) == [Nack(8)]


def test_an_unknown_encryption_version_is_a_wrong_setting() -> None:
    with pytest.raises(ConfigError, match="encryption_version: 2; it must be 0 or 1"):
        Wire(encryption_version=2)


def test_the_error_names_both_failed_readings() -> None:
    # Without `verify_incoming`, plain text is tried, too.  1 is an encryption version, and a message type.
    with pytest.raises(DecodeError, match=r"no installed keys.*; and as plain text: INDIRECT_PING"):
        Wire(make_keyring(), verify_incoming=False).open(b"\x01" + b"\xc1" * 40)


def test_the_representation_of_a_wire_has_no_key() -> None:
    assert "secret" not in repr(Wire(Keyring([b"secret secret 16"])))


# --- checksum -----------------------------------------------------------------------------------------------


def test_a_wrong_checksum_drops_the_packet() -> None:
    sealed = bytearray(PLAIN.seal([NACK], crc=True, nonce=b""))
    assert sealed[:1] == b"\x0c"
    sealed[-1] ^= 1
    with pytest.raises(DecodeError, match="checksum"):
        PLAIN.open(bytes(sealed))


def test_a_checksum_is_valid_only_as_the_outer_layer() -> None:
    checked = PLAIN.seal([NACK], crc=True, nonce=b"")
    for wrapped in (
        packet.compound([checked]),
        deflate(checked),
        struct.pack("!BI", 12, zlib.crc32(checked)) + checked,
    ):
        with pytest.raises(DecodeError, match="type 12"):
            PLAIN.open(wrapped)


# --- compound -----------------------------------------------------------------------------------------------

# Recorded results of Go's memberlist, by the version of its msgpack library: ERR, or OK and the content.
DATA = Path(__file__).parents[1] / "data" / "memberlist_formulas_and_tolerance.json"
TABLE = json.loads(DATA.read_text())["decoder_tolerance"]
ROWS = [row for row in TABLE if row["name"] == "decodeCompound"]


@pytest.mark.parametrize("row", ROWS, ids=lambda row: row["hex"])
def test_a_compound_is_split_or_refused_as_in_go(row: dict[str, str]) -> None:
    data, fields = b"\x07" + bytes.fromhex(row["hex"]), row["go_msgpack_0.5.5"]
    if fields.startswith("ERR"):
        with pytest.raises(DecodeError):
            packet.parts_of(data)
    else:
        parts, lost = packet.parts_of(data)
        assert fields == f"OK trunc={lost} parts=[{' '.join(part.hex() for part in parts)}]"


def test_only_several_messages_are_sent_as_a_compound() -> None:
    assert PLAIN.seal([NACK], crc=False, nonce=b"") == NACK
    assert PLAIN.seal([NACK, NACK], crc=False, nonce=b"") == b"\x07\x02\x00\x09\x00\x09" + NACK * 2


def test_many_messages_are_split_and_invalid_compounds_are_not_sent() -> None:
    parts = [NACK] * 300
    sizes = [len(piece) for piece in packet.split(parts)]
    assert sizes == [MAX_PARTS, MAX_PARTS, 300 - 2 * MAX_PARTS]  # 127: old Go members read no more
    for piece in packet.split(parts):
        assert PLAIN.open(PLAIN.seal(piece, crc=True, nonce=b"")) == [Nack(8)] * len(piece)
    assert list(packet.split([])) == []
    for wrong in ([], [NACK] * (MAX_PARTS + 1), [NACK, b""], [b""], [NACK, bytes(65536)]):
        with pytest.raises(ValueError, match=r"messages?\b"):
            PLAIN.seal(wrong, crc=False, nonce=b"")


def test_valid_parts_of_a_compound_are_used() -> None:
    """The invalid parts are of an unknown type, empty, or cut off."""
    whole = packet.compound([NACK, b"\x63?", codec.encode(Ack(1))])
    assert PLAIN.open(whole) == [Nack(8), Ack(1)]
    assert PLAIN.open(b"\x07\x03\x00\x00\x00\x09\x00\x09" + NACK + NACK[:5]) == [Nack(8)]
    assert PLAIN.examine(whole).problems == ["message type 99 has no place in a packet"]


def test_a_compound_without_valid_parts_is_an_error_but_an_empty_one_is_not() -> None:
    assert PLAIN.open(b"\x07\x00") == []
    assert PLAIN.open(b"\x07\x00junk") == []
    with pytest.raises(DecodeError, match="type 99"):
        PLAIN.open(packet.compound([b"\x63?"]))


def test_255_parts_are_read() -> None:
    body = b"\x07\xff" + struct.pack("!H", len(NACK)) * 255 + NACK * 255
    assert PLAIN.open(body) == [Nack(8)] * 255


# --- compression --------------------------------------------------------------------------------------------


@given(st.binary(max_size=120) | st.integers(0, 200).map(bytes))
def test_compressed_only_if_shorter(data: bytes) -> None:
    chosen = packet.shorter(data)
    deflated = deflate(data)
    assert chosen == (deflated if len(deflated) < len(data) else data)


def test_layers_may_be_nested() -> None:
    twice = deflate(deflate(NACK))
    within = packet.compound([deflate(NACK), packet.compound([NACK, twice])])
    assert PLAIN.open(twice) == [Nack(8)]
    assert PLAIN.open(within) == [Nack(8)] * 3
    assert PLAIN.examine(within).layers == ["compound", "compress", "compound", "compress", "compress"]


@pytest.mark.parametrize("name", ["compress algo 1", "compress missing eof"])
def test_compression_that_go_refuses_is_refused(name: str) -> None:
    (row,) = (row for row in TABLE if row["name"] == name)
    assert row["go_msgpack_v2.1.1"].startswith("ERR")
    good = compress(NACK)
    # The arguments: the algorithm (only 0, LZW, exists), and the data.
    wrong = codec.Compressed(1, good) if "algo" in name else codec.Compressed(0, good[:-1])
    with pytest.raises(DecodeError, match=r"^(compress: )?(algorithm 1|LZW)"):
        PLAIN.open(b"\x09" + codec.COMPRESSED.encode(wrong))


# --- bounds and bombs ---------------------------------------------------------------------------------------


def nested(depth: int) -> bytes:
    data = NACK
    for _ in range(depth):
        data = packet.compound([data])
    return data


def test_too_many_nested_layers_are_refused() -> None:
    assert PLAIN.open(nested(MAX_DEPTH)) == [Nack(8)]
    with pytest.raises(DecodeError, match="layers"):
        PLAIN.open(nested(MAX_DEPTH + 1))
    data = NACK
    for _ in range(MAX_DEPTH + 1):
        data = deflate(data)
    with pytest.raises(DecodeError, match="layers"):
        PLAIN.open(data)


def test_all_layers_of_a_packet_together_inflate_to_a_limit() -> None:
    half = deflate(b"\x08" + bytes(MAX_INFLATED // 2 - 1))  # a user message
    assert len(half) < 1000
    assert PLAIN.open(packet.compound([half, half])) == [User(bytes(MAX_INFLATED // 2 - 1))] * 2
    opened = PLAIN.examine(packet.compound([half, half, half]))
    assert len(opened.messages) == 2
    assert opened.problems == ["inflates to more than 0 bytes"]  # the first two have used up the limit


def test_the_number_of_messages_has_a_bound() -> None:
    """Without a limit, a datagram of a few hundred bytes could keep a member busy for 75 ms."""
    many = b"\x07\xff" + struct.pack("!H", 2) * 255 + b"\x0b\xc0" * 255  # the shortest nacks
    assert len(PLAIN.open(deflate(many))) == 255, "the most that a Go peer puts into a datagram"
    nothing = b"\x07\xff" + bytes(510)  # 255 empty parts
    for bomb in (many, nothing):
        with pytest.raises(DecodeError, match=f"more than {MAX_COMMANDS}"):
            PLAIN.open(packet.compound([bomb] * 17))  # far above 260, in which empty parts count, too


def with_checksum(data: bytes) -> bytes:
    return struct.pack("!BI", 12, zlib.crc32(data)) + data


CRASHES_GO = {
    "compress of nothing": deflate(b""),
    "compound with an empty part": b"\x07\x01\x00\x00",
    "crc of nothing": with_checksum(b""),
    "crc of compress of nothing": with_checksum(deflate(b"")),
    **{  # an alive message whose field Vsn lacks some of its 6 bytes
        f"versions of {size} bytes": b"\x04\x81\xa3Vsn" + bytes((0xA0 | size,)) + bytes(size)
        for size in range(1, 6)
    },
    "nothing at all": b"",
}


@pytest.mark.parametrize("name", CRASHES_GO)
def test_packets_that_crash_go_are_refused(name: str) -> None:
    with pytest.raises(DecodeError):
        PLAIN.open(CRASHES_GO[name])


@pytest.mark.parametrize("text", [b"", b"\x20" * 16, b"\xff" * 32])
def test_an_empty_encrypted_text_and_wrong_padding_are_refused(text: bytes) -> None:
    # Relabel the payload as encryption version 0, in which the text's last byte is the padding's length.
    payload = b"\x00" + make_keyring().encrypt(text, aad=b"", nonce=NONCE)[1:]
    for datagram in (make_keyring().encrypt(b"", aad=b"", nonce=NONCE), payload):
        with pytest.raises(DecodeError):
            Wire(make_keyring()).open(datagram)


def test_refusing_junk_leaves_no_reference_cycles() -> None:
    gc.collect()
    gc.disable()
    try:
        for junk in (b"", b"\x01" + bytes(40), b"\x07\x09", b"\x09\x82junk", b"\x0c" + bytes(9)):
            for wire in (Wire(make_keyring()), Wire(make_keyring(), verify_incoming=False), PLAIN):
                with suppress(DecodeError):
                    wire.open(junk)
        assert gc.collect() == 0
    finally:
        gc.enable()
