"""Encodes the netlink attributes of nftables, whose numbers are big-endian.

Each encoder returns one attribute of the type `kind`, an `NFTA_*` constant of linux/netfilter/nf_tables.h.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import IntEnum
from typing import Final

from crier.net.netlink import attributes, encode_attribute

NLA_F_NESTED: Final = 0x8000
NFTA_LIST_ELEM: Final = 1
NFTA_DATA_VALUE, NFTA_DATA_VERDICT = 1, 2
NFTA_VERDICT_CODE, NFTA_VERDICT_CHAIN = 1, 2


class Verdict(IntEnum):
    """What a rule or a map element does with a packet (NF_DROP, NF_ACCEPT, NFT_GOTO)."""

    DROP = 0
    ACCEPT = 1
    GOTO = -4


def number(kind: int, value: int, size: int = 4) -> bytes:
    return encode_attribute(kind, value.to_bytes(size, signed=value < 0))


def text(kind: int, value: str) -> bytes:
    return encode_attribute(kind, value.encode() + b"\0")


def nest(kind: int, *parts: bytes) -> bytes:
    return encode_attribute(kind | NLA_F_NESTED, b"".join(parts))


def data(kind: int, value: bytes) -> bytes:
    return nest(kind, encode_attribute(NFTA_DATA_VALUE, value))


def verdict(kind: int, code: Verdict, chain: str = "") -> bytes:
    target = text(NFTA_VERDICT_CHAIN, chain) if chain else b""
    return nest(kind, nest(NFTA_DATA_VERDICT, number(NFTA_VERDICT_CODE, code), target))


def find_nested(encoded: bytes, kind: int) -> Iterator[bytes]:
    """Yield the values of the attributes of one type."""
    return (value for each, value in attributes(encoded) if each & ~NLA_F_NESTED == kind)
