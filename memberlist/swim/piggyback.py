"""Sends queued broadcasts, in gossip packets or piggybacked on other packets.

A *broadcast* is a message that must reach all members, such as a suspicion.  A *compound message* packs
several messages into one packet, with a header of 2 bytes.  The *delegate*, which has the application's
hooks, may add user messages.
"""

from __future__ import annotations

from typing import Final

from memberlist.broadcasts import Broadcasts
from memberlist.config import Config
from memberlist.delegate import SafeDelegate
from memberlist.effects import SendPacket
from memberlist.swim import timing
from memberlist.swim.entry import MemberEntry
from memberlist.swim.table import MemberTable
from memberlist.wire import codec
from memberlist.wire.keyring import OVERHEAD
from memberlist.wire.messages import Address, PacketMessage, State, User
from memberlist.wire.packet import MAX_PARTS, split

PART_OVERHEAD: Final = 2
"""Bytes that a compound message adds to each message in it."""
USER_OVERHEAD: Final = 3
"""Bytes that a compound message adds to each user message in it, the message type included."""


class Piggyback:
    """Fills packets with messages from the broadcast queue."""

    def __init__(self, config: Config, table: MemberTable, delegate: SafeDelegate) -> None:
        self._config, self._table, self._delegate = config, table, delegate
        self.queue = Broadcasts()
        label = config.label.encode("utf-8", "surrogateescape")
        self._label_size = 2 + len(label) if label else 0
        """Bytes of the label, the cluster's name in front of each packet, with its type and length."""

    @property
    def waiting(self) -> bool:
        """True if there are messages to send, or if the application may have some."""
        return self._delegate.broadcasting or bool(self.queue)

    def gossip(self, now: float) -> list[SendPacket]:
        """Send broadcasts to a few random members.  Members that died recently can be among them."""
        died_after = now - self._config.gossip_to_the_dead_time

        def is_target(member: MemberEntry) -> bool:
            return not member.is_dead_or_left or (
                member.state is State.DEAD and member.changed_at >= died_after
            )

        targets = self._table.sample(self._config.gossip_nodes, is_target)
        packets: list[SendPacket] = []
        for member in targets:
            messages = self._take(self._config.udp_buffer_size - 2 - self.overhead())
            if not messages:
                break
            # `split` keeps each packet within `MAX_PARTS`.  Protocol version 5 accepts a checksum.
            has_checksum = member.speaks_protocol(5)
            packets += [SendPacket(member.ip_and_port, tuple(part), has_checksum) for part in split(messages)]
        return packets

    def with_piggyback(self, to: Address, message: PacketMessage) -> SendPacket:
        """Return a packet with this message, and with as many broadcasts as fit into it."""
        if not self.waiting:
            return SendPacket(to, (message,))
        encoded = codec.encode(message)
        room = self._config.udp_buffer_size - len(encoded) - 2 - self.overhead()
        return SendPacket(to, (encoded, *self._take(room)[: MAX_PARTS - 1]))

    def overhead(self) -> int:
        """Return how many bytes the label and the encryption add to a packet."""
        config = self._config
        encrypting = bool(config.keyring) and config.verify_outgoing
        # Protocol version 1 uses the older format of encryption, version 0.
        version = 0 if config.protocol_version == 1 else 1
        return self._label_size + (OVERHEAD[version] if encrypting else 0)

    def _take(self, room: int) -> list[bytes]:
        """Return broadcasts that fit into `room` bytes: first the protocol's, then the application's."""
        limit = timing.retransmit_limit(len(self._table.members), mult=self._config.retransmit_mult)
        messages = self.queue.take(PART_OVERHEAD, room, limit)
        room -= sum(PART_OVERHEAD + len(message) for message in messages)
        if self._delegate.broadcasting and room > USER_OVERHEAD:
            payloads = self._delegate.broadcasts(USER_OVERHEAD, room)
            messages += [codec.encode(User(payload)) for payload in payloads]
        return messages
