"""Encodes messages for nftables, the kernel's packet filter, and sends them in transactions.

A rule is a list of expressions, which work with 16 registers of 4 octets.  If an expression finds no
match, the kernel continues with the next rule.  The functions below return one expression each; nft(8)
shows them as text.  Numbers are from linux/netfilter/nf_tables.h.
"""

from __future__ import annotations

import errno
import functools
import os
import socket
import struct
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple, TypeAlias

from bgp_lite.host import netlink
from bgp_lite.host.netlink import encode_attribute

NETLINK_NETFILTER: Final = 12
_BATCH_BEGIN, _BATCH_END = 0x10, 0x11
_SUBSYSTEM: Final = 10
INET, NETDEV = 1, 5
"""Families of tables.  Their rules see the IP packets of the node, or the frames of an interface."""
INGRESS, EGRESS, FORWARD = 0, 1, 2
"""Hooks: the first two for `NETDEV`, the last for `INET`."""

(NEW_TABLE, _GET_TABLE, DELETE_TABLE, NEW_CHAIN, GET_CHAIN, DELETE_CHAIN, NEW_RULE, _GET_RULE, DELETE_RULE,
 NEW_SET, _GET_SET, DELETE_SET, NEW_ELEMENTS, GET_ELEMENTS, DELETE_ELEMENTS) = range(15)  # fmt: skip
_NEW_OBJECT, _GET_OBJECT = 18, 19
_COUNTER: Final = 1

_CREATE, _APPEND = 0x400, 0x800
_HEADER: Final = struct.Struct("!BxH")
_ERROR: Final = struct.Struct("=i")
_ATTRIBUTE: Final = struct.Struct("=HH")
_OWNER: Final = 2
_LIST_ELEMENT: Final = 1
_INVERTED: Final = 1
_MAX_ATTRIBUTE: Final = 60_000
"""Largest number of octets in one attribute.  Its length has 16 bits."""
_SEND_BUFFER: Final = 32 << 20
_SO_SNDBUFFORCE: Final = 32
_TIMEOUT: Final = 5.0
"""Longest time in seconds until the kernel answers."""
_MAX_ANSWER: Final = 1 << 18
_KIND: Final = 0x3FFF
"""The bits of an attribute's type without its flags."""

LINK, NETWORK, TRANSPORT = 0, 1, 2
"""The headers of a frame, for `load` and `store`."""
_META: Final = {"protocol": 1, "iif": 4, "oif": 5, "nfproto": 15, "l4proto": 16, "pkttype": 19}

Elements: TypeAlias = Mapping[bytes, bytes]
"""The elements of a set, with their values if the set is a map."""


def _number(value: int) -> bytes:
    return struct.pack("!I", value)


def _milliseconds(seconds: int) -> bytes:
    return struct.pack("!Q", seconds * 1000)


def _nest(attributes: Mapping[int, int | bytes]) -> bytes:
    return b"".join(
        encode_attribute(kind, _number(value) if isinstance(value, int) else value)
        for kind, value in attributes.items()
    )


def _expression(name: str, attributes: Mapping[int, int | bytes]) -> bytes:
    return encode_attribute(
        _LIST_ELEMENT,
        _nest({1: name.encode() + b"\0", 2: _nest(attributes)}),
    )


def _value(octets: bytes) -> bytes:
    return encode_attribute(1, octets)


def _register(number: int) -> int:
    return 8 + number  # NFT_REG32_00


# --------------------------------------------------------------------------------------------- expressions


def load(header: int, offset: int, length: int, to: int) -> bytes:
    """Load octets of the frame into the registers from `to`."""
    return _expression("payload", {1: _register(to), 2: header, 3: offset, 4: length})


def store(header: int, offset: int, length: int, source: int, checksum: int = 0) -> bytes:
    """Write registers into the frame.  `checksum`: offset in this header of one to correct; 0: none."""
    where = {2: header, 3: offset, 4: length, 5: _register(source)}
    return _expression("payload", {**where, 6: int(checksum > 0), 7: checksum, 8: 0})


def load_ipv6_header(kind: int, offset: int, length: int, to: int) -> bytes:
    """Load octets of an IPv6 extension header.  Matches only if the packet has one of this kind."""
    return _expression("exthdr", {1: _register(to), 2: bytes((kind,)), 3: offset, 4: length, 5: 0, 6: 0})


def load_meta(what: str, to: int) -> bytes:
    """Load one of the properties of the packet in `_META`."""
    return _expression("meta", {1: _register(to), 2: _META[what]})


def set_register(to: int, octets: bytes) -> bytes:
    return _expression("immediate", {1: _register(to), 2: _value(octets)})


def mask(source: int, to: int, bits: bytes) -> bytes:
    """Set the registers from `to` to the bits of those from `source` that are also in `bits`."""
    zeros = bytes(len(bits))
    return _expression(
        "bitwise",
        {1: _register(source), 2: _register(to), 3: len(bits), 4: _value(bits), 5: _value(zeros), 6: 0},
    )


def equals(source: int, octets: bytes) -> bytes:
    return _expression("cmp", {1: _register(source), 2: 0, 3: _value(octets)})


def differs(source: int, octets: bytes) -> bytes:
    return _expression("cmp", {1: _register(source), 2: 1, 3: _value(octets)})


def is_below(source: int, octets: bytes) -> bytes:
    return _expression("cmp", {1: _register(source), 2: 2, 3: _value(octets)})


def is_above(source: int, octets: bytes) -> bytes:
    return _expression("cmp", {1: _register(source), 2: 4, 3: _value(octets)})


def limit(rate: int, burst: int, *, per: int = 1, over: bool = False) -> bytes:
    """Match `rate` packets in `per` seconds, and `burst` at once.  `over`: match all others instead."""
    return _expression("limit", {1: rate.to_bytes(8), 2: per.to_bytes(8), 3: burst, 4: 0, 5: int(over)})


def count(name: str) -> bytes:
    """Add the packet to a counter of the table."""
    return _expression("objref", {1: _COUNTER, 2: name.encode() + b"\0"})


def find(name: str, key: int, to: int | None = None) -> bytes:
    """Match if a set has the key.  For a map, load the value into the registers from `to`."""
    attributes: dict[int, int | bytes] = {1: name.encode() + b"\0", 2: _register(key)}
    return _expression("lookup", attributes if to is None else {**attributes, 3: _register(to)})


def misses(name: str, key: int) -> bytes:
    """Match if a set does not have the key."""
    return _expression("lookup", {1: name.encode() + b"\0", 2: _register(key), 5: _INVERTED})


def _change_set(name: str, operation: int, key: int, value: int | None, timeout: int) -> bytes:
    attributes: dict[int, int | bytes] = {1: name.encode() + b"\0", 3: operation, 4: _register(key)}
    if value is not None:
        attributes[5] = _register(value)
    if timeout:
        attributes[6] = _milliseconds(timeout)
    return _expression("dynset", attributes)


def update(name: str, key: int, timeout: int, value: int | None = None) -> bytes:
    """Let a set have an element for `timeout` more seconds.  An element that exists keeps its value.

    Matches unless the set is full.
    """
    return _change_set(name, 1, key, value, timeout)


def add_key(name: str, key: int, timeout: int = 0) -> bytes:
    """Add an element to a set that is no map.

    It is removed `timeout` seconds after it was first added; 0: never.
    """
    return _change_set(name, 0, key, None, timeout)


def remove(name: str, key: int, value: int | None = None) -> bytes:
    """Remove an element if it exists.  For a map, the kernel demands a `value`, but does not use it."""
    return _change_set(name, 2, key, value, 0)


def hash_registers(source: int, length: int, modulus: int, offset: int, to: int) -> bytes:
    """Load a Jenkins hash of `length` bytes, the same on all nodes: `offset` plus less than `modulus`."""
    return _expression(
        "hash", {1: _register(source), 2: _register(to), 3: length, 4: modulus, 5: 0, 6: offset, 7: 0}
    )


def send_through(interface: int) -> bytes:
    """Send the frame as it is.  The register `interface` has the index of the interface."""
    return _expression("fwd", {1: _register(interface)})


def send_to(interface: int, address: int, version: int) -> bytes:
    """Send the packet to the neighbor whose IP address the registers from `address` have.

    The register `interface` has the index of the interface.  The TTL becomes lower, as on a router.
    """
    protocol = 2 if version == 4 else 10
    return _expression("fwd", {1: _register(interface), 2: _register(address), 3: protocol})


def _verdict(code: int, chain: str = "") -> bytes:
    attributes: dict[int, int | bytes] = {1: code & 0xFFFFFFFF}
    if chain:
        attributes[2] = chain.encode() + b"\0"
    return _expression("immediate", {1: 0, 2: encode_attribute(2, _nest(attributes))})


def accept() -> bytes:
    return _verdict(1)


def drop() -> bytes:
    return _verdict(0)


def jump(chain: str) -> bytes:
    """Go on with the next rule when the chain ends, or at its `come_back`."""
    return _verdict(-3, chain)


def come_back() -> bytes:
    return _verdict(-5)


def go_to(chain: str) -> bytes:
    return _verdict(-4, chain)


# ------------------------------------------------------------------------------------------------ requests


class Type(NamedTuple):
    """The type of a part of a key.  nft(8) needs it to list the set."""

    number: int
    size: int


IPV4_ADDRESS, IPV6_ADDRESS, MAC = Type(7, 4), Type(8, 16), Type(9, 6)
PROTOCOL, PORT, MARK, INTERFACE = Type(12, 1), Type(13, 2), Type(19, 4), Type(20, 4)


@dataclass(frozen=True, slots=True)
class Set:
    """A set, or a map if its elements have values."""

    name: str
    key: tuple[Type, ...]
    value: tuple[Type, ...] = ()
    size: int = 0
    """Largest number of elements; 0: no limit."""
    expires: bool = False
    """True if the kernel removes each element after its time."""
    dynamic: bool = False
    """True if rules add elements.  They expire."""
    sweep: int = 1
    """Seconds between two walks of the kernel through all elements.  Until then, removed ones take room."""
    counted: bool = False
    """True if each element counts the packets that match it."""


class Transaction:
    """Requests for one table.  The kernel performs all of them, or none."""

    def __init__(self, table: str, family: int = NETDEV) -> None:
        self._family = family
        self._table = encode_attribute(1, table.encode() + b"\0")
        self._messages: list[bytes] = []

    def __bool__(self) -> bool:
        return bool(self._messages)

    def encode(self) -> bytes:
        return b"".join(self._messages)

    def _add(self, kind: int, body: bytes = b"", flags: int = 0) -> None:
        self._messages.append(_encode(kind, flags, self._table + body, family=self._family))

    def add_table(self, *, owned: bool = False) -> None:
        """Create the table if it does not exist.

        If it is `owned`, the kernel deletes it when the socket of this transaction is closed.
        """
        self._add(NEW_TABLE, encode_attribute(2, _number(_OWNER)) if owned else b"", _CREATE)

    def delete_table(self) -> None:
        """Delete the table if it exists."""
        self.add_table()
        self._add(DELETE_TABLE)

    def add_set(self, wanted: Set) -> None:
        """Create a set if it does not exist."""
        flags = 0x8 * bool(wanted.value) | 0x10 * (wanted.expires or wanted.dynamic) | 0x20 * wanted.dynamic
        attributes: dict[int, int | bytes] = {
            2: wanted.name.encode() + b"\0",
            3: flags,
            4: _combine(wanted.key),
            5: _length(wanted.key),
            10: 1,
        }
        if wanted.value:
            attributes |= {6: _combine(wanted.value), 7: _length(wanted.value)}
        if wanted.size:
            attributes[9] = encode_attribute(1, _number(wanted.size))
        if wanted.sweep != 1:
            attributes[12] = wanted.sweep * 1000
        if wanted.counted:
            attributes[17] = _counter()
        self._add(NEW_SET, _nest(attributes), _CREATE)

    def add_chain(self, name: str) -> None:
        """Create a chain if it does not exist."""
        self._add(NEW_CHAIN, _nest({3: name.encode() + b"\0"}), _CREATE)

    def delete_chain(self, name: str) -> None:
        self._add(DELETE_CHAIN, _nest({3: name.encode() + b"\0"}))

    def clear_rules(self) -> None:
        """Delete the rules of all chains."""
        self._add(DELETE_RULE)

    def add_hook(self, name: str, hook: int, priority: int, interface: str = "") -> None:
        """Create a chain that gets the packets at a hook.  Only the hooks of `NETDEV` have an interface."""
        where: dict[int, int | bytes] = {1: hook, 2: struct.pack("!i", priority)}
        if interface:
            where[3] = interface.encode() + b"\0"
        self._add(NEW_CHAIN, _nest({3: name.encode() + b"\0", 4: _nest(where), 7: b"filter\0"}), _CREATE)

    def add_counter(self, name: str) -> None:
        """Create a counter if it does not exist."""
        self._add(_NEW_OBJECT, _nest({2: name.encode() + b"\0", 3: _COUNTER, 4: b""}), _CREATE)

    def add_rule(self, chain: str, *expressions: bytes) -> None:
        self._add(NEW_RULE, _nest({2: chain.encode() + b"\0", 4: b"".join(expressions)}), _CREATE | _APPEND)

    def add(self, name: str, elements: Elements, timeout: int = 0) -> None:
        """Add elements.  `timeout`: seconds after which the kernel removes them; 0: never."""
        self._change(NEW_ELEMENTS, name, elements, timeout)

    def delete(self, name: str, keys: Iterable[bytes]) -> None:
        """Delete elements.  The transaction fails if one does not exist."""
        self._change(DELETE_ELEMENTS, name, dict.fromkeys(keys, b""), 0)

    def clear(self, name: str) -> None:
        """Delete all elements of a set."""
        self._add(DELETE_ELEMENTS, _nest({2: name.encode() + b"\0"}))

    def _change(self, kind: int, name: str, elements: Elements, timeout: int) -> None:
        encoded: list[bytes] = []
        size = 0
        for key, value in elements.items():
            first, second, last = _frame(len(key), len(value), timeout)
            encoded.append(b"".join((first, key, second, value, last)))
            size += len(encoded[-1])
            if size > _MAX_ATTRIBUTE:
                self._add_elements(kind, name, encoded)
                encoded, size = [], 0
        if encoded:
            self._add_elements(kind, name, encoded)

    def _add_elements(self, kind: int, name: str, encoded: Iterable[bytes]) -> None:
        attributes = _nest({2: name.encode() + b"\0", 3: b"".join(encoded)})
        self._add(kind, attributes, _CREATE if kind == NEW_ELEMENTS else 0)


@functools.lru_cache(maxsize=64)
def _frame(key: int, value: int, timeout: int) -> tuple[bytes, bytes, bytes]:
    """Return the octets before, between and after key and value of an element with these lengths.

    There can be 100,000 elements, and to encode each attribute of each one takes ten times as long.
    """
    data = encode_attribute(2, _value(bytes(value))) if value else b""
    expiry = encode_attribute(4, _milliseconds(timeout)) if timeout else b""
    element = encode_attribute(_LIST_ELEMENT, encode_attribute(1, _value(bytes(key))) + data + expiry)
    key_at = 3 * _ATTRIBUTE.size
    key_end = key_at + key
    value_at = key_end + -key % 4 + 2 * _ATTRIBUTE.size if value else len(element)
    return element[:key_at], element[key_end:value_at], element[value_at + value :]


def _combine(types: tuple[Type, ...]) -> int:
    """Return the number of a type with several parts."""
    number = 0
    for each in types:
        number = number << 6 | each.number
    return number


def _length(types: tuple[Type, ...]) -> int:
    """Return the length of a key or value.  Each of several parts begins at a new register."""
    return types[0].size if len(types) == 1 else sum((each.size + 3) // 4 * 4 for each in types)


def _counter() -> bytes:
    return _nest({1: b"counter\0"})


def _encode(kind: int, flags: int, body: bytes, sequence: int = 1, family: int = NETDEV) -> bytes:
    return netlink.encode(_SUBSYSTEM << 8 | kind, flags, _HEADER.pack(family, 0) + body, sequence)


class Element(NamedTuple):
    """An element of a set, as the kernel lists it."""

    key: bytes
    value: bytes
    packets: int
    """Number of packets that it has counted."""


class Kernel:
    """A connection to the nftables of this network namespace.

    `commit` and `close` wait while another program changes nftables, perhaps for seconds.  Reading does not.
    """

    def __init__(self) -> None:
        """Open the socket.  Raises OSError if the kernel has no nftables."""
        self._socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_NETFILTER)
        self._socket.settimeout(_TIMEOUT)
        try:  # Without this, a transaction has at most some 200 kB.  It needs the capability NET_ADMIN.
            self._socket.setsockopt(socket.SOL_SOCKET, _SO_SNDBUFFORCE, _SEND_BUFFER)
        except OSError:
            self._socket.close()
            raise
        self._sequence = 1

    def close(self) -> None:
        self._socket.close()

    def commit(self, *transactions: Transaction) -> None:
        """Perform all transactions, or none.  Raises OSError with the first error of the kernel."""
        if not any(transactions):
            return
        begin, finish = (
            netlink.encode(kind, 0, _HEADER.pack(0, _SUBSYSTEM)) for kind in (_BATCH_BEGIN, _BATCH_END)
        )
        self._sequence += 1
        # The kernel performs the batch during `send`, and answers to this message only after that.
        end = _encode(_GET_TABLE, netlink.ACK, encode_attribute(1, b"\0"), self._sequence)
        self._socket.send(b"".join((begin, *(each.encode() for each in transactions), finish)))
        self._socket.send(end)
        problem = 0
        for message in _answers(self._socket):
            if message.kind == netlink.ERROR:
                (code,) = _ERROR.unpack_from(message.body)
                if message.sequence == self._sequence:
                    break
                problem = problem or -code
        if problem:
            raise OSError(problem, os.strerror(problem))

    def read(self, table: str, name: str) -> Iterator[Element]:
        """Yield the elements of a set.  Read all of them before the next request.

        Raises FileNotFoundError if there is no such set, and OSError.
        """
        for attributes in self._list(GET_ELEMENTS, {1: table.encode() + b"\0", 2: name.encode() + b"\0"}):
            for _, element in netlink.attributes(attributes.get(3, b"")):
                yield _decode_element(element)

    def read_counters(self, table: str) -> dict[str, int]:
        """Return the number of packets of each counter.  Raises OSError."""
        found = self._list(_GET_OBJECT, {1: table.encode() + b"\0", 3: _COUNTER})
        return {_text(each[2]): _decode_packets(each.get(4, b"")) for each in found}

    def read_chains(self, table: str) -> list[str]:
        """Return the names of the chains.  Raises OSError."""
        return [_text(each[3]) for each in self._list(GET_CHAIN, {}) if _text(each[1]) == table]

    def _list(self, kind: int, request: Mapping[int, int | bytes]) -> Iterator[dict[int, bytes]]:
        self._sequence += 1
        self._socket.send(_encode(kind, netlink.DUMP, _nest(request), self._sequence))
        for message in _answers(self._socket):
            if message.sequence != self._sequence:
                continue
            if message.kind in (netlink.DONE, netlink.ERROR):
                (code,) = _ERROR.unpack_from(message.body)
                if code < 0:
                    raise OSError(-code, os.strerror(-code))
                return
            yield decode_attributes(message.body[_HEADER.size :])


def decode_attributes(body: bytes) -> dict[int, bytes]:
    return {kind & _KIND: value for kind, value in netlink.attributes(body)}


def _text(value: bytes) -> str:
    return value.rstrip(b"\0").decode("utf-8", "replace")


def _answers(sock: socket.socket) -> Iterator[netlink.Message]:
    while True:
        try:
            yield from netlink.messages(sock.recv(_MAX_ANSWER))
        except TimeoutError:
            raise OSError(errno.ETIMEDOUT, "the kernel does not answer") from None


def _decode_element(element: bytes) -> Element:
    """Decode an element.  This does not use `netlink.attributes`, which takes five times as long."""
    key, value, packets = b"", b"", 0
    at = 0
    while at + _ATTRIBUTE.size <= len(element):
        length, kind = _ATTRIBUTE.unpack_from(element, at)
        if length < _ATTRIBUTE.size:
            raise netlink.BadNetlink(f"attribute of {length} octets")
        match kind & _KIND:
            case 1:
                key = _inner(element, at)
            case 2:
                value = _inner(element, at)
            case 7:
                counter = decode_attributes(element[at + _ATTRIBUTE.size : at + length])
                packets = _decode_packets(counter.get(2, b""))
        at += (length + 3) & ~3
    return Element(key, value, packets)


def _inner(element: bytes, at: int) -> bytes:
    """Return the value of the attribute in the attribute at this offset."""
    begin = at + _ATTRIBUTE.size
    length, _ = _ATTRIBUTE.unpack_from(element, begin)
    return element[begin + _ATTRIBUTE.size : begin + length]


def _decode_packets(counter: bytes) -> int:
    return int.from_bytes(decode_attributes(counter).get(2, b""))
