"""The fast failure detector: all members learn of a crash in 0.1 to 0.2 s, also in large clusters.

It runs beside SWIM, does no I/O, and is called by `Core`.  Each member is pinged often by a few others, its
*watchers* (`assignment.py`).  A watcher escalates in three steps:

1. If a ping gets no ack, the watcher repeats it quickly.
2. If there is still no ack, it starts a *check*: it requests indirect pings from other members, as SWIM does,
   and pings over TCP.  So a blocked UDP port does not look like a crash.
3. If there is still no ack, it *votes* against the member: it sends a suspect message to all members.

A member is *unreachable* once at least half of its watchers vote against it (`votes.py`).

Other *evidence* of a failure shortens the check.  With `Config.ping_hosts`, the watcher also sends ICMP echo
requests to the member's host (`host_monitor.py`), and a silent host has probably failed.  The watcher also
holds an idle TCP connection to the member, which the kernel closes when the member's process ends.

A watcher that receives no packets at all is *isolated*. It votes against nobody, because its own network may
have failed, and counts all other members as *lost* until each replies again (`isolation.py`).

The methods return `Effect`s, which are instructions for I/O.  Times count in *watch intervals*, the time
between two pings, or follow from a member's *failover time*, within which all must know of its host's death.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable
from typing import Final

from memberlist.config import Config
from memberlist.delegate import SafeDelegate
from memberlist.effects import Effect, KeepConnections, MonitorHosts, Notify, SendPacket, StartStreamPing
from memberlist.events import Reachable, Silent, Unreachable
from memberlist.failover_time import HostTiming, Timing
from memberlist.swim.entry import MemberEntry
from memberlist.swim.table import MemberTable
from memberlist.swim.timing import LONG_AGO, NEVER
from memberlist.watchers.assignment import WatcherAssignment, rank
from memberlist.watchers.host_monitor import HostReport, HostState
from memberlist.watchers.isolation import Isolation
from memberlist.watchers.pending_pings import PendingPings, Purpose
from memberlist.watchers.vote_sender import VoteSender
from memberlist.watchers.votes import WatcherVotes
from memberlist.watchers.watched import RESPONSIVE, AwaitingAck, IndirectCheck, Suspected, WatchedMember
from memberlist.wire.messages import Address, IndirectPing, Ping, State, Suspect

PING_SKIP_FACTOR: Final = 1.15
"""After a ping from a watched member, the next ping to it waits for this many ping intervals.  The received
ping has already shown that the member is alive.
"""
COALESCING: Final = 0.3
"""The fraction of its interval by which a ping may be early or late.  So the process mostly sends it while it
is awake anyway, and wakes up less often.
"""
REASSIGN_AFTER: Final = 0.25
"""Watch intervals between a change of the membership and the new assignment of watchers."""
MAX_SKIPPED: Final = 4
"""Limit for the pings that are skipped in a row because the watched member pings its watcher.  A member that
can send but not receive must be detected too.
"""
TCP_PING_INTERVAL: Final = 1.0
"""Seconds between the checks of a member that replies only over TCP, because its UDP port is blocked."""
UDP_BLOCKED_AFTER: Final = 3
"""Number of missed pings after which a reply over TCP means that the UDP port is blocked.  One or two may
be lost by chance."""
SIMULTANEOUS_CLOSE_WINDOW: Final = 1.0
"""If several idle TCP connections close within this many watch intervals, the network has reset them.
Processes rarely end at the same moment.
"""
REVIEW_INTERVAL: Final = 0.5
"""Shortest time in seconds between two calls of `Delegate.failover_time` for a watched member."""
MAX_WATCHED: Final = 32
"""Limit for the members that one member watches.  A member that reaches few peers would be a watcher of
nearly all.
"""


class FailureDetector:
    """Watches some members with pings, and decides which members of the cluster are reachable."""

    def __init__(
        self,
        config: Config,
        table: MemberTable,
        *,
        next_seq: Callable[[], int],
        suspect: Callable[[Suspect, float], list[Effect]],
        delegate: SafeDelegate,
        rng: random.Random,
        now: float,
    ) -> None:
        """Start without watched members.

        `suspect` starts a SWIM suspicion, from which members without a fast failure detector learn of a
        failure.
        """
        self._delegate = delegate
        self._config, self._table, self._rng = config, table, rng
        self._next_seq, self._suspect_in_swim = next_seq, suspect
        self._interval = config.watch_interval
        self._assignment = WatcherAssignment(config.name, config.watchers)
        self._votes = WatcherVotes(config.name, table, self._assignment)
        self._vote_sender = VoteSender(config, table, self._assignment, self._votes, delegate.inform_first)
        self._watched: dict[str, WatchedMember] = {}
        self._pings = PendingPings()
        self._isolation = Isolation(table, config.watch_interval, now)
        self._reassign_at = NEVER
        self._review_at = now
        """Time after which the failover times are read again.  The process does not wake up for that."""
        self._host_timings: dict[str, HostTiming] = {}
        """The times of the pings to the watched members' hosts, by IP address."""
        self._wanted_connections: tuple[Address, ...] = ()
        """Addresses of the members to which the driver keeps idle TCP connections, if they allow it."""
        self._open_connections: set[Address] = set()
        """Addresses of the members to which such a connection is open."""
        self._connection_ended_at = LONG_AGO
        """Time at which the last of these connections ended."""
        self._responsive_hosts: set[str] = set()
        self._generation = -1
        """`MemberTable.generation` at the last assignment of watchers."""

    @property
    def isolated(self) -> bool:
        """True if this member receives no packets at all.  All other members are unreachable then."""
        return self._isolation.is_isolated

    @property
    def watched_names(self) -> tuple[str, ...]:
        return tuple(self._watched)

    def failure_timeouts(self, now: float) -> dict[str, float]:
        """Return for each watched member the seconds of silence after which it is suspected.

        If the member's host replies to pings, this is the time for a failure of the host.
        """
        return {
            name: watched.failure_timeout(now, with_host=watched.is_host_responsive)
            for name, watched in self._watched.items()
        }

    def times_for_pauses(self, now: float) -> dict[str, float]:
        """Return the part of `failure_timeouts` that each member gets because it has paused before."""
        return {
            name: watched.time_for_pauses(now, with_host=watched.is_host_responsive)
            for name, watched in self._watched.items()
        }

    def find_timing(self, member: MemberEntry, round_trip: float = 0.0) -> Timing:
        """Return the times for a member, also for one that this member does not watch."""
        failover_time = self._delegate.failover_time(member.node()) or self._config.failover_time
        return Timing.derive(failover_time, self._interval, round_trip)

    def suspected(self) -> dict[str, bool]:
        """Return for each watched member whether the local member votes against it."""
        return {name: watched.suspected for name, watched in self._watched.items()}

    # ------------------------------------------------------------------------------------------ time

    def next_deadline(self) -> float:
        deadlines = map(WatchedMember.next_deadline, self._watched.values())
        return min(self._reassign_at, self._votes.decide_at, self._isolation.ping_lost_at, *deadlines)

    def tick(self, now: float) -> list[Effect]:
        effects = self._reassign(now) if now >= self._reassign_at else []
        effects += self._send_due_pings(now)
        if now >= self._isolation.ping_lost_at:
            effects += self._ping_lost(now)
        for watched in tuple(self._watched.values()):
            if now >= watched.next_step_at():
                effects += self._escalate(watched, now)
        return effects + self._count_votes(now) + self._review_timings(now)

    def delay(self, seconds: float, now: float) -> None:
        """Extend all deadlines by this time, in which this process did not run."""
        # No time moves beyond `now`, or one from after the pause would delay the detection of a dead member.
        self._isolation.delay(seconds, now)
        self._pings.delay(seconds, now)
        for watched in self._watched.values():
            watched.delay(seconds, now)

    def members_changed(self, now: float) -> None:
        """Schedule a new assignment of watchers if a member has become reachable or unreachable.

        Stop watching members that are dead or have left at once, because their connections may end now.
        """
        if self._generation == self._table.generation:
            return
        self._stop_watching(name for name, watched in self._watched.items() if watched.member.is_dead_or_left)
        if self._reassign_at == NEVER:
            self._reassign_at = now + REASSIGN_AFTER * self._interval

    # ------------------------------------------------------------------------------- received packets

    def packet_received(self, now: float) -> list[Effect]:
        """Record that a packet has come in.  Call this before its messages are handled."""
        ends_isolation = self._isolation.packet_received(now)
        if not ends_isolation:
            return []
        # Schedule the votes that the isolation has held back, late enough for healthy members to reply.
        for watched in self._watched.values():
            if isinstance(state := watched.state, Suspected):
                state.vote_at = min(state.vote_at, self._isolation.first_vote_at(watched.member, now))
        return self._ping_lost(now)

    def _ping_lost(self, now: float) -> list[Effect]:
        """Ping the members that have not replied since the local member's isolation."""
        lost = self._isolation.take_lost_to_ping(now)
        for member in lost:
            self._delegate.reconnecting(member.ip_and_port[0])  # it may refresh the kernel's neighbor entry
        self._pings.forget(Purpose.LOST)
        return [self._send_ping(self._new_ping(member, Purpose.LOST, now), member) for member in lost]

    def _handle_lost_member_ack(self, name: str, now: float) -> list[Effect]:
        """Mark a lost member as reachable.  If it is watched, also withdraw the vote against it."""
        watched = self._watched.get(name)
        if watched is not None and watched.suspected:
            return self._handle_sign_of_life(watched, now)
        return self._mark_reachable(name, now)

    def packet_handled(self, now: float) -> list[Effect]:
        """Decide which members are unreachable now.  Call this after the last message of a packet."""
        effects = self._count_votes(now) + self._send_pings_early(now) + self._review_timings(now)
        self.members_changed(now)
        return effects

    def ack_received(self, seq_no: int, now: float) -> list[Effect] | None:
        """Handle the reply to a ping.  Return None if this failure detector has not sent the ping."""
        ping = self._pings.get(seq_no)
        if ping is None or ping.purpose is Purpose.STREAM:
            return None
        self._pings.remove(seq_no)
        if ping.purpose is Purpose.LOST:
            return self._handle_lost_member_ack(ping.member, now)
        self._isolation.ack_received(ping.sent_at)
        if ping.purpose is Purpose.NETWORK_TEST:
            return []
        watched = self._watched[ping.member]
        if not ping.was_delayed:  # if `delay` has moved `sent_at`, the round-trip time would be too short
            if watched.needs_rtt_samples:  # a few slow acks have raised its failover time
                self._review_at = now
            watched.add_rtt(now - ping.sent_at)
        self._pings.forget(Purpose.WATCH, ping.member, until=ping.sent_at)
        return self._handle_sign_of_life(watched, now)

    def stream_acked(self, seq_no: int, now: float) -> list[Effect]:
        """Handle the reply to a TCP ping.  The member did not reply over UDP before."""
        ping = self._pings.get(seq_no)
        if ping is None or ping.purpose is not Purpose.STREAM:
            return []
        self._pings.remove(seq_no)
        watched = self._watched[ping.member]
        if not isinstance(check := watched.state, IndirectCheck):
            return []  # it has replied over UDP in the meantime
        self._isolation.ack_received(check.indirect_sent_at)
        self._pings.forget(Purpose.WATCH, ping.member)
        if check.missed >= UDP_BLOCKED_AFTER:
            watched.ping_at = now + TCP_PING_INTERVAL
        return self.packet_received(now) + self._handle_sign_of_life(watched, now)

    def host_reported(self, report: HostReport, now: float) -> list[Effect]:
        """Handle a report that a member's host replies to ICMP, is silent, or has refused a UDP packet."""
        if report.state is HostState.RESPONSIVE:
            self._responsive_hosts.add(report.address)
        elif report.state is HostState.SILENT:
            self._responsive_hosts.discard(report.address)
        effects: list[Effect] = []
        for watched in self._watched.values():
            if watched.member.ip_and_port[0] != report.address:
                continue
            watched.is_host_responsive = report.address in self._responsive_hosts
            watched.counts_flaps |= watched.is_host_responsive and len(self._watched) > 1
            if report.state is HostState.SILENT:
                effects += self._check_at_once(watched, report.since, now)
            elif report.state is not HostState.PORT_CLOSED:
                watched.ignore_silence_of_host(now)
            elif isinstance(watched.state, AwaitingAck):
                effects += self._check_at_once(watched, watched.state.since, now, port_closed=True)
        return effects

    def connection_changed(self, address: Address, now: float, *, is_open: bool) -> list[Effect]:
        """Handle the start or the end of the idle TCP connection to a watched member.

        If it ends, the member's process has probably ended.  There can be other reasons, so ping the member.
        """
        if is_open:
            self._open_connections.add(address)
        else:
            self._open_connections.discard(address)
        effects: list[Effect] = []
        for watched in self._watched.values():
            if watched.member.ip_and_port == address:
                watched.has_open_connection = is_open
                if not is_open:
                    effects += self._check_connection(watched, now)
        return effects

    def _check_connection(self, watched: WatchedMember, now: float) -> list[Effect]:
        """Find out why the connection to a member has ended: its process may have ended, or the network.

        For example, a firewall that was restarted resets all connections that it does not know.
        """
        before, self._connection_ended_at = self._connection_ended_at, now
        if now - before > SIMULTANEOUS_CLOSE_WINDOW * self._interval:
            return self._check_at_once(watched, now, now, connection_ended=True)
        for other in self._watched.values():
            other.ignore_end_of_connection(now)
        return [self._ping(watched, now)]

    def _check_at_once(
        self,
        watched: WatchedMember,
        since: float,
        now: float,
        *,
        connection_ended: bool = False,
        port_closed: bool = False,
    ) -> list[Effect]:
        """Start a check without waiting for missed pings, because of evidence that dates from `since`."""
        is_first_evidence = not (watched.suspected or watched.has_evidence)
        effects: list[Effect] = [self._ping(watched, now)] if is_first_evidence else []
        check = watched.begin_check(now) if is_first_evidence else watched.state
        assert isinstance(check, IndirectCheck)  # `Suspected` is a subclass
        check.evidence.connection_ended |= connection_ended
        check.evidence.port_closed |= port_closed
        if is_first_evidence:
            check.evidence.since = since
            effects += self._start_indirect_pings(watched, check, now)
        return effects

    def _handle_sign_of_life(self, watched: WatchedMember, now: float) -> list[Effect]:
        """Record a watched member's ack, and withdraw the vote against it if there is one."""
        watched.has_replied = True
        was_suspected = watched.suspected
        watched.mark_alive(now, has_later_pings=self._pings.has(Purpose.WATCH, watched.member.name))
        if not was_suspected:
            return []
        self._votes.withdraw(watched.member.name)
        return self._mark_reachable(watched.member.name, now)

    def ping_received(self, name: str, now: float) -> None:
        """Skip the next ping to a watched member that has sent a ping itself, unless an ack is overdue."""
        watched = self._watched.get(name)
        if watched is not None and watched.state is RESPONSIVE and watched.skipped < MAX_SKIPPED:
            watched.skipped += 1
            watched.ping_at = max(watched.ping_at, now + PING_SKIP_FACTOR * watched.ping_interval)

    def suspect_received(self, message: Suspect, now: float) -> None:
        """Count a suspect message as a vote against the suspect.

        If the local member has evidence of the same failure, it votes at once: the sender has already waited
        for the timeout.
        """
        self._votes.add(message, now)
        watched = self._watched.get(message.node)
        if watched is None:
            return
        if isinstance(watched.state, IndirectCheck) and watched.may_follow_vote(now):
            watched.state.until = min(watched.state.until, now)
        elif watched.state is RESPONSIVE:
            watched.ping_at = min(watched.ping_at, now)  # the last ping may be a second old

    def refuted(self, name: str, now: float) -> list[Effect]:
        """Drop all suspicions against a member that has announced itself alive with a higher incarnation."""
        self._votes.clear(name)
        watched = self._watched.get(name)
        if watched is not None and watched.state is not RESPONSIVE:
            self._pings.forget(Purpose.WATCH, name)
            watched.mark_alive(now)
        return self._mark_reachable(name, now)

    # ------------------------------------------------------------------------------------------ pings

    def _send_due_pings(self, now: float) -> list[Effect]:
        """Send the pings that are due.  If a regular one is due, also send those that will be due soon."""
        coalescing = COALESCING if any(watched.ping_at <= now for watched in self._watched.values()) else 0
        effects: list[Effect] = []
        for watched in self._watched.values():
            interval = watched.ping_interval
            is_regular = watched.ping_at <= now + coalescing * interval
            if is_regular or watched.urgent_ping_at() <= now:
                effects.append(self._ping(watched, now))
                watched.ping_at = now + interval
        return effects

    def _send_pings_early(self, now: float) -> list[Effect]:
        """Send pings now that are due soon, because the process is awake.  This saves a wake-up.

        Leave overdue pings to `tick`, which first checks how late this process is.
        """
        effects: list[Effect] = []
        for watched in self._watched.values():
            interval = watched.ping_interval
            if now <= watched.ping_at <= now + COALESCING * interval:
                effects.append(self._ping(watched, now))
                watched.ping_at = now + (1 + COALESCING) * interval
        return effects

    def _ping(self, watched: WatchedMember, now: float) -> SendPacket:
        member = watched.member
        watched.note_ping(now)
        ping = self._new_ping(member, Purpose.WATCH, now)
        return self._send_ping(ping, member, suspected=watched.suspected)

    def _send_ping(self, ping: Ping, member: MemberEntry, *, suspected: bool = False) -> SendPacket:
        if (suspected and member.name not in self._isolation.lost) or member.state is State.SUSPECT:
            # Send the suspicion too, so that the member can refute it at once.  A lost member is spared that:
            # the local member's own isolation has probably caused its silence.
            return SendPacket(member.ip_and_port, (ping, self._vote_sender.make_vote(member)))
        return SendPacket(member.ip_and_port, (ping,))

    def _new_ping(self, member: MemberEntry, purpose: Purpose, now: float) -> Ping:
        """Return the next ping, and record it as pending."""
        seq_no = self._next_seq()
        self._pings.add(seq_no, purpose, member.name, now)
        return self._table.build_ping(seq_no, member.name)

    # ------------------------------------------------------------------------------- silent members

    def _escalate(self, watched: WatchedMember, now: float) -> list[Effect]:
        """Start a check, vote, or repeat the vote, depending on how long the member has been silent."""
        check = watched.state
        if isinstance(check, Suspected):
            return self._vote_again(watched, check, now)
        if not isinstance(check, IndirectCheck):
            return self._start_indirect_pings(watched, watched.begin_check(now), now)
        member = watched.member
        # Vote only if a peer's ack shows that the local network works.  Otherwise, test again.
        if watched.has_missed_enough(check) and self._isolation.network_works(check.indirect_sent_at, member):
            return self._suspect(member, watched.suspect(check, now), now)
        effects = self._ping_indirectly(watched, check, now)
        if self._isolation.is_network_silent(check.indirect_sent_at, now, watched.timing.isolated_after):
            effects += self._mark_isolated()
        return effects

    def _vote_again(self, suspect: WatchedMember, state: Suspected, now: float) -> list[Effect]:
        """Repeat the vote against a member.

        If the other watchers do not agree, this member may have been cut off from them meanwhile.
        """
        effects = self._vote_sender.send_to_all(suspect.member, state, now)
        if suspect.member.reachable:
            if self._is_network_test_overdue(suspect.timing.isolated_after, now):
                return effects + self._mark_isolated()
            effects += self._ping_indirectly(suspect, state, now)
        elif state.tcp_ping_is_due:  # a new firewall rule may drop all but TCP
            effects += self._ping_over_tcp(suspect.member, state, now)
        return effects

    def _is_network_test_overdue(self, timeout: float, now: float) -> bool:
        """Return whether no packet has arrived since the last pings to helpers, at least `timeout` ago."""
        tested_at = max((at for _, at in self._pings.list_send_times(Purpose.NETWORK_TEST)), default=now)
        return self._isolation.received_at < tested_at <= now - timeout

    def _start_indirect_pings(self, watched: WatchedMember, check: IndirectCheck, now: float) -> list[Effect]:
        self._votes.recount()  # votes against the member had no effect while it replied to this watcher
        is_tight = watched.timing.is_tight and watched.has_evidence
        pings = self._ping_indirectly(watched, check, now, is_tight=is_tight)
        return [*pings, Notify(Silent(watched.member.node()))]

    def _ping_indirectly(
        self, watched: WatchedMember, check: IndirectCheck, now: float, *, is_tight: bool = False
    ) -> list[Effect]:
        """Request indirect pings to a silent member.  Ping the helpers, too, to test the local network.

        `is_tight` says that the failover time is so short that the CPU time for sending matters, about a
        millisecond for each packet.  Then only one helper is used, and the ping over TCP follows the vote.
        """
        timeout = watched.indirect_timeout(check, now)
        check.until = now + timeout
        member, me = watched.member, self._table.me
        self._pings.forget(Purpose.NETWORK_TEST, until=now - 2 * timeout)
        self._isolation.network_test_sent(now)
        effects: list[Effect] = []
        helpers = 1 if is_tight else max(1, self._config.indirect_checks)
        for helper in self._table.sample(helpers, lambda other: other.reachable and other is not member):
            test = self._new_ping(helper, Purpose.NETWORK_TEST, now)
            request = IndirectPing(
                seq_no=self._next_seq(),
                target=member.addr,
                port=member.port,
                node=member.name,
                nack=False,
                source_addr=me.addr,
                source_port=me.port,
                source_node=me.name,
            )
            self._pings.add(request.seq_no, Purpose.WATCH, member.name, now)
            effects.append(SendPacket(helper.ip_and_port, (test, request)))
        check.tcp_ping_is_due = True
        return effects if is_tight else effects + self._ping_over_tcp(member, check, now)

    def _ping_over_tcp(self, member: MemberEntry, check: IndirectCheck, now: float) -> list[Effect]:
        check.tcp_ping_is_due = False
        # Protocol version 3 added TCP pings.
        if not self._config.tcp_pings or not member.speaks_protocol(3):
            return []
        ping = self._new_ping(member, Purpose.STREAM, now)
        return [StartStreamPing(member.ip_and_port, ping, now + self._config.probe_timeout)]

    def _suspect(self, member: MemberEntry, state: Suspected, now: float) -> list[Effect]:
        """Vote against a member, and start a SWIM suspicion."""
        # During an isolation every member looks silent, although probably only the local network has failed.
        # Each member that got a vote would later have to refute it to the whole cluster, so none is sent.
        if self.isolated:
            return []
        effects = self._vote_sender.start(member, state, now)
        return effects + self._suspect_in_swim(self._vote_sender.make_vote(member), now)

    # --------------------------------------------------------------------------------- reachability

    def _count_votes(self, now: float) -> list[Effect]:
        """Count the watchers' votes, and report members that have become unreachable."""
        members = self._votes.take_newly_unreachable(now, self._is_responsive)
        return [self._mark_unreachable(member) for member in members]

    def _is_responsive(self, name: str) -> bool:
        """Return whether this is a watched member that replies to the local member's pings."""
        watched = self._watched.get(name)
        return watched is not None and watched.has_replied and not isinstance(watched.state, IndirectCheck)

    def _mark_unreachable(self, member: MemberEntry) -> Effect:
        member.unreachable = True
        self._table.generation += 1
        return Notify(Unreachable(member.node()))

    def _mark_reachable(self, name: str, now: float) -> list[Effect]:
        member = self._table.members.get(name)
        if member is None or not member.unreachable:
            return []
        if self.isolated:
            self._isolation.lost.add(name)
            return []
        member.unreachable = False
        self._table.generation += 1
        if member.is_dead_or_left:
            return []
        self._isolation.grant_grace_period(member, now)  # all peers send to it now, so its acks may be late
        reachable = Notify(Reachable(member.node()))
        if self._table.leaving:
            return [reachable]
        # If the member was paused, it has missed the local member's newest metadata, and does not know that
        # it was unreachable.
        return [SendPacket(member.ip_and_port, (self._table.me.alive_message(),)), reachable]

    def _mark_isolated(self) -> list[Effect]:
        return [self._mark_unreachable(member) for member in self._isolation.begin()]

    # ------------------------------------------------------------------------------------ assignment

    def _reassign(self, now: float) -> list[Effect]:
        """Compute which members the local member must watch now."""
        self._reassign_at = NEVER
        self._generation = self._table.generation
        self._votes.recount()
        if self._config.observe:  # a tool that only shows the cluster watches nobody
            return []
        members = self._assigned_members()
        self._watch(members, now)
        return self._keep_connections(members) + self._monitor_hosts()

    def _assigned_members(self) -> list[MemberEntry]:
        """Return the members that the local member must watch.

        The local member always watches at least one reachable member.  Otherwise it could not notice that it
        is isolated.  After an isolation, it does not begin to watch members that have not replied yet: it
        would suspect these healthy members, and each would refute that to the whole cluster.
        """
        lost = self._isolation.lost - self._watched.keys()
        reachable = [member.name for member in self._table.others() if member.reachable]
        present = [
            member.name
            for member in self._table.others()
            if not member.is_dead_or_left and not (member.unreachable and member.name in lost)
        ]
        names = self._assignment.select_watched(present, reachable)
        if not names and reachable:
            names = [max(reachable, key=lambda name: rank(self._config.name, name))]
        members = [self._table.members[name] for name in names]
        # Prefer reachable members, and then those that are watched already.  SWIM finds the unreachable ones
        # when they return.
        if len(members) > MAX_WATCHED:
            members.sort(key=lambda member: (member.unreachable, member.name not in self._watched))
        return members[:MAX_WATCHED]

    def _watch(self, members: list[MemberEntry], now: float) -> None:
        """Watch these members from now on, and no others."""
        self._stop_watching(name for name, watched in self._watched.items() if watched.member not in members)
        # Ping all watched members at the same time, to wake up only once.  The random start avoids that all
        # watchers of a member ping it at the same time.
        shared_ping_at = min((watched.ping_at for watched in self._watched.values()), default=None)
        ping_at = now + self._rng.random() * self._interval if shared_ping_at is None else shared_ping_at
        for member in members:
            if member.name not in self._watched:
                self._watched[member.name] = WatchedMember(
                    member,
                    self.find_timing(member),
                    ping_at=ping_at,
                    is_host_responsive=member.ip_and_port[0] in self._responsive_hosts,
                    has_open_connection=member.ip_and_port in self._open_connections,
                )

    def _stop_watching(self, names: Iterable[str]) -> None:
        for name in tuple(names):
            self._pings.forget(Purpose.WATCH, name)
            self._pings.forget(Purpose.STREAM, name)
            del self._watched[name]

    def _keep_connections(self, members: list[MemberEntry]) -> list[Effect]:
        """Keep idle TCP connections to the reachable ones of these members.

        After a host has crashed, its connection may still seem to be open, and would never report the end of
        the next process.  So the connection to an unreachable member is dropped, and a new one is opened when
        the member returns.
        """
        connections = tuple(sorted(member.ip_and_port for member in members if member.reachable))
        if connections == self._wanted_connections:
            return []
        self._wanted_connections = connections
        self._open_connections &= set(connections)
        for watched in self._watched.values():
            watched.has_open_connection = watched.member.ip_and_port in self._open_connections
        return [KeepConnections(connections)]

    def _review_timings(self, now: float) -> list[Effect]:
        """Adapt the timeouts to the delegate's failover times and to the measured round-trip times."""
        if now < self._review_at:
            return []
        self._review_at = now + REVIEW_INTERVAL
        has_changed = False
        for watched in self._watched.values():
            timing = self.find_timing(watched.member, watched.least_rtt)
            # A check that runs keeps its times.  Shorter ones would suspect the member without enough pings.
            if timing != watched.timing and not isinstance(watched.state, IndirectCheck):
                watched.timing = timing
                has_changed = True
            if watched.needs_rtt_samples and watched.state is RESPONSIVE:
                watched.ping_at = now  # only a few slow acks have raised its failover time, so measure again
        return self._monitor_hosts() if has_changed else []

    def _monitor_hosts(self) -> list[Effect]:
        """Ping the hosts of the watched members, if the configuration allows it."""
        # If several members share a host, the one with the shortest time comes last, and counts.
        longest_first = sorted(self._watched.values(), key=lambda watched: -watched.timing.failover_time)
        hosts = {watched.member.ip_and_port[0]: watched.timing.host for watched in longest_first}
        if hosts == self._host_timings or not self._config.ping_hosts:
            return []
        self._host_timings = hosts
        self._responsive_hosts &= hosts.keys()
        return [MonitorHosts(dict(sorted(hosts.items())))]
