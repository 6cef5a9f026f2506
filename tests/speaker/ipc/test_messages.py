"""Messages between control plane and data plane: encoding and hostile input.

A frame is a 4-byte length and a MessagePack body.  `st.builds` fills the required fields of each message.
"""

from __future__ import annotations

import struct
from contextlib import suppress

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from speaker.ipc.messages import (
    HEADER,
    MAX_FRAME,
    ControlPlaneMessage,
    DataPlaneEvent,
    DataPlaneHealth,
    DataPlaneMessage,
    DesiredState,
    Hello,
    Members,
    MemberStatus,
    MessageError,
    Seeds,
    Vip,
    VipChanges,
    VipStatus,
    VipStatuses,
    decode,
    encode,
    frame_length,
)

TEXT = st.text(st.characters(codec="utf-8"), max_size=20)
TEXTS = st.lists(TEXT, max_size=4).map(tuple)
NUMBERS = st.integers(0, 2**63 - 1)
SECONDS = st.floats(0, 1e9)
VIP_STATUSES = st.lists(
    st.builds(
        VipStatus, TEXT, st.none() | TEXT, st.booleans(), TEXTS, st.booleans(), NUMBERS, NUMBERS, NUMBERS
    )
).map(tuple)

MESSAGES: st.SearchStrategy[ControlPlaneMessage | DataPlaneMessage] = st.one_of(
    st.builds(
        DesiredState, NUMBERS, st.lists(st.builds(Vip, TEXT, TEXTS, TEXTS, st.none() | TEXTS)).map(tuple)
    ),
    st.builds(Seeds, TEXTS),
    st.builds(Hello, NUMBERS, TEXT, NUMBERS, st.booleans(), NUMBERS),
    st.builds(
        Members,
        st.lists(st.builds(MemberStatus, TEXT, TEXT, NUMBERS, TEXT, st.booleans())).map(tuple),
        st.booleans(),
    ),
    st.builds(VipStatuses, NUMBERS, VIP_STATUSES),
    st.builds(VipChanges, VIP_STATUSES),
    st.builds(DataPlaneHealth, SECONDS, SECONDS, SECONDS, NUMBERS, NUMBERS),
    st.builds(DataPlaneEvent, SECONDS, TEXT, TEXT, TEXT),
)


@given(MESSAGES)
def test_messages_survive_encoding(message: ControlPlaneMessage | DataPlaneMessage) -> None:
    frame = encode(message)
    assert frame_length(frame[:HEADER]) == len(frame) - HEADER
    assert decode(frame[HEADER:]) == message


@given(st.binary(max_size=300))
def test_any_input_is_a_message_or_raises_the_declared_exception(body: bytes) -> None:
    with suppress(MessageError):
        assert decode(body) is not None


@given(MESSAGES, st.data())
def test_damaged_messages_are_decoded_or_raise_message_error(message, data):
    body = bytearray(encode(message)[HEADER:])
    for _ in range(data.draw(st.integers(1, 3))):
        body[data.draw(st.integers(0, len(body) - 1))] = data.draw(st.integers(0, 255))
    with suppress(MessageError):
        decode(bytes(body[: data.draw(st.integers(0, len(body)))]))


@pytest.mark.parametrize(
    "body",
    [
        {"type": "desiredstate", "generation": 1},
        {"type": "desiredstate", "generation": "1", "vips": []},
        {"type": "desiredstate", "generation": 1, "vips": [{"address": "192.0.2.1"}]},
        {"type": "unheard of"},
        {"generation": 1, "vips": []},
        ["orders", 1],
        None,
    ],
)
def test_invalid_messages_are_refused(body: object) -> None:
    with pytest.raises(MessageError):
        decode(msgspec.msgpack.encode(body))


def test_deep_nesting_is_refused() -> None:
    with pytest.raises(MessageError):
        decode(b"\x91" * 100_000)  # arrays in arrays


@pytest.mark.parametrize(
    "header", [b"", b"\0\0\0", bytes(5), bytes(4), struct.pack("!I", MAX_FRAME + 1), b"\xff" * 4]
)
def test_invalid_frame_lengths_are_refused(header: bytes) -> None:
    with pytest.raises(MessageError):
        frame_length(header)


def test_a_message_larger_than_a_frame_is_refused() -> None:
    assert frame_length(struct.pack("!I", MAX_FRAME)) == MAX_FRAME
    with pytest.raises(MessageError, match=f"at most {MAX_FRAME}"):
        encode(Seeds(("x" * MAX_FRAME,)))
