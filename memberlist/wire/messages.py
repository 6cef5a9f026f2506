"""The messages that members exchange.  They are those of hashicorp/memberlist.

Addresses have 4 or 16 bytes and stay exactly as received.  hashicorp/memberlist takes an IPv4 address in 4
bytes and the same one in 16 bytes for two different addresses.  Names may contain bytes that are not
UTF-8; `surrogateescape` preserves them.

The fields have the names and the order of those in Go, where `sender` is called `From`.

An *incarnation* is a counter that only the member itself raises; the higher one wins, so the member *refutes*
a suspicion by raising it.  A *push/pull* is an exchange of whole member lists over TCP.  The types of the
fields, such as `U32` and `Text`, say how Go encodes them.  The `source_` fields of a ping name its sender,
and where the ack must go.  `meta` is the application's metadata about a member.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum
from typing import Annotated, Final, TypeAlias

from memberlist.wire.gomsgpack import (
    OMITTED_WHEN_EMPTY,
    U16,
    U32,
    Bool,
    IpAddress,
    Meta,
    Octets,
    StateVersions,
    Text,
    Versions,
    signed,
)

Address: TypeAlias = tuple[str, int]
"""An IP address as text, and a port."""
MAX_LABEL: Final = 255
"""Limit for the label, the cluster's name in front of each packet, in bytes."""


class MessageType(IntEnum):
    """The type of a message.  It is the message's first byte."""

    PING = 0
    INDIRECT_PING = 1
    ACK = 2
    SUSPECT = 3
    ALIVE = 4
    DEAD = 5
    PUSH_PULL = 6
    COMPOUND = 7
    USER = 8
    COMPRESS = 9
    ENCRYPT = 10
    NACK = 11
    CRC = 12
    ERROR = 13
    LABEL = 244


class State(IntEnum):
    """The state of a member in SWIM.  The numbers are those in a push/pull."""

    ALIVE = 0
    SUSPECT = 1
    DEAD = 2
    LEFT = 3


VSN: Final = bytes((1, 5, 2, 0, 0, 0))
"""The versions that a MetalLB speaker announces: minimum, maximum and current version of the protocol, then
the same of the application's protocol."""


@dataclass(frozen=True, slots=True)
class Ping:
    """Asks a member for an `Ack`."""

    seq_no: U32
    node: Text
    """Name of the member that must reply.  Other members ignore the ping."""
    source_addr: Annotated[IpAddress, OMITTED_WHEN_EMPTY] = b""
    source_port: Annotated[U16, OMITTED_WHEN_EMPTY] = 0
    source_node: Annotated[Text, OMITTED_WHEN_EMPTY] = ""


@dataclass(frozen=True, slots=True)
class IndirectPing:
    """Asks a member to ping another one, the target, and to forward the reply."""

    seq_no: U32
    target: IpAddress
    """IP address of the target."""
    port: U16
    node: Text
    """Name of the target."""
    nack: Bool
    """True if the sender wants a `Nack` in case the target does not reply."""
    source_addr: Annotated[IpAddress, OMITTED_WHEN_EMPTY] = b""
    source_port: Annotated[U16, OMITTED_WHEN_EMPTY] = 0
    source_node: Annotated[Text, OMITTED_WHEN_EMPTY] = ""


@dataclass(frozen=True, slots=True)
class Ack:
    """The reply to a ping with the same sequence number."""

    seq_no: U32
    payload: Octets = None


@dataclass(frozen=True, slots=True)
class Nack:
    """Reports that the target of an indirect ping has not replied yet."""

    seq_no: U32


@dataclass(frozen=True, slots=True)
class Suspect:
    """Reports that `sender` suspects `node` to be dead."""

    incarnation: U32
    node: Text
    sender: Text


@dataclass(frozen=True, slots=True)
class Alive:
    """Announces a member, or refutes a suspicion with a higher incarnation."""

    incarnation: U32
    node: Text
    addr: IpAddress
    port: U16
    meta: Meta = None
    vsn: Versions = VSN


@dataclass(frozen=True, slots=True)
class Dead:
    """Reports that a member is dead or, if `sender` is the member itself, that it leaves."""

    incarnation: U32
    node: Text
    sender: Text


@dataclass(frozen=True, slots=True)
class User:
    """A message of the application."""

    payload: bytes


@dataclass(frozen=True, slots=True)
class Error:
    """The reason why the peer refuses a TCP connection."""

    error: Text


@dataclass(frozen=True, slots=True)
class PushNodeState:
    """One member in a push/pull."""

    name: Text
    addr: IpAddress
    port: U16
    meta: Meta
    incarnation: U32
    state: Annotated[int, signed()]
    vsn: StateVersions = VSN


@dataclass(frozen=True, slots=True)
class PushPull:
    """The whole member list of the sender.  The receiver replies with its own."""

    join: bool
    """True if the sender wants to join the receiver's cluster."""
    nodes: tuple[PushNodeState, ...]
    user_state: bytes = b""
    """State of the application."""


PacketMessage: TypeAlias = Ping | IndirectPing | Ack | Nack | Suspect | Alive | Dead | User
"""A message that can be sent over UDP."""

StreamMessage: TypeAlias = Ping | Ack | PushPull | User | Error
"""A message that can be sent over TCP."""
