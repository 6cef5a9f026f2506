"""Encodes and decodes MessagePack exactly like hashicorp/go-msgpack, so that Go programs can read it.

A Go struct becomes a map whose keys are the names of its fields, in alphabetical order.  Text and bytes are
sent in MessagePack's old "raw" format, because old versions of go-msgpack cannot read all new ones.

Decoding accepts everything that go-msgpack accepts: unknown, missing and repeated keys, nil for any value, a
struct as an array, and bytes as an array of integers.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import Annotated, Any, Final, TypeAlias, get_type_hints

import msgpack

from memberlist.errors import DecodeError

MAX_META: Final = 512
"""Limit for the metadata that a member announces, in bytes."""
MAX_BODY: Final = 1 << 16
"""Limit for the length of one MessagePack object, in bytes.  A datagram cannot be longer."""

MAX_ELEMENTS: Final = 2048
"""Limit for the items of one object.  The longest valid array has 512.

Without a limit, a hostile sender could announce a huge array in five bytes, and make us reserve memory for
it.
"""

MAX_U8: Final = 0xFF
MAX_U16: Final = 0xFFFF
MAX_U32: Final = 0xFFFF_FFFF
_INT_MIN, _INT_MAX = -(1 << 63), (1 << 63) - 1

pack: Final[Callable[[object], bytes]] = msgpack.Packer(use_bin_type=False).pack
_EXTENSION: Final = object()


def _extension(_code: int, _data: bytes) -> object:
    """Replace a MessagePack extension by a placeholder.  Fields refuse it; unknown keys may have it."""
    return _EXTENSION


def unpack(body: bytes, limit: int = MAX_BODY) -> object:
    """Decode one MessagePack object.  Raises DecodeError if it is invalid or longer than `limit` bytes.

    A map becomes a tuple of pairs, an array a list.  Text and bytes become `bytes`.
    """
    if len(body) > limit:
        raise DecodeError(f"{len(body)} bytes, at most {limit} are read")
    try:
        value: object = msgpack.unpackb(
            body,
            raw=True,
            strict_map_key=False,
            object_pairs_hook=tuple,  # not dict, because keys of any type may occur in ignored maps
            ext_hook=_extension,
            max_array_len=MAX_ELEMENTS,
            max_map_len=MAX_ELEMENTS,
        )
    except msgpack.ExtraData as extra:  # go-msgpack ignores bytes after the object, too
        value = extra.unpacked
    except (ValueError, OverflowError) as problem:
        raise DecodeError(f"bad MessagePack: {problem}") from None
    return value


def _sizes() -> dict[int, tuple[int, int, int]]:
    """Return how to find the end of an object, for each first byte from 0xc0 to 0xdf.

    The numbers are the size of the length field, the number of further bytes, and how many items each unit
    of the length field counts: 1 in an array, 2 in a map.  If 0, the length field counts bytes.
    """
    table = {0xC0: (0, 0, 0), 0xC2: (0, 0, 0), 0xC3: (0, 0, 0), 0xCA: (0, 4, 0), 0xCB: (0, 8, 0)}
    for power in range(3):
        size = 1 << power
        table[0xC4 + power] = (size, 0, 0)  # bin
        table[0xC7 + power] = (size, 1, 0)  # ext
        table[0xD9 + power] = (size, 0, 0)  # str
    for power in range(4):
        table[0xCC + power] = table[0xD0 + power] = (0, 1 << power, 0)  # uint, int
    for power in range(5):
        table[0xD4 + power] = (0, 1 + (1 << power), 0)  # fixext
    table.update({0xDC: (2, 0, 1), 0xDD: (4, 0, 1), 0xDE: (2, 0, 2), 0xDF: (4, 0, 2)})  # array, map
    return table


_SIZES: Final = _sizes()


def measure(data: bytes | bytearray, start: int = 0) -> int | None:
    """Return the position after the MessagePack object at `start`, or None if the object is incomplete.

    Raises DecodeError for invalid MessagePack and for more than `MAX_ELEMENTS` items.
    """
    # `pending` counts the items that are still to be skipped.  The first byte of an item gives its type:
    # below 0x80 and from 0xE0 a small integer, 0x8_ a short map, 0x9_ a short array, and 0xA0 to 0xBF a short
    # text, each with its length in the low bits.
    at, pending, skipped = start, 1, 0
    while pending:
        if at >= len(data):
            return None
        head = data[at]
        at += 1
        pending -= 1
        skipped += 1
        if head < 0x80 or head >= 0xE0:
            continue
        if head < 0x90:
            pending += 2 * (head & 15)
        elif head < 0xA0:
            pending += head & 15
        elif head < 0xC0:
            at += head & 31
        elif head == 0xC1:
            raise DecodeError("bad MessagePack: byte c1")
        else:
            length_size, fixed_size, items_per_count = _SIZES[head]
            count = int.from_bytes(data[at : at + length_size], "big")
            if len(data) < at + length_size:
                return None
            at += length_size + fixed_size
            if items_per_count:
                pending += items_per_count * count
            else:
                at += count
        if pending + skipped > MAX_ELEMENTS:
            raise DecodeError(f"an object of more than {MAX_ELEMENTS} items")
    return at if at <= len(data) else None


# --- fields -----------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class FieldCodec:
    """Encodes and decodes the values of one Go type.

    `encode` raises ValueError and `decode` raises DecodeError for an invalid value.  `decode` gets None if
    the value is nil or missing.  It then returns Go's zero value, such as 0 or an empty text.
    """

    encode: Callable[[Any], bytes]
    decode: Callable[[Any], Any]
    nil_when_empty: bool = False
    """True if an empty value is encoded as nil."""


def _integer(minimum: int, maximum: int, write: Callable[[int], bytes]) -> FieldCodec:
    def encode(value: int) -> bytes:
        if not minimum <= value <= maximum:
            raise ValueError(f"{value} is not within {minimum}..{maximum}")
        return write(value)

    def decode(value: object) -> int:
        if value is None:
            return 0
        if type(value) is not int:  # `isinstance` would accept a bool
            raise DecodeError("not an integer")
        if not minimum <= value <= maximum:
            raise DecodeError(f"{value} is not within {minimum}..{maximum}")
        return value

    return FieldCodec(encode, decode)


def signed(minimum: int = _INT_MIN, maximum: int = _INT_MAX) -> FieldCodec:
    """Return the codec of a Go `int` within these limits."""
    return _integer(minimum, maximum, _write_signed)


def _write_signed(value: int) -> bytes:
    """Write numbers above 127 like go-msgpack v2, which MetalLB uses.  Version 0.5 writes unsigned ones."""
    if value <= 127:
        return pack(value)
    # 0xd1 to 0xd3 are MessagePack's int16, int32 and int64.
    if value <= 0x7FFF:
        return b"\xd1" + value.to_bytes(2, "big")
    if value <= 0x7FFF_FFFF:
        return b"\xd2" + value.to_bytes(4, "big")
    return b"\xd3" + value.to_bytes(8, "big")


def _decode_bool(value: object) -> bool:
    if value is None:
        return False
    if type(value) in (bool, int) and value in (0, 1):
        return bool(value)
    raise DecodeError("not a bool")


def _decode_bytes(value: object) -> bytes | None:
    if value is None or type(value) is bytes:
        return value
    if type(value) is list:
        try:
            return bytes(0 if item is None else item for item in value)
        except TypeError, ValueError:
            raise DecodeError("an array with something other than 0..255") from None
    raise DecodeError("neither bytes nor an array of them")


def _encode_text(value: str) -> bytes:
    return pack(value.encode("utf-8", "surrogateescape"))


def _decode_text(value: object) -> str:
    data = value if type(value) is bytes else _decode_bytes(value)
    return data.decode("utf-8", "surrogateescape") if data else ""


def _bytes_codec(is_valid: Callable[[int], bool], rule: str, *, has_nil: bool = False) -> FieldCodec:
    """Return the codec of bytes.  Their length is checked unless it is 0; `rule` is the error text.

    With `has_nil`, None is a value of its own.  Otherwise, empty bytes are sent as nil.
    """

    def encode(value: bytes | None) -> bytes:
        if value and not is_valid(len(value)):
            raise ValueError(f"{len(value)} bytes; {rule}")
        return pack(value if value or has_nil else None)

    def decode(value: object) -> bytes | None:
        data = _decode_bytes(value)
        if data and not is_valid(len(data)):
            raise DecodeError(f"{len(data)} bytes; {rule}")
        return data if data or has_nil else b""

    return FieldCodec(encode, decode, nil_when_empty=not has_nil)


# A member's lowest, highest and current version, of the protocol and then of the application.
# hashicorp/memberlist crashes on one to five bytes, and ignores all after the sixth.
_VERSIONS: Final = _bytes_codec(lambda length: length >= 6, "versions are six")

# The types of the fields in `messages`.
U8: TypeAlias = Annotated[int, _integer(0, MAX_U8, pack)]
U16: TypeAlias = Annotated[int, _integer(0, MAX_U16, pack)]
U32: TypeAlias = Annotated[int, _integer(0, MAX_U32, pack)]
Bool: TypeAlias = Annotated[bool, FieldCodec(pack, _decode_bool)]
Text: TypeAlias = Annotated[str, FieldCodec(_encode_text, _decode_text)]
Octets: TypeAlias = Annotated[bytes | None, FieldCodec(pack, _decode_bytes)]
IpAddress: TypeAlias = Annotated[
    bytes, _bytes_codec(lambda length: length in (4, 16), "an address has 4 or 16")
]
Meta: TypeAlias = Annotated[
    bytes | None,
    _bytes_codec(lambda length: length <= MAX_META, f"at most {MAX_META} are allowed", has_nil=True),
]
Versions: TypeAlias = Annotated[bytes, _VERSIONS]
# Missing versions in a push/pull crash Go programs that have a merge delegate.  So they are sent as zeros.
StateVersions: TypeAlias = Annotated[
    bytes, FieldCodec(lambda value: _VERSIONS.encode(value or bytes(6)), _VERSIONS.decode)
]

OMITTED_WHEN_EMPTY: Final = True
"""Marks a field that is not sent if its value is empty: `Annotated[Text, OMITTED_WHEN_EMPTY]`."""


# --- structs ----------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Field:
    """One field of a Go struct."""

    wire: str
    """Name of the field in Go.  It is the key in the encoded map."""
    attribute: str
    """Name of the attribute in Python."""
    kind: FieldCodec
    omitted_when_empty: bool = False


def _go_name(attribute: str) -> str:
    """Return the name of a field in Go: `SeqNo` for `seq_no`.  `From` would be a keyword in Python."""
    return "From" if attribute == "sender" else "".join(map(str.capitalize, attribute.split("_")))


_MAP_HEADERS: Final = [bytes((0x80 | size,)) for size in range(16)]
"""The first byte of a map, by its number of fields."""


class StructCodec[T]:
    """Encodes and decodes one type of Go struct."""

    def __init__(self, make: type[T]) -> None:
        """`make`: a dataclass whose fields have the order of the struct in Go, and types from this module."""
        hints = get_type_hints(make, include_extras=True)
        fields = tuple(Field(_go_name(name), name, *hint.__metadata__) for name, hint in hints.items())
        assert 0 < len(fields) < 16, "a longer map needs another header"
        self.fields = fields
        self._make = make
        self._readers = [(field.wire.encode(), field.kind.decode) for field in fields]
        self._sorted = sorted(fields, key=lambda field: field.wire)
        self._writers = [
            (
                b"%c%b" % (0xA0 | len(field.wire), field.wire.encode()),
                field.kind.encode,
                field.omitted_when_empty,
            )
            for field in self._sorted
        ]
        """For each field in the order of sending: its encoded key (0xA0 marks a short text), its encoder, and
        whether it is omitted when empty.
        """
        self._values = attrgetter(*(field.attribute for field in self._sorted))

    def values(self, message: T) -> Sequence[Any]:
        """Return the values of the fields in the order in which they are sent."""
        values = self._values(message)
        return values if len(self.fields) > 1 else (values,)

    def encode(self, message: T) -> bytes:
        """Encode a struct.  Raises ValueError for an invalid value."""
        fragments = [b""]
        values = self.values(message)
        for value, (key, encode, omitted_when_empty) in zip(values, self._writers, strict=True):
            if omitted_when_empty and not value:
                continue
            fragments.append(key)
            try:
                fragments.append(encode(value))
            except (ValueError, TypeError) as problem:
                raise ValueError(f"{type(message).__name__} {key[1:].decode()}: {problem}") from None
        fragments[0] = _MAP_HEADERS[len(fragments) >> 1]  # each field has added its key and its value
        return b"".join(fragments)

    def describe(self, message: T) -> dict[str, int | bool | str | bytes | None]:
        """Return the fields that are sent, by their names in Go.  None stands for nil."""
        return {
            field.wire: None if field.kind.nil_when_empty and not value else value
            for field, value in zip(self._sorted, self.values(message), strict=True)
            if value or not field.omitted_when_empty
        }

    def decode(self, body: bytes, limit: int = MAX_BODY) -> T:
        """Decode a struct of at most `limit` bytes.  Ignore bytes after it.

        Raises DecodeError if it is invalid.
        """
        return self.build(unpack(body, limit))

    def build(self, value: object) -> T:
        """Return the struct for an object that `unpack` has decoded.  Raises DecodeError if it is invalid."""
        given: list[object]
        # `unpack` returns a map as a tuple of pairs.  An array has the fields in their order in Go.
        if type(value) is tuple:
            try:
                fields = dict(value)
                b"".join(fields)  # the fastest check that all keys are text
            except TypeError:
                raise DecodeError("a key that is no text") from None
            get = fields.get
            given = [get(key) for key, _ in self._readers]
        elif type(value) is list:
            given = (value + [None] * len(self._readers))[: len(self._readers)]
        elif value is None:
            given = [None] * len(self._readers)
        else:
            raise DecodeError("neither a map nor an array")
        arguments = []
        for (key, decode), item in zip(self._readers, given, strict=True):
            try:
                arguments.append(decode(item))
            except DecodeError as problem:
                raise DecodeError(f"{key.decode()}: {problem}") from None
        return self._make(*arguments)
