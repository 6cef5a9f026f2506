"""Encodes the parts of nftables rules, as nft(8) would.  The numbers are in linux/netfilter/nf_tables.h.

The docstrings show how `nft list ruleset` prints each part.  A rule is the sum of its parts.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Final, NamedTuple

from crier.kube.model.addresses import Address, Network
from crier.net.netlink import encode_attribute

_NESTED: Final = 0x8000
_VERDICT_REGISTER, _REGISTER, _SECOND_REGISTER, _THIRD_REGISTER = range(4)
_EQUAL, _NOT_EQUAL, _LESS, _AT_MOST, _GREATER, _AT_LEAST = range(6)
_NETWORK_HEADER, _TRANSPORT_HEADER = 1, 2
_INTERFACE_NAME_SIZE: Final = 16


class Family(NamedTuple):
    """The numbers that differ between IPv4 and IPv6."""

    name: str
    number: int
    size: int
    """The length of an address in bytes."""
    source: int
    target: int
    """The offsets of the addresses in the IP header."""
    key_type: int
    """The number by which nft(8) knows how to print an address."""
    next_hop: int
    icmp: int


FAMILIES: Final = {4: Family("ipv4", 2, 4, 12, 16, 7, 1, 1), 6: Family("ipv6", 10, 16, 8, 24, 8, 2, 58)}


class Verdict(IntEnum):
    DROP = 0
    ACCEPT = 1
    GOTO = -4


class Meta(IntEnum):
    IIFNAME = 6
    OIFNAME = 7
    NFPROTO = 15
    L4PROTO = 16


# ---------------------------------------------------------------------------------------------- attributes


def number(kind: int, value: int, size: int = 4) -> bytes:
    return encode_attribute(kind, value.to_bytes(size, signed=value < 0))


def text(kind: int, value: str) -> bytes:
    return encode_attribute(kind, value.encode() + b"\0")


def nest(kind: int, *parts: bytes) -> bytes:
    return encode_attribute(kind | _NESTED, b"".join(parts))


def data(kind: int, value: bytes) -> bytes:
    return nest(kind, encode_attribute(1, value))


def verdict(kind: int, code: Verdict, chain: str = "") -> bytes:
    return nest(kind, nest(2, number(1, code), text(2, chain) if chain else b""))


def interface_key(name: str) -> bytes:
    return name.encode("utf-8", "replace")[: _INTERFACE_NAME_SIZE - 1].ljust(_INTERFACE_NAME_SIZE, b"\0")


def _expression(name: str, *attributes: bytes) -> bytes:
    return nest(1, text(1, name), nest(2, *attributes))


# ------------------------------------------------------------------------------------ what a rule looks at


def meta(key: Meta) -> bytes:
    """`meta KEY`."""
    return _expression("meta", number(1, _REGISTER), number(2, key))


def _payload(header: int, offset: int, size: int) -> bytes:
    return _expression("payload", number(1, _REGISTER), number(2, header), number(3, offset), number(4, size))


def is_family(family: Family) -> bytes:
    """`meta nfproto FAMILY`."""
    return meta(Meta.NFPROTO) + _compare(_EQUAL, bytes([family.number]))


def source(family: Family) -> bytes:
    """`ip saddr`."""
    return _payload(_NETWORK_HEADER, family.source, family.size)


def target(family: Family) -> bytes:
    """`ip daddr`."""
    return _payload(_NETWORK_HEADER, family.target, family.size)


def next_hop(family: Family) -> bytes:
    """`rt ip nexthop`."""
    return _expression("rt", number(1, _REGISTER), number(2, family.next_hop))


# ---------------------------------------------------------------------------------------------- conditions


def _compare(operation: int, value: bytes) -> bytes:
    return _expression("cmp", number(1, _REGISTER), number(2, operation), data(3, value))


def _mask(mask: bytes) -> bytes:
    registers = number(1, _REGISTER) + number(2, _REGISTER)
    return _expression("bitwise", registers, number(3, len(mask)), data(4, mask), data(5, bytes(len(mask))))


def is_in(name: str) -> bytes:
    """`@NAME`."""
    return _expression("lookup", text(1, name), number(2, _REGISTER))


def is_not_in(name: str) -> bytes:
    """`!= @NAME`."""
    inverted = number(5, 1)
    return _expression("lookup", text(1, name), number(2, _REGISTER), inverted)


def is_protocol(protocol: int) -> bytes:
    """`meta l4proto PROTOCOL`."""
    return meta(Meta.L4PROTO) + _compare(_EQUAL, bytes([protocol]))


def is_from_ports(ports: range) -> bytes:
    """`th sport FIRST-LAST`."""
    first, last = ports[0].to_bytes(2), ports[-1].to_bytes(2)
    return _payload(_TRANSPORT_HEADER, 0, 2) + _compare(_AT_LEAST, first) + _compare(_AT_MOST, last)


def is_to(network: Network) -> bytes:
    """`ip daddr NETWORK`."""
    family = FAMILIES[network.version]
    in_network = _mask(network.netmask.packed) + _compare(_EQUAL, network.network_address.packed)
    return is_family(family) + target(family) + in_network


def has_new_target() -> bytes:
    """`ct status dnat`."""
    status, dnat = 2, 1 << 5
    load = _expression("ct", number(1, _REGISTER), number(2, status))
    return load + _mask(dnat.to_bytes(4, "little")) + _compare(_NOT_EQUAL, bytes(4))


def is_from_this_node() -> bytes:
    """`fib saddr type local`."""
    address_type, of_source, local = 3, 1, 2
    load = _expression("fib", number(1, _REGISTER), number(2, address_type), number(3, of_source))
    return load + _compare(_EQUAL, local.to_bytes(4, "little"))


def by_chance(part: int, whole: int) -> bytes:
    """`numgen random mod WHOLE < PART`."""
    at_random, to_network_order = 1, 1
    draw = _expression("numgen", number(1, _REGISTER), number(2, whole), number(3, at_random))
    registers = number(1, _REGISTER) + number(2, _REGISTER)
    turn = _expression("byteorder", registers, number(3, to_network_order), number(4, 4), number(5, 4))
    return draw + turn + _compare(_LESS, part.to_bytes(4))


# ------------------------------------------------------------------------------------------------- actions


def decide(code: Verdict, chain: str = "") -> bytes:
    """`accept`, `drop`, or `goto CHAIN`."""
    return _expression("immediate", number(1, _VERDICT_REGISTER), verdict(2, code, chain))


def decide_by(name: str) -> bytes:
    """`vmap @NAME`."""
    return _expression("lookup", text(1, name), number(2, _REGISTER), number(3, _VERDICT_REGISTER))


def add_to(name: str, *, renews: bool = False) -> bytes:
    """`add @NAME { ... }`, or `update`."""
    return _expression("dynset", text(1, name), number(3, renews), number(4, _REGISTER))


def translate(address: Address, ports: range) -> bytes:
    """`snat to ADDRESS:FIRST-LAST`.  The source port stays if it is one of these, and free."""
    values = (
        (_REGISTER, address.packed),
        (_SECOND_REGISTER, ports[0].to_bytes(2)),
        (_THIRD_REGISTER, ports[-1].to_bytes(2)),
    )
    loads = (_expression("immediate", number(1, register), data(2, value)) for register, value in values)
    of_source, family = number(1, 0), number(2, FAMILIES[address.version].number)
    registers = number(3, _REGISTER) + number(5, _SECOND_REGISTER) + number(6, _THIRD_REGISTER)
    return b"".join(loads) + _expression("nat", of_source, family, registers)
