"""The nftables rules that keep each connection on its node.  docs/architecture.md explains the method.

They see each frame for a VIP before the rest of the kernel does:

    a connection in `mine`       this node's kernel gets the packet
    a first packet               this node's kernel gets it, or with --balance the node of its share
    any other packet             goes to the best guess.  A node that does not have the connection sends it
                                 back, and this node asks the next one.  `moved` remembers the last.
    no node has it, or in doubt  as a first packet

A frame between two nodes has a `Signal` as its TTL.  Only the node that got the packet from the client passes
it on, and its list of nodes has an end.  The TTL never grows.  So no frame can circle.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import product
from typing import Final, TypeAlias

from crier.net.nftables import (
    EGRESS,
    FORWARD,
    INGRESS,
    LINK,
    TRANSPORT,
    Transaction,
    accept,
    come_back,
    count,
    drop,
    equals,
    find,
    go_to,
    hash_registers,
    is_above,
    is_below,
    jump,
    limit,
    load,
    load_meta,
    misses,
    remove,
    send_through,
    store,
    update,
)
from crier.net.packets import ACK, RST, SYN
from speaker.connections.matches import (
    BEGINNINGS,
    ENDING,
    INTERFACE,
    NO_CONNECTION,
    NO_UDP,
    RECEIVER,
    SCTP,
    SENDER,
    TCP,
    UDP,
    VALUE,
    Flow,
    Packet,
    address_to,
    has_flags,
)
from speaker.connections.sets import FAMILIES, Family
from speaker.connections.shares import first_row

PRIORITY: Final = -500
QUESTIONS: Final = (20_000, 250_000)
"""Largest number of questions a second and at once, for each IP version."""
UDP_QUESTIONS: Final = (2_000, 20_000)
"""The same for UDP.  It has no first packet, so each new flow causes a search."""
PINGS: Final = (1_000, 1_000)
TEST_PORTS: Final = 0xFF00
"""The lowest source port of the SYNs with which speakers test each other's nodes."""

# Seconds without a packet after which the kernel forgets an element.  A search finds a forgotten flow again,
# as long as the node that serves it knows it.
_OPENING_TIME: Final = 3
_CLOSING_TIME: Final = 60
_MOVED_TIME: Final = 60
_SCTP_TIME: Final = 210
_UDP_TIMES: Final = (30, 120)
"""After the first packet, and after later ones.  These are conntrack's times, as for SCTP and after a FIN."""
_AFFINITY_TIME: Final = 10800
"""The default of Kubernetes for `sessionAffinity: ClientIP`."""
_MOMENT: Final = 2
_DOUBT_TIME: Final = 10

_TO_THIS_HOST: Final = load_meta("pkttype", 0) + equals(0, b"\0")
"""A switch floods the frames for a dead node.  If all nodes passed them on, they would multiply."""
_TO_ITSELF: Final = address_to("own", INTERFACE)
_FROM_ITSELF: Final = INTERFACE + find("own", 0, VALUE) + store(LINK, 6, 6, VALUE)
_TO_PEER: Final = RECEIVER + find("peers", 0)
_IT_ANSWERS: Final = RECEIVER + find("answers", 0)
_NO_DOUBT: Final = INTERFACE + misses("doubt", 0)
"""After a set was full, an unknown connection may be this node's own.  It must not wait for a silent node."""
_DOUBT: Final = INTERFACE + update("doubt", 0, _DOUBT_TIME)
_NODE: Final = load(LINK, 0, 6, VALUE)
_NOTE_TEST: Final = load(TRANSPORT, 8, 4, 0) + update("heard", 0, _MOMENT) + drop()

Rule: TypeAlias = tuple[bytes, ...]


class Signal(enum.IntEnum):
    """The TTL of a frame between two nodes.  A client's packet with such a TTL is not passed on."""

    TAKE = 9
    """Serve this packet."""
    ASK = 10
    """Serve it if you have its connection.  Otherwise send it back with `NO`."""
    NO = 11
    ASK_LAST = 12
    """The same on the way through the whole list.  The first way begins at a guess, which can be anywhere."""
    NO_LAST = 13
    TEST = 14
    """Send it back with `TESTED`."""
    TESTED = 15


@dataclass(frozen=True)
class Rules:
    """Everything that the rules depend on."""

    links: tuple[tuple[int, str], ...]
    """Index and name of each interface."""
    open_time: int
    """Seconds without a packet after which an open TCP connection is forgotten."""
    sizes: tuple[int, ...] = ()
    """The sizes of the tables of shares; none without --balance."""
    needed_for: int = 0
    """If not 0, `needed` has an element for so many seconds after a connection has needed the rules."""


def add_rules(transaction: Transaction, rules: Rules, *, egress: bool) -> None:
    """Add all chains of the table that sees the frames.  `egress` needs Linux 5.16."""
    versions = [_Chains(family, rules) for family in FAMILIES]
    chains = {name: found for version in versions for name, found in version.make().items()}
    for name in chains:
        transaction.add_chain(name)
    for index, interface in rules.links:
        transaction.add_hook(f"from-{index}", INGRESS, PRIORITY, interface)
        chains[f"from-{index}"] = [rule for version in versions for rule in version.arrive()]
        if egress:
            transaction.add_hook(f"to-{index}", EGRESS, PRIORITY, interface)
            chains[f"to-{index}"] = [version.leave() for version in versions]
    for name, found in chains.items():
        for rule in found:
            transaction.add_rule(name, *rule)


def add_stray_rules(transaction: Transaction) -> None:
    """Add the rules that drop a packet for a VIP which no Service has taken, before it returns to the LAN.

    They come after kube-proxy, so they need to know no port.
    """
    transaction.add_hook("forward", FORWARD, 0)
    for family, number in zip(FAMILIES, (b"\x02", b"\x0a"), strict=True):
        for_vip = load_meta("nfproto", 0), equals(0, number), Packet(family).flow.load_vip(0)
        on_lan = INTERFACE, find("lease", 0), load_meta("oif", 0), find("lease", 0)
        transaction.add_rule("forward", *for_vip, find(f"vips{family.name}", 0), *on_lan, drop())


class _Chains:
    """The chains of one IP version.  Each method that `make` names yields the rules of one chain."""

    def __init__(self, family: Family, rules: Rules) -> None:
        self._family, self._rules, self._spreads = family, rules, bool(rules.sizes)
        self._packet = Packet(family)
        self._flow = self._packet.flow

    def make(self) -> dict[str, list[Rule]]:
        chains: dict[str, Iterable[Rule]] = {
            "vip": self._vip(), "signal": self._signal(), "asked": self._asked(), "claim": self._claim(),
            "open": self._open(), "close": self._close(), "take": self._take(), "begin": self._begin(),
            "first": self._first(), "guess": self._guess(), "pass": self._pass(), "next": self._next(),
            "ask": self._ask(), "give-up": self._give_up(), "send": self._send(), "icmp": self._icmp(),
        }  # fmt: skip
        if self._spreads:
            chains["datagram"] = self._datagram()
            chains["choose"] = self._choose(self._flow)
            chains["choose-for-error"] = self._choose(self._packet.error)
        return {name + self._family.name: list(rules) for name, rules in chains.items()}

    # -------------------------------------------------------------------------------------- parts of rules

    def _name(self, name: str) -> str:
        return name + self._family.name

    def _to(self, chain: str) -> bytes:
        return go_to(self._name(chain))

    def _call(self, chain: str) -> bytes:
        return jump(self._name(chain))

    def _is_in(self, name: str, key: bytes = b"") -> bytes:
        return (key or self._flow.key) + find(self._name(name), 0)

    def _keep(self, name: str, seconds: int) -> bytes:
        return self._flow.key + update(self._name(name), 0, seconds)

    def _forget(self, key: bytes, *names: str) -> bytes:
        return b"".join(key + remove(self._name(name), 0) for name in names)

    def _keep_node(self, name: str, key: bytes, seconds: int) -> bytes:
        return key + _NODE + update(self._name(name), 0, seconds, VALUE)

    def _forget_node(self, name: str, key: bytes) -> bytes:
        return key + _NODE + remove(self._name(name), 0, VALUE)

    def _count(self, name: str, *conditions: bytes) -> Iterator[Rule]:
        """Count the packet for the node to which it goes."""
        if self._spreads:
            yield *conditions, load(LINK, 0, 6, 0), find(name, 0)

    def _note_need(self, *conditions: bytes) -> Iterator[Rule]:
        if self._rules.needed_for:
            yield *conditions, INTERFACE, update("needed", 0, self._rules.needed_for)

    def _leave_with(self, ttl: Signal | None = None) -> bytes:
        """Send the frame.  It gets this node's source address, so switches learn nothing wrong."""
        signal = b"" if ttl is None else self._packet.set_ttl(ttl)
        return signal + _FROM_ITSELF + INTERFACE + send_through(0)

    def _return_with(self, ttl: Signal | None = None) -> bytes:
        return load(LINK, 6, 6, 0) + store(LINK, 0, 6, 0) + self._leave_with(ttl)

    # ------------------------------------------------------------------------------------------- the hooks

    def arrive(self) -> Iterator[Rule]:
        # A frame with a VLAN tag has another type here.  It comes again, on the interface of its VLAN.
        is_ours = load(LINK, 12, 2, 0), equals(0, self._family.ether_type)
        works = _TO_THIS_HOST, INTERFACE, find("lease", 0)
        yield *is_ours, self._is_in("vips", self._flow.load_vip(0)), *works, self._to("vip")
        if self._spreads:
            for_test = load(TRANSPORT, 2, 2, 0), is_above(0, (TEST_PORTS - 1).to_bytes(2))
            from_vip = self._is_in("vips", self._packet.answer.load_vip(0))
            yield *is_ours, has_flags(SYN | ACK, SYN | ACK), *for_test, from_vip, *works, _NOTE_TEST

    def leave(self) -> Rule:
        """Forget a connection that the server resets."""
        answer = self._packet.answer
        is_ours = load_meta("protocol", 0), equals(0, self._family.ether_type), has_flags(RST, RST)
        forget = self._forget(answer.key, "opening", "mine", "closing")
        return *is_ours, self._is_in("vips", answer.load_vip(0)), forget

    def _vip(self) -> Iterator[Rule]:
        packet = self._packet
        yield packet.ttl, is_below(0, bytes((max(Signal) + 1,))), self._to("signal")
        follows = address_to(self._name("fragments"), packet.fragment)
        yield packet.later_fragment, follows, self._leave_with(Signal.TAKE)
        yield packet.later_fragment, accept()
        yield packet.first_fragment, self._forget_node("fragments", packet.fragment)
        for begins in BEGINNINGS:
            yield begins, self._to("first")
        yield from self._count("packets", self._is_in("mine"))
        yield self._is_in("mine"), self._to("open")
        yield packet.icmp, self._to("icmp")
        if self._spreads:
            yield UDP, self._is_in("spread", self._flow.port), self._to("datagram")
        yield NO_CONNECTION, accept()
        yield (self._call("claim"),)
        yield (self._to("guess"),)

    def _datagram(self) -> Iterator[Rule]:
        yield from self._count("packets", self._is_in("streams"))
        yield (self._call("claim"),)
        yield (self._to("guess"),)

    def _icmp(self) -> Iterator[Rule]:
        """Answer a ping.  Pass an error on to the node of the connection that it is about."""
        packet, error = self._packet, self._packet.error
        yield packet.first_fragment, accept()
        is_served = self._is_in("pinged", self._flow.load_vip(0))
        yield packet.ping, is_served, limit(*PINGS), packet.make_pong(), self._return_with()
        for is_error in packet.errors:
            for name in ("mine", "closing", "streams"):
                yield is_error, self._is_in(name, error.key), accept()
            yield (
                is_error,
                address_to(self._name("moved"), error.key),
                _TO_PEER,
                self._leave_with(Signal.TAKE),
            )
            if self._spreads:
                yield is_error, self._call("choose-for-error")
                yield _TO_PEER, self._leave_with(Signal.TAKE)
        yield (self._to("take"),)

    # --------------------------------------------------------------------------- this node serves the packet

    def _claim(self) -> Iterator[Rule]:
        """Accept the packet if this node has its flow."""
        yield self._is_in("mine"), self._to("open")
        yield self._is_in("opening"), self._to("open")
        yield self._is_in("closing"), self._to("close")
        if self._spreads:
            has_endpoint = self._flow.port + misses(self._name("gone"), 0)
            yield self._is_in("streams"), has_endpoint, self._keep("streams", _UDP_TIMES[1]), accept()

    def _open(self) -> Iterator[Rule]:
        yield ENDING, self._to("close")
        yield SCTP, self._keep("mine", _SCTP_TIME), accept()
        yield self._keep("mine", self._rules.open_time), accept()
        yield count("mine-full"), _DOUBT
        yield (self._to("begin"),)

    def _close(self) -> Iterator[Rule]:
        """After its FIN, the client may still receive a download, and acknowledge it."""
        yield (self._forget(self._flow.key, "opening", "mine"),)
        yield has_flags(RST, RST), self._forget(self._flow.key, "closing"), accept()
        yield self._keep("closing", _CLOSING_TIME), accept()
        yield count("closing-full"), accept()

    def _begin(self) -> Iterator[Rule]:
        """Wait for a second packet, so that a flood of SYNs does not fill `mine`."""
        yield self._keep("opening", _OPENING_TIME), accept()
        yield count("opening-full"), _DOUBT
        yield (accept(),)

    def _take(self) -> Iterator[Rule]:
        yield (_TO_ITSELF,)
        yield self._packet.later_fragment, accept()
        for begins in BEGINNINGS:
            yield begins, self._forget(self._flow.key, "closing"), self._to("begin")
        yield (self._call("claim"),)
        if self._spreads:
            is_spread = UDP + self._is_in("spread", self._flow.port)
            yield is_spread, self._keep("streams", _UDP_TIMES[0]), accept()
            yield is_spread, count("streams-full")
        yield NO_CONNECTION, accept()
        yield ENDING, self._to("close")
        yield (self._to("begin"),)

    # ------------------------------------------------------------------------------ frames of other nodes

    def _signal(self) -> Iterator[Rule]:
        packet = self._packet
        yield load(LINK, 6, 6, 0), misses("members", 0), self._to("take")
        yield packet.has_ttl(Signal.ASK), self._to("asked")
        yield packet.has_ttl(Signal.ASK_LAST), self._to("asked")
        yield packet.has_ttl(Signal.NO), packet.set_ttl(Signal.ASK), self._to("next")
        yield packet.has_ttl(Signal.NO_LAST), packet.set_ttl(Signal.ASK_LAST), self._to("next")
        yield packet.has_ttl(Signal.TEST), self._return_with(Signal.TESTED)
        yield packet.has_ttl(Signal.TESTED), TCP, _NOTE_TEST
        yield (self._to("take"),)

    def _asked(self) -> Iterator[Rule]:
        yield from self._note_need(self._is_in("mine"))
        yield (self._call("claim"),)
        yield self._packet.has_ttl(Signal.ASK), self._return_with(Signal.NO)
        yield (self._return_with(Signal.NO_LAST),)

    # -------------------------------------------------------------------------- this node looks for a node

    def _first(self) -> Iterator[Rule]:
        """Begin a new connection, even if an old one had the same ports."""
        key = self._flow.key
        yield (self._forget_node("moved", key),)
        if self._spreads:
            yield (self._call("choose"),)
            yield from self._count("began")
            yield from self._count("packets")
            forget = self._forget(key, "opening", "mine", "closing")
            yield _TO_PEER, forget, self._packet.set_ttl(Signal.TAKE), self._to("send")
        yield (self._to("take"),)

    def _guess(self) -> Iterator[Rule]:
        flow, packet = self._flow, self._packet
        remembered = address_to(self._name("moved"), flow.key)
        again = self._keep_node("moved", flow.key, _MOVED_TIME) + self._to("pass")
        yield NO_UDP, remembered, _TO_PEER, again
        if self._spreads:
            yield UDP, remembered, _IT_ANSWERS, again
            yield self._is_in("busy", flow.port), self._to("give-up")
            yield (self._call("choose"),)
            yield _TO_PEER, self._to("pass")
        former = address_to(self._name("former"), flow.load_vip(0)) + address_to("macs", RECEIVER)
        yield NO_UDP, _NO_DOUBT, former, packet.set_ttl(Signal.ASK), self._to("ask")
        yield packet.set_ttl(Signal.ASK_LAST), _FROM_ITSELF, self._to("next")

    def _pass(self) -> Iterator[Rule]:
        yield from self._count("packets")
        yield from self._note_need()
        yield self._packet.set_ttl(Signal.ASK), self._to("send")

    def _next(self) -> Iterator[Rule]:
        """Ask the node after the one that has sent the frame.  Silent ones come last, and never for UDP.

        The first way goes on from the guess.  If it began again at the first node, the packets of a fast flow
        would pull `moved` back to this node again and again.
        """
        packet, following = self._packet, address_to("next", SENDER)
        yield packet.first_fragment, self._to("give-up")  # the other fragments cannot follow a search
        yield following, _IT_ANSWERS, self._to("ask")
        yield packet.has_ttl(Signal.ASK), packet.set_ttl(Signal.ASK_LAST), _FROM_ITSELF
        yield following, _IT_ANSWERS, self._to("ask")
        yield NO_UDP, _NO_DOUBT, following, self._to("ask")
        yield (self._to("give-up"),)

    def _ask(self) -> Iterator[Rule]:
        key = self._flow.key
        yield NO_UDP, limit(*QUESTIONS, over=True), count("not-asked"), self._to("give-up")
        if self._spreads:
            is_busy = self._flow.port + update(self._name("busy"), 0, _MOMENT)
            yield UDP, limit(*UDP_QUESTIONS, over=True), is_busy, self._to("give-up")
        yield count("questions"), self._forget_node("moved", key)
        yield self._keep_node("moved", key, _MOVED_TIME), self._to("send")
        yield count("moved-full"), self._to("send")

    def _give_up(self) -> Iterator[Rule]:
        """Give the packet to the node that would get a first one.  Its set may have been full."""
        yield self._forget_node("moved", self._flow.key), self._packet.set_ttl(Signal.TAKE)
        if self._spreads:
            yield (self._call("choose"),)
            yield from self._count("began", UDP)
            yield _TO_PEER, self._to("send")
        yield (self._to("take"),)

    def _send(self) -> Iterator[Rule]:
        """Later fragments have no ports, and follow the first.  If `fragments` is full, all stay here."""
        packet = self._packet
        remember = self._keep_node("fragments", packet.fragment, _MOMENT)
        yield packet.first_fragment, remember, self._leave_with(Signal.TAKE)
        yield packet.first_fragment, count("fragments-full"), self._to("take")
        yield (self._leave_with(),)

    def _choose(self, flow: Flow) -> Iterator[Rule]:
        """Address the frame to the node whose share it is, or else to this node."""
        words, tables = self._family.words, [*product(("first", "second"), self._rules.sizes)]
        is_ready = RECEIVER + find("ready", 0)
        done = address_to("macs", RECEIVER) + come_back()

        def find_share(ports: str, shares: str, size: int, hashed: bytes, length: int) -> bytes:
            # `hashed` uses the registers from 0, so the key comes after it.
            row = hashed + hash_registers(0, 4 * length, size, first_row(size), VALUE + 2) + _NODE
            node = find(shares, VALUE, 0) + store(LINK, 0, 6, 0)
            return address_to(self._name(ports), flow.port) + row + node + is_ready

        for shares, size in tables:
            yield find_share("services", shares, size, flow.key, 2 * words + 3), done
        # The client's node waits in the registers after those of the port, while the frame carries the table.
        table = address_to(self._name("sticky"), flow.port) + load(LINK, 0, 6, 6)
        still_serves = load(LINK, 0, 6, 8) + table + find("sharing", 6) + store(LINK, 0, 6, 8)
        keep = self._keep_node("clients", flow.client, _AFFINITY_TIME)
        yield address_to(self._name("clients"), flow.client), still_serves, is_ready, keep, done
        for shares, size in tables:
            # The hash is the same for all ports, so that Services on the same nodes send a client to one.
            chosen = find_share("sticky", shares, size, flow.load_client(0) + flow.load_vip(words), 2 * words)
            yield chosen, self._forget_node("clients", flow.client), keep, done
            yield chosen, count("clients-full"), done
        yield (_TO_ITSELF,)
