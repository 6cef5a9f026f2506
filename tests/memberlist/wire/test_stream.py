"""Tests gossip's messages on TCP: `encode` builds one, and `Reader.feed` returns it once it is complete.

The side that has connected (`dialling`) sends the cluster's label first, which the other side (`accepted`)
expects.  The message may be compressed (`deflate`) and then encrypted, according to the settings in `Wire`.
After the error `Refused` the peer gets the reason; after any other `DecodeError` it gets no reply.

A message is a MessagePack map with Go's field names, such as `Nodes`.  0x8N begins a map, 0xaN a string, 0xda
and 0xdb a string with a 2- or 4-byte length, and 0xdd an array with a 4-byte length.  0xc1 is invalid.
"""

from __future__ import annotations

import gc
import random
import struct
import weakref
from collections.abc import Iterator
from contextlib import suppress
from itertools import pairwise, product

import msgpack
import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from hypothesis import given
from hypothesis import strategies as st

from memberlist.errors import DecodeError
from memberlist.wire import codec
from memberlist.wire.gomsgpack import MAX_BODY, MAX_ELEMENTS
from memberlist.wire.messages import Ack, Error, Ping, PushNodeState, PushPull, StreamMessage, User
from memberlist.wire.packet import Wire
from memberlist.wire.stream import MAX_ENCRYPTED, MAX_TEXT, Reader, Refused
from tests.memberlist.compression import compress, decompress, deflate
from tests.memberlist.messages import STREAM_MESSAGES
from tests.memberlist.wire.lzw_codes import pack as pack_codes
from tests.memberlist.wire.samples import ENCRYPTION_STEPS, NONCE, WIRES, encode, encode_plain, make_keyring

PLAIN = Wire(compress=False)  # the default is to compress
# The first byte of a message, and of each layer around it.  A push/pull carries a member list.
PING, PUSH_PULL, USER, ERROR = b"\x00", b"\x06", b"\x08", b"\x0d"
LABEL, ENCRYPTED, COMPRESSED = b"\xf4", b"\x0a", b"\x09"


def read(data: bytes, wire: Wire = PLAIN, *, accepted: bool = True) -> StreamMessage | None:
    return Reader(wire, accepted=accepted).feed(data)


def packed(**fields: object) -> bytes:
    return bytes(msgpack.packb(dict(sorted(fields.items())), use_bin_type=False))


# --- both directions ----------------------------------------------------------------------------------------


@given(STREAM_MESSAGES, WIRES, st.booleans(), st.data())
def test_a_message_can_arrive_in_any_pieces(
    message: StreamMessage, wire: Wire, dialling: bool, data: st.DataObject
) -> None:
    sent = encode(message, wire, dialling=dialling, nonce=NONCE)
    cuts = sorted(data.draw(st.lists(st.integers(0, len(sent)), max_size=6)))
    pieces = [sent[start:end] for start, end in zip([0, *cuts], [*cuts, len(sent)], strict=True)]
    reader = Reader(wire, accepted=dialling)
    results = [result for piece in pieces if (result := reader.feed(piece)) is not None]
    assert results == [message]


@given(STREAM_MESSAGES, WIRES, st.booleans())
def test_a_message_is_complete_with_its_last_byte(message: StreamMessage, wire: Wire, dialling: bool) -> None:
    sent = encode(message, wire, dialling=dialling, nonce=NONCE)
    reader = Reader(wire, accepted=dialling)
    for position in range(len(sent) - 1):
        assert reader.feed(sent[position : position + 1]) is None
    assert reader.feed(sent[-1:]) == message
    assert reader.feed(b"more") is None


@given(st.binary(max_size=300), WIRES, st.booleans())
def test_any_bytes_raise_nothing_but_a_decode_error(data: bytes, wire: Wire, accepted: bool) -> None:
    label = wire.label_header if accepted else b""
    for sent in (data, label + data, label + deflate(data)):
        with suppress(DecodeError):
            read(sent, wire, accepted=accepted)


@given(STREAM_MESSAGES, WIRES, st.data())
def test_a_damaged_message_raises_nothing_but_a_decode_error(
    message: StreamMessage, wire: Wire, data: st.DataObject
) -> None:
    sent = bytearray(encode(message, wire, dialling=True, nonce=NONCE))
    sent[data.draw(st.integers(0, len(sent) - 1))] ^= data.draw(st.integers(1, 255))
    with suppress(DecodeError):
        read(bytes(sent), wire)


# --- label --------------------------------------------------------------------------------------------------


def test_only_the_side_that_dialled_sends_the_label() -> None:
    wire = Wire(make_keyring(), label="blue")
    request = encode(Ack(1), wire, dialling=True, nonce=NONCE)
    answer = encode(Ack(1), wire, dialling=False, nonce=NONCE)
    assert request == LABEL + b"\x04blue" + answer  # type, length, label
    assert read(request, wire) == read(answer, wire, accepted=False) == Ack(1)
    for data, accepted in ((request, False), (answer, True)):
        with pytest.raises(DecodeError):
            read(data, wire, accepted=accepted)


@pytest.mark.parametrize("data", [LABEL + b"\x00", LABEL + b"\x03red\x02", b"\x02", LABEL + b"\x05blue!\x02"])
def test_another_label_is_not_answered(data: bytes) -> None:
    with pytest.raises(DecodeError) as caught:
        read(data, Wire(label="blue"))
    assert not isinstance(caught.value, Refused)


def test_with_skip_label_a_proxy_must_have_removed_the_label() -> None:
    wire = Wire(make_keyring(), label="blue", skip_label=True)
    sent = encode(Ack(1), wire, dialling=True, nonce=NONCE)
    assert read(sent.removeprefix(LABEL + b"\x04blue"), wire) == Ack(1)
    with pytest.raises(DecodeError, match="taken off"):
        read(sent, wire)


# --- encryption ---------------------------------------------------------------------------------------------


def test_an_invalid_outer_layer_is_reported_to_the_peer() -> None:
    encrypted = encode(Ack(1), Wire(make_keyring()), dialling=True, nonce=NONCE)
    plain = encode(Ack(1), PLAIN, dialling=True, nonce=b"")
    cases = [
        (encrypted, PLAIN, "remote state is encrypted and encryption is not configured"),
        (plain, Wire(make_keyring()), "encryption is configured but remote state is not encrypted"),
        (encrypted, Wire(make_keyring(32)), "no installed keys could decrypt the message"),  # another key
        (
            ENCRYPTED + struct.pack("!I", MAX_ENCRYPTED + 1),
            Wire(make_keyring()),
            "remote state is larger than 20971520 bytes",
        ),
        (ENCRYPTED + b"\x00\x00\x00\x05\x01ello", Wire(make_keyring()), "5 bytes are too few to decrypt"),
        (COMPRESSED + b"\x82\xa4Algo\x01\xa3Buf\xa0", PLAIN, "compress: algorithm 1 is unknown"),
        (COMPRESSED + b"\xc1", PLAIN, "bad MessagePack: byte c1"),
        (COMPRESSED + b"\x80", PLAIN, "LZW stream ends without its end code"),
    ]
    for data, wire, text in cases:
        with pytest.raises(Refused) as caught:
            read(data, wire)
        assert str(caught.value) == text
        answer = encode(Error(text), wire, dialling=False, nonce=NONCE)
        assert read(answer, wire, accepted=False) == Error(text)


def test_a_cluster_can_change_from_plain_text_to_encryption() -> None:
    """The members go through four settings, and are never more than one step apart."""
    for neighbors in pairwise(ENCRYPTION_STEPS):
        for sender, receiver in product(neighbors, repeat=2):
            assert read(encode(Ack(1), sender, dialling=True, nonce=NONCE), receiver) == Ack(1)


def test_the_type_the_length_and_the_label_are_authenticated() -> None:
    """They are AES-GCM's associated data.  The test builds the message without the library's encryption."""
    wire, plain = Wire(make_keyring(), label="blue", compress=False), encode_plain(Ack(1))
    version, tag_size = b"\x01", 16
    length = struct.pack("!I", len(version + NONCE + plain) + tag_size)

    def encrypt(authenticated: bytes) -> bytes:
        ciphertext = AESGCM(wire.keyring.primary).encrypt(NONCE, plain, authenticated)
        return ENCRYPTED + length + version + NONCE + ciphertext

    valid = encrypt(ENCRYPTED + length + b"blue")
    assert encode(Ack(1), wire, dialling=False, nonce=NONCE) == valid
    assert read(valid, wire, accepted=False) == Ack(1)
    for incomplete in (length + b"blue", ENCRYPTED + b"blue", ENCRYPTED + length, b""):
        with pytest.raises(Refused, match="no installed keys"):
            read(encrypt(incomplete), wire, accepted=False)


def test_an_encrypted_message_with_any_changed_byte_is_refused() -> None:
    wire = Wire(make_keyring(), compress=False)
    sent = encode(User(b"payload"), wire, dialling=True, nonce=NONCE)
    for position in range(len(sent)):
        damaged = bytearray(sent + bytes(2**20))  # enough bytes for a changed length
        damaged[position] ^= 2
        with pytest.raises(Refused):
            read(bytes(damaged), wire)


def test_messages_that_peers_would_refuse_are_not_sent() -> None:
    with pytest.raises(ValueError, match="UserMsgLen"):
        encode_plain(User(bytes(codec.MAX_USER_STATE + 1)))
    with pytest.raises(ValueError, match="UserStateLen"):
        encode_plain(PushPull(False, (), bytes(codec.MAX_USER_STATE + 1)))
    with pytest.raises(ValueError, match="at most 20971520"):  # both limits are 20 MiB; encryption adds bytes
        encode(
            User(bytes(codec.MAX_USER_STATE)),
            Wire(make_keyring(), compress=False),
            dialling=True,
            nonce=NONCE,
        )


def test_the_largest_message_is_sent_and_read() -> None:
    for version in (0, 1):
        wire = Wire(make_keyring(), compress=False, encryption_version=version)
        message = User(bytes(MAX_ENCRYPTED - 64))  # room for the header and the encryption
        assert read(encode(message, wire, dialling=True, nonce=NONCE), wire) == message


# --- compression --------------------------------------------------------------------------------------------


def test_a_stream_is_compressed_even_if_it_grows() -> None:
    """hashicorp/memberlist does the same.  An ack of 18 bytes becomes 36 bytes long."""
    sent = encode(Ack(7), Wire(), dialling=True, nonce=b"")
    assert (len(encode_plain(Ack(7))), len(sent), sent[0]) == (18, 36, 9)
    assert read(sent, PLAIN) == Ack(7), "whether it compresses or not, a member reads both"


def test_nested_compression_is_refused_on_a_stream() -> None:
    with pytest.raises(DecodeError, match="type 9 "):
        read(deflate(deflate(encode_plain(Ack(7)))))


# --- content ------------------------------------------------------------------------------------------------


def test_other_message_types_are_refused_on_a_stream() -> None:
    # These types are unknown, or only for UDP.  244 is the label.
    for kind in (1, 3, 4, 5, 7, 11, 12, *range(14, 244), *range(245, 256)):
        with pytest.raises(DecodeError, match=f"type {kind} ") as caught:
            read(bytes((kind, 0x80)))
        assert not isinstance(caught.value, Refused)


def node(name: str = "a") -> PushNodeState:
    """Return an entry of a member list, without metadata, with incarnation 1 and state 0 (alive)."""
    return PushNodeState(name, bytes((10, 0, 0, 1)), 7946, None, 1, 0)


@pytest.mark.parametrize(
    ("header", "named"),
    [
        ({"Nodes": -1}, "PUSH_PULL: Nodes"),
        ({"Nodes": codec.MAX_NODES + 1}, "PUSH_PULL: Nodes"),
        ({"UserStateLen": -1}, "PUSH_PULL: UserStateLen"),
        ({"UserStateLen": codec.MAX_USER_STATE + 1}, "PUSH_PULL: UserStateLen"),
    ],
)
def test_numbers_in_a_push_pull_have_bounds(header: dict[str, int], named: str) -> None:
    with pytest.raises(DecodeError, match=named):
        read(PUSH_PULL + packed(**header))


def test_numbers_in_a_user_header_have_bounds() -> None:
    for length in (-1, codec.MAX_USER_STATE + 1):
        with pytest.raises(DecodeError, match="USER: UserMsgLen"):
            read(USER + packed(UserMsgLen=length))


def test_a_caller_can_lower_the_number_of_nodes() -> None:
    sent = encode_plain(PushPull(True, (node(),) * 3))
    assert Reader(PLAIN, accepted=True, max_nodes=3).feed(sent) is not None
    with pytest.raises(DecodeError, match="3 nodes; at most 2"):
        Reader(PLAIN, accepted=True, max_nodes=2).feed(sent)


@pytest.mark.parametrize("size", range(1, 6))
def test_versions_that_crash_hashicorps_memberlist_are_refused(size: int) -> None:
    state = packed(Name="a", Vsn=bytes(size))  # the protocol versions, which must have six bytes
    with pytest.raises(DecodeError, match="PUSH_PULL: Vsn"):
        read(PUSH_PULL + packed(Nodes=1) + state)


def test_an_empty_compressed_message_is_refused() -> None:
    """All versions of hashicorp/memberlist crash on it."""
    with pytest.raises(DecodeError, match="holds nothing"):
        read(deflate(b""))


def test_an_empty_encrypted_message_is_refused() -> None:
    # `size`: the length of an encrypted empty text.  Version 0 pads it with 16 bytes.
    for version, size in ((0, 45), (1, 29)):
        header = ENCRYPTED + struct.pack("!I", size)
        sent = header + make_keyring().encrypt(b"", aad=header, nonce=NONCE, version=version)
        with pytest.raises(DecodeError, match="cut off"):
            read(sent, Wire(make_keyring()))


def test_bytes_after_the_message_are_ignored() -> None:
    assert read(encode_plain(Ack(1)) + b"junk") == Ack(1)
    assert read(
        encode(Ack(1), Wire(make_keyring()), dialling=True, nonce=NONCE) + b"junk", Wire(make_keyring())
    ) == Ack(1)


def test_a_large_member_list_is_read_from_small_pieces() -> None:
    message = PushPull(False, tuple(node(f"node-{n}") for n in range(3000)), b"state" * 1000)
    sent = encode_plain(message)
    reader = Reader(PLAIN, accepted=True)
    pieces = [sent[at : at + 1448] for at in range(0, len(sent), 1448)]
    assert [reader.feed(piece) for piece in pieces[:-1]] == [None] * (len(pieces) - 1)
    assert reader.feed(pieces[-1]) == message


# --- bombs --------------------------------------------------------------------------------------------------


def test_a_stream_inflates_up_to_a_limit() -> None:
    bomb = COMPRESSED + codec.COMPRESSED.encode(codec.Compressed(0, pack_codes(zeros(MAX_TEXT))))
    assert len(bomb) < 100_000
    with pytest.raises(DecodeError, match=f"more than {MAX_TEXT}"):
        read(bomb)


def zeros(at_least: int) -> list[tuple[int, int]]:
    """Return a few LZW codes that stand for a very long text of zeros."""
    codes: list[tuple[int, int]] = []
    length = 0
    while length <= at_least:
        # Pairs of code and width.  256 clears the table, and each code from 258 on is one zero longer.
        codes += [(256, 12 if codes else 9), (0, 9)]
        for code in range(258, 4095):
            codes.append((code, max(9, (code).bit_length())))
            length += code - 256
    return codes


def endless(piece: bytes) -> Iterator[bytes]:
    """Yield the same piece again and again, for longer than any valid message."""
    sent = 0
    while sent <= MAX_TEXT + (1 << 20):
        yield piece
        sent += len(piece)


@pytest.mark.parametrize(
    ("start", "piece"),
    [
        (
            PUSH_PULL + packed(Nodes=codec.MAX_NODES),
            (b"\x81\xa1x\xda" + struct.pack("!H", 60_000) + bytes(60_000)) * 4,
        ),
        (PUSH_PULL + b"\xdb\xff\xff\xff\xff", bytes(1 << 16)),
        (COMPRESSED + b"\x81\xa3Buf\xdb\xff\xff\xff\xff", bytes(1 << 20)),
        (PING + b"\x81\xa4Node\xdb\xff\xff\xff\xff", bytes(1 << 16)),
        (PUSH_PULL + packed(Nodes=1), b"\x81\xa1x" * 1024),
    ],
    ids=["nodes", "header", "compressed", "name", "depth"],
)
def test_a_plain_stream_that_never_ends_is_cut(start: bytes, piece: bytes) -> None:
    """The rows: a million members of 60 kB each, three texts of 4 GiB, and maps that nest without end."""
    reader = Reader(PLAIN, accepted=True)
    with pytest.raises(DecodeError):
        any(reader.feed(data) for data in (start, *endless(piece)))


def test_many_items_in_an_object_are_refused() -> None:
    with pytest.raises(DecodeError, match=f"more than {MAX_ELEMENTS} items"):
        read(PUSH_PULL + b"\xdd" + struct.pack("!I", MAX_ELEMENTS + 1))
    assert MAX_BODY < MAX_TEXT  # the limits in bytes for one object, and for a whole decompressed message


def test_user_messages_errors_and_pings_have_the_format_of_go() -> None:
    user = bytes.fromhex("0881aa557365724d73674c656e1072656c6961626c65207061796c6f6164")
    assert read(user) == User(b"reliable payload")
    assert encode_plain(User(b"reliable payload")) == user
    assert read(ERROR + packed(Error="too bad")) == Error("too bad")
    ping = Ping(8, "node-b", bytes((127, 0, 0, 11)), 17100, "node-a")
    assert read(encode_plain(ping)) == ping
    assert decompress(compress(user), 100) == user


@pytest.mark.parametrize(
    "data",
    [
        ENCRYPTED + b"\0\0\xff\xff" + bytes(100),
        ENCRYPTED + b"\0\0\0\x40" + bytes(100),
        COMPRESSED + b"\x82junk",
        PUSH_PULL,
    ],
)
def test_received_bytes_are_freed_with_the_reader(data: bytes) -> None:
    """They are freed without the garbage collector, which may run only every 30 s."""
    gc.disable()
    try:
        reader = Reader(Wire(make_keyring(), verify_incoming=False), accepted=True)
        with suppress(DecodeError):
            reader.feed(data)
        freed = weakref.ref(reader)
        del reader
        assert freed() is None
    finally:
        gc.enable()


def test_a_large_message_without_the_key_is_refused_at_its_first_bytes() -> None:
    """AES-GCM can decrypt the first bytes alone.  They must look like the start of a message."""
    header = ENCRYPTED + struct.pack("!I", MAX_ENCRYPTED)
    for junk in (bytes(16), b"\1" * 16, random.Random(1).randbytes(16)):
        with pytest.raises(Refused, match="no installed keys could decrypt the message"):
            Reader(Wire(make_keyring()), accepted=True).feed(header + junk)
