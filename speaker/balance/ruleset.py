"""The nftables table that distributes the flows of VIPs over the nodes.

The rules see each frame that arrives on an interface before the rest of the kernel does:

    for no VIP, or from another speaker's node    this node's kernel gets it, as without these rules
    a packet of a known flow                      goes to the node in `flows`
    the first packet of a flow                    goes to the node in `first`; `flows` remembers that

- `services` has the table of shares for each address, protocol and port.  For each hash of a flow, the
  table has a node in `first` and another one in `second`, which gets the flow if the first is not in `alive`.
  So if a node dies, one deletion moves all its shares, of all VIPs.  A node that lives gets new flows only
  from the interfaces in `reached`, because one of its own may have failed.
- A flow stays with its node while packets arrive, also if the shares change.  A full `flows` does no
  harm: the flow then follows the shares.  `closing` has the connections that the client has just closed.
- A server's reset does not pass the rules, so `flows` can still have a connection when the client uses its
  port again.  Then `reused` has the port for a moment, and `renewed` the new node, which the other speakers
  must learn at once.
- With `sessionAffinity: ClientIP`, `flows` also has the node of each client and port, as a flow from the
  port 0.  It decides where new connections go.  Open ones stay where they are.
- The first fragment of a packet decides for the others, which have no ports.
- An ICMP error contains the beginning of the packet that caused it, so it finds the same node.
- If the speaker stops for good, the element in `lease` expires, and the rules have no effect any more.

The mark of a packet carries the chosen node from one chain to the next.  It is 0 again before kube-proxy sees
the packet.
"""

from __future__ import annotations

import struct
import zlib
from dataclasses import dataclass
from typing import Final

from speaker.balance.nftables import (
    INTERFACE,
    IPV4_ADDRESS,
    IPV6_ADDRESS,
    LINK,
    MAC,
    MARK,
    NETWORK,
    PORT,
    PROTOCOL,
    TRANSPORT,
    Set,
    Transaction,
    Type,
    accept,
    add_key,
    differs,
    equals,
    find,
    go_to,
    hash_registers,
    load,
    load_ipv6_header,
    load_meta,
    mask,
    misses,
    remove,
    send_through,
    set_mark,
    set_register,
    store,
    update,
)

TABLE: Final = "crier-balance"
SHARES: Final = ("first", "second")
LEASE: Final = bytes((0, 0, 0, 1))
"""The element of `lease`."""
PRIORITY: Final = -500

MAX_FLOWS: Final = 1 << 18
"""Largest number of flows in memory, for each IP version."""
NEW_TIME: Final = 30
"""Seconds for which a flow is known after its first packet, or after the client has closed it."""
_CLOSE_TIME: Final = 3
"""Seconds after the end of a connection in which a packet does not open it again: the client confirms that
the server has ended, too.  If it still sends packets later, it receives a download."""
UDP_TIME: Final = 180
OPEN_TIME: Final = 7200
"""Seconds without a packet after which an open connection is forgotten.  TCP keepalive sends one earlier."""
AFFINITY_TIME: Final = 10800
"""The same for clients of Services with `sessionAffinity: ClientIP`: the default of Kubernetes."""
SOON: Final = 10.0
"""Flows that the kernel forgets within so many seconds are not deleted.  It refuses to delete one that it has
just forgotten."""
_FRAGMENT_TIME: Final = 30
_RENEWED_TIME: Final = 2
_MAX_RENEWED: Final = 1024

_TCP, _UDP, _SCTP = b"\x06", b"\x11", b"\x84"
_IPV4, _IPV6 = b"\x08\x00", b"\x86\xdd"
_FIN_OR_RST, _SYN_AND_ACK, _SYN = b"\x05", b"\x12", b"\x02"
_INIT: Final = b"\x01"
"""The first chunk of an SCTP association (RFC 9260, section 3.3.2)."""
_FRAGMENT_HEADER: Final = 44
_TO_THIS_HOST: Final = b"\x00"
"""PACKET_HOST.  If the switch floods a frame, all nodes see it, and only one must pass it on."""


def node_id(name: str) -> bytes:
    """Return the four octets that stand for a node in the table."""
    return (zlib.crc32(name.encode("utf-8", "surrogateescape")) or 1).to_bytes(4)


@dataclass(frozen=True)
class Family:
    """The properties of one IP version."""

    name: str
    address: Type
    source: int
    """Offset of the sender's address in the header; `target`: that of the receiver."""
    target: int
    icmp: bytes
    """Protocol number of ICMP."""

    @property
    def length(self) -> int:
        """Length of an address in octets; `words`: in registers."""
        return self.address.size

    @property
    def words(self) -> int:
        return self.address.size // 4

    # The registers hold, in this order: client, its port, VIP, its port, protocol (the key of `flows`);
    # table, hash (the key of `first` and `second`); node.
    @property
    def vip(self) -> int:
        return self.words + 1

    @property
    def protocol(self) -> int:
        return 2 * self.words + 2

    @property
    def table(self) -> int:
        return self.protocol + 1

    @property
    def node(self) -> int:
        return self.protocol + 3

    @property
    def key(self) -> int:
        """Length of the key of `flows` in octets."""
        return 4 * (self.protocol + 1)


IPV4: Final = Family("4", IPV4_ADDRESS, 12, 16, b"\x01")
IPV6: Final = Family("6", IPV6_ADDRESS, 8, 24, b"\x3a")
FAMILIES: Final = (IPV4, IPV6)


def _sets_of(family: Family) -> tuple[Set, ...]:
    name, address = family.name, family.address
    port, packet = (address, PORT, PROTOCOL), (address, address, MARK, PROTOCOL)
    flow = (address, PORT, address, PORT, PROTOCOL)
    return (
        Set(f"vips{name}", (address,)),
        Set(f"services{name}", port, (MARK,)),
        Set(f"sticky{name}", port, (MARK,)),
        Set(f"flows{name}", flow, (MARK,), size=MAX_FLOWS, timeout=OPEN_TIME, dynamic=True),
        Set(f"closing{name}", flow, size=MAX_FLOWS, timeout=_CLOSE_TIME, dynamic=True),
        Set(f"reused{name}", flow, size=_MAX_RENEWED, timeout=_RENEWED_TIME, dynamic=True),
        Set(f"renewed{name}", flow, (MARK,), size=_MAX_RENEWED, timeout=_RENEWED_TIME, dynamic=True),
        Set(f"fragments{name}", packet, (MARK,), size=4096, timeout=_FRAGMENT_TIME, dynamic=True),
    )


SETS: Final = (
    Set("lease", (MARK,), timeout=600),
    Set("written", (MARK,)),
    Set("members", (MAC,)),
    Set("alive", (MARK,), counted=True),
    Set("began", (MARK,), counted=True),
    Set("macs", (INTERFACE, MARK), (MAC,)),
    Set("reached", (INTERFACE, MARK)),
    Set("own", (INTERFACE,), (MAC,)),
    Set("first", (MARK, MARK), (MARK,)),
    Set("second", (MARK, MARK), (MARK,)),
    *(made for family in FAMILIES for made in _sets_of(family)),
)
"""All sets.  `members` has the hardware addresses of other speakers' nodes, `macs` those to send to, by
interface and node, and `own` those of this node, by interface.  `written` is empty until the control plane
has written the shares."""


def service_key(address: bytes, port: int, protocol: int) -> bytes:
    """Return the key of a port in `services` and `sticky`."""
    return address + struct.pack("!HxxBxxx", port, protocol)


def flow_key(source: bytes, source_port: bytes, target: bytes, port: bytes, protocol: bytes) -> bytes:
    """Return the key of a flow in `flows`."""
    return b"".join((source, source_port, bytes(2), target, port, bytes(2), protocol, bytes(3)))


def create(transaction: Transaction, node: str) -> None:
    """Create the table, or replace its rules.  The elements of its sets stay, and so does `add_choice`."""
    transaction.add_table()
    for each in SETS:
        transaction.add_set(each)
    for family in FAMILIES:
        transaction.add_chain(f"new{family.name}")
    for name in ("send", "send4", "send6", "keep4", "keep6", "known4", "known6"):
        transaction.add_chain(name)
        transaction.clear_chain(name)
    for family in FAMILIES:
        _add_known(transaction, family)
        _add_keep(transaction, family)
    _add_send(transaction, node)


def add_choice(transaction: Transaction, modulus: int) -> None:
    """Add or replace the rules that choose the node of a new flow.

    `modulus`: number of hashes in each table of shares.
    """
    for family in FAMILIES:
        transaction.clear_chain(f"new{family.name}")
        _add_new(transaction, family, modulus)


def attach(transaction: Transaction, interface: str) -> None:
    """Let the rules see the frames of an interface."""
    chain = chain_of(interface)
    transaction.add_ingress_chain(chain, interface, PRIORITY)
    for family, kind in ((IPV4, _IPV4), (IPV6, _IPV6)):
        transaction.add_rule(
            chain,
            load_meta("protocol", 0),
            equals(0, kind),
            load(NETWORK, family.target, family.length, 0),
            find(f"vips{family.name}", 0),
            load_meta("pkttype", 0),
            equals(0, _TO_THIS_HOST),
            set_register(0, LEASE),
            find("lease", 0),
            go_to(f"known{family.name}"),
        )


def chain_of(interface: str) -> str:
    return f"from-{interface}"


def _find_number(name: str, key: int, to: int) -> bytes:
    """Look up a number in a map.

    nft(8) cannot list a rule that uses the result of a map as a key.  It can if the mark holds the result.
    """
    return b"".join((find(name, key, to), set_mark(to), load_meta("mark", to)))


def _is_usable(node: int) -> bytes:
    """Match if the node in this register can get a new flow.  It overwrites the register before that one."""
    return b"".join((load_meta("iif", node - 1), find("reached", node - 1), find("alive", node)))


_FORGET: Final = (set_register(0, bytes(4)), set_mark(0), accept())
"""Let this node's kernel have the packet, without our mark."""


def _load_key(family: Family) -> bytes:
    """Load the key of `flows`.  It does not match a fragment without ports."""
    return b"".join(
        (
            load(NETWORK, family.source, family.length, 0),
            load(TRANSPORT, 0, 2, family.words),
            load(NETWORK, family.target, family.length, family.vip),
            load(TRANSPORT, 2, 2, family.vip + family.words),
            load_meta("l4proto", family.protocol),
        )
    )


def _load_key_of_error(family: Family) -> bytes:
    """Load the key of the flow that an ICMP error is about.  The error contains the VIP's own packet."""
    inner = 8  # after the header of ICMP
    ports = inner + (20 if family is IPV4 else 40)
    next_header = inner + (9 if family is IPV4 else 6)
    return b"".join(
        (
            load(TRANSPORT, inner + family.target, family.length, 0),
            load(TRANSPORT, ports + 2, 2, family.words),
            load(TRANSPORT, inner + family.source, family.length, family.vip),
            load(TRANSPORT, ports, 2, family.vip + family.words),
            load(TRANSPORT, next_header, 1, family.protocol),
        )
    )


def _add_known(transaction: Transaction, family: Family) -> None:
    """Add the rules for packets of known flows."""
    chain, flows, node = f"known{family.name}", f"flows{family.name}", family.node
    transaction.add_rule(chain, load(LINK, 6, 6, 0), find("members", 0), accept())
    _add_fragments(transaction, family, chain)
    known = (_load_key(family), _find_number(flows, 0, node), find("alive", node))
    found, new = go_to(f"send{family.name}"), go_to(f"new{family.name}")
    protocol = load_meta("l4proto", 0)
    flags = (protocol, equals(0, _TCP), load(TRANSPORT, 13, 1, 0))
    forget = (_load_key(family), set_register(node, bytes(4)), remove(flows, 0, node))
    reused = (
        _load_key(family),
        _find_number(flows, 0, node),
        add_key(f"reused{family.name}", 0, _RENEWED_TIME),
    )
    # The first packet begins a new flow, even if an old one had the same ports.
    for begins in (
        (*flags, mask(0, 0, _SYN_AND_ACK), equals(0, _SYN)),
        (protocol, equals(0, _SCTP), load(TRANSPORT, 12, 1, 0), equals(0, _INIT)),
    ):
        transaction.add_rule(chain, *begins, *reused)
        transaction.add_rule(chain, *begins, *forget)
        transaction.add_rule(chain, *begins, new)
    ends = (*flags, mask(0, 0, _FIN_OR_RST), differs(0, b"\0"))
    closing = f"closing{family.name}"
    transaction.add_rule(
        chain, *ends, *known, update(flows, 0, node, NEW_TIME), add_key(closing, 0, _CLOSE_TIME), found
    )
    is_udp, is_other = (protocol, equals(0, _UDP)), (protocol, differs(0, _UDP))
    transaction.add_rule(chain, *is_udp, *known, update(flows, 0, node, UDP_TIME), found)
    transaction.add_rule(
        chain, *is_other, *known, misses(closing, 0), update(flows, 0, node, OPEN_TIME), found
    )
    transaction.add_rule(chain, *is_other, *known, found)
    # If the node of a UDP flow has died, the flow stays with the next one.
    transaction.add_rule(chain, *is_udp, *forget)
    transaction.add_rule(chain, new)


def _add_keep(transaction: Transaction, family: Family) -> None:
    """Add the rules that remember the node in the mark for a new flow."""
    chain, node, send = f"keep{family.name}", family.node, go_to(f"send{family.name}")
    remember = update(f"flows{family.name}", 0, node, NEW_TIME)
    chosen = (_load_key(family), load_meta("mark", node))
    renew = update(f"renewed{family.name}", 0, node, _RENEWED_TIME)
    transaction.add_rule(chain, *chosen, find(f"reused{family.name}", 0), renew)
    transaction.add_rule(chain, *chosen, remember, send)
    transaction.add_rule(chain, send)  # because `flows` is full


def _add_fragments(transaction: Transaction, family: Family, chain: str) -> None:
    """Add the rules for fragments without ports.  `_add_send` adds the first fragment to `fragments`."""
    offset = _load_offset(family)
    last = 2 * family.words + 2
    transaction.add_rule(
        chain,
        *offset,
        mask(0, 0, b"\x1f\xff" if family is IPV4 else b"\xff\xf8"),
        differs(0, b"\0\0"),
        _load_packet(family),
        find(f"fragments{family.name}", 0, last),
        set_mark(last),
        go_to("send"),
    )
    transaction.add_rule(
        chain,
        *offset,
        mask(0, 0, b"\x1f\xff" if family is IPV4 else b"\xff\xf8"),
        differs(0, b"\0\0"),
        accept(),
    )


def _load_offset(family: Family) -> tuple[bytes, ...]:
    """Load the field that says which part of a packet a fragment is."""
    if family is IPV4:
        return (load(NETWORK, 6, 2, 0),)
    return (load_ipv6_header(_FRAGMENT_HEADER, 2, 2, 0),)


def _load_packet(family: Family) -> bytes:
    """Load the key of `fragments`: sender, receiver, identification, protocol."""
    number = 2 * family.words
    identification = (
        load(NETWORK, 4, 2, number) if family is IPV4 else load_ipv6_header(_FRAGMENT_HEADER, 4, 4, number)
    )
    return b"".join(
        (
            load(NETWORK, family.source, family.length, 0),
            load(NETWORK, family.target, family.length, family.words),
            identification,
            load_meta("l4proto", number + 1),
        )
    )


def _add_new(transaction: Transaction, family: Family, modulus: int) -> None:
    """Add the rules that choose the node of a flow."""
    chain, flows, node = f"new{family.name}", f"flows{family.name}", family.node
    send = go_to(f"send{family.name}")

    def choose(shares: str) -> bytes:
        return b"".join(
            (
                _find_number(f"services{family.name}", family.vip, family.table),
                hash_registers(0, family.key, modulus, family.table + 1),
                _find_number(shares, family.table, node),
                _is_usable(node),
            )
        )

    is_error = (load_meta("l4proto", 0), equals(0, family.icmp), _load_key_of_error(family))
    transaction.add_rule(chain, *is_error, _find_number(flows, 0, node), find("alive", node), send)
    for shares in SHARES:
        transaction.add_rule(chain, *is_error, choose(shares), send)
    for shares in SHARES:
        chosen = (_load_key(family), choose(shares), find("began", node))
        transaction.add_rule(chain, *chosen, go_to(f"keep{family.name}"))
    _add_sticky(transaction, family, modulus)
    transaction.add_rule(chain, *_FORGET)


def _add_sticky(transaction: Transaction, family: Family, modulus: int) -> None:
    """Add the rules for Services with `sessionAffinity: ClientIP`."""
    chain, flows, node = f"new{family.name}", f"flows{family.name}", family.node
    port = family.vip + family.words
    client = (
        _load_key(family),
        _find_number(f"sticky{family.name}", family.vip, family.table),
        set_register(family.words, bytes(2)),
    )
    remember = update(flows, 0, node, AFFINITY_TIME)
    keep = go_to(f"keep{family.name}")
    transaction.add_rule(chain, *client, _find_number(flows, 0, node), _is_usable(node), remember, keep)
    # The hash is the same for all ports, so that Services on the same nodes send a client to the same one.
    hashed = (set_register(port, bytes(2)), hash_registers(0, family.key, modulus, family.table + 1))
    for shares in SHARES:
        chosen = (_find_number(shares, family.table, node), _is_usable(node), find("began", node))
        replace = (load(TRANSPORT, 2, 2, port), remove(flows, 0, node), remember)
        transaction.add_rule(chain, *client, *hashed, *chosen, *replace, keep)
        transaction.add_rule(chain, *client, *hashed, *chosen, keep)  # because `flows` is full


def _add_send(transaction: Transaction, node: str) -> None:
    """Add the rules that send a packet to the node in its mark."""
    for family in FAMILIES:
        last = 2 * family.words + 2
        more = b"\x20\x00" if family is IPV4 else b"\x00\x01"
        transaction.add_rule(
            f"send{family.name}",
            *_load_offset(family),
            mask(0, 0, more),
            equals(0, more),
            _load_packet(family),
            load_meta("mark", last),
            update(f"fragments{family.name}", 0, last, _FRAGMENT_TIME),
        )
        transaction.add_rule(f"send{family.name}", go_to("send"))
    transaction.add_rule("send", load_meta("mark", 0), equals(0, node_id(node)), *_FORGET)
    transaction.add_rule(
        "send",
        load_meta("iif", 0),
        load_meta("mark", 1),
        find("macs", 0, 2),
        store(LINK, 0, 6, 2),
        find("own", 0, 2),
        store(LINK, 6, 6, 2),
        send_through(0),
    )
    transaction.add_rule("send", *_FORGET)
