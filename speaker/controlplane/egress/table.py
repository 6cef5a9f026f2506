"""Writes one nftables table into the kernel.  Each write is one transaction with only the differences.

nft(8) first reads the tables of all other programs, which takes long beside a large kube-proxy.  This module
reads none.  Call its methods in a thread; they raise OSError.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from enum import IntEnum, IntFlag
from itertools import islice
from typing import Final, NamedTuple

from crier.net import netlink
from speaker.controlplane.egress.expressions import Verdict, data, nest, number, text, verdict

_SUBSYSTEM, _INET = 10, 1
_CREATE, _APPEND = 0x400, 0x800
_POSTROUTING: Final = 4
_HEADER: Final = struct.Struct("!BxH")
_SO_SNDBUFFORCE: Final = 32
_TABLE_HANDLE: Final = 4
_ELEMENTS_IN_MESSAGE: Final = 128
"""An attribute has at most 64 kB, and an element may name a chain with 255 bytes."""
MAX_ADDED: Final = 4096
"""The size of a set to which rules add."""


class _Request(IntEnum):
    NEW_TABLE = 0
    GET_TABLE = 1
    DELETE_TABLE = 2
    NEW_CHAIN = 3
    DELETE_CHAIN = 5
    NEW_RULE = 6
    GET_RULES = 7
    DELETE_RULES = 8
    NEW_SET = 9
    NEW_ELEMENTS = 12
    DELETE_ELEMENTS = 14


class SetFlag(IntFlag):
    INTERVALS = 0x4
    VERDICTS = 0x8
    EXPIRES = 0x10
    ADDED_BY_RULES = 0x20


class Kind(NamedTuple):
    """The definition of a set."""

    key_type: int
    key_size: int
    flags: SetFlag = SetFlag(0)
    seconds: int = 0
    """With `EXPIRES`: the life of an element."""
    is_text: bool = False


class Element(NamedTuple):
    key: bytes
    code: Verdict | None = None
    chain: str = ""
    ends_interval: bool = False


class Set(NamedTuple):
    kind: Kind
    elements: frozenset[Element] = frozenset()
    version: object = None
    """If this changes, the set is emptied and filled again."""


class Table(NamedTuple):
    """The sets of all tables must have the same names and kinds."""

    sets: Mapping[str, Set]
    chains: Mapping[str, tuple[bytes, ...]]
    """The rules of each chain.  The first chain gets the first packet of each flow that leaves."""
    priority: int


class KernelTable:
    def __init__(self, name: str) -> None:
        self._name = text(1, name)
        self._written: Table | None = None
        self._handle: bytes | None = None
        self._socket: socket.socket | None = None
        """It stays open, because the kernel lets `close` wait for the end of the last transaction."""

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()
        self._socket = None

    def write(self, table: Table) -> None:
        """Let the kernel have this table.  Write all of it if another program has changed it."""
        before, self._written = self._written, None
        if before is not None and self._read_handle() == self._handle and self._has_rules(before):
            with suppress(OSError):  # another program has changed it
                self._commit(self._list_changes(before, table))
                self._written = table
                return
        self._commit((*self._list_removal(), *self._list_creation(table)))
        self._written, self._handle = table, self._read_handle()

    def refill(self, name: str, elements: Iterable[Element]) -> None:
        """Fill one set again, also in the table of an earlier speaker.  Raises FileNotFoundError."""
        self._commit((self._empty(name), *self._change_elements(_Request.NEW_ELEMENTS, name, elements)))

    def remove(self) -> None:
        self._written = None
        if self._read_handle() is not None:
            self._commit(self._list_removal())

    # ------------------------------------------------------------------------------------------ the requests

    def _request(self, kind: _Request, *attributes: bytes, flags: int = 0) -> bytes:
        body = _HEADER.pack(_INET, 0) + self._name + b"".join(attributes)
        return netlink.encode(_SUBSYSTEM << 8 | kind, flags, body)

    def _list_removal(self) -> tuple[bytes, bytes]:
        return self._request(_Request.NEW_TABLE, flags=_CREATE), self._request(_Request.DELETE_TABLE)

    def _list_creation(self, table: Table) -> Iterator[bytes]:
        yield self._request(_Request.NEW_TABLE, flags=_CREATE)
        first = next(iter(table.chains))
        hook = nest(4, number(1, _POSTROUTING), number(2, table.priority))
        yield self._request(_Request.NEW_CHAIN, text(3, first), hook, text(7, "nat"), flags=_CREATE)
        for index, (name, each) in enumerate(table.sets.items()):
            yield self._request(_Request.NEW_SET, text(2, name), *_describe(each.kind, index), flags=_CREATE)
        sets = {name: each._replace(elements=frozenset()) for name, each in table.sets.items()}
        yield from self._list_changes(Table(sets, {first: ()}, table.priority), table)

    def _list_changes(self, before: Table, after: Table) -> Iterator[bytes]:
        """Yield the requests.  A chain must exist before anything names it, and can go when nothing does."""
        for name in after.chains:
            if name not in before.chains:
                yield self._request(_Request.NEW_CHAIN, text(3, name), flags=_CREATE)
        for name, each in after.sets.items():
            yield from self._change_set(name, before.sets[name], each)
        for name, rules in before.chains.items():
            if rules and rules != after.chains.get(name):
                yield self._request(_Request.DELETE_RULES, text(2, name))
        for name, rules in after.chains.items():
            for rule in () if rules == before.chains.get(name) else rules:
                yield self._request(_Request.NEW_RULE, text(2, name), nest(4, rule), flags=_CREATE | _APPEND)
        for name in before.chains.keys() - after.chains.keys():
            yield self._request(_Request.DELETE_CHAIN, text(3, name))

    def _change_set(self, name: str, before: Set, after: Set) -> Iterator[bytes]:
        old, new = before.elements, after.elements
        # The kernel would take new intervals for overlaps of the old ones.
        if before.version != after.version or (SetFlag.INTERVALS in after.kind.flags and old != new):
            yield self._empty(name)
            old = frozenset()
        yield from self._change_elements(_Request.DELETE_ELEMENTS, name, (Element(e.key) for e in old - new))
        yield from self._change_elements(_Request.NEW_ELEMENTS, name, new - old)

    def _empty(self, name: str) -> bytes:
        return self._request(_Request.DELETE_ELEMENTS, text(2, name))

    def _change_elements(self, kind: _Request, name: str, elements: Iterable[Element]) -> Iterator[bytes]:
        encoded = map(_encode_element, sorted(elements, key=lambda each: each.key))
        flags = _CREATE if kind is _Request.NEW_ELEMENTS else 0
        while part := tuple(islice(encoded, _ELEMENTS_IN_MESSAGE)):
            yield self._request(kind, text(2, name), nest(3, *part), flags=flags)

    # -------------------------------------------------------------------------------------------- the socket

    def _read_handle(self) -> bytes | None:
        """Return the number that the kernel has given to the table; None if there is no table."""
        with suppress(FileNotFoundError):
            for answer in self._send(self._request(_Request.GET_TABLE)):
                return dict(netlink.attributes(answer, _HEADER.size)).get(_TABLE_HANDLE, b"")
        return None

    def _has_rules(self, table: Table) -> bool:
        """Return False after `nft flush table`."""
        body = _HEADER.pack(_INET, 0) + self._name + text(2, next(iter(table.chains)))
        return bool(netlink.dump(self._open(), _SUBSYSTEM << 8 | _Request.GET_RULES, body))

    def _open(self) -> socket.socket:
        if self._socket is None:
            self._socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, netlink.NETFILTER)
        return self._socket

    def _commit(self, requests: Iterable[bytes]) -> None:
        if batch := b"".join(requests):
            self._send(netlink.frame_transaction(batch))

    def _send(self, requests: bytes) -> list[bytes]:
        """Return the answers.  The kernel handles the requests during the call, and reports only errors."""
        kernel = self._open()
        try:
            if len(requests) > kernel.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF) // 2:
                kernel.setsockopt(socket.SOL_SOCKET, _SO_SNDBUFFORCE, len(requests))
            kernel.send(requests)
            answers = list(netlink.messages(kernel.recv(netlink.MAX_DATAGRAM, socket.MSG_DONTWAIT)))
        except BlockingIOError:
            return []
        except OSError:
            self.close()
            raise
        for answer in answers:
            if answer.kind == netlink.ERROR:
                self.close()  # more errors may wait in the socket
                raise netlink.read_error(answer)
        return [answer.body for answer in answers]


def _describe(kind: Kind, index: int) -> Iterator[bytes]:
    """Yield the attributes of a new set."""
    yield number(3, kind.flags) + number(4, kind.key_type) + number(5, kind.key_size) + number(10, index + 1)
    if SetFlag.VERDICTS in kind.flags:
        yield number(6, 0xFFFF_FF00)
    if SetFlag.ADDED_BY_RULES in kind.flags:
        yield nest(9, number(1, MAX_ADDED))
    if SetFlag.EXPIRES in kind.flags:
        yield number(11, 1000 * kind.seconds, 8)
    # nft(8) reads the byte order of the keys from this note.
    yield netlink.encode_attribute(13, struct.pack("<BBI", 0, 4, 1 if kind.is_text else 2))


def _encode_element(element: Element) -> bytes:
    value = b"" if element.code is None else verdict(2, element.code, element.chain)
    return nest(1, data(1, element.key), value, number(3, 1) if element.ends_interval else b"")
