"""Encodes open flows for the other speakers.

A flow stays with its node when the shares change.  Only the node that answers for the VIP knows its flows.
So its speaker sends them to all others, and any of them can take the VIP over.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Collection, Iterator, Mapping
from types import MappingProxyType
from typing import Annotated, Final, Literal, TypeAlias

import msgspec

from speaker.balance import ruleset
from speaker.balance.nftables import Elements
from speaker.balance.ruleset import FAMILIES, Family

MAX_FLOWS: Final = 32_768
"""Largest number of flows in one message.  If there are more, some of the others end when the VIP moves."""
MAX_VIPS: Final = 65_536
CHUNK: Final = 1024
"""Largest number of flows in a message to older speakers."""
_MAGIC: Final = b"\xc1flows\x02"
_OLDER: Final = b"\xc1flows\x01"
_WORD: Final = 0xFFFFFFFF
_LARGEST: Final = max(family.key for family in FAMILIES) + 4
DIGEST: Final = 16
_UNIT: Final = 64
"""Seconds."""
ENDED: Final = 10
"""Seconds for which other speakers keep a flow that has ended, for its last packets."""


class BadFlows(Exception):
    """Raised by `decode` for an invalid message.  It raises no other exception."""


class FlowList(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Open flows that other speakers must know."""

    sender: Annotated[str, msgspec.Meta(max_length=253)]
    """The speaker that gets a `Stored`; "" if none waits for it."""
    family: Literal["4", "6"]
    vips: Annotated[bytes, msgspec.Meta(max_length=16 * MAX_VIPS)]
    """The addresses whose open flows are complete, one after another.  The receiver forgets all others."""
    flows: Annotated[bytes, msgspec.Meta(max_length=_LARGEST * MAX_FLOWS)]
    """Key and node of each flow, one after another."""
    left: Annotated[bytes, msgspec.Meta(max_length=MAX_FLOWS)] = b""
    """For each flow, the time until it is forgotten, in units of `_UNIT`; 0 if it has ended.  Older speakers
    send none."""

    @property
    def addresses(self) -> frozenset[bytes]:
        return frozenset(_divide(self.vips, find_family(self.family).length))

    @property
    def elements(self) -> Elements:
        """The flows, as elements of the set `flows`."""
        key = find_family(self.family).key
        return {entry[:key]: entry[key:] for entry in _divide(self.flows, key + 4)}

    @property
    def times(self) -> dict[bytes, int]:
        """The seconds until each flow is forgotten, by its key."""
        units = self.left or bytes([ruleset.OPEN_TIME // _UNIT]) * len(self.elements)
        return {key: unit * _UNIT or ENDED for key, unit in zip(self.elements, units, strict=True)}


class Stored(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """The speaker has received a `FlowList`, and its kernel knows the flows."""

    speaker: Annotated[str, msgspec.Meta(max_length=253)]
    digest: Annotated[bytes, msgspec.Meta(max_length=DIGEST)]
    """The `digest` of the received message."""


Message: TypeAlias = FlowList | Stored
_encoder: Final = msgspec.msgpack.Encoder()
_decoder: Final[msgspec.msgpack.Decoder[Message]] = msgspec.msgpack.Decoder(Message)


def find_family(name: str) -> Family:
    return next(family for family in FAMILIES if family.name == name)


def _divide(octets: bytes, size: int) -> list[bytes]:
    return [octets[at : at + size] for at in range(0, len(octets), size)]


def list_flows(
    sender: str,
    vips: Collection[bytes],
    flows: Mapping[str, Elements],
    times: Mapping[bytes, float] = MappingProxyType({}),
) -> Iterator[bytes]:
    """Encode open flows, by the name of their family, in one message for each family.

    `vips`: the addresses whose flows are complete.  `times`: the seconds until the kernel forgets each flow.
    Without them, a flow that has ended unnoticed would live longer with each speaker that tells it.
    """
    for family in FAMILIES:
        ours = sorted(vip for vip in vips if len(vip) == family.length)[:MAX_VIPS]
        found = list(flows.get(family.name, {}).items())[:MAX_FLOWS]
        if ours or found:
            entries = b"".join(key + node for key, node in found)
            left = bytes(_count_units(times.get(key, ruleset.OPEN_TIME)) for key, _ in found)
            yield encode(FlowList(sender, "4" if family.length == 4 else "6", b"".join(ours), entries, left))


def _count_units(seconds: float) -> int:
    return min(max(1, int(seconds / _UNIT)), 255) if seconds else 0


def encode(message: Message) -> bytes:
    return _MAGIC + _encoder.encode(message)


def encode_for_older(message: FlowList) -> Iterator[bytes]:
    """Encode the flows for speakers that know no `FlowList`.  They remember them until they start again."""
    size = (find_family(message.family).key + 4) * CHUNK
    for part in _divide(message.flows, size):
        yield b"".join((_OLDER, message.family.encode(), part))


def is_message(payload: bytes) -> bool:
    return payload.startswith((_MAGIC, _OLDER))


def decode(payload: bytes) -> Message:
    """Decode a message.  Raises BadFlows if it is invalid.

    That of an older speaker has neither sender nor VIPs.
    """
    if payload.startswith(_OLDER):
        name, entries = payload[len(_OLDER) : len(_OLDER) + 1], payload[len(_OLDER) + 1 :]
        if name not in (b"4", b"6"):
            raise BadFlows("no flows of IPv4 or IPv6")
        message: Message = FlowList("", "4" if name == b"4" else "6", b"", entries)
        most = CHUNK
    elif not payload.startswith(_MAGIC):
        raise BadFlows("no message about flows")
    else:
        try:
            message = _decoder.decode(payload[len(_MAGIC) :])
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as problem:
            raise BadFlows(str(problem)) from None
        most = MAX_FLOWS
    if isinstance(message, FlowList):
        family = find_family(message.family)
        size = family.key + 4
        if len(message.flows) % size or len(message.flows) > most * size or len(message.vips) % family.length:
            raise BadFlows(f"{len(message.flows)} octets, which are not up to {most} flows")
        if len(message.left) not in (0, len(message.flows) // size):
            raise BadFlows(f"{len(message.left)} times for {len(message.flows) // size} flows")
    return message


def digest(payload: bytes) -> bytes:
    """Return the octets that stand for a message in the answer `Stored`."""
    return hashlib.blake2b(payload, digest_size=DIGEST).digest()


def service_of(family: Family, key: bytes) -> bytes:
    """Return the key of the flow's port in the set `services`."""
    return key[4 * family.vip :]


def vip_of(family: Family, key: bytes) -> bytes:
    return key[4 * family.vip : 4 * family.vip + family.length]


def is_client(family: Family, key: bytes) -> bool:
    """Return whether the element is the node of a client with affinity, and no flow."""
    return key[family.length : family.length + 2] == b"\0\0"


def without_ports(family: Family, key: bytes) -> bytes:
    """Return the key whose hash decides for all flows of a client with affinity."""
    vip = 4 * family.vip
    return key[: family.length] + bytes(4) + key[vip : vip + family.length] + bytes(4) + key[-4:]


def protocol_of(key: bytes) -> int:
    return int(key[-4])


def hash_flow(key: bytes, modulus: int) -> int:
    """Return what the expression `jhash` of nftables returns: Bob Jenkins' lookup3 with the seed 0."""
    a = b = c = (0xDEADBEEF + len(key)) & _WORD
    words: tuple[int, ...] = struct.unpack(f"<{len(key) // 4}I", key)
    at = 0
    while len(words) - at > 3:
        a, b, c = (a + words[at]) & _WORD, (b + words[at + 1]) & _WORD, (c + words[at + 2]) & _WORD
        a = (a - c) & _WORD ^ _rotate(c, 4)
        c = (c + b) & _WORD
        b = (b - a) & _WORD ^ _rotate(a, 6)
        a = (a + c) & _WORD
        c = (c - b) & _WORD ^ _rotate(b, 8)
        b = (b + a) & _WORD
        a = (a - c) & _WORD ^ _rotate(c, 16)
        c = (c + b) & _WORD
        b = (b - a) & _WORD ^ _rotate(a, 19)
        a = (a + c) & _WORD
        c = (c - b) & _WORD ^ _rotate(b, 4)
        b = (b + a) & _WORD
        at += 3
    rest = (*words[at:], 0, 0, 0)
    a, b, c = (a + rest[0]) & _WORD, (b + rest[1]) & _WORD, (c + rest[2]) & _WORD
    c = ((c ^ b) - _rotate(b, 14)) & _WORD
    a = ((a ^ c) - _rotate(c, 11)) & _WORD
    b = ((b ^ a) - _rotate(a, 25)) & _WORD
    c = ((c ^ b) - _rotate(b, 16)) & _WORD
    a = ((a ^ c) - _rotate(c, 4)) & _WORD
    b = ((b ^ a) - _rotate(a, 14)) & _WORD
    c = ((c ^ b) - _rotate(b, 24)) & _WORD
    return c * modulus >> 32


def _rotate(value: int, bits: int) -> int:
    return (value << bits | value >> 32 - bits) & _WORD
