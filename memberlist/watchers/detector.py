"""The fast failure detector: all members learn of a crash in 0.1 to 0.2 s, also in large clusters.

A few members watch each member (`assignment`).  They are its watchers and ping it often:

1. If a ping is not answered, the watcher sends more pings quickly.
2. If there is still no answer, it asks other members to ping too (SWIM's indirect pings), and pings over TCP.
3. If there is still no answer, it suspects the member and sends a suspect message to all members.

Each watched member has one state (`watched`), and all pings that wait for an answer are in `pending_pings`.

With `Config.ping_hosts`, the watcher also pings the member's host (`host_monitor`).  A host that does not
answer either has probably failed, so the watcher waits for a shorter time.  It also keeps an idle TCP
connection to the member (`connections`).  The kernel closes this connection when the member's process ends.

A member is unreachable if at least half of its watchers suspect it (`votes`).  A watcher that gets no
answer from any member suspects none, because its own network may have failed (`isolation`).  An answer over
TCP counts like one over UDP, so that a blocked UDP port does not look like a crash.  README.md, "Watchers",
has times and probabilities.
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
from memberlist.watchers.watched import ANSWERING, Checked, Missing, MonitoredMember, Suspected
from memberlist.wire.messages import Address, IndirectPing, Ping, State, Suspect

# In units of the interval between two pings to one member.
PING_SKIP_FACTOR: Final = 1.15
"""When a watched member has pinged this one, the next ping to it is sent only after this many intervals.  The
received ping has already shown that the watched member is alive."""
COALESCING: Final = 0.3
"""A ping may be late by this part of its interval.  So the process mostly sends it when it is awake anyway,
and wakes up less often."""
REASSIGN_AFTER: Final = 0.25
"""Part of a watch interval between a change of the members and the new assignment of watchers."""
MAX_SKIPPED: Final = 4
"""Limit for pings that are left out in a row because the member pings us.  A member that can send but not
receive must be detected too."""
STREAM_INTERVAL: Final = 1.0
"""Seconds between the checks of a member that answers only over TCP, because its UDP port is blocked."""
UDP_BLOCKED_AFTER: Final = 3
"""Number of missed pings after which an answer over TCP means that the UDP port is blocked.  One or two may
be lost by chance."""
SAME_MOMENT: Final = 1.0
"""Watch intervals in which only the network ends the connections to several members.  Processes usually end
one after the other."""
REVIEW_INTERVAL: Final = 0.5
"""Shortest time in seconds between two calls of `Delegate.failover_time` for a watched member."""
MAX_WATCHED: Final = 32
"""Limit for the members that this one watches.  If it reaches few others, it is a watcher of nearly all."""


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
        """`suspect` also starts a SWIM suspicion, for members that have no fast failure detector."""
        self._delegate = delegate
        self._config, self._table, self._rng = config, table, rng
        self._next_seq, self._suspect_in_swim = next_seq, suspect
        self._interval = config.watch_interval
        self._assignment = WatcherAssignment(config.name, config.watchers)
        self._votes = WatcherVotes(config.name, table, self._assignment)
        self._vote_sender = VoteSender(config, table, self._assignment, self._votes, delegate.inform_first)
        self._monitored: dict[str, MonitoredMember] = {}
        self._pings = PendingPings()
        self._isolation = Isolation(table, config.watch_interval, now)
        self._reassign_at = NEVER
        self._review_at = now
        """Time after which the failover times are read again.  The process does not wake up for that."""
        self._hosts: dict[str, HostTiming] = {}
        """The times of the pings to the monitored members' hosts, by IP address."""
        self._connections: tuple[Address, ...] = ()
        """Addresses of the members to which the driver keeps idle TCP connections, if they allow it."""
        self._open_connections: set[Address] = set()
        """Addresses of the members to which such a connection is open."""
        self._connection_ended_at = LONG_AGO
        """Time at which the last of these connections ended."""
        self._answering_hosts: set[str] = set()
        self._generation = -1
        """`MemberTable.generation` at the last assignment of watchers."""

    @property
    def isolated(self) -> bool:
        """True if this member receives no packets at all.  All other members are unreachable then."""
        return self._isolation.is_isolated

    @property
    def monitored(self) -> tuple[str, ...]:
        return tuple(self._monitored)

    def failure_timeouts(self, now: float) -> dict[str, float]:
        """Return for each watched member the seconds of silence after which this one suspects it.

        If the member's host answers pings, this is the time for a failure of the host.
        """
        return {
            name: monitored.failure_timeout(now, with_host=monitored.host_answers)
            for name, monitored in self._monitored.items()
        }

    def times_for_pauses(self, now: float) -> dict[str, float]:
        """Return the part of `failure_timeouts` that each member gets because it has paused before."""
        return {
            name: monitored.time_for_pauses(now, with_host=monitored.host_answers)
            for name, monitored in self._monitored.items()
        }

    def find_timing(self, member: MemberEntry, round_trip: float = 0.0) -> Timing:
        """Return the times for a member, also for one that this member does not watch."""
        failover_time = self._delegate.failover_time(member.node()) or self._config.failover_time
        return Timing.derive(failover_time, self._interval, round_trip)

    def suspected(self) -> dict[str, bool]:
        """Return True or False for each member that this one watches: True if this one suspects it."""
        return {name: monitored.suspected for name, monitored in self._monitored.items()}

    # ------------------------------------------------------------------------------------------ time

    def next_deadline(self) -> float:
        deadlines = map(MonitoredMember.next_deadline, self._monitored.values())
        return min(self._reassign_at, self._votes.decide_at, self._isolation.ping_lost_at, *deadlines)

    def tick(self, now: float) -> list[Effect]:
        """Do everything that is due, and return the effects."""
        effects = self._reassign(now) if now >= self._reassign_at else []
        effects += self._send_due_pings(now)
        if now >= self._isolation.ping_lost_at:
            effects += self._ping_lost(now)
        for monitored in tuple(self._monitored.values()):
            if now >= monitored.next_step_at():
                effects += self._take_step(monitored, now)
        return effects + self._decide(now) + self._review_timings(now)

    def delay(self, seconds: float, now: float) -> None:
        """Extend all deadlines by this time, in which our process did not run."""
        # These times are compared with each other, so all of them must move.  Those from after the pause must
        # not move into the future: a dead member would get the length of the pause once more.
        self._isolation.delay(seconds, now)
        self._pings.delay(seconds, now)
        for monitored in self._monitored.values():
            monitored.delay(seconds, now)

    def members_changed(self, now: float) -> None:
        """Schedule a new assignment of watchers if a member has become reachable or unreachable.

        Stop watching members that are dead or have left at once, because their connections may end now.
        """
        if self._generation == self._table.generation:
            return
        self._forget(name for name, monitored in self._monitored.items() if monitored.member.gone)
        if self._reassign_at == NEVER:
            self._reassign_at = now + REASSIGN_AFTER * self._interval

    # ------------------------------------------------------------------------------- received packets

    def packet_received(self, now: float) -> list[Effect]:
        """Record that a packet has come in.  Call this before its messages are handled."""
        if not self._isolation.packet_received(now):
            return []
        for monitored in self._monitored.values():
            if isinstance(state := monitored.state, Suspected):
                state.vote_at = min(state.vote_at, self._isolation.first_vote_at(monitored.member, now))
        return self._ping_lost(now)

    def _ping_lost(self, now: float) -> list[Effect]:
        """Ping the members that are still lost after this one was isolated."""
        lost = self._isolation.take_lost_to_ping(now)
        for member in lost:
            self._delegate.reconnecting(member.to[0])
        self._pings.forget(Purpose.LOST)
        return [self._send_ping(self._new_ping(member, Purpose.LOST, now), member) for member in lost]

    def _mark_found(self, name: str, now: float) -> list[Effect]:
        """Handle the answer of a lost member.  If it is watched, it ends the suspicion, too."""
        monitored = self._monitored.get(name)
        if monitored is not None and monitored.suspected:
            return self._mark_answered(monitored, now)
        return self._mark_reachable(name, now)

    def packet_handled(self, now: float) -> list[Effect]:
        """Decide which members are unreachable now.  Call this after the last message of a packet."""
        effects = self._decide(now) + self._send_pings_early(now) + self._review_timings(now)
        self.members_changed(now)
        return effects

    def ack_received(self, seq_no: int, now: float) -> list[Effect] | None:
        """Handle the answer to a ping.  Return None if this failure detector has not sent the ping."""
        ping = self._pings.get(seq_no)
        if ping is None or ping.purpose is Purpose.STREAM:
            return None
        self._pings.remove(seq_no)
        if ping.purpose is Purpose.LOST:
            return self._mark_found(ping.member, now)
        self._isolation.ping_answered(ping.sent_at)
        if ping.purpose is Purpose.NETWORK_TEST:
            return []
        monitored = self._monitored[ping.member]
        monitored.add_rtt(now - ping.sent_at)
        self._pings.forget(Purpose.WATCH, ping.member, until=ping.sent_at)
        return self._mark_answered(monitored, now)

    def stream_acked(self, seq_no: int, now: float) -> list[Effect]:
        """Handle the answer to a TCP ping.  The member did not answer over UDP before."""
        ping = self._pings.get(seq_no)
        if ping is None or ping.purpose is not Purpose.STREAM:
            return []
        self._pings.remove(seq_no)
        monitored = self._monitored[ping.member]
        if not isinstance(check := monitored.state, Checked):
            return []  # it has answered over UDP in the meantime
        self._isolation.ping_answered(check.asked_at)
        self._pings.forget(Purpose.WATCH, ping.member)
        if check.missed >= UDP_BLOCKED_AFTER:
            monitored.ping_at = now + STREAM_INTERVAL
        return self.packet_received(now) + self._mark_answered(monitored, now)

    def host_reported(self, report: HostReport, now: float) -> list[Effect]:
        """Handle a report about the host of a watched member."""
        if report.state is HostState.ANSWERS:
            self._answering_hosts.add(report.address)
        elif report.state is HostState.SILENT:
            self._answering_hosts.discard(report.address)
        effects: list[Effect] = []
        for monitored in self._monitored.values():
            if monitored.member.to[0] != report.address:
                continue
            monitored.host_answers = report.address in self._answering_hosts
            if report.state is HostState.SILENT:
                effects += self._check_at_once(monitored, report.since, now)
            elif report.state is HostState.PORT_CLOSED and isinstance(monitored.state, Missing):
                effects += self._check_at_once(monitored, monitored.state.since, now, port_closed=True)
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
        for monitored in self._monitored.values():
            if monitored.member.to == address:
                monitored.connected = is_open
                if not is_open:
                    effects += self._check_connection(monitored, now)
        return effects

    def _check_connection(self, monitored: MonitoredMember, now: float) -> list[Effect]:
        """Find out why the connection to a member has ended: its process may have ended, or the network.

        For example, a firewall that was restarted resets all connections that it does not know.
        """
        before, self._connection_ended_at = self._connection_ended_at, now
        if now - before > SAME_MOMENT * self._interval:
            return self._check_at_once(monitored, now, now, connection_ended=True)
        for other in self._monitored.values():
            other.ignore_end_of_connection(now)
        return [self._ping(monitored, now)]

    def _check_at_once(
        self,
        monitored: MonitoredMember,
        since: float,
        now: float,
        *,
        connection_ended: bool = False,
        port_closed: bool = False,
    ) -> list[Effect]:
        """Find out quickly if a member has failed, because there is evidence for it since `since`."""
        is_news = not (monitored.suspected or monitored.has_evidence)
        effects: list[Effect] = [self._ping(monitored, now)] if is_news else []
        check = monitored.begin_check(now) if is_news else monitored.state
        assert isinstance(check, Checked)
        check.evidence.connection_ended |= connection_ended
        check.evidence.port_closed |= port_closed
        if is_news:
            check.evidence.since = since
            effects += self._start_indirect_pings(monitored, check, now)
        return effects

    def _mark_answered(self, monitored: MonitoredMember, now: float) -> list[Effect]:
        monitored.answered = True
        was_suspected = monitored.suspected
        monitored.mark_alive(now, has_later_pings=self._pings.has(Purpose.WATCH, monitored.member.name))
        if not was_suspected:
            return []
        self._votes.withdraw(monitored.member.name)
        return self._mark_reachable(monitored.member.name, now)

    def ping_received(self, name: str, now: float) -> None:
        """Skip our next ping to a member that has pinged us, unless it has not answered our last one."""
        monitored = self._monitored.get(name)
        if monitored is not None and monitored.state is ANSWERING and monitored.skipped < MAX_SKIPPED:
            monitored.skipped += 1
            monitored.ping_at = max(monitored.ping_at, now + PING_SKIP_FACTOR * monitored.ping_interval)

    def suspect_received(self, message: Suspect, now: float) -> None:
        """Count a suspect message as a vote against the suspect.

        If there is evidence for this one, too, agree at once: the sender has waited for long enough.
        """
        self._votes.add(message, now)
        monitored = self._monitored.get(message.node)
        if monitored is None:
            return
        if isinstance(monitored.state, Checked) and monitored.may_agree(now):
            monitored.state.until = min(monitored.state.until, now)
        elif monitored.state is ANSWERING:
            monitored.ping_at = min(monitored.ping_at, now)  # the last ping may be a second old

    def refuted(self, name: str, now: float) -> list[Effect]:
        """Drop all suspicions against a member that has announced itself alive with a higher incarnation."""
        self._votes.clear(name)
        monitored = self._monitored.get(name)
        if monitored is not None and monitored.state is not ANSWERING:
            self._pings.forget(Purpose.WATCH, name)
            monitored.mark_alive(now)
        return self._mark_reachable(name, now)

    # ------------------------------------------------------------------------------------------ pings

    def _send_due_pings(self, now: float) -> list[Effect]:
        """Send the pings that are due.  If a regular one is due, also send those that will be due soon."""
        coalescing = COALESCING if any(each.ping_at <= now for each in self._monitored.values()) else 0
        effects: list[Effect] = []
        for monitored in self._monitored.values():
            interval = monitored.ping_interval
            is_regular = monitored.ping_at <= now + coalescing * interval
            if is_regular or monitored.urgent_ping_at() <= now:
                effects.append(self._ping(monitored, now))
                monitored.ping_at = now + interval
        return effects

    def _send_pings_early(self, now: float) -> list[Effect]:
        """Send pings now that are due soon, because the process is awake.  This saves a wake-up.

        Leave overdue pings to `tick`, which first checks how late this process is.
        """
        effects: list[Effect] = []
        for monitored in self._monitored.values():
            interval = monitored.ping_interval
            if now <= monitored.ping_at <= now + COALESCING * interval:
                effects.append(self._ping(monitored, now))
                monitored.ping_at = now + (1 + COALESCING) * interval
        return effects

    def _ping(self, monitored: MonitoredMember, now: float) -> SendPacket:
        member = monitored.member
        monitored.note_ping(now)
        ping = self._new_ping(member, Purpose.WATCH, now)
        return self._send_ping(ping, member, suspected=monitored.suspected)

    def _send_ping(self, ping: Ping, member: MemberEntry, *, suspected: bool = False) -> SendPacket:
        if (suspected and member.name not in self._isolation.lost) or member.state is State.SUSPECT:
            # Send the suspicion too, so that the member can refute it at once.
            return SendPacket(member.to, (ping, self._vote_sender.vote(member)))
        return SendPacket(member.to, (ping,))

    def _new_ping(self, member: MemberEntry, purpose: Purpose, now: float) -> Ping:
        """Return the next ping, and wait for its answer."""
        me, seq_no = self._table.me, self._next_seq()
        self._pings.add(seq_no, purpose, member.name, now)
        return Ping(seq_no, member.name, me.addr, me.port, me.name)

    # ------------------------------------------------------------------------------- silent members

    def _take_step(self, monitored: MonitoredMember, now: float) -> list[Effect]:
        """Take the next step with a member that does not answer pings."""
        check = monitored.state
        if isinstance(check, Suspected):
            return self._vote_again(monitored, check, now)
        if not isinstance(check, Checked):
            return self._start_indirect_pings(monitored, monitored.begin_check(now), now)
        member = monitored.member
        if monitored.has_missed_enough(check) and self._isolation.network_works(check.asked_at, member):
            return self._suspect(member, monitored.suspect(check, now), now)
        effects = self._ping_indirectly(monitored, check, now)
        if self._isolation.is_network_silent(check.asked_at, now, monitored.timing.isolated_after):
            effects += self._mark_isolated()
        return effects

    def _vote_again(self, suspect: MonitoredMember, state: Suspected, now: float) -> list[Effect]:
        """Repeat the vote against a member.

        If the other watchers do not agree, this member may have been cut off from them meanwhile.
        """
        effects = self._vote_sender.send_to_all(suspect.member, state, now)
        if suspect.member.reachable:
            tested_at = max((at for _, at in self._pings.select(Purpose.NETWORK_TEST)), default=now)
            if self._isolation.received_at < tested_at <= now - suspect.timing.isolated_after:
                return effects + self._mark_isolated()
            effects += self._ping_indirectly(suspect, state, now)
        elif state.tcp_ping_is_due:  # a new firewall rule may drop all but TCP
            effects += self._ping_over_tcp(suspect.member, state, now)
        return effects

    def _start_indirect_pings(self, monitored: MonitoredMember, check: Checked, now: float) -> list[Effect]:
        self._votes.recount()  # until now the member counted as answering us
        is_hurried = monitored.timing.is_hurried and monitored.has_evidence
        pings = self._ping_indirectly(monitored, check, now, is_hurried=is_hurried)
        return [*pings, Notify(Silent(monitored.member.node()))]

    def _ping_indirectly(
        self, monitored: MonitoredMember, check: Checked, now: float, *, is_hurried: bool = False
    ) -> list[Effect]:
        """Ask other members to ping the silent one.  Ping them too, to test our own network.

        `is_hurried`: ask only one, and leave TCP for later.  The others would take a millisecond each.
        """
        timeout = monitored.indirect_timeout(check, now)
        check.until = now + timeout
        member, me = monitored.member, self._table.me
        self._pings.forget(Purpose.NETWORK_TEST, until=now - 2 * timeout)
        self._isolation.network_test_sent(now)
        effects: list[Effect] = []
        helpers = 1 if is_hurried else max(1, self._config.indirect_checks)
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
            effects.append(SendPacket(helper.to, (test, request)))
        check.tcp_ping_is_due = True
        return effects if is_hurried else effects + self._ping_over_tcp(member, check, now)

    def _ping_over_tcp(self, member: MemberEntry, check: Checked, now: float) -> list[Effect]:
        check.tcp_ping_is_due = False
        if not self._config.tcp_pings or not member.speaks(3):
            return []
        ping = self._new_ping(member, Purpose.STREAM, now)
        return [StartStreamPing(member.to, ping, now + self._config.probe_timeout)]

    def _suspect(self, member: MemberEntry, state: Suspected, now: float) -> list[Effect]:
        if self.isolated:  # no vote yet: at our return, the member would have to refute it to all
            return []
        effects = self._vote_sender.start(member, state, now)
        return effects + self._suspect_in_swim(self._vote_sender.vote(member), now)

    # --------------------------------------------------------------------------------- reachability

    def _decide(self, now: float) -> list[Effect]:
        """Count the watchers' votes, and report members that have become unreachable."""
        return [self._mark_unreachable(member) for member in self._votes.decide(now, self._answers)]

    def _answers(self, name: str) -> bool:
        monitored = self._monitored.get(name)
        return monitored is not None and monitored.answered and not isinstance(monitored.state, Checked)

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
        if member.gone:
            return []
        self._isolation.excuse(member, now)
        reachable = Notify(Reachable(member.node()))
        if self._table.leaving:
            return [reachable]
        # If it stood still, it has missed our newest metadata and does not know that it was unreachable.
        return [SendPacket(member.to, (self._table.me.alive(),)), reachable]

    def _mark_isolated(self) -> list[Effect]:
        return [self._mark_unreachable(member) for member in self._isolation.begin()]

    # ------------------------------------------------------------------------------------ assignment

    def _reassign(self, now: float) -> list[Effect]:
        """Compute which members this one must watch now."""
        self._reassign_at = NEVER
        self._generation = self._table.generation
        self._votes.recount()
        if self._config.observe:
            return []
        members = self._assigned_members()
        self._watch(members, now)
        return self._keep_connections(members) + self._monitor_hosts()

    def _assigned_members(self) -> list[MemberEntry]:
        """Return the members that this one must watch.

        It always watches at least one reachable member.  Otherwise it could not notice that it is isolated.
        It does not begin to watch lost members: it would suspect them, and each would refute that to all.
        """
        lost = self._isolation.lost - self._monitored.keys()
        reachable = [member.name for member in self._table.others() if member.reachable]
        present = [
            member.name
            for member in self._table.others()
            if not member.gone and not (member.unreachable and member.name in lost)
        ]
        names = self._assignment.monitored(present, reachable)
        if not names and reachable:
            names = [max(reachable, key=lambda name: rank(self._config.name, name))]
        members = [self._table.members[name] for name in names]
        if len(members) > MAX_WATCHED:  # SWIM finds those that return
            members.sort(key=lambda member: (member.unreachable, member.name not in self._monitored))
        return members[:MAX_WATCHED]

    def _watch(self, members: list[MemberEntry], now: float) -> None:
        """Watch these members from now on, and no others."""
        self._forget(name for name, monitored in self._monitored.items() if monitored.member not in members)
        # Ping all watched members at the same time, to wake up only once.  The random start avoids that all
        # watchers of a member ping it at the same time.
        rhythm = min((monitored.ping_at for monitored in self._monitored.values()), default=None)
        ping_at = now + self._rng.random() * self._interval if rhythm is None else rhythm
        for member in members:
            if member.name not in self._monitored:
                self._monitored[member.name] = MonitoredMember(
                    member,
                    self.find_timing(member),
                    ping_at=ping_at,
                    host_answers=member.to[0] in self._answering_hosts,
                    connected=member.to in self._open_connections,
                )

    def _forget(self, names: Iterable[str]) -> None:
        """Stop watching these members."""
        for name in tuple(names):
            self._pings.forget(Purpose.WATCH, name)
            self._pings.forget(Purpose.STREAM, name)
            del self._monitored[name]

    def _keep_connections(self, members: list[MemberEntry]) -> list[Effect]:
        """Keep idle TCP connections to the reachable ones of these members.

        So a member that returns gets a new connection.  The old one may still seem to be open.
        """
        connections = tuple(sorted(member.to for member in members if member.reachable))
        if connections == self._connections:
            return []
        self._connections = connections
        self._open_connections &= set(connections)
        for monitored in self._monitored.values():
            monitored.connected = monitored.member.to in self._open_connections
        return [KeepConnections(connections)]

    def _review_timings(self, now: float) -> list[Effect]:
        """Adapt the times to the application's wishes and to the measured round trips."""
        if now < self._review_at:
            return []
        self._review_at = now + REVIEW_INTERVAL
        has_changed = False
        for monitored in self._monitored.values():
            timing = self.find_timing(monitored.member, monitored.least_rtt)
            # A check that runs keeps its times.  Shorter ones would suspect the member without enough pings.
            if timing != monitored.timing and not isinstance(monitored.state, Checked):
                monitored.timing = timing
                has_changed = True
        if not has_changed:
            return []
        return self._monitor_hosts()

    def _monitor_hosts(self) -> list[Effect]:
        """Ping the hosts of the watched members, if the configuration allows it."""
        # If several members share a host, the one with the shortest time comes last, and counts.
        watched = sorted(self._monitored.values(), key=lambda each: -each.timing.failover_time)
        hosts = {each.member.to[0]: each.timing.host for each in watched}
        if hosts == self._hosts or not self._config.ping_hosts:
            return []
        self._hosts = hosts
        self._answering_hosts &= hosts.keys()
        return [MonitorHosts(dict(sorted(hosts.items())))]
