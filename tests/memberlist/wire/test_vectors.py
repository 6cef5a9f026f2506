"""Tests decoding and encoding with captured packets of hashicorp/memberlist 0.2.2, 0.5.1 and 0.6.0.

A `Vector` has the recorded bytes in `hex`, their meaning in `decoded`, and the key and label that were used.
Each test decodes the bytes, and encodes the result to the same bytes again, with the recorded nonce.  `Wire`
holds key and label (the cluster's name); `examine` opens a packet, and `seal` builds one.  `describe` gives a
message the form of `decoded`, and `inner_messages` removes the recorded wrappers.
`layers` lists the wrappers that were found.  The recording's note `python_reencode_identical` says that the
same bytes are expected.  Without a key, the encryption's version and nonce are unused.
"""

from __future__ import annotations

import hashlib
from typing import Any

import pytest

from memberlist.cli.describe import describe
from memberlist.errors import DecodeError
from memberlist.wire import codec, packet, stream
from memberlist.wire.gomsgpack import StructCodec
from memberlist.wire.keyring import Keyring
from memberlist.wire.packet import Wire
from tests.memberlist.compression import deflate
from tests.memberlist.wire import samples
from tests.memberlist.wire.samples import encode_plain
from tests.memberlist.wire.vectors import PACKETS, STREAMS, VECTORS, Vector, inner_messages, name_of

BODIES = [vector for vector in VECTORS if vector["kind"] == "codec" and "inner_len" not in vector["decoded"]]
DEFLATED = [vector for vector in VECTORS if "inner_len" in vector["decoded"]]  # the uncompressed length
PAYLOADS = [vector for vector in VECTORS if vector["kind"].startswith("encrypted-payload")]


def keyring_of(vector: Vector) -> Keyring | None:
    return Keyring([bytes.fromhex(vector["key"])]) if "key" in vector else None


def wire_of(vector: Vector, **options: Any) -> Wire:
    return Wire(keyring_of(vector), vector.get("label", ""), **options)


@pytest.mark.parametrize("vector", PACKETS, ids=name_of)
def test_udp_packets_are_decoded_and_encoded_as_recorded(vector: Vector) -> None:
    datagram = bytes.fromhex(vector["hex"])
    wire = wire_of(vector)
    opened = wire.examine(datagram)
    assert [describe(message) for message in opened.messages] == inner_messages(vector["decoded"]["msg"])
    assert wire.open(datagram) == opened.messages
    assert not opened.problems

    at = len(wire.label_header)
    # An encrypted payload begins with its version and a nonce of 12 bytes.
    version, nonce = (datagram[at], datagram[at + 1 : at + 13]) if "key" in vector else (1, b"")
    same = wire_of(vector, compress="compress" in opened.layers, encryption_version=version)
    parts = [codec.encode(message) for message in opened.messages]
    assert vector["python_reencode_identical"]
    assert same.seal(parts, crc="crc" in opened.layers, nonce=nonce) == datagram


@pytest.mark.parametrize("vector", STREAMS, ids=name_of)
def test_tcp_streams_are_decoded_and_encoded_as_recorded(vector: Vector) -> None:
    data = bytes.fromhex(vector["hex"])
    dialling = vector["kind"] == "tcp-stream-c2s"  # client to server; only this side sends the label
    wire = wire_of(vector)
    for step in (1, 7, 1 << 20):  # bytes in each piece; `feed` returns None until the message is complete
        reader = stream.Reader(wire, accepted=dialling)  # `accepted`: it reads as the server
        pieces = [data[at : at + step] for at in range(0, len(data), step)]
        assert [reader.feed(piece) for piece in pieces[:-1]] == [None] * (len(pieces) - 1)
        message = reader.feed(pieces[-1])
        assert message is not None
        described = describe(message, on_stream=True)
        assert described == {key: vector["decoded"][key] for key in described}
        assert encode_plain(message).hex() == vector["decoded"]["plain_hex"]

    at = len(wire.label_header) if dialling else 0
    # The type and a length of 4 bytes come before the version and the nonce.
    version, nonce = (data[at + 5], data[at + 6 : at + 18]) if "key" in vector else (1, b"")
    same = wire_of(vector, compress="compress" in reader.layers, encryption_version=version)
    assert vector["python_reencode_identical"]
    assert samples.encode(message, same, dialling=dialling, nonce=nonce) == data


HEADERS: dict[str, StructCodec[Any]] = {
    "pushpull_header": codec.PUSH_PULL_HEADER,
    "usermsg_header": codec.USER_HEADER,
    "pushnodestate": codec.NODE_STATE,
    "err": codec.ERROR,
}


@pytest.mark.parametrize("vector", BODIES, ids=name_of)
def test_single_structs_are_decoded_and_encoded_as_recorded(vector: Vector) -> None:
    data = bytes.fromhex(vector["hex"])
    kind = vector["name"].removeprefix("codec ").split(".")[0]
    if kind == "compound":  # a container; these recorded parts are only bytes, not messages
        parts, lost = packet.parts_of(data)  # `lost`: the number of truncated parts
        assert ([part.hex() for part in parts], lost) == (vector["decoded"]["parts"], 0)
        return
    layout = HEADERS.get(kind)
    if layout is None:
        message = codec.decode(data)
        described = describe(message)
        described.pop("type")
        assert described == vector["decoded"]
        assert codec.encode(message) == data
        return
    # An entry of a member list has no type byte.
    body = data if kind == "pushnodestate" else data[1:]
    # go-msgpack 0.5 encodes Go's ints unsigned.  This library reads that, and encodes like go-msgpack v2.
    # Where v2's bytes differ, the vector has them too.
    v2: str = vector.get("hex_msgpack_v2") or vector["hex"]
    ours = bytes.fromhex(v2)[len(data) - len(body) :]  # without the type byte, like `body`
    if vector["decoded"].get("Nodes", 0) > codec.MAX_NODES:  # 2^24, more than 0.6.0 allows
        with pytest.raises(DecodeError, match="Nodes"):
            layout.decode(body)
        return
    for form in (body, ours):
        value = layout.decode(form)
        shown = layout.describe(value)
        plain = {key: item.hex() if isinstance(item, bytes) else item for key, item in shown.items()}
        assert plain == vector["decoded"]
        assert layout.encode(value) == ours


@pytest.mark.parametrize("vector", DEFLATED, ids=name_of)
def test_compressed_messages_are_decoded_and_encoded_as_recorded(vector: Vector) -> None:
    data = bytes.fromhex(vector["hex"])
    assert data[0] == 9  # the type "compressed"
    text = packet.inflate(data[1:], 1 << 20)
    assert len(text) == vector["decoded"]["inner_len"]
    stated: str = vector["decoded"]["inner"]
    if stated.startswith("sha256:"):
        assert hashlib.sha256(text).hexdigest() == stated.removeprefix("sha256:")
    else:
        assert text.hex() == stated
    assert deflate(text) == data


@pytest.mark.parametrize("vector", PAYLOADS, ids=name_of)
def test_encrypted_payloads_are_decoded_and_encoded_as_recorded(vector: Vector) -> None:
    data = bytes.fromhex(vector["hex"])
    keys = keyring_of(vector)
    assert keys is not None
    plain, aad = bytes.fromhex(vector["decoded"]["plain"]), bytes.fromhex(vector["decoded"]["aad"])
    assert keys.open(data, aad=aad)[0] == plain
    nonce, version = bytes.fromhex(vector["decoded"]["nonce"]), vector["decoded"]["vsn"]
    assert keys.encrypt(plain, aad=aad, nonce=nonce, version=version) == data
