"""The protocol of one member, without I/O: it receives messages and the time, and returns effects.

`driver/member.py` passes the inputs in and performs the effects, such as sending a packet.  `Core` routes
each message and each timeout to the part that handles it:

    swim/table.py          which members are alive, suspect or dead
    swim/prober.py         SWIM's probes, which find a failure in seconds
    swim/ping_server.py    acks for the pings of other members
    swim/dissemination.py  gossip
    swim/push_pull.py      checks of the member lists that are exchanged over TCP
    watchers/detector.py   the optional fast failure detector, which finds a failure in 0.1 to 0.2 s

For example, a datagram says that this member is suspect with *incarnation* 7, its version number.  The table
*refutes* that with "alive, incarnation 8", and the disseminator returns the `SendPacket`s for it.
"""

from __future__ import annotations

import ipaddress
import logging
import random
from collections.abc import Iterable, Sequence
from typing import Final

from memberlist.config import Config
from memberlist.delegate import Delegate, SafeDelegate
from memberlist.effects import (
    Effect,
    Notify,
    PingAcked,
    SendPacket,
    StartPushPull,
)
from memberlist.errors import JoinError
from memberlist.events import Node, UserMessage
from memberlist.log_limit import LimitedLog
from memberlist.swim import timing
from memberlist.swim.awareness import Awareness, LatenessBudget
from memberlist.swim.dissemination import Disseminator
from memberlist.swim.entry import MemberEntry
from memberlist.swim.piggyback import Piggyback
from memberlist.swim.ping_server import PingServer
from memberlist.swim.prober import Prober
from memberlist.swim.push_pull import check_can_merge, check_duplicate_name
from memberlist.swim.table import (
    MembershipEffect,
    MemberTable,
)
from memberlist.swim.timing import NEVER
from memberlist.watchers.detector import COALESCING, FailureDetector
from memberlist.watchers.host_monitor import HostReport
from memberlist.wire import codec
from memberlist.wire.messages import (
    Ack,
    Address,
    Alive,
    Dead,
    IndirectPing,
    Nack,
    PacketMessage,
    Ping,
    PushPull,
    State,
    StreamMessage,
    Suspect,
    User,
)

log = logging.getLogger(__name__)

LATENESS_THRESHOLD: Final = 0.025
"""This process counts as late if it handles a deadline more than this many seconds after it."""


class Core:
    """The state machine of one member: SWIM with Lifeguard and, optionally, the fast failure detector.

    Call `tick` at the time that `next_deadline` returns.  An early call changes nothing.  A late call extends
    the timeouts of all other members by the delay.
    """

    def __init__(
        self,
        config: Config,
        *,
        address: str,
        port: int,
        now: float,
        rng: random.Random,
        delegate: Delegate | None = None,
    ) -> None:
        """Create a member that peers reach at `address`.  `delegate` has the application's hooks."""
        self.config = config
        self.health = Awareness(config.awareness_max)
        """Lifeguard's score of this member's own health.  A bad score makes its probes wait longer."""
        self.delegate = SafeDelegate(delegate)
        self.table = MemberTable(config, port=port, rng=rng, refuse_alive=self.delegate.refuse_alive)
        self._address, self._rng = address, rng
        self._piggyback = Piggyback(config, self.table, self.delegate)
        """Adds queued broadcasts to outgoing packets."""
        self.broadcasts = self._piggyback.queue
        self.has_joined = False
        """True after the first join, in either direction.  Only set with the fast failure detector."""
        self._log = LimitedLog(log)
        self._seq_no = rng.getrandbits(16)
        self._pings: dict[int, float] = {}
        """The time of each ping that the application has sent, by sequence number."""
        # The interval 0 means never.  A member that only observes the cluster sends no probes.
        first_probe_at = self._stagger(0 if config.observe else config.probe_interval, now)
        first_gossip_at = self._stagger(config.gossip_interval if config.gossip_nodes else 0, now)
        # The first push/pull happens within the first interval, so that members that have missed the gossip
        # learn of the local member early.  hashicorp/memberlist waits for a whole interval.
        self._push_pull_at = self._stagger(config.push_pull_interval, now)
        self.detector: FailureDetector | None = None
        if config.watch:
            self.detector = FailureDetector(
                config,
                self.table,
                next_seq=self._next_seq,
                suspect=self._suspect,
                delegate=self.delegate,
                rng=rng,
                now=now,
            )
        self.prober = Prober(
            config,
            self.table,
            self._piggyback,
            self.health,
            self.delegate,
            first_probe_at=first_probe_at,
            next_seq=self._next_seq,
            suspect=self._suspect,
            extra_timeout=self._extra_probe_timeout,
        )
        self._ping_server = PingServer(
            config, self.table, self._piggyback, self.delegate, next_seq=self._next_seq
        )
        self._disseminator = Disseminator(
            config,
            self.table,
            self._piggyback,
            self.health,
            first_gossip_at=first_gossip_at,
            on_alive=None if self.detector is None else self.detector.refuted,
        )
        self._ticked_at = now
        self._swim_deadline: float | None = None
        """The cached next deadline of all parts except the fast failure detector; None if it is outdated."""
        self.late_count = 0
        """Number of deadlines for which this process was late."""
        self._lateness = LatenessBudget(now)
        """Limits how often a late process may extend the deadlines of other members."""

    # ------------------------------------------------------------------------------------ commands

    def start(self, now: float, *, incarnation: int = 1) -> list[Effect]:
        """Start as a cluster of one member.  Raises MemberlistError if the delegate's metadata is too large.

        `incarnation` should be the Unix time in seconds.  It is then greater than before a restart, so other
        members ignore old messages about this member.
        """
        address, meta = ipaddress.ip_address(self._address).packed, self.delegate.node_meta()
        return self._apply(self.table.start(address, meta, now, incarnation=incarnation), now)

    def update(self, now: float) -> tuple[int, list[Effect]]:
        """Announce the delegate's new metadata.  Raises MemberlistError if it is too large.

        Returns a token and the effects.  A later call returns the effect `BroadcastFinished` with the same
        token.  The message was then sent so often that all members should have it.
        """
        self._swim_deadline = None
        return self._disseminator.announce(self.delegate.node_meta(), now)

    def leave(self, now: float) -> tuple[int, list[Effect]]:
        """Announce that this member leaves the cluster.  It still replies to pings.

        Returns a token and the effects, like `update`.
        """
        self._swim_deadline = None
        return self._disseminator.leave(now)

    def broadcast_time(self) -> float:
        """Return the default timeout of `update` and `leave`: a round for each transmission, plus 1 s."""
        config = self.config
        rounds = timing.retransmit_limit(len(self.table.members), mult=config.retransmit_mult)
        # Without rounds of gossip, broadcasts travel only with the probes.
        has_gossip = config.gossip_nodes > 0 and config.gossip_interval > 0
        return 1 + rounds * (config.gossip_interval if has_gossip else config.probe_interval)

    def send_user(self, names: Iterable[str], payload: bytes) -> list[Effect]:
        """Send a user message in one datagram to each of these members that is in the table."""
        parts, members = (codec.encode(User(payload)),), filter(None, map(self.table.members.get, names))
        # Protocol version 5 added checksums.
        return [SendPacket(member.ip_and_port, parts, crc=member.speaks_protocol(5)) for member in members]

    def ping(self, to: MemberEntry, now: float) -> tuple[int, list[Effect]]:
        """Send one ping for the application.  Return its sequence number and the effects.

        The effect `PingAcked` has the same sequence number.
        """
        seq_no = self._next_seq()
        self._pings[seq_no] = now
        return seq_no, [SendPacket(to.ip_and_port, (self.table.build_ping(seq_no, to.name),))]

    def forget_ping(self, seq_no: int) -> None:
        """Stop waiting for the reply to a ping of the application."""
        self._pings.pop(seq_no, None)

    def members(self) -> tuple[Node, ...]:
        """Return all members that are alive or suspect, including the local one, sorted by name."""
        return tuple(node for node in self.nodes() if node.state in (State.ALIVE, State.SUSPECT))

    def nodes(self) -> tuple[Node, ...]:
        """Return all members in the table, also those that are dead or have left, sorted by name."""
        return tuple(self.table.members[name].node() for name in sorted(self.table.members))

    def node(self, name: str) -> Node | None:
        """Return the member with this name, or None if it is not in the table."""
        member = self.table.members.get(name)
        return member.node() if member is not None else None

    def addresses(self) -> set[Address]:
        """Return the addresses of all members that are alive or suspect, including the local one."""
        return {member.ip_and_port for member in self.table.members.values() if not member.is_dead_or_left}

    def local_state(self, *, join: bool) -> PushPull:
        """Return the message that this member sends in a push/pull: all members that it knows."""
        states = tuple(member.push_state() for member in self.table.members.values())
        return PushPull(join, states, self.delegate.local_state(join))

    # ------------------------------------------------------------------------------ received messages

    def handle_packet(self, messages: Iterable[PacketMessage], source: Address, now: float) -> list[Effect]:
        """Handle the messages of one datagram."""
        detector = self.detector
        effects: list[Effect] = [] if detector is None else detector.packet_received(now)
        for message in messages:
            effects += self._handle(message, source, now)
        if detector is not None:
            effects += detector.packet_handled(now) + self._probe_early(now)
        return effects

    def serve(self, message: StreamMessage, now: float) -> tuple[StreamMessage | None, list[Effect]]:
        """Handle a request that came over TCP.  Return the reply, or None, and the effects.

        The reply to a push/pull is the member list from before the merge.  The peer gets it even if this
        member refuses to merge the peer's list.
        """
        match message:
            # A ping without a name is meant for whichever member gets it.
            case Ping() if message.node in ("", self.config.name):
                return Ack(message.seq_no), []
            case PushPull():
                reply = self.local_state(join=message.join)
                try:
                    return reply, self.merge(message, join=message.join, now=now)
                except JoinError as problem:
                    self._log.write(logging.WARNING, "push_pull_refused", now, why=str(problem))
                    return reply, []
            case User() if message.payload:
                return None, self._user_message(message)
        return None, []

    def merge(self, remote: PushPull, *, join: bool, now: float) -> list[Effect]:
        """Merge the member list of another member after a push/pull.

        Raises JoinError if the versions do not fit or the application refuses.  Nothing is changed then.
        """
        check_can_merge(remote, self.table, self.delegate, join=join)
        effects: list[Effect] = []
        for state in remote.nodes:
            effects += self._apply(self.table.merge(state, now), now)
        if remote.user_state:
            self.delegate.merge_remote_state(remote.user_state, join)
        if self.detector is not None:
            self.detector.members_changed(now)
            if join:
                self._announce_first_join(now)
        return effects

    def _announce_first_join(self, now: float) -> None:
        """Announce the local member directly to all members, after its first join only.

        A member that gossip misses would have to wait for its next push/pull.  Later joins heal partitions,
        where all members would announce themselves at the same time.
        """
        if not self.has_joined and not self.table.leaving:
            self.has_joined = True
            self._disseminator.send_urgently(self.table.me.alive_message(), now)
            self._swim_deadline = None

    def check_duplicate_name(self, remote: PushPull, source: Address) -> None:
        """Raise JoinError if the peer at `source`, which has sent this list, has the local member's name."""
        check_duplicate_name(remote, source, self.table.me)

    def stream_acked(self, seq_no: int, now: float) -> list[Effect]:
        """Handle the reply to a TCP ping.  The member is alive, and only its UDP port is blocked."""
        if self.prober.handle_stream_ack(seq_no) or self.detector is None:
            return []
        return self.detector.stream_acked(seq_no, now)

    def host_reported(self, report: HostReport, now: float) -> list[Effect]:
        """Handle a report that another member's host replies to ICMP, is silent, or has closed its port."""
        return [] if self.detector is None else self.detector.host_reported(report, now)

    def connection_changed(self, address: Address, now: float, *, is_open: bool) -> list[Effect]:
        """Handle a change of the idle TCP connection to a member.  Its end suggests that the member died."""
        if self.detector is None:
            return []
        return self.detector.connection_changed(address, now, is_open=is_open)

    def _handle(self, message: PacketMessage, source: Address, now: float) -> list[Effect]:
        match message:
            case Ack():
                return self._on_ack(message, now)
            case Ping():
                return self._on_ping(message, source, now)
            case Alive():
                return self._apply(self.table.alive(message, now), now)
            case Suspect():
                return self._on_suspect(message, now)
            case Dead():
                return self._on_dead(message, now)
            case IndirectPing():
                self._swim_deadline = None
                return self._ping_server.handle_indirect_ping(message, source, now)
            case Nack():
                self.prober.handle_nack(message)
                return []
            case User():
                return self._user_message(message)

    def _on_ping(self, ping: Ping, source: Address, now: float) -> list[Effect]:
        if ping.node not in ("", self.config.name):
            return []
        if self.detector is not None:
            self.detector.ping_received(ping.source_node, now)
        return [self._ping_server.handle_ping(ping, source, now)]

    def _on_ack(self, ack: Ack, now: float) -> list[Effect]:
        """Pass an ack to the part that has sent the ping.

        That is the fast failure detector, a relayed indirect ping, the application, or SWIM's probe.
        """
        if self.detector is not None:
            effects = self.detector.ack_received(ack.seq_no, now)
            if effects is not None:
                return effects
        self._swim_deadline = None
        if (relayed := self._ping_server.relay_ack(ack)) is not None:
            return [relayed]
        if (sent_at := self._pings.pop(ack.seq_no, None)) is not None:
            return [PingAcked(ack.seq_no, now - sent_at)]
        self.prober.handle_ack(ack, now)
        return []

    def _on_suspect(self, message: Suspect, now: float) -> list[Effect]:
        effects = self._repeat_refutation(message) + self._suspect(message, now)
        if self.detector is not None and message.sender != self.config.name:
            self.detector.suspect_received(message, now)
        return effects

    def _on_dead(self, message: Dead, now: float) -> list[Effect]:
        """Handle a dead message.  A member that the fast failure detector reaches only becomes a suspect.

        A member that was cut off from the network declares all other members dead, and gossips this when it
        returns.  hashicorp/memberlist then takes a healthy member for dead until its refutation comes.
        """
        effects = self._repeat_refutation(message)
        # A member announces that it leaves with a dead message about itself.
        has_left = message.sender == message.node
        if not has_left and self._is_reachable_by_detector(message.node):
            return effects + self._suspect(Suspect(message.incarnation, message.node, message.sender), now)
        return effects + self._apply(self.table.dead(message, now), now)

    def _is_reachable_by_detector(self, name: str) -> bool:
        """Return whether the fast failure detector runs, and counts this other member as reachable.

        A suspect can be reachable, too: gossip repeats the dead message that has made it one.
        """
        member = self.table.members.get(name)
        if self.detector is None or member is None or member is self.table.me:
            return False
        return not member.is_dead_or_left and not member.unreachable

    def _repeat_refutation(self, message: Suspect | Dead) -> list[Effect]:
        """Send the local member's refutation again if the sender of this message has missed it.

        In hashicorp/memberlist the sender gets it only by a later push/pull.
        """
        me = self.table.me
        if message.node != me.name or message.incarnation >= me.incarnation or me.is_dead_or_left:
            return []
        sender = self.table.members.get(message.sender)
        if sender is None or sender is me:
            return []
        return [SendPacket(sender.ip_and_port, (me.alive_message(),))]

    def _user_message(self, message: User) -> list[Effect]:
        self.delegate.notify_message(message.payload)
        return [Notify(UserMessage(message.payload))]

    # -------------------------------------------------------------------------------------- time

    def next_deadline(self) -> float:
        if (at := self._swim_deadline) is None:
            at = self._swim_deadline = self._next_swim_deadline()
        return at if self.detector is None else min(at, self.detector.next_deadline())

    def _next_swim_deadline(self) -> float:
        at = min(
            self.prober.next_deadline(),
            self._disseminator.next_deadline(),
            self.table.next_deadline(),
            self._push_pull_at,
        )
        indirect_pings = self._ping_server.indirect_pings
        return min(at, indirect_pings.next_deadline()) if indirect_pings else at

    def tick(self, now: float, *, drained: bool = True) -> list[Effect]:
        """Do everything that is due, and return the effects.

        `drained` is False if the socket may still contain received packets.
        """
        self._check_lateness(now, drained=drained)
        self._swim_deadline = None
        effects: list[Effect] = []
        if self.detector is not None and now >= self.detector.next_deadline():
            effects += self.detector.tick(now) + self._probe_early(now)
        effects += self._disseminator.send_direct_messages(now)
        if self._ping_server.indirect_pings:
            effects += self._ping_server.send_due_nacks(now)
        effects += self.prober.tick(now)
        if now >= self.table.next_deadline():
            effects += self._apply(self.table.tick(now), now)
        effects += self._disseminator.gossip(now)
        if now >= self._push_pull_at:
            effects += self._start_push_pull(now)
        if self.detector is not None:
            self.detector.members_changed(now)
        return effects

    def _start_push_pull(self, now: float) -> list[Effect]:
        """Exchange the member list with one random live member, and schedule the next exchange."""
        interval = timing.push_pull_interval(self.config.push_pull_interval, len(self.table.members))
        self._push_pull_at = now + interval
        partners = self.table.sample(1, lambda member: member.state is State.ALIVE)
        return [StartPushPull(member.ip_and_port) for member in partners]

    def _check_lateness(self, now: float, *, drained: bool) -> None:
        """Extend the deadlines of other members if this process is late.

        While packets are unread, extend only those of the fast failure detector, because the packets may
        contain replies.  SWIM's deadlines continue, or a flood of packets could keep dead members alive.
        """
        late, since_tick = now - self.next_deadline(), now - self._ticked_at
        if drained and late > LATENESS_THRESHOLD:
            self.late_count += 1
            if self._lateness.take(now):
                self.table.delay_suspicions(late)
                if self.detector is not None:
                    self.detector.delay(min(late, since_tick), now)  # the last call may have extended them
                self.prober.delay(late)
        elif not drained and self.detector is not None:
            self.detector.delay(since_tick, now)
        self._ticked_at = now

    # ----------------------------------------------------------------------------------- probing

    def _probe_early(self, now: float) -> list[Effect]:
        """Start a probe now that is due soon, because the process is awake.  This saves a wake-up.

        "Soon" is within the fraction `COALESCING` of the interval.  The next interval is longer by that
        fraction.
        """
        interval = self.config.probe_interval
        prober = self.prober
        if prober.probe is not None or not now < prober.next_probe_at <= now + COALESCING * interval:
            return []
        self._swim_deadline = None
        return prober.start_probe(now, next_probe_at=now + (1 + COALESCING) * interval)

    def _extra_probe_timeout(self, member: MemberEntry) -> float:
        """Return the seconds that a SWIM probe waits longer, so that it is not the stricter detector.

        `failover_time` is the time that the fast failure detector may take to find this member's failure.
        """
        if self.detector is None:
            return 0.0
        return max(0.0, self.detector.find_timing(member).failover_time - self.config.probe_timeout)

    def _suspect(self, suspicion: Suspect, now: float) -> list[Effect]:
        return self._apply(self.table.suspect(suspicion, now), now)

    # -------------------------------------------------------------------------------------- details

    def _apply(self, changes: Sequence[MembershipEffect], now: float) -> list[Effect]:
        """Broadcast and report the changes of the member table."""
        self._swim_deadline = None
        return self._disseminator.apply(changes, now)

    def _stagger(self, interval: float, now: float) -> float:
        """Return a random first deadline, so that nodes that boot together do not all send at one time."""
        return now + self._rng.random() * interval if interval else NEVER

    def _next_seq(self) -> int:
        self._seq_no = (self._seq_no + 1) & 0xFFFFFFFF
        return self._seq_no
