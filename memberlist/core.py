"""The protocol of one member, without I/O: it receives messages and the time, and returns effects.

`driver.py` passes them in and carries out the effects, such as sending a packet.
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
    BroadcastFinished,
    Effect,
    Notify,
    PingAnswered,
    SendPacket,
    StartPushPull,
    StartStreamPing,
)
from memberlist.errors import JoinError
from memberlist.events import Node, Suspected, UserMessage
from memberlist.log_limit import LimitedLog
from memberlist.swim import timing
from memberlist.swim.awareness import Awareness, LatenessBudget
from memberlist.swim.entry import MemberEntry, address_text, remote_node, return_address
from memberlist.swim.incarnation_reset import IncarnationReset
from memberlist.swim.indirect_ping import IndirectPings
from memberlist.swim.piggyback import Piggyback
from memberlist.swim.probe import Probe
from memberlist.swim.table import (
    Broadcast,
    MembershipEffect,
    MemberTable,
    NotifySuspect,
    Refutation,
    Unrefutable,
)
from memberlist.swim.timing import NEVER
from memberlist.swim.urgent_broadcast import UrgentBroadcast
from memberlist.swim.versions import incompatible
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

LATE: Final = 0.025
"""This process counts as late if it handles a deadline more than this many seconds after it."""


class Core:
    """The protocol of one member.

    Call `tick` at the time that `next_deadline` returns.  An early call changes nothing.  A late call extends
    the deadlines of all other members by the delay.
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
        """`address` and `port` are those that other members send to."""
        self.config = config
        self.health = Awareness(config.awareness_max)
        self.delegate = SafeDelegate(delegate)
        self.table = MemberTable(config, port=port, rng=rng, refuse_alive=self.delegate.refuse_alive)
        self._address, self._rng = address, rng
        self._piggyback = Piggyback(config, self.table, self.delegate)
        self.broadcasts = self._piggyback.queue
        self._urgent = UrgentBroadcast()
        self.has_joined = False
        """True after the first push/pull of a join, in either direction."""
        self._reset = IncarnationReset()
        self._log = LimitedLog(log)
        self._seq_no = rng.getrandbits(16)
        self._tokens = 0
        self._awaited: list[int] = []
        """Tokens of the broadcasts that are not finished."""
        self._probe: Probe | None = None
        self._indirect_pings = IndirectPings(config.probe_timeout)
        self._pings: dict[int, float] = {}
        """The time of each ping that the application has sent, by sequence number."""
        self.probes = self.probes_failed = 0
        self._probe_at = self._stagger(0 if config.observe else config.probe_interval, now)
        self._gossip_at = self._stagger(config.gossip_interval if config.gossip_nodes else 0, now)
        # The first push/pull happens within the first interval, so that members that have missed our gossip
        # learn of us early.  hashicorp/memberlist waits for a whole interval.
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
        self._ticked_at = now
        self._swim_at: float | None = None
        """The next deadline of all parts except the fast failure detector.  None if it must be computed
        again."""
        self.late_count = 0
        """Number of deadlines that this process has handled more than `LATE` seconds too late."""
        self._lateness = LatenessBudget(now)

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
        return self._announce(self.delegate.node_meta(), now)

    def _announce(self, meta: bytes | None, now: float) -> tuple[int, list[Effect]]:
        """Announce this member with a higher incarnation and these metadata."""
        changes = self.table.update(meta)
        if changes and self.detector is not None:
            self._urgent.start(codec.encode(self.table.me.alive()), now)
        return self._broadcast(changes, now)

    def leave(self, now: float) -> tuple[int, list[Effect]]:
        """Announce that this member leaves the cluster.  It still answers pings.

        Returns a token and the effects, like `update`.
        """
        changes = self.table.leave(now)
        if changes and self.detector is not None:
            me = self.table.me
            self._urgent.start(codec.encode(Dead(me.incarnation, me.name, me.name)), now)
        return self._broadcast(changes, now)

    def broadcast_time(self) -> float:
        """Return the seconds for `update` and `leave` if each round reaches one member, and a second more."""
        config = self.config
        rounds = timing.retransmit_limit(len(self.table.members), mult=config.retransmit_mult)
        return 1 + rounds * ((config.gossip_nodes and config.gossip_interval) or config.probe_interval)

    def send_user(self, names: Iterable[str], payload: bytes) -> list[Effect]:
        """Send a user message in one datagram to each of these members that is in the table."""
        parts, members = (codec.encode(User(payload)),), filter(None, map(self.table.members.get, names))
        return [SendPacket(member.to, parts, member.speaks(5)) for member in members]

    def ping(self, to: MemberEntry, now: float) -> tuple[int, list[Effect]]:
        """Send one ping for the application.  Return its sequence number and the effects.

        The effect `PingAnswered` has the same sequence number.
        """
        seq_no = self._next_seq()
        self._pings[seq_no] = now
        return seq_no, [SendPacket(to.to, (self._new_ping(seq_no, to.name),))]

    def forget_ping(self, seq_no: int) -> None:
        """Stop waiting for the answer to a ping of the application."""
        self._pings.pop(seq_no, None)

    def members(self) -> tuple[Node, ...]:
        """Return all members that are alive or suspect, this one included, sorted by name."""
        return tuple(node for node in self.nodes() if node.state in (State.ALIVE, State.SUSPECT))

    def nodes(self) -> tuple[Node, ...]:
        """Return all members in the table, also those that are dead or have left, sorted by name."""
        return tuple(self.table.members[name].node() for name in sorted(self.table.members))

    def node(self, name: str) -> Node | None:
        """Return the member with this name, or None if it is not in the table."""
        member = self.table.members.get(name)
        return member.node() if member is not None else None

    def addresses(self) -> set[Address]:
        """Return the addresses of all members that are alive or suspect, this one included."""
        return {member.to for member in self.table.members.values() if not member.gone}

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
        """Handle a request that came over TCP.  Return the answer, or None, and the effects.

        The answer to a push/pull is the member list from before the merge.  The peer gets it even if this
        member refuses to merge the peer's list.
        """
        match message:
            case Ping() if message.node in ("", self.config.name):
                return Ack(message.seq_no), []
            case PushPull():
                answer = self.local_state(join=message.join)
                try:
                    return answer, self.merge(message, join=message.join, now=now)
                except JoinError as problem:
                    self._log.write(logging.WARNING, "push_pull_refused", now, why=str(problem))
                    return answer, []
            case User() if message.payload:
                return None, self._user_message(message)
        return None, []

    def merge(self, theirs: PushPull, *, join: bool, now: float) -> list[Effect]:
        """Merge the member list of another member after a push/pull.

        Raises JoinError if the versions do not fit or the application refuses.  Nothing is changed then.
        """
        versions = [(state.name, state.state, state.vsn) for state in theirs.nodes]
        versions += [(m.name, int(m.state), m.vsn) for m in self.table.members.values()]
        if (clash := incompatible(versions)) is not None:
            raise JoinError(clash)
        if join:
            nodes = tuple(remote_node(state) for state in theirs.nodes if len(state.addr) in (4, 16))
            if (refusal := self.delegate.refuse_merge(nodes)) is not None:
                raise JoinError(f"merge refused: {refusal}")
        effects: list[Effect] = []
        for state in theirs.nodes:
            effects += self._apply(self.table.merge(state, now), now)
        if theirs.user_state:
            self.delegate.merge_remote_state(theirs.user_state, join)
        if self.detector is not None:
            self.detector.members_changed(now)
            if join:
                self._announce_first_join(now)
        return effects

    def _announce_first_join(self, now: float) -> None:
        """Tell all members of this one.  Gossip may miss one, which would wait for its next push/pull.

        Later joins end partitions.  There, all members would tell all others at the same time.
        """
        if not self.has_joined and not self.table.leaving:
            self.has_joined = True
            self._urgent.start(codec.encode(self.table.me.alive()), now)
            self._swim_at = None

    def check_namesake(self, theirs: PushPull, source: Address) -> None:
        """Raise JoinError if the member at `source`, which has sent this list, has the name of this one.

        Another entry with this name may be this member itself before a restart.
        """
        me = self.table.me
        for state in theirs.nodes:
            if state.name == me.name and len(state.addr) in (4, 16):
                address = (address_text(state.addr), state.port)
                if address != me.to and (address == source or len(theirs.nodes) == 1):
                    raise JoinError(f"it has the name {me.name!r}, too; give each member its own Config.name")

    def stream_acked(self, seq_no: int, now: float) -> list[Effect]:
        """Handle the answer to a TCP ping.  The member is alive, and only its UDP port is blocked."""
        if self._probe is not None and self._probe.seq_no == seq_no:
            self._probe.stream_contact = True
            return []
        return [] if self.detector is None else self.detector.stream_acked(seq_no, now)

    def host_reported(self, report: HostReport, now: float) -> list[Effect]:
        """Handle a report about the host of another member."""
        return [] if self.detector is None else self.detector.host_reported(report, now)

    def connection_changed(self, address: Address, now: float, *, is_open: bool) -> list[Effect]:
        """Handle the start or the end of the idle TCP connection to another member."""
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
                return self._on_indirect_ping(message, source, now)
            case Nack():
                if self._probe is not None and message.seq_no == self._probe.seq_no:
                    self._probe.nacks += 1
                return []
            case User():
                return self._user_message(message)

    def _on_ping(self, ping: Ping, source: Address, now: float) -> list[Effect]:
        if ping.node not in ("", self.config.name):
            return []
        ack = Ack(ping.seq_no, self.delegate.ack_payload())
        if self.detector is not None:
            self.detector.ping_received(ping.source_node, now)
        member = self.table.members.get(ping.source_node)
        if member is None:
            return [self._piggyback.with_piggyback(return_address(ping, source), ack)]
        moved = (ping.source_addr, ping.source_port) != (member.addr, member.port)
        to = return_address(ping, source) if moved else member.to
        # Watchers ping often.  If each answer carried broadcasts, one member would use up all transmissions.
        if now - member.piggyback_at < self.config.probe_interval / 2:
            return [SendPacket(to, (ack,))]
        member.piggyback_at = now
        outdated = member.gone if to == member.to else self.table.may_move(member, now)
        if outdated and not self.config.observe:
            # This member has the sender as dead, or with its old address.  The dead message makes the sender
            # announce itself again.  hashicorp/memberlist only answers the ping.
            return [SendPacket(to, (ack, Dead(member.incarnation, member.name, self.config.name)))]
        return [self._piggyback.with_piggyback(to, ack)]

    def _on_ack(self, ack: Ack, now: float) -> list[Effect]:
        if self.detector is not None:
            effects = self.detector.ack_received(ack.seq_no, now)
            if effects is not None:
                return effects
        self._swim_at = None
        if (answer := self._indirect_pings.ack_received(ack.seq_no)) is not None:
            return [SendPacket(answer[0], (answer[1],))]
        if (sent_at := self._pings.pop(ack.seq_no, None)) is not None:
            return [PingAnswered(ack.seq_no, now - sent_at)]
        probe = self._probe
        if probe is None or ack.seq_no != probe.seq_no:
            return []
        self._probe = None
        self.health.adjust(-1)
        member = self.table.members.get(probe.target)
        if member is not None and not probe.indirect:
            rtt = now - probe.started_at
            member.add_rtt(rtt)
            self.delegate.ping_complete(member.node(), rtt, ack.payload)
        return []

    def _on_suspect(self, message: Suspect, now: float) -> list[Effect]:
        effects = self._repeat_refutation(message) + self._apply(self.table.suspect(message, now), now)
        if self.detector is not None and message.sender != self.config.name:
            self.detector.suspect_received(message, now)
        return effects

    def _on_dead(self, message: Dead, now: float) -> list[Effect]:
        """Handle a dead message.  If our failure detector can reach the member, it only becomes a suspect.

        A member that was cut off from the network declares all other members dead, and gossips this when it
        returns.  hashicorp/memberlist then takes a living member for dead until its refutation comes.
        """
        effects = self._repeat_refutation(message)
        has_left = message.sender == message.node
        if not has_left and self._is_reachable_by_detector(message.node):
            suspicion = Suspect(message.incarnation, message.node, message.sender)
            return effects + self._apply(self.table.suspect(suspicion, now), now)
        return effects + self._apply(self.table.dead(message, now), now)

    def _is_reachable_by_detector(self, name: str) -> bool:
        """Return whether the fast failure detector runs, and counts this other member as reachable.

        A suspect can be reachable, too: gossip repeats the dead message that has made it one.
        """
        member = self.table.members.get(name)
        if self.detector is None or member is None or member is self.table.me:
            return False
        return not member.gone and not member.unreachable

    def _repeat_refutation(self, message: Suspect | Dead) -> list[Effect]:
        """Send our refutation again if the sender of this message has missed it.

        In hashicorp/memberlist the sender gets it only by a later push/pull.
        """
        me = self.table.me
        if message.node != me.name or message.incarnation >= me.incarnation or me.gone:
            return []
        sender = self.table.members.get(message.sender)
        return [] if sender is None or sender is me else [SendPacket(sender.to, (me.alive(),))]

    def _on_indirect_ping(self, request: IndirectPing, source: Address, now: float) -> list[Effect]:
        if len(request.target) not in (4, 16):
            return []
        seq_no, requester = self._next_seq(), return_address(request, source)
        if not self._indirect_pings.add(seq_no, request.seq_no, requester, nack=request.nack, now=now):
            return []
        self._swim_at = None
        to = (address_text(request.target), request.port or self.table.me.port)
        return [self._piggyback.with_piggyback(to, self._new_ping(seq_no, request.node))]

    def _user_message(self, message: User) -> list[Effect]:
        self.delegate.notify_message(message.payload)
        return [Notify(UserMessage(message.payload))]

    # -------------------------------------------------------------------------------------- time

    def next_deadline(self) -> float:
        if (at := self._swim_at) is None:
            at = self._swim_at = self._next_swim_deadline()
        return at if self.detector is None else min(at, self.detector.next_deadline())

    def _next_swim_deadline(self) -> float:
        # If a probe takes longer than the probe interval, the next one follows at once.  hashicorp/memberlist
        # skips one.
        at = self._probe_at if self._probe is None else self._probe.next_deadline()
        at = min(at, self._push_pull_at, self.table.next_deadline(), self._urgent.next_deadline())
        at = min(at, self._reset.next_deadline())
        if self._piggyback.waiting:
            at = min(at, self._gossip_at)
        if self._indirect_pings:
            at = min(at, self._indirect_pings.next_deadline())
        return at

    def tick(self, now: float, *, drained: bool = True) -> list[Effect]:
        """Do everything that is due, and return the effects.

        `drained` is False if the socket may still contain received packets.
        """
        self._check_lateness(now, drained=drained)
        self._swim_at = None
        effects: list[Effect] = []
        if self.detector is not None and now >= self.detector.next_deadline():
            effects += self.detector.tick(now) + self._probe_early(now)
        if (message := self._urgent.tick(now)) is not None:
            effects += self._send_to_all(message)
        if now >= self._reset.next_deadline():
            effects += self._continue_reset(now)
        if self._indirect_pings:
            effects += self._send_due_nacks(now)
        if self._probe is not None and now >= self._probe.next_deadline():
            effects += self._continue_probe(self._probe, now)
        if now >= self._probe_at and self._probe is None:
            self._probe_at = max(self._probe_at + self.config.probe_interval, now)
            effects += self._start_probe(now)
        if now >= self.table.next_deadline():
            effects += self._apply(self.table.tick(now), now)
        if now >= self._gossip_at and self._piggyback.waiting:
            effects += self._gossip(now)
        if now >= self._push_pull_at:
            effects += self._start_push_pull(now)
        if self.detector is not None:
            self.detector.members_changed(now)
        return effects

    def _send_due_nacks(self, now: float) -> list[Effect]:
        """Tell the members that asked for an indirect ping that its target has not answered."""
        nacks = self._indirect_pings.tick(now)
        return [self._piggyback.with_piggyback(requester, nack) for requester, nack in nacks]

    def _gossip(self, now: float) -> list[Effect]:
        """Send the waiting broadcasts, and plan the next round."""
        self._gossip_at = max(self._gossip_at + self.config.gossip_interval, now)
        return [*self._piggyback.gossip(now), *self._finished()]

    def _start_push_pull(self, now: float) -> list[Effect]:
        """Exchange the member list with one random living member, and plan the next exchange."""
        interval = timing.push_pull_interval(self.config.push_pull_interval, len(self.table.members))
        self._push_pull_at = now + interval
        partners = self.table.sample(1, lambda member: member.state is State.ALIVE)
        return [StartPushPull(member.to) for member in partners]

    def _send_to_all(self, message: bytes) -> list[Effect]:
        return [SendPacket(member.to, (message,)) for member in self.table.others() if not member.gone]

    def _continue_reset(self, now: float) -> list[Effect]:
        """Send the messages that let other members accept a lower incarnation of this member."""
        effects: list[Effect] = []
        for message in self._reset.tick(now):
            if self.table.leaving:
                break
            if message is None:
                effects += self._announce(self.table.me.meta, now)[1]
            else:
                effects += self._send_to_all(codec.encode(message))
        return effects

    def _check_lateness(self, now: float, *, drained: bool) -> None:
        """Extend the deadlines of other members if this process is late.

        While packets are unread, extend only those of the fast failure detector, because the packets may
        contain answers.  SWIM's deadlines continue, or a flood of packets could keep dead members alive.
        """
        late, since_tick = now - self.next_deadline(), now - self._ticked_at
        if drained and late > LATE:
            self.late_count += 1
            if self._lateness.take(now):
                self.table.delay_suspicions(late)
                if self.detector is not None:
                    self.detector.delay(min(late, since_tick), now)  # the last call may have extended them
                if self._probe is not None:
                    self._probe.delay(late)
        elif not drained and self.detector is not None:
            self.detector.delay(since_tick, now)
        self._ticked_at = now

    # ----------------------------------------------------------------------------------- probing

    def _probe_early(self, now: float) -> list[Effect]:
        """Start a probe now that is due soon, because the process is awake.  This saves a wake-up."""
        interval = self.config.probe_interval
        if self._probe is not None or not now < self._probe_at <= now + COALESCING * interval:
            return []
        self._swim_at = None
        self._probe_at = now + (1 + COALESCING) * interval
        return self._start_probe(now)

    def _start_probe(self, now: float) -> list[Effect]:
        member = self.table.next_to_probe(now)
        if member is None:
            return []
        self.probes += 1
        extension = self._extend_probe(member)
        probe = self._probe = Probe(
            target=member.name,
            incarnation=member.incarnation,
            seq_no=self._next_seq(),
            started_at=now,
            indirect_at=now + self.config.probe_timeout + extension,
            deadline_at=now + self.health.scale(self.config.probe_interval) + extension,
        )
        ping = self._new_ping(probe.seq_no, member.name)
        if member.state is State.SUSPECT:
            # The suspicion goes out together with the ping, so that the suspect can refute at once.
            suspicion = Suspect(member.incarnation, member.name, self.config.name)
            return [SendPacket(member.to, (ping, suspicion), member.speaks(5))]
        return [self._piggyback.with_piggyback(member.to, ping)]

    def _extend_probe(self, member: MemberEntry) -> float:
        """Return the seconds that a probe waits longer, because the member has a long failover time.

        Otherwise SWIM would suspect the member during a pause that its watchers bridge.
        """
        if self.detector is None:
            return 0.0
        return max(0.0, self.detector.find_timing(member).failover_time - self.config.probe_timeout)

    def _continue_probe(self, probe: Probe, now: float) -> list[Effect]:
        """Take the next step with a member that has not answered: ask others to ping it, then suspect it."""
        member = self.table.members.get(probe.target)
        if member is None or member.gone:
            self._probe = None
            return []
        if not probe.indirect:
            return self._ping_indirectly(probe, member)
        self._probe = None
        if probe.stream_contact:
            log.info("udp_blocked", extra={"member": member.name, "address": member.to[0]})
            self.health.adjust(-1)
            return []
        if probe.started_at < member.excused_until:
            # One of both has just returned, so the ack may still wait behind the packets of all others.
            return []
        self.probes_failed += 1
        self.health.adjust(probe.health_penalty())
        return self._suspect(Suspect(probe.incarnation, member.name, self.config.name), now)

    def _suspect(self, suspicion: Suspect, now: float) -> list[Effect]:
        return self._apply(self.table.suspect(suspicion, now), now)

    def _ping_indirectly(self, probe: Probe, member: MemberEntry) -> list[Effect]:
        probe.indirect = True
        me = self.table.me
        effects: list[Effect] = []
        for helper in self.table.sample(
            self.config.indirect_checks, lambda other: other.state is State.ALIVE and other is not member
        ):
            nack = helper.speaks(4)
            probe.nacks_wanted += nack
            request = IndirectPing(
                probe.seq_no, member.addr, member.port, member.name, nack, me.addr, me.port, me.name
            )
            effects.append(self._piggyback.with_piggyback(helper.to, request))
        if self.config.tcp_pings and member.speaks(3):
            ping = self._new_ping(probe.seq_no, member.name)
            effects.append(StartStreamPing(member.to, ping, probe.deadline_at))
        return effects

    # ----------------------------------------------------------------------------------- broadcasts

    def _apply(
        self, changes: Sequence[MembershipEffect], now: float, token: int | None = None
    ) -> list[Effect]:
        """Turn the effects of the member table into effects for the driver, and queue the broadcasts."""
        effects: list[Effect] = []
        self._swim_at = None
        if not self.broadcasts:
            self._resume_gossip(changes, now)
        for change in changes:
            match change:
                case Broadcast(name, message):
                    if not (self.config.observe and self.table.accuses(message)):
                        self.broadcasts.queue(name, codec.encode(message), token)
                    if isinstance(message, Alive) and self.detector is not None:
                        effects += self.detector.refuted(name, now)
                case Refutation(message):
                    self.health.adjust(1)
                    self.broadcasts.queue(self.config.name, codec.encode(message))
                    if self.detector is not None:
                        self._urgent.start(codec.encode(message), now)
                case Unrefutable(incarnation):
                    log.warning("incarnation_forged", extra={"incarnation": incarnation})
                    self._reset.start(incarnation, self.table.me.alive(), now)
                case NotifySuspect(member, message):
                    if not self.config.observe:
                        effects.append(SendPacket(member.to, (message,), member.speaks(5)))
                case _:
                    effects.append(Notify(change))
        return effects + self._finished()

    def _resume_gossip(self, changes: Sequence[MembershipEffect], now: float) -> None:
        """Plan the next round of gossip.  Its time may have passed while there was nothing to send."""
        earliest = now
        if self.detector is not None and any(isinstance(change, Suspected) for change in changes):
            # Watchers tell all members of a failure.  Gossip at the same moment would only keep them busy.
            earliest += self.config.gossip_interval
        self._gossip_at = max(self._gossip_at, earliest)

    def _broadcast(self, changes: Sequence[MembershipEffect], now: float) -> tuple[int, list[Effect]]:
        self._tokens += 1
        token = self._tokens
        if not changes:
            return token, [BroadcastFinished(token)]
        self._awaited.append(token)
        return token, self._apply(changes, now, token)

    def _finished(self) -> list[Effect]:
        """Report the broadcasts that were sent often enough, or that have no receiver any more."""
        sent = self.broadcasts.finished()
        if not self._awaited:
            return []
        is_alone = all(member.gone for member in self.table.others())
        finished = [token for token in self._awaited if is_alone or token in sent]
        self._awaited = [token for token in self._awaited if token not in finished]
        return [BroadcastFinished(token) for token in finished]

    # -------------------------------------------------------------------------------------- details

    def _stagger(self, interval: float, now: float) -> float:
        """Return a random first deadline, so that nodes that boot together do not all send at one time."""
        return now + self._rng.random() * interval if interval else NEVER

    def _next_seq(self) -> int:
        self._seq_no = (self._seq_no + 1) & 0xFFFFFFFF
        return self._seq_no

    def _new_ping(self, seq_no: int, name: str) -> Ping:
        me = self.table.me
        return Ping(seq_no, name, me.addr, me.port, me.name)
