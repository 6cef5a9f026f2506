"""Has keys, a message and settings of `Wire`, for tests of packets and streams."""

from __future__ import annotations

from hypothesis import strategies as st

from memberlist.wire import codec, stream
from memberlist.wire.keyring import Keyring
from memberlist.wire.messages import Nack, StreamMessage
from memberlist.wire.packet import Wire
from memberlist.wire.steps import finish

NONCE = bytes(range(12))
NACK = codec.encode(Nack(8))


def make_keyring(size: int = 16) -> Keyring:
    return Keyring([bytes(range(size))])


def encode(message: StreamMessage, wire: Wire, *, dialling: bool, nonce: bytes, form: int = 0) -> bytes:
    """Encode a message for TCP without a pause."""
    return finish(stream.encode_in_steps(message, wire, dialling=dialling, nonce=nonce, form=form))


def encode_plain(message: StreamMessage) -> bytes:
    """Encode a message for TCP without label, encryption and compression."""
    return encode(message, Wire(compress=False), dialling=False, nonce=b"")


LABELS = st.sampled_from(["", "blue", "x" * 255, "é", "\udcff"])
RINGS = st.sampled_from([None, Keyring(), make_keyring(16), make_keyring(24), make_keyring(32)])
WIRES = st.builds(Wire, RINGS, LABELS, st.booleans(), encryption_version=st.sampled_from([0, 1]))
ENCRYPTION_STEPS = (
    Wire(),
    Wire(make_keyring(), verify_incoming=False, verify_outgoing=False),
    Wire(make_keyring(), verify_incoming=False),
    Wire(make_keyring()),
)
"""The wires of a cluster that changes from plain text to encryption."""
