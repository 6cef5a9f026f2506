"""Serves the pings of other members: acks direct pings, and relays indirect ones (SWIM, section 3.1).

`Core` passes in the received messages, and sends the packets that `PingServer` returns.

In an *indirect ping*, a requester has this member ping a target and pass the ack back.  A *nack* says that
the target has not replied.  `Piggyback` fills the rest of a packet with queued broadcasts.
"""

from __future__ import annotations

from collections.abc import Callable

from memberlist.config import Config
from memberlist.delegate import SafeDelegate
from memberlist.effects import Effect, SendPacket
from memberlist.swim.entry import address_text, return_address
from memberlist.swim.indirect_ping import IndirectPings
from memberlist.swim.piggyback import Piggyback
from memberlist.swim.table import MemberTable
from memberlist.wire.messages import Ack, Address, Dead, IndirectPing, Ping


class PingServer:
    """Builds the acks and nacks that other members request from the local member."""

    def __init__(
        self,
        config: Config,
        table: MemberTable,
        piggyback: Piggyback,
        delegate: SafeDelegate,
        *,
        next_seq: Callable[[], int],
    ) -> None:
        self._config, self._table, self._piggyback, self._delegate = config, table, piggyback, delegate
        self._next_seq = next_seq
        self.indirect_pings = IndirectPings(config.probe_timeout)
        """The relayed pings that wait for their target's ack."""

    def handle_ping(self, ping: Ping, source: Address, now: float) -> SendPacket:
        """Return the packet with the ack for a ping to the local member."""
        # The delegate has the application's hooks, and may add bytes to each ack.
        ack = Ack(ping.seq_no, self._delegate.ack_payload())
        sender = self._table.members.get(ping.source_node)
        if sender is None:
            return self._piggyback.with_piggyback(return_address(ping, source), ack)
        # A ping contains its sender's address, which `return_address` prefers to the packet's source.
        has_moved = (ping.source_addr, ping.source_port) != (sender.addr, sender.port)
        to = return_address(ping, source) if has_moved else sender.ip_and_port
        # The fast failure detector pings often.  If each ack carried broadcasts, one receiver would use up
        # all their retransmissions.
        if now - sender.piggyback_at < self._config.probe_interval / 2:
            return SendPacket(to, (ack,))
        sender.piggyback_at = now
        # `may_move`: the old address is dead, so a new one may take the name.
        is_same_address = to == sender.ip_and_port
        is_entry_stale = sender.is_dead_or_left if is_same_address else self._table.may_move(sender, now)
        if is_entry_stale and not self._config.observe:
            # The table lists the sender as dead, or with its old address.  The dead message makes the sender
            # announce itself again.  A member that only observes accuses nobody.  hashicorp/memberlist sends
            # only the ack.
            return SendPacket(to, (ack, Dead(sender.incarnation, sender.name, self._config.name)))
        return self._piggyback.with_piggyback(to, ack)

    def handle_indirect_ping(self, request: IndirectPing, source: Address, now: float) -> list[Effect]:
        """Ping the request's target, unless its address is invalid or too many requests are pending."""
        # The lengths of an IPv4 and an IPv6 address.
        if len(request.target) not in (4, 16):
            return []
        seq_no, requester = self._next_seq(), return_address(request, source)
        if not self.indirect_pings.add(seq_no, request.seq_no, requester, nack=request.nack, now=now):
            return []
        to = (address_text(request.target), request.port or self._table.me.port)
        return [self._piggyback.with_piggyback(to, self._table.build_ping(seq_no, request.node))]

    def relay_ack(self, ack: Ack) -> SendPacket | None:
        """Return the packet that passes a target's ack to the requester; None for an unrelated ack."""
        relayed = self.indirect_pings.ack_received(ack.seq_no)
        if relayed is None:
            return None
        requester, relayed_ack = relayed
        return SendPacket(requester, (relayed_ack,))

    def send_due_nacks(self, now: float) -> list[Effect]:
        """Tell the requesters whose targets have sent no ack in time."""
        nacks = self.indirect_pings.tick(now)
        return [self._piggyback.with_piggyback(requester, nack) for requester, nack in nacks]
