"""One entry of the member table, and conversions of its address between text and bytes."""

from __future__ import annotations

import socket
from dataclasses import dataclass, field
from typing import Final

from memberlist.events import Node
from memberlist.swim.timing import LONG_AGO
from memberlist.wire.messages import Address, Alive, IndirectPing, Ping, PushNodeState, State

IPV4_MAPPED_PREFIX: Final = bytes(10) + b"\xff\xff"
"""First bytes of an IPv4-mapped IPv6 address (RFC 4291)."""


def address_text(addr: bytes) -> str:
    """Return an address of 4 or 16 bytes as text.  Raises ValueError for another length.

    An IPv4-mapped IPv6 address is returned as an IPv4 address.
    """
    if len(addr) not in (4, 16):
        raise ValueError(f"an address of {len(addr)} bytes")
    if len(addr) == 4:
        return socket.inet_ntop(socket.AF_INET, addr)
    if addr.startswith(IPV4_MAPPED_PREFIX):
        return socket.inet_ntop(socket.AF_INET, addr[12:])
    return socket.inet_ntop(socket.AF_INET6, addr)


@dataclass(slots=True, kw_only=True, eq=False)
class MemberEntry:
    """The entry of one member in the member table."""

    name: str
    addr: bytes
    """The address in 4 or 16 bytes, exactly as received.  hashicorp/memberlist takes an IPv4 address in 4
    bytes and the same one in 16 bytes for two different addresses."""
    port: int
    meta: bytes | None
    """The metadata of the member's application."""
    vsn: bytes
    """Six bytes: the lowest, highest and current protocol version, and the same for the application."""
    incarnation: int
    """The version number of the member's state.  Only the member raises it, for example to refute a
    suspicion.
    """
    state: State
    changed_at: float
    unreachable: bool = False
    """True if the fast failure detector cannot reach the member.  SWIM declares it dead seconds later."""
    grace_period_until: float = LONG_AGO
    """Before this time, missed pings alone are no reason to suspect the member: it or the local member has
    just been reconnected, and is busy with queued packets.
    """
    former: tuple[bytes, int] = (b"", 0)
    """The member's previous address and port, so that an old message that names them is no name conflict."""
    conflict: tuple[bytes, int, float] = (b"", 0, 0.0)
    """Address and port of the last other host that used this member's name, and the time of the report."""
    rtt: float = 0.0
    """Smoothed round-trip time of direct probes in seconds (RFC 6298).  0 before the first reply."""
    piggyback_at: float = -1e18
    """Time of the last ack with broadcasts to this member.  One pinger must not get all their retransmits."""
    ip_and_port: Address = field(init=False)
    """Address and port for packets to this member."""

    def __post_init__(self) -> None:
        self.move(self.addr, self.port)

    def move(self, addr: bytes, port: int) -> None:
        self.addr, self.port = addr, port
        self.ip_and_port = (address_text(addr), port)

    @property
    def is_dead_or_left(self) -> bool:
        return self.state in (State.DEAD, State.LEFT)

    @property
    def reachable(self) -> bool:
        return not self.unreachable and not self.is_dead_or_left

    def add_rtt(self, rtt: float) -> None:
        self.rtt = self.rtt + (rtt - self.rtt) / 8 if self.rtt else rtt

    def speaks_protocol(self, version: int) -> bool:
        """Return True if the member supports this protocol version.

        Version 3 added TCP pings, version 4 nacks, and version 5 checksums.
        """
        return len(self.vsn) > 1 and self.vsn[1] >= version

    def node(self) -> Node:
        return Node(
            name=self.name,
            address=self.ip_and_port[0],
            port=self.port,
            state=self.state,
            reachable=self.reachable,
            incarnation=self.incarnation,
            meta=self.meta,
            changed_at=self.changed_at,
        )

    def alive_message(self) -> Alive:
        """Return the message that announces this member."""
        return Alive(
            incarnation=self.incarnation,
            node=self.name,
            addr=self.addr,
            port=self.port,
            meta=self.meta,
            vsn=self.vsn,
        )

    def push_state(self) -> PushNodeState:
        """Return the member's entry for a push/pull, the exchange of whole member lists over TCP."""
        return PushNodeState(
            name=self.name,
            addr=self.addr,
            port=self.port,
            incarnation=self.incarnation,
            state=int(self.state),
            meta=self.meta,
            vsn=self.vsn,
        )


def remote_node(state: PushNodeState) -> Node:
    """Return the description of a member from an entry of a push/pull."""
    return Node(
        name=state.name,
        address=address_text(state.addr),
        port=state.port,
        state=State(state.state) if state.state in tuple(State) else State.DEAD,
        reachable=state.state in (State.ALIVE, State.SUSPECT),
        incarnation=state.incarnation,
        meta=state.meta,
        changed_at=0.0,
    )


def return_address(message: Ping | IndirectPing, source: Address) -> Address:
    """Return the address for the reply: the one in the message if it has one, else the packet's source.

    Address translation can change the packet's source.
    """
    if len(message.source_addr) in (4, 16) and message.source_port:
        return (address_text(message.source_addr), message.source_port)
    return source
