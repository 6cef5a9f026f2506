"""Encodes the parts of nftables rules.  A rule is their concatenation.

The docstrings show how `nft list ruleset` prints each part.  A selector loads the first register, which the
next match or statement reads.
"""

from __future__ import annotations

import socket
import sys
from collections.abc import Callable
from enum import IntEnum
from functools import reduce
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network
from typing import Final, NamedTuple

from crier.net.nftables.attributes import NFTA_LIST_ELEM, Verdict, data, nest, number, text, verdict

NFTA_EXPR_NAME, NFTA_EXPR_DATA = 1, 2
NFTA_BITWISE_SREG, NFTA_BITWISE_DREG, NFTA_BITWISE_LEN, NFTA_BITWISE_MASK, NFTA_BITWISE_XOR = 1, 2, 3, 4, 5
NFTA_BYTEORDER_SREG, NFTA_BYTEORDER_DREG, NFTA_BYTEORDER_OP = 1, 2, 3
NFTA_BYTEORDER_LEN, NFTA_BYTEORDER_SIZE = 4, 5
NFTA_CMP_SREG, NFTA_CMP_OP, NFTA_CMP_DATA = 1, 2, 3
NFTA_CT_DREG, NFTA_CT_KEY, NFTA_CT_DIRECTION, NFTA_CT_SREG = 1, 2, 3, 4
NFTA_DYNSET_SET_NAME, NFTA_DYNSET_OP, NFTA_DYNSET_SREG_KEY = 1, 3, 4
NFTA_FIB_DREG, NFTA_FIB_RESULT, NFTA_FIB_FLAGS = 1, 2, 3
NFTA_FWD_SREG_DEV, NFTA_FWD_SREG_ADDR, NFTA_FWD_NFPROTO = 1, 2, 3
NFTA_IMMEDIATE_DREG, NFTA_IMMEDIATE_DATA = 1, 2
NFTA_LIMIT_RATE, NFTA_LIMIT_UNIT, NFTA_LIMIT_BURST, NFTA_LIMIT_FLAGS = 1, 2, 3, 5
NFTA_LOOKUP_SET, NFTA_LOOKUP_SREG, NFTA_LOOKUP_DREG, NFTA_LOOKUP_FLAGS = 1, 2, 3, 5
NFTA_META_DREG, NFTA_META_KEY, NFTA_META_SREG = 1, 2, 3
NFTA_NAT_TYPE, NFTA_NAT_FAMILY, NFTA_NAT_REG_ADDR_MIN = 1, 2, 3
NFTA_NAT_REG_PROTO_MIN, NFTA_NAT_REG_PROTO_MAX = 5, 6
NFTA_NG_DREG, NFTA_NG_MODULUS, NFTA_NG_TYPE = 1, 2, 3
NFTA_PAYLOAD_DREG, NFTA_PAYLOAD_BASE, NFTA_PAYLOAD_OFFSET, NFTA_PAYLOAD_LEN = 1, 2, 3, 4
NFTA_REJECT_TYPE, NFT_REJECT_TCP_RST = 1, 1
NFTA_RT_DREG, NFTA_RT_KEY = 1, 2

NFT_REG_VERDICT, NFT_REG_1, NFT_REG_2, NFT_REG_3 = 0, 1, 2, 3
NFT_REG32_00, NFT_REG32_SIZE = 8, 4
NFT_CMP_EQ, NFT_CMP_NEQ, NFT_CMP_LT, NFT_CMP_LTE, NFT_CMP_GTE = 0, 1, 2, 3, 5
NFT_PAYLOAD_NETWORK_HEADER, NFT_PAYLOAD_TRANSPORT_HEADER = 1, 2
NFT_CT_STATE, NFT_CT_DIRECTION, NFT_CT_STATUS, NFT_CT_MARK = 0, 1, 2, 3
NFT_CT_PROTO_DST, NFT_CT_SRC_IP, NFT_CT_DST_IP, NFT_CT_SRC_IP6, NFT_CT_DST_IP6 = 12, 19, 20, 21, 22
IPS_DST_NAT, NF_CT_STATE_NEW_BIT = 1 << 5, 1 << 3
NFT_DYNSET_OP_ADD, NFT_DYNSET_OP_UPDATE = 0, 1
NFT_FIB_RESULT_OIFNAME, NFT_FIB_RESULT_ADDRTYPE, RTN_LOCAL = 2, 3, 2
NFTA_FIB_F_SADDR, NFTA_FIB_F_DADDR = 1, 2
NFT_LOOKUP_F_INV, NFT_LIMIT_F_INV = 1, 1
NFT_NG_RANDOM, NFT_BYTEORDER_HTON = 1, 1
NFT_RT_NEXTHOP4, NFT_RT_NEXTHOP6 = 1, 2
NFT_NAT_SNAT, NFT_NAT_DNAT = 0, 1
NFPROTO_IPV4, NFPROTO_IPV6 = 2, 10
TYPE_NFPROTO, TYPE_IPADDR, TYPE_IP6ADDR, TYPE_INET_SERVICE, TYPE_IFNAME = 2, 7, 8, 13, 41
TYPE_INET_PROTOCOL, TYPE_MARK = 12, 19
TYPE_BITS: Final = 6
"""The type of a concatenation has this many bits for the type of each part."""
IFNAMSIZ: Final = 16
_SPORT_OFFSET, _DPORT_OFFSET, _TCP_SEQUENCE_OFFSET, _TCP_FLAGS_OFFSET = 0, 2, 4, 13
_SYN, _ACK = 0x02, 0x10


class Family(NamedTuple):
    """The numbers that differ between IPv4 and IPv6."""

    name: str
    nfproto: int
    address_type: int
    rt_nexthop: int
    icmp: int
    ethertype: int
    size: int
    """The length of an address in bytes."""
    saddr_offset: int


FAMILIES: Final = {
    4: Family("ipv4", NFPROTO_IPV4, TYPE_IPADDR, NFT_RT_NEXTHOP4, socket.IPPROTO_ICMP, 0x0800, 4, 12),
    6: Family("ipv6", NFPROTO_IPV6, TYPE_IP6ADDR, NFT_RT_NEXTHOP6, socket.IPPROTO_ICMPV6, 0x86DD, 16, 8),
}


class Meta(IntEnum):
    """`NFT_META_*`."""

    PROTOCOL = 1
    MARK = 3
    IIF = 4
    IIFNAME = 6
    OIFNAME = 7
    NFPROTO = 15
    L4PROTO = 16
    PKTTYPE = 19


def ifname_key(name: str) -> bytes:
    return name.encode("utf-8", "replace")[: IFNAMSIZ - 1].ljust(IFNAMSIZ, b"\0")


def concatenate_types(*types: int) -> int:
    """Return the type of `A . B . C` from the types of its parts."""
    return reduce(lambda left, right: left << TYPE_BITS | right, types)


def _u32(value: int) -> bytes:
    return (value & 0xFFFF_FFFF).to_bytes(4, sys.byteorder)


def _expression(name: str, numbers: dict[int, int], *others: bytes) -> bytes:
    """Encode one expression.  `numbers`: its attributes of 32 bits.  `others`: encoded attributes."""
    attributes = (*(number(kind, value) for kind, value in numbers.items()), *others)
    return nest(NFTA_LIST_ELEM, text(NFTA_EXPR_NAME, name), nest(NFTA_EXPR_DATA, *attributes))


# ----------------------------------------------------------------------------------------------- selectors


def meta(key: Meta, register: int = NFT_REG_1) -> bytes:
    """`meta KEY`."""
    return _expression("meta", {NFTA_META_DREG: register, NFTA_META_KEY: key})


def _payload(base: int, offset: int, size: int, register: int = NFT_REG_1) -> bytes:
    place = {NFTA_PAYLOAD_BASE: base, NFTA_PAYLOAD_OFFSET: offset, NFTA_PAYLOAD_LEN: size}
    return _expression("payload", {NFTA_PAYLOAD_DREG: register, **place})


def saddr(family: Family) -> bytes:
    """`ip saddr`."""
    return _payload(NFT_PAYLOAD_NETWORK_HEADER, family.saddr_offset, family.size)


def daddr(family: Family, register: int = NFT_REG_1) -> bytes:
    """`ip daddr`."""
    return _payload(NFT_PAYLOAD_NETWORK_HEADER, family.saddr_offset + family.size, family.size, register)


def _register_after_address(family: Family) -> int:
    """Return where the second part of a concatenation begins.  Each part takes whole registers of 32 bits."""
    return NFT_REG32_00 + family.size // NFT_REG32_SIZE


def daddr_l4proto_dport(family: Family) -> bytes:
    """`ip daddr . meta l4proto . th dport`."""
    register = _register_after_address(family)
    dport = _payload(NFT_PAYLOAD_TRANSPORT_HEADER, _DPORT_OFFSET, 2, register + 1)
    return daddr(family) + meta(Meta.L4PROTO, register) + dport


def saddr_daddr(family: Family) -> bytes:
    """`ip saddr . ip daddr`."""
    return saddr(family) + daddr(family, _register_after_address(family))


def saddr_sport_dport(family: Family) -> bytes:
    """`ip saddr . th sport . th dport`."""
    register = _register_after_address(family)
    sport = _payload(NFT_PAYLOAD_TRANSPORT_HEADER, _SPORT_OFFSET, 2, register)
    return saddr(family) + sport + _payload(NFT_PAYLOAD_TRANSPORT_HEADER, _DPORT_OFFSET, 2, register + 1)


def _ct(key: int) -> bytes:
    return _expression("ct", {NFTA_CT_DREG: NFT_REG_1, NFTA_CT_KEY: key})


def ct_daddr(family: Family, *, reply: bool) -> bytes:
    """`ct original ip daddr` or `ct reply ip daddr`: the destination of that direction before any NAT."""
    key = NFT_CT_DST_IP if family.nfproto == NFPROTO_IPV4 else NFT_CT_DST_IP6
    direction = number(NFTA_CT_DIRECTION, reply, size=1)
    return _expression("ct", {NFTA_CT_DREG: NFT_REG_1, NFTA_CT_KEY: key}, direction)


def ct_original_daddr_dport(family: Family) -> bytes:
    """`ct original ip daddr . ct original proto-dst`."""
    port = {NFTA_CT_DREG: _register_after_address(family), NFTA_CT_KEY: NFT_CT_PROTO_DST}
    return ct_daddr(family, reply=False) + _expression("ct", port, number(NFTA_CT_DIRECTION, 0, size=1))


def ct_original_daddr_dport_reply_saddr(family: Family) -> bytes:
    """`ct original ip daddr . ct original proto-dst . ct reply ip saddr`: the target before and after NAT."""
    key = NFT_CT_SRC_IP if family.nfproto == NFPROTO_IPV4 else NFT_CT_SRC_IP6
    source = {NFTA_CT_DREG: _register_after_address(family) + 1, NFTA_CT_KEY: key}
    return ct_original_daddr_dport(family) + _expression("ct", source, number(NFTA_CT_DIRECTION, 1, size=1))


def fib_oifname(*, source: bool) -> bytes:
    """`fib saddr oifname` or `fib daddr oifname`: the interface of the route for a packet without a mark."""
    flags = NFTA_FIB_F_SADDR if source else NFTA_FIB_F_DADDR
    return _expression(
        "fib", {NFTA_FIB_DREG: NFT_REG_1, NFTA_FIB_RESULT: NFT_FIB_RESULT_OIFNAME, NFTA_FIB_FLAGS: flags}
    )


def rt_nexthop(family: Family) -> bytes:
    """`rt ip nexthop`."""
    return _expression("rt", {NFTA_RT_DREG: NFT_REG_1, NFTA_RT_KEY: family.rt_nexthop})


# ------------------------------------------------------------------------------------------------- matches


def _cmp(operation: int, value: bytes) -> bytes:
    return _expression("cmp", {NFTA_CMP_SREG: NFT_REG_1, NFTA_CMP_OP: operation}, data(NFTA_CMP_DATA, value))


def _bitwise_and(mask: bytes, xor: bytes = b"") -> bytes:
    numbers = {NFTA_BITWISE_SREG: NFT_REG_1, NFTA_BITWISE_DREG: NFT_REG_1, NFTA_BITWISE_LEN: len(mask)}
    operands = data(NFTA_BITWISE_MASK, mask), data(NFTA_BITWISE_XOR, xor or bytes(len(mask)))
    return _expression("bitwise", numbers, *operands)


def _lookup(name: str, more: dict[int, int]) -> bytes:
    return _expression("lookup", {NFTA_LOOKUP_SREG: NFT_REG_1, **more}, text(NFTA_LOOKUP_SET, name))


def eq(value: bytes) -> bytes:
    """`== VALUE`."""
    return _cmp(NFT_CMP_EQ, value)


def in_set(name: str) -> bytes:
    """`@NAME`."""
    return _lookup(name, {})


def not_in_set(name: str) -> bytes:
    """`!= @NAME`."""
    return _lookup(name, {NFTA_LOOKUP_FLAGS: NFT_LOOKUP_F_INV})


def meta_nfproto(family: Family) -> bytes:
    """`meta nfproto FAMILY`."""
    return meta(Meta.NFPROTO) + eq(bytes([family.nfproto]))


def meta_protocol(family: Family) -> bytes:
    """`meta protocol FAMILY`, which replaces `meta nfproto` in a table of the family `netdev`."""
    return meta(Meta.PROTOCOL) + eq(family.ethertype.to_bytes(2))


def meta_pkttype_host() -> bytes:
    """`meta pkttype host`."""
    return meta(Meta.PKTTYPE) + eq(bytes([socket.PACKET_HOST]))


def iifname(name: str, *, is_prefix: bool = False) -> bytes:
    """`iifname NAME` or `iifname NAME*`."""
    key = ifname_key(name)
    return meta(Meta.IIFNAME) + eq(key.rstrip(b"\0") if is_prefix else key)


def meta_l4proto(protocol: int) -> bytes:
    """`meta l4proto PROTOCOL`."""
    return meta(Meta.L4PROTO) + eq(bytes([protocol]))


def sport_in(ports: range) -> bytes:
    """`th sport FIRST-LAST`."""
    sport = _payload(NFT_PAYLOAD_TRANSPORT_HEADER, _SPORT_OFFSET, 2)
    return sport + _cmp(NFT_CMP_GTE, ports[0].to_bytes(2)) + _cmp(NFT_CMP_LTE, ports[-1].to_bytes(2))


def _address_in(select: Callable[[Family], bytes], network: IPv4Network | IPv6Network) -> bytes:
    family = FAMILIES[network.version]
    prefix = _bitwise_and(network.netmask.packed) + eq(network.network_address.packed)
    return meta_nfproto(family) + select(family) + prefix


def saddr_in(network: IPv4Network | IPv6Network) -> bytes:
    """`ip saddr NETWORK`."""
    return _address_in(saddr, network)


def daddr_in(network: IPv4Network | IPv6Network) -> bytes:
    """`ip daddr NETWORK`."""
    return _address_in(daddr, network)


def tcp_flags_syn() -> bytes:
    """`tcp flags syn / syn,ack`."""
    flags = _payload(NFT_PAYLOAD_TRANSPORT_HEADER, _TCP_FLAGS_OFFSET, 1)
    return flags + _bitwise_and(bytes([_SYN | _ACK])) + eq(bytes([_SYN]))


def tcp_flags_no_syn() -> bytes:
    """`tcp flags ! syn`."""
    flags = _payload(NFT_PAYLOAD_TRANSPORT_HEADER, _TCP_FLAGS_OFFSET, 1)
    return flags + _bitwise_and(bytes([_SYN])) + eq(bytes(1))


def tcp_numbers_zero() -> bytes:
    """`tcp sequence 0 tcp ackseq 0`."""
    return _payload(NFT_PAYLOAD_TRANSPORT_HEADER, _TCP_SEQUENCE_OFFSET, 8) + eq(bytes(8))


def ct_status_dnat() -> bytes:
    """`ct status dnat`."""
    return _ct(NFT_CT_STATUS) + _bitwise_and(_u32(IPS_DST_NAT)) + _cmp(NFT_CMP_NEQ, _u32(0))


def ct_state_new() -> bytes:
    """`ct state new`."""
    return _ct(NFT_CT_STATE) + _bitwise_and(_u32(NF_CT_STATE_NEW_BIT)) + _cmp(NFT_CMP_NEQ, _u32(0))


def ct_direction(*, reply: bool) -> bytes:
    """`ct direction reply` or `ct direction original`."""
    return _ct(NFT_CT_DIRECTION) + eq(bytes([reply]))


def ct_mark(mask: int, value: int) -> bytes:
    """`ct mark & MASK == VALUE`.  Like each match of conntrack, it fails for an untracked packet."""
    return _ct(NFT_CT_MARK) + _bitwise_and(_u32(mask)) + eq(_u32(value))


def meta_mark(mask: int, value: int) -> bytes:
    """`meta mark & MASK == VALUE`."""
    return meta(Meta.MARK) + _bitwise_and(_u32(mask)) + eq(_u32(value))


def fib_saddr_type_local() -> bytes:
    """`fib saddr type local`."""
    query = {NFTA_FIB_RESULT: NFT_FIB_RESULT_ADDRTYPE, NFTA_FIB_FLAGS: NFTA_FIB_F_SADDR}
    return _expression("fib", {NFTA_FIB_DREG: NFT_REG_1, **query}) + eq(RTN_LOCAL.to_bytes(4, sys.byteorder))


def _numgen_random(modulus: int, register: int = NFT_REG_1) -> bytes:
    return _expression(
        "numgen", {NFTA_NG_DREG: register, NFTA_NG_MODULUS: modulus, NFTA_NG_TYPE: NFT_NG_RANDOM}
    )


def numgen_random(modulus: int, below: int) -> bytes:
    """`numgen random mod MODULUS < BELOW`."""
    # `cmp` compares bytes from the left, so the number must be big-endian first.
    hton = {
        NFTA_BYTEORDER_SREG: NFT_REG_1,
        NFTA_BYTEORDER_DREG: NFT_REG_1,
        NFTA_BYTEORDER_OP: NFT_BYTEORDER_HTON,
        NFTA_BYTEORDER_LEN: 4,
        NFTA_BYTEORDER_SIZE: 4,
    }
    return _numgen_random(modulus) + _expression("byteorder", hton) + _cmp(NFT_CMP_LT, below.to_bytes(4))


def limit_rate_over(per_minute: int, burst: int) -> bytes:
    """`limit rate over PER_MINUTE/minute burst BURST packets`."""
    rate = number(NFTA_LIMIT_RATE, per_minute, size=8), number(NFTA_LIMIT_UNIT, 60, size=8)
    return _expression("limit", {NFTA_LIMIT_BURST: burst, NFTA_LIMIT_FLAGS: NFT_LIMIT_F_INV}, *rate)


# ---------------------------------------------------------------------------------------------- statements


def _immediate(register: int, value: bytes) -> bytes:
    return _expression("immediate", {NFTA_IMMEDIATE_DREG: register}, data(NFTA_IMMEDIATE_DATA, value))


def _verdict(code: Verdict, chain: str = "") -> bytes:
    value = verdict(NFTA_IMMEDIATE_DATA, code, chain)
    return _expression("immediate", {NFTA_IMMEDIATE_DREG: NFT_REG_VERDICT}, value)


ACCEPT: Final = _verdict(Verdict.ACCEPT)
DROP: Final = _verdict(Verdict.DROP)
NOTRACK: Final = _expression("notrack", {})
REJECT_WITH_TCP_RESET: Final = _expression("reject", {NFTA_REJECT_TYPE: NFT_REJECT_TCP_RST})


def goto(chain: str) -> bytes:
    """`goto CHAIN`."""
    return _verdict(Verdict.GOTO, chain)


def vmap(name: str) -> bytes:
    """`vmap @NAME`."""
    return _lookup(name, {NFTA_LOOKUP_DREG: NFT_REG_VERDICT})


def ct_mark_set(mask: int, value: int) -> bytes:
    """`ct mark set ct mark & ~MASK | VALUE`."""
    store = _expression("ct", {NFTA_CT_KEY: NFT_CT_MARK, NFTA_CT_SREG: NFT_REG_1})
    return _ct(NFT_CT_MARK) + _bitwise_and(_u32(~mask), xor=_u32(value)) + store


def meta_mark_set(mask: int, value: int) -> bytes:
    """`meta mark set meta mark & ~MASK | VALUE`."""
    store = _expression("meta", {NFTA_META_KEY: Meta.MARK, NFTA_META_SREG: NFT_REG_1})
    return meta(Meta.MARK) + _bitwise_and(_u32(~mask), xor=_u32(value)) + store


def _dynset(operation: int, name: str) -> bytes:
    numbers = {NFTA_DYNSET_OP: operation, NFTA_DYNSET_SREG_KEY: NFT_REG_1}
    return _expression("dynset", numbers, text(NFTA_DYNSET_SET_NAME, name))


def add(name: str) -> bytes:
    """`add @NAME { ... }`."""
    return _dynset(NFT_DYNSET_OP_ADD, name)


def update(name: str) -> bytes:
    """`update @NAME { ... }`, which also restarts the element's timeout."""
    return _dynset(NFT_DYNSET_OP_UPDATE, name)


def snat(address: IPv4Address | IPv6Address, ports: range) -> bytes:
    """`snat to ADDRESS:FIRST-LAST`.  The source port stays if it is one of these, and free."""
    values = {NFT_REG_1: address.packed, NFT_REG_2: ports[0].to_bytes(2), NFT_REG_3: ports[-1].to_bytes(2)}
    nat = {
        NFTA_NAT_TYPE: NFT_NAT_SNAT,
        NFTA_NAT_FAMILY: FAMILIES[address.version].nfproto,
        NFTA_NAT_REG_ADDR_MIN: NFT_REG_1,
        NFTA_NAT_REG_PROTO_MIN: NFT_REG_2,
        NFTA_NAT_REG_PROTO_MAX: NFT_REG_3,
    }
    return b"".join(_immediate(*each) for each in values.items()) + _expression("nat", nat)


def dnat_at_random(family: Family, modulus: int, name: str) -> bytes:
    """`dnat ip to ip daddr . meta l4proto . th dport . numgen random mod MODULUS map @NAME`."""
    register = _register_after_address(family)
    key = daddr_l4proto_dport(family) + _numgen_random(modulus, register + 2)
    nat = {
        NFTA_NAT_TYPE: NFT_NAT_DNAT,
        NFTA_NAT_FAMILY: family.nfproto,
        NFTA_NAT_REG_ADDR_MIN: NFT_REG_1,
        NFTA_NAT_REG_PROTO_MIN: register,
    }
    return meta_nfproto(family) + key + _lookup(name, {NFTA_LOOKUP_DREG: NFT_REG_1}) + _expression("nat", nat)


def fwd(neighbor: IPv4Address | IPv6Address) -> bytes:
    """`fwd ip to NEIGHBOR device iif`.  It lowers the TTL, so a packet cannot loop."""
    nfproto = FAMILIES[neighbor.version].nfproto
    numbers = {NFTA_FWD_SREG_DEV: NFT_REG_1, NFTA_FWD_SREG_ADDR: NFT_REG_2, NFTA_FWD_NFPROTO: nfproto}
    return meta(Meta.IIF) + _immediate(NFT_REG_2, neighbor.packed) + _expression("fwd", numbers)
