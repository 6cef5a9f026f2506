"""The effects that `DataPlaneCore` yields in addition to those of `ownership/effects.py`.

The core does no I/O.  An effect is its instruction to do some, which `dataplane.py` carries out.

Methods named below belong to the core.  A *self-check* is an ARP request for a VIP.  Its *control* is a
unicast request for another node's own address, which shows whether the LAN carries ARP.  A *snapshot* is the
complete present state of one kind, for the control plane.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from collections.abc import Set as AbstractSet
from enum import Enum, auto
from typing import TypeAlias

from msgspec import Struct

from speaker.dataplane.l2.links import Interfaces
from speaker.dataplane.ownership.effects import Effect as OwnershipEffect
from speaker.dataplane.peers.mac_table import MemberMacs
from speaker.dataplane.peers.pinger import Target
from speaker.dataplane.peers.reboots import CheckPort
from speaker.dataplane.peers.view import PingNode
from speaker.dataplane.self_check.monitor import Query


class Command(Enum):
    """The effects without arguments."""

    FLUSH_GRATUITOUS = auto()
    """Send the frames that `AnnounceTakeover` and `RepeatGratuitous` have queued now, and not in the next
    turn of the event loop.
    """
    REPLY_TO_PENDING = auto()
    """Reply to the ARP and NDP requests that wait in the sockets."""
    READ_PING_REPLIES = auto()
    """Pass the replies to `PingNode` that have arrived to `handle_ping_reply`."""
    READ_FRAME_COUNTER = auto()
    """Pass the number of received frames to `handle_frame_count`.  It shows whether this node is cut off."""
    READ_LINKS = auto()
    """Read the interfaces again, because one that had failed has worked for a second, and is usable."""
    CHECKPOINT = auto()
    """Let other tasks run before the next effect."""


class Snapshot(Enum):
    """Send this snapshot to the control plane, because it has changed."""

    MEMBERS = "members"
    ADDRESSES = "addresses"
    HEALTH = "health"
    VIPS = "vips"
    VIP_CHANGES = "vip_changes"
    """Only the VIPs whose frame counters or results of self-checks have changed."""


class PublishMetadata(Struct, frozen=True):
    """Replace this member's gossip metadata, and send it to all members."""

    encoded: bytes


class NoteOverwritten(Struct, frozen=True):
    """Send a VIP's next `RepeatGratuitous` at once, because another speaker has announced the VIP."""

    address: str


class SetPingedAddresses(Struct, frozen=True):
    """Close the sockets of `PingNode` for all addresses but these."""

    addresses: frozenset[bytes]


class ResolveNode(Struct, frozen=True):
    """Send an ARP or NDP request for another node.  Pass a control's reply to `handle_control_reply`."""

    target: Target
    """Without a MAC address, all hosts get the request."""
    interfaces: Interfaces = None
    """The interfaces to send on; None means all."""


class SendSelfCheck(Struct, frozen=True):
    """Send an ARP request for a VIP, to see who replies.  Once it is sent, call `handle_self_check_sent`."""

    query: Query


class SetPacketFilter(Struct, frozen=True):
    """Let the kernel drop all frames that are neither about VIPs nor replies to controls."""

    vip_blocks: Mapping[int, AbstractSet[int]]
    """The blocks of 8 addresses with VIPs, each as its last 32 bits // 8, by the address length in bytes."""
    control_addresses: frozenset[bytes]
    """The IP addresses of the nodes that get a control."""


class SetMemberMacs(Struct, frozen=True):
    """Use these MAC addresses to tell other speakers from other hosts."""

    members: Collection[MemberMacs]


class MarkNodesLost(Struct, frozen=True):
    """Tell the BPF program that forwards connections between nodes that these nodes have failed."""

    names: AbstractSet[str]


Effect: TypeAlias = (
    OwnershipEffect
    | Command
    | Snapshot
    | PublishMetadata
    | NoteOverwritten
    | PingNode
    | CheckPort
    | SetPingedAddresses
    | ResolveNode
    | SendSelfCheck
    | SetPacketFilter
    | SetMemberMacs
    | MarkNodesLost
)
Effects: TypeAlias = Iterator[Effect]
