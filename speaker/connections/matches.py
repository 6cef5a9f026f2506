"""The parts of the rules that read or change a packet of one IP version."""

from __future__ import annotations

from typing import Final

from crier.net.nftables import (
    LINK,
    NETWORK,
    TRANSPORT,
    differs,
    equals,
    find,
    is_below,
    load,
    load_ipv6_header,
    load_meta,
    mask,
    set_register,
    store,
)
from crier.net.packets import ACK, FIN, RST, SYN
from speaker.connections.sets import IPV4, PROTOCOLS, Family

VALUE: Final = 12
"""The register for the value of a map.  Keys begin at the register 0, and end before this one."""
_INIT: Final = b"\x01"
"""The first chunk of an SCTP association (RFC 9260, section 3.3.2)."""
_FRAGMENT_HEADER: Final = 44
_IPV4_CHECKSUM: Final = 10

INTERFACE: Final = load_meta("iif", 0)
RECEIVER: Final = INTERFACE + load(LINK, 0, 6, 1)
"""The key of the frame's destination MAC address on its interface; `SENDER`: that of its source."""
SENDER: Final = INTERFACE + load(LINK, 6, 6, 1)


def has_protocol(number: int) -> bytes:
    return load_meta("l4proto", 0) + equals(0, bytes((number,)))


TCP, UDP, SCTP = (has_protocol(PROTOCOLS[name]) for name in ("TCP", "UDP", "SCTP"))
NO_UDP: Final = load_meta("l4proto", 0) + differs(0, bytes((PROTOCOLS["UDP"],)))
NO_CONNECTION: Final = b"".join(
    load_meta("l4proto", 0) + differs(0, bytes((PROTOCOLS[name],))) for name in ("TCP", "SCTP")
)


def has_flags(wanted: int, of: int) -> bytes:
    """Match TCP segments that have exactly the flags `wanted` among the flags `of`."""
    return TCP + load(TRANSPORT, 13, 1, 0) + mask(0, 0, bytes((of,))) + equals(0, bytes((wanted,)))


BEGINNINGS: Final = (has_flags(SYN, SYN | ACK), SCTP + load(TRANSPORT, 12, 1, 0) + equals(0, _INIT))
"""The first packets of connections."""
ENDING: Final = TCP + load(TRANSPORT, 13, 1, 0) + mask(0, 0, bytes((FIN | RST,))) + differs(0, b"\0")


def address_to(name: str, key: bytes) -> bytes:
    """Look a key up in a map, and write the value into the frame as its destination MAC address.

    This field also carries a result to the next look-up.  The packet's mark belongs to other programs, and
    nft(8) cannot list a rule that uses the value of a map as a key.
    """
    return key + find(name, 0, VALUE) + store(LINK, 0, 6, VALUE)


class Flow:
    """Loads the keys of a packet's flow into the registers from 0."""

    def __init__(
        self,
        client: tuple[int, int],
        vip: tuple[int, int],
        ports: tuple[int, int],
        protocol: int,
        family: Family,
    ) -> None:
        """`client`, `vip`: header and offset of each address.  `ports`: the offset of their ports.

        `protocol`: the offset of the protocol's number, or 0 for that of the packet itself.
        """
        self._client, self._vip, self._ports, self._protocol, self._family = (
            client,
            vip,
            ports,
            protocol,
            family,
        )
        words = family.words
        self.key = self.load_client(0) + load(TRANSPORT, ports[0], 2, words) + self.load_port(words + 1)
        self.port = self.load_port(0)
        self.client = self.load_client(0) + self.load_port(words)
        """The key of the client and the port."""

    def load_client(self, to: int) -> bytes:
        return load(*self._client, self._family.length, to)

    def load_vip(self, to: int) -> bytes:
        return load(*self._vip, self._family.length, to)

    def load_port(self, to: int) -> bytes:
        at = to + self._family.words
        protocol = (
            load(TRANSPORT, self._protocol, 1, at + 1) if self._protocol else load_meta("l4proto", at + 1)
        )
        return self.load_vip(to) + load(TRANSPORT, self._ports[1], 2, at) + protocol


class Packet:
    """The matches and changes that depend on the IP version."""

    def __init__(self, family: Family) -> None:
        self._family = family
        source, target = (NETWORK, family.source), (NETWORK, family.target)
        self.flow = Flow(source, target, (0, 2), 0, family)
        self.answer = Flow(target, source, (2, 0), 0, family)
        """The flow of a packet that a VIP sends."""
        inner = 8  # An ICMP error contains the beginning of such a packet.
        ports, protocol = (inner + 20, inner + 9) if family is IPV4 else (inner + 40, inner + 6)
        quoted = (TRANSPORT, inner + family.target), (TRANSPORT, inner + family.source)
        self.error = Flow(*quoted, (ports + 2, ports), protocol, family)
        self.icmp = has_protocol(family.icmp)
        kind = load(TRANSPORT, 0, 1, 0)
        if family is IPV4:
            self.errors = tuple(kind + equals(0, bytes((each,))) for each in (3, 11, 12))
            self.ping, self._pong = kind + equals(0, b"\x08"), b"\0"
            field, offset, more = load(NETWORK, 6, 2, 0), b"\x1f\xff", b"\x20\x00"
            identification = load(NETWORK, 4, 2, 2)
        else:
            self.errors = (kind + is_below(0, b"\x80"),)
            self.ping, self._pong = kind + equals(0, b"\x80"), b"\x81"
            field, offset, more = load_ipv6_header(_FRAGMENT_HEADER, 2, 2, 0), b"\xff\xf8", b"\x00\x01"
            identification = load_ipv6_header(_FRAGMENT_HEADER, 4, 4, 2 * family.words)
        self.later_fragment = field + mask(0, 0, offset) + differs(0, bytes(2))
        self.first_fragment = field + mask(0, 0, more) + equals(0, more)
        """Matches other fragments, too."""
        self.fragment = self.flow.load_client(0) + self.flow.load_vip(family.words) + identification
        """The key of all fragments of a packet."""
        self.ttl = load(NETWORK, family.ttl, 1, 0)

    def has_ttl(self, value: int) -> bytes:
        return self.ttl + equals(0, bytes((value,)))

    def set_ttl(self, value: int) -> bytes:
        checksum = _IPV4_CHECKSUM if self._family is IPV4 else 0
        return set_register(0, bytes((value,))) + store(NETWORK, self._family.ttl, 1, 0, checksum)

    def make_pong(self) -> bytes:
        """Turn an echo request into its reply.  The order of the addresses changes no checksum."""
        family = self._family
        return b"".join(
            (
                self.flow.load_client(0),
                self.flow.load_vip(4),
                store(NETWORK, family.target, family.length, 0),
                store(NETWORK, family.source, family.length, 4),
                set_register(0, self._pong),
                store(TRANSPORT, 0, 1, 0, checksum=2),
                self.set_ttl(64),
            )
        )
