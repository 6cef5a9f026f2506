"""Describes an nftables table as data, and encodes the requests that create or change it.  Does no I/O."""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator, Mapping
from enum import IntFlag
from itertools import islice
from typing import Final, NamedTuple

from crier.net import netlink
from crier.net.nftables.attributes import (
    NFTA_DATA_VALUE,
    NFTA_LIST_ELEM,
    Verdict,
    data,
    find_nested,
    nest,
    number,
    text,
    verdict,
)

NFNL_SUBSYS_NFTABLES, NFNL_MSG_BATCH_BEGIN, NFNL_MSG_BATCH_END = 10, 16, 17
NFT_MSG_NEWTABLE, NFT_MSG_GETTABLE, NFT_MSG_DELTABLE = 0, 1, 2
NFT_MSG_NEWCHAIN, NFT_MSG_DELCHAIN = 3, 5
NFT_MSG_NEWRULE, NFT_MSG_GETRULE, NFT_MSG_DELRULE = 6, 7, 8
NFT_MSG_NEWSET, NFT_MSG_NEWSETELEM, NFT_MSG_GETSETELEM, NFT_MSG_DELSETELEM = 9, 12, 13, 14
NLM_F_CREATE, NLM_F_APPEND = 0x400, 0x800

NFTA_TABLE_NAME, NFTA_TABLE_FLAGS, NFTA_TABLE_HANDLE = 1, 2, 4
NFTA_CHAIN_NAME, NFTA_CHAIN_HOOK, NFTA_CHAIN_TYPE = 3, 4, 7
NFTA_HOOK_HOOKNUM, NFTA_HOOK_PRIORITY, NFTA_HOOK_DEV = 1, 2, 3
NFTA_RULE_CHAIN, NFTA_RULE_EXPRESSIONS = 2, 4
NFTA_SET_NAME, NFTA_SET_FLAGS, NFTA_SET_KEY_TYPE, NFTA_SET_KEY_LEN, NFTA_SET_DATA_TYPE = 2, 3, 4, 5, 6
NFTA_SET_DATA_LEN, NFTA_SET_DESC, NFTA_SET_ID, NFTA_SET_TIMEOUT, NFTA_SET_USERDATA = 7, 9, 10, 11, 13
NFTA_SET_DESC_SIZE: Final = 1
NFTA_SET_ELEM_LIST_SET, NFTA_SET_ELEM_LIST_ELEMENTS = 2, 3
NFTA_SET_ELEM_KEY, NFTA_SET_ELEM_DATA, NFTA_SET_ELEM_FLAGS = 1, 2, 3

NFPROTO_INET, NFPROTO_NETDEV = 1, 5
NF_NETDEV_INGRESS: Final = 0
NF_INET_PRE_ROUTING, NF_INET_LOCAL_IN, NF_INET_FORWARD, NF_INET_LOCAL_OUT, NF_INET_POST_ROUTING = range(5)
NFT_TABLE_F_OWNER: Final = 2
"""The kernel deletes such a table when its netlink socket is closed."""
NFT_DATA_VERDICT: Final = 0xFFFF_FF00
NFT_SET_ELEM_INTERVAL_END: Final = 1
NFTNL_UDATA_SET_KEYBYTEORDER, BYTEORDER_HOST_ENDIAN, BYTEORDER_BIG_ENDIAN = 0, 1, 2
NFGENMSG: Final = struct.Struct("!BxH")  # starts each request: address family, version 0, resource ID
_ELEMENTS_IN_MESSAGE: Final = 128
"""An attribute has at most 64 kB, and an element may name a chain with 255 bytes."""


class SetFlag(IntFlag):
    """`NFT_SET_*`."""

    INTERVAL = 0x4
    MAP = 0x8
    TIMEOUT = 0x10
    EVAL = 0x20
    """Rules add elements; `dynamic` in nft(8)."""


class SetType(NamedTuple):
    """The properties of a set that cannot change after its creation."""

    key_type: int
    """nft(8)'s number for a type such as `ipv4_addr`.  Only nft reads it and `byteorder`, to print keys."""
    key_len: int
    flags: SetFlag = SetFlag(0)
    timeout: int = 0
    """In seconds."""
    size: int = 0
    """Limit for the number of elements."""
    byteorder: int = BYTEORDER_BIG_ENDIAN
    data_type: int = NFT_DATA_VERDICT
    data_len: int = 0
    """Type and length of a map's values.  Verdicts have no length."""


class Element(NamedTuple):
    """An element of a set.  In a verdict map, `code` and `chain` are its value; in another map, `value`."""

    key: bytes
    code: Verdict | None = None
    chain: str = ""
    ends_interval: bool = False
    value: bytes = b""


class Set(NamedTuple):
    type: SetType
    elements: frozenset[Element] = frozenset()
    version: object = None
    """Any value.  If it changes, the set is flushed and filled again, which drops elements that rules added.
    """


class Hook(NamedTuple):
    """`type TYPE hook HOOKNUM device DEVICE priority PRIORITY`."""

    type: str
    hooknum: int
    priority: int
    device: str = ""


class Table(NamedTuple):
    """The wanted content of an nftables table: its sets, its chains, and the hooks of its base chains."""

    sets: Mapping[str, Set]
    chains: Mapping[str, tuple[bytes, ...]]
    """The rules of each chain, each as its encoded expressions."""
    hooks: Mapping[str, Hook]
    """By the name of the base chain."""
    flags: int = 0

    @property
    def skeleton(self) -> object:
        """The parts that `Requests.change` cannot change."""
        return self.hooks, self.flags, {name: each.type for name, each in self.sets.items()}


def encode_batch(requests: bytes) -> bytes:
    """Return these requests as one transaction.  The kernel applies all of them, or none."""
    mark = NFGENMSG.pack(0, NFNL_SUBSYS_NFTABLES)
    begin, end = (netlink.encode(kind, 0, mark) for kind in (NFNL_MSG_BATCH_BEGIN, NFNL_MSG_BATCH_END))
    return begin + requests + end


def decode_keys(reply: bytes) -> Iterator[bytes]:
    """Yield the keys of the set elements in one message of the kernel."""
    for elements in find_nested(reply[NFGENMSG.size :], NFTA_SET_ELEM_LIST_ELEMENTS):
        for element in find_nested(elements, NFTA_LIST_ELEM):
            for key in find_nested(element, NFTA_SET_ELEM_KEY):
                yield from find_nested(key, NFTA_DATA_VALUE)


class Requests:
    """Encodes the requests about one table."""

    def __init__(self, family: int, name: str) -> None:
        # The attribute with the table's name has the same number in all requests.
        self._start = NFGENMSG.pack(family, 0) + text(NFTA_TABLE_NAME, name)

    def get_table(self) -> bytes:
        return self._encode(NFT_MSG_GETTABLE)

    def get_rules(self, chain: str) -> tuple[int, bytes]:
        """Return the type and the body for `netlink.dump`."""
        return NFNL_SUBSYS_NFTABLES << 8 | NFT_MSG_GETRULE, self._start + text(NFTA_RULE_CHAIN, chain)

    def get_elements(self, name: str) -> tuple[int, bytes]:
        """Return the type and the body for a `netlink.dump` of a set.  `decode_keys` reads its replies."""
        return NFNL_SUBSYS_NFTABLES << 8 | NFT_MSG_GETSETELEM, self._start + text(
            NFTA_SET_ELEM_LIST_SET, name
        )

    def delete_table(self) -> bytes:
        return self._encode(NFT_MSG_DELTABLE)

    def create(self, table: Table) -> Iterator[bytes]:
        """Yield the requests that create a table with all its content."""
        yield self._new(NFT_MSG_NEWTABLE, number(NFTA_TABLE_FLAGS, table.flags))
        for name, hook in table.hooks.items():
            yield self._new(NFT_MSG_NEWCHAIN, text(NFTA_CHAIN_NAME, name), _encode_hook(hook))
        for set_id, (name, each) in enumerate(table.sets.items(), 1):
            names = text(NFTA_SET_NAME, name) + number(NFTA_SET_ID, set_id)
            yield self._new(NFT_MSG_NEWSET, names, *_encode_set_type(each.type))
        # Now the table has empty sets and empty base chains.  `change` adds all the rest.
        sets = {name: each._replace(elements=frozenset()) for name, each in table.sets.items()}
        yield from self.change(table._replace(sets=sets, chains=dict.fromkeys(table.hooks, ())), table)

    def change(self, before: Table, after: Table) -> Iterator[bytes]:
        """Yield the requests that turn one table into another with the same `skeleton`.

        A chain is created before anything refers to it, and deleted after nothing does.
        """
        for name in after.chains:
            if name not in before.chains:
                yield self._new(NFT_MSG_NEWCHAIN, text(NFTA_CHAIN_NAME, name))
        for name, each in after.sets.items():
            yield from self._change_set(name, before.sets[name], each)
        for name, rules in before.chains.items():
            if rules and rules != after.chains.get(name):
                yield self._encode(NFT_MSG_DELRULE, text(NFTA_RULE_CHAIN, name))
        for name, rules in after.chains.items():
            if rules == before.chains.get(name):
                continue
            for rule in rules:  # the chain is new, or was flushed above
                attributes = text(NFTA_RULE_CHAIN, name), nest(NFTA_RULE_EXPRESSIONS, rule)
                yield self._encode(NFT_MSG_NEWRULE, *attributes, flags=NLM_F_CREATE | NLM_F_APPEND)
        for name in before.chains.keys() - after.chains.keys():
            yield self._encode(NFT_MSG_DELCHAIN, text(NFTA_CHAIN_NAME, name))

    def refill(self, name: str, elements: Iterable[Element]) -> Iterator[bytes]:
        """Yield the requests that flush a set and fill it again."""
        yield self._encode(NFT_MSG_DELSETELEM, text(NFTA_SET_ELEM_LIST_SET, name))
        yield from (self._new(NFT_MSG_NEWSETELEM, each) for each in _encode_elements(name, elements))

    def _change_set(self, name: str, before: Set, after: Set) -> Iterator[bytes]:
        old, new = before.elements, after.elements
        # Refill a changed interval set as a whole: the kernel would refuse new intervals that overlap old
        # ones.
        has_other_intervals = SetFlag.INTERVAL in after.type.flags and bool(old) and old != new
        if has_other_intervals or before.version != after.version:
            yield from self.refill(name, new)
            return
        deleted = (Element(each.key) for each in old - new)
        yield from (self._encode(NFT_MSG_DELSETELEM, each) for each in _encode_elements(name, deleted))
        yield from (self._new(NFT_MSG_NEWSETELEM, each) for each in _encode_elements(name, new - old))

    def _new(self, kind: int, *attributes: bytes) -> bytes:
        return self._encode(kind, *attributes, flags=NLM_F_CREATE)

    def _encode(self, kind: int, *attributes: bytes, flags: int = 0) -> bytes:
        return netlink.encode(NFNL_SUBSYS_NFTABLES << 8 | kind, flags, self._start + b"".join(attributes))


def _encode_hook(hook: Hook) -> bytes:
    place = number(NFTA_HOOK_HOOKNUM, hook.hooknum) + number(NFTA_HOOK_PRIORITY, hook.priority)
    device = text(NFTA_HOOK_DEV, hook.device) if hook.device else b""
    return nest(NFTA_CHAIN_HOOK, place, device) + text(NFTA_CHAIN_TYPE, hook.type)


def _encode_set_type(kind: SetType) -> Iterator[bytes]:
    yield number(NFTA_SET_FLAGS, kind.flags)
    yield number(NFTA_SET_KEY_TYPE, kind.key_type) + number(NFTA_SET_KEY_LEN, kind.key_len)
    if SetFlag.MAP in kind.flags:
        yield number(NFTA_SET_DATA_TYPE, kind.data_type)
    if kind.data_len:
        yield number(NFTA_SET_DATA_LEN, kind.data_len)
    if kind.size:
        yield nest(NFTA_SET_DESC, number(NFTA_SET_DESC_SIZE, kind.size))
    if kind.timeout:
        yield number(NFTA_SET_TIMEOUT, 1000 * kind.timeout, size=8)
    type_length_value = struct.pack("=BBI", NFTNL_UDATA_SET_KEYBYTEORDER, 4, kind.byteorder)
    yield netlink.encode_attribute(NFTA_SET_USERDATA, type_length_value)


def _encode_elements(name: str, elements: Iterable[Element]) -> Iterator[bytes]:
    """Yield the attributes of as many requests as the elements need."""
    encoded = map(_encode_element, sorted(elements, key=lambda each: each.key))
    while part := tuple(islice(encoded, _ELEMENTS_IN_MESSAGE)):
        yield text(NFTA_SET_ELEM_LIST_SET, name) + nest(NFTA_SET_ELEM_LIST_ELEMENTS, *part)


def _encode_element(element: Element) -> bytes:
    if element.code is not None:
        value = verdict(NFTA_SET_ELEM_DATA, element.code, element.chain)
    else:
        value = data(NFTA_SET_ELEM_DATA, element.value) if element.value else b""
    flags = number(NFTA_SET_ELEM_FLAGS, NFT_SET_ELEM_INTERVAL_END) if element.ends_interval else b""
    return nest(NFTA_LIST_ELEM, data(NFTA_SET_ELEM_KEY, element.key), value, flags)
