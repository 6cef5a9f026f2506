"""Encodes and decodes the messages of `messages.py`.

An encoded message is one byte for its type, and a map in MessagePack with its fields.

A *push/pull* is an exchange of whole member lists over TCP.  The types of the fields, such as `U8` and
`signed`, say how hashicorp/memberlist, the original in Go, encodes them.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, Any, Final

from memberlist.errors import DecodeError
from memberlist.wire.gomsgpack import U8, Bool, Octets, StructCodec, signed, unpack
from memberlist.wire.messages import (
    Ack,
    Alive,
    Dead,
    Error,
    IndirectPing,
    MessageType,
    Nack,
    PacketMessage,
    Ping,
    PushNodeState,
    Suspect,
    User,
)

MAX_NODES: Final = 1_048_576
"""Limit for the members in one push/pull."""

MAX_USER_STATE: Final = 20 * 1024 * 1024
"""Limit for the application's state in a push/pull and for a user message over TCP, in bytes."""

PING: Final = StructCodec(Ping)
INDIRECT_PING: Final = StructCodec(IndirectPing)
ACK: Final = StructCodec(Ack)
NACK: Final = StructCodec(Nack)
SUSPECT: Final = StructCodec(Suspect)
DEAD: Final = StructCodec(Dead)
ALIVE: Final = StructCodec(Alive)
ERROR: Final = StructCodec(Error)
NODE_STATE: Final = StructCodec(PushNodeState)


@dataclass(frozen=True, slots=True)
class PushPullHeader:
    """The first part of a push/pull.  The members and the application's state follow."""

    nodes: Annotated[int, signed(0, MAX_NODES)]
    """Number of members that follow."""
    user_state_len: Annotated[int, signed(0, MAX_USER_STATE)]
    """Length of the application's state in bytes."""
    join: Bool
    """True if the exchange is for a join, and not a periodic one."""


@dataclass(frozen=True, slots=True)
class UserHeader:
    """The first part of a user message over TCP."""

    user_msg_len: Annotated[int, signed(0, MAX_USER_STATE)]


@dataclass(frozen=True, slots=True)
class Compressed:
    """A message that contains another message in compressed form."""

    algo: U8
    """0 means LZW.  There is no other algorithm."""
    buf: Octets


PUSH_PULL_HEADER: Final = StructCodec(PushPullHeader)
USER_HEADER: Final = StructCodec(UserHeader)
COMPRESSED: Final = StructCodec(Compressed)

_PACKET_TYPES: Final[dict[type, tuple[bytes, StructCodec[Any]]]] = {
    Ping: (b"\x00", PING),
    IndirectPing: (b"\x01", INDIRECT_PING),
    Ack: (b"\x02", ACK),
    Nack: (b"\x0b", NACK),
    Suspect: (b"\x03", SUSPECT),
    Alive: (b"\x04", ALIVE),
    Dead: (b"\x05", DEAD),
}
"""For each message of UDP: its type byte (`MessageType`) and its codec.  A user message has no map."""
_PACKET_LAYOUTS: Final = {kind[0]: layout for kind, layout in _PACKET_TYPES.values()}


def encode(message: PacketMessage) -> bytes:
    """Encode a message for UDP.

    Raises ValueError if a field is invalid, for example metadata of more than 512 bytes.
    """
    if isinstance(message, User):
        return b"\x08" + message.payload  # `MessageType.USER`
    kind, layout = _PACKET_TYPES[type(message)]
    return kind + layout.encode(message)


def decode(data: bytes) -> PacketMessage:
    """Decode a message that was sent over UDP.  Raises DecodeError if it is invalid."""
    if not data:
        raise DecodeError("no message type")
    kind = data[0]
    layout = _PACKET_LAYOUTS.get(kind)
    if layout is None:
        if kind == MessageType.USER:
            return User(data[1:])
        raise DecodeError(f"message type {kind} has no place in a packet")
    try:
        message: PacketMessage = layout.build(unpack(data[1:]))
    except DecodeError as problem:
        raise DecodeError(f"{MessageType(kind).name}: {problem}") from None
    return message
