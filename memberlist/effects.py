"""The effects that `Core` returns, such as a packet to send.  The driver or a simulation carries them out.

`Core` is the gossip protocol of one member, without I/O.  A *push/pull* is an exchange of whole member lists,
and a *stream* is a TCP connection.  The last two effects serve the fast failure detector, which notices a
failed host by ICMP pings, and an ended process by its closed TCP connection.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import TypeAlias

from memberlist.events import MemberEvent, UserMessage
from memberlist.failover_time import HostTiming
from memberlist.wire.messages import Address, PacketMessage, Ping


@dataclass(frozen=True, slots=True)
class SendPacket:
    """Send one datagram."""

    to: Address
    parts: tuple[PacketMessage | bytes, ...]
    """The messages.  Those of type `bytes` are encoded already."""
    crc: bool = False
    """True if the datagram must contain a checksum."""


@dataclass(frozen=True, slots=True)
class StartPushPull:
    """Exchange the member list with this member over TCP.  Pass the reply to `Core.merge`."""

    to: Address


@dataclass(frozen=True, slots=True)
class StartStreamPing:
    """Ping over TCP.  Report a reply that comes before `deadline_at` to `Core.stream_acked`."""

    to: Address
    ping: Ping
    deadline_at: float


@dataclass(frozen=True, slots=True)
class Notify:
    """Report an event to the application."""

    event: MemberEvent | UserMessage


@dataclass(frozen=True, slots=True)
class BroadcastFinished:
    """Report that a gossiped message was sent as often as planned."""

    token: int  # the number that `Core.update` or `Core.leave` has returned for the message


@dataclass(frozen=True, slots=True)
class PingAcked:
    """Report the reply to a ping that `Core.ping` has sent.  It came after `rtt` seconds."""

    seq_no: int
    rtt: float


@dataclass(frozen=True, slots=True)
class MonitorHosts:
    """Ping the hosts with these IP addresses, and no others.  Pass the reports to `Core.host_reported`."""

    addresses: Mapping[str, HostTiming]  # each with the interval of its pings, and when it counts as silent


@dataclass(frozen=True, slots=True)
class KeepConnections:
    """Keep an idle TCP connection to each of these members, and to no others.

    Report the start and the end of each connection to `Core.connection_changed`.
    """

    addresses: tuple[Address, ...]


Effect: TypeAlias = (
    SendPacket
    | StartPushPull
    | StartStreamPing
    | Notify
    | BroadcastFinished
    | PingAcked
    | MonitorHosts
    | KeepConnections
)
