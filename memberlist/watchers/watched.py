"""The state of one member that the fast failure detector watches, and the times of the detector's next steps.

    from            to              when
    Responsive      AwaitingAck     the watcher sends a ping
    AwaitingAck     IndirectCheck   no ack comes in time, or there is other evidence of a failure
    IndirectCheck   Suspected       the indirect pings get no ack either, but other members reply
    any             Responsive      the member replies or refutes; `AwaitingAck` if a later ping is pending

Each state has only its own fields, so no value of an earlier silence carries over.

A silent member may only be busy.  So the watcher waits for a shorter time if there is *evidence* of a
failure: the member's host is silent too, its port is closed, or its idle TCP connection has ended.  The
watcher waits longer if the member has recovered from a *pause* before.  Without evidence, it suspects no
member in its *grace period*: just after a reconnection, when queued packets delay the replies.

`Timing` derives all times from the *failover time*, in which all members must know of a host's failure.
Without evidence and by default, these follow the first unanswered ping:

    missed_after      40 ms    extra pings begin
    indirect_after    80 ms    indirect pings, and a ping over TCP in case a firewall drops UDP
    timeout          160 ms    the suspicion, but no sooner than `indirect_wait` after the indirect pings

The *watcher* is the local member.  In an *indirect ping*, it asks other members to ping for it.  A *watch
interval* is the time between two regular pings.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final, TypeAlias

from memberlist.failover_time import Check, Timing
from memberlist.swim.entry import MemberEntry
from memberlist.swim.timing import NEVER

PAUSE_MARGIN: Final = 1.5
"""A member's timeout is at least this multiple of its longest recent pause."""
SIMILAR_PAUSE_RATIO: Final = 0.75
"""A pause of at least this fraction of the longest one restarts `PAUSE_LIFETIME`."""
PAUSE_LIFETIME: Final = 600.0
"""Seconds for which a pause is remembered."""
BACKLOG_WEIGHT: Final = 3.0
"""Seconds for which each second of a pause stays in the `PauseBacklog`."""


@dataclass(slots=True)
class PauseHistory:
    """The longest recent pause of a member, as in a live migration or while a switch learns its ports."""

    longest: float = 0.0
    at: float = 0.0

    def add(self, seconds: float, now: float, limit: float) -> None:
        """Record that the member has replied again after a silence of `seconds`."""
        if seconds > limit:
            # The timeout never grows beyond `limit`.  A longer pause would cause a suspicion again anyway, so
            # remembering it would only delay the detection of real failures.
            return
        if now - self.at > PAUSE_LIFETIME:
            self.longest = 0.0
        if seconds >= SIMILAR_PAUSE_RATIO * self.longest:
            self.longest, self.at = max(self.longest, seconds), now

    def expected(self, now: float, limit: float) -> float:
        """Return for how many seconds the member may be silent without a failure."""
        return min(PAUSE_MARGIN * self.longest, limit) if now - self.at <= PAUSE_LIFETIME else 0.0


@dataclass(slots=True)
class PauseBacklog:
    """Adds up a host's pauses.  If they fill over a third of the time, it flaps, and none is expected."""

    _drained_at: float = -NEVER

    def add(self, since: float, now: float, limit: float) -> None:
        """Record a silence.  `limit`: the longest single pause that is expected."""
        drained_at = max(self._drained_at, since) + BACKLOG_WEIGHT * (now - since)
        self._drained_at = min(drained_at, now + 2 * BACKLOG_WEIGHT * limit)

    def exceeds(self, limit: float, now: float) -> bool:
        return self._drained_at - now > BACKLOG_WEIGHT * limit


MIN_MISSED_PINGS: Final = 4
"""Least number of missed pings before a member is suspected.

A watcher normally sends seven pings before the timeout.  If its own process is delayed, it sends fewer, and
this minimum keeps it from suspecting a member after one or two lost packets.
"""
MIN_MISSED_WITH_EVIDENCE: Final = 2
"""Replaces `MIN_MISSED_PINGS` if the host does not reply either."""
INTERVAL_WITH_HOST_PINGS: Final = 3.0
"""Watch intervals between two pings to a member whose host replies to ICMP pings.  Those notice a failure of
the host sooner anyway.
"""
INTERVAL_WITH_CONNECTION: Final = 12.5
"""Replaces `INTERVAL_WITH_HOST_PINGS` while the TCP connection to the member is open; by default 1 s.  The
connection shows the end of its process, so these pings only find processes that hang."""
MAX_RTT_FACTOR: Final = 4.0
"""Greatest factor by which the times for a silent process grow if its round-trip time is long."""
MIN_RTT_SAMPLES: Final = 32
"""Number of samples from which a long round-trip time is believed.  The replies of a starting process are
slow, and the regular pings can be seconds apart."""
FALSE_POSITIVE_WINDOW: Final = 0.5
"""If the member replies within this many seconds after a suspicion, it was only paused.  If it replies
later, it was really unreachable."""


@dataclass(frozen=True, slots=True)
class Responsive:
    """The member has replied to all pings."""


@dataclass(slots=True)
class AwaitingAck:
    """A ping waits for its reply."""

    since: float
    """Time of the oldest unanswered ping."""
    missed: int = 0
    """Number of direct pings since the member last replied."""


@dataclass(slots=True)
class Evidence:
    """The signs of a failure beside unanswered pings."""

    since: float | None = None
    """The time of the first sign, from which the shorter timeout runs; None if there is no sign."""
    connection_ended: bool = False
    """True if the idle TCP connection to the member has ended."""
    port_closed: bool = False
    """True if the host's kernel has reported that the member's port is closed."""


@dataclass(slots=True, kw_only=True)
class IndirectCheck(AwaitingAck):
    """Other members were requested to ping the member, too."""

    indirect_sent_at: float
    """Time of the first request."""
    until: float = 0.0
    """Time by which a reply must have come."""
    evidence: Evidence = field(default_factory=Evidence)
    tcp_ping_is_due: bool = False
    """True if the ping over TCP was postponed to save CPU time.  It is sent once the member is suspected."""


@dataclass(slots=True, kw_only=True)
class Suspected(IndirectCheck):
    """The local member votes against the member: it sends suspect messages."""

    suspected_at: float
    vote_at: float = NEVER
    """Time at which the vote is sent again."""
    votes_sent: int = 0
    """How often the vote was sent to all members."""


State: TypeAlias = Responsive | AwaitingAck | IndirectCheck | Suspected
RESPONSIVE: Final = Responsive()


@dataclass(slots=True, eq=False)
class WatchedMember:
    """One member that this member watches.  Times are in seconds."""

    member: MemberEntry
    timing: Timing
    state: State = RESPONSIVE
    """Only the four methods under "transitions" replace it."""
    has_replied: bool = False
    """True if the member has replied to at least one ping."""
    is_host_responsive: bool = False
    """True if the member's host replies to pings."""
    counts_flaps: bool = False
    """True once its host has replied.  Never with only two members: neither can tell whose link flaps."""
    has_open_connection: bool = False
    """True while an idle TCP connection to the member is open.  It ends when the member's process ends."""
    ping_at: float = 0.0
    """Time of the next regular ping."""
    pinged_at: float = 0.0
    """Time of the last ping."""
    skipped: int = 0
    """Regular pings that were left out in a row, because the member itself has sent pings."""
    pauses: PauseHistory = field(default_factory=PauseHistory)
    """Pauses of the member in which its host replied, or was not pinged."""
    host_pauses: PauseHistory = field(default_factory=PauseHistory)
    """Pauses in which the host did not reply either."""
    backlog: PauseBacklog = field(default_factory=PauseBacklog)
    rtt: float = 0.0
    rtt_deviation: float = 0.0
    least_rtt: float = 0.0
    """Shortest round-trip time.  It does not contain the time for which the member's process was busy."""
    rtt_samples: int = 0

    @property
    def needs_rtt_samples(self) -> bool:
        """True if a long round-trip time has raised the failover time (`is_extended`), on too few samples."""
        return self.timing.is_extended and self.rtt_samples < MIN_RTT_SAMPLES

    def add_rtt(self, rtt: float) -> None:
        """Update the smoothed round-trip time (RFC 6298)."""
        self.rtt_samples += 1
        if not self.rtt:
            self.rtt, self.rtt_deviation, self.least_rtt = rtt, rtt / 2, rtt
        else:
            self.least_rtt = min(self.least_rtt, rtt)
            self.rtt_deviation += (abs(self.rtt - rtt) - self.rtt_deviation) / 4
            self.rtt += (rtt - self.rtt) / 8

    # -------------------------------------------------------------------------------------- transitions

    def note_ping(self, now: float) -> None:
        """Record that the member gets a direct ping."""
        if isinstance(self.state, Responsive):
            self.state = AwaitingAck(now)
        self.state.missed += 1
        self.pinged_at, self.skipped = now, 0

    def begin_check(self, now: float) -> IndirectCheck:
        """Record that indirect pings are requested.  A running check starts again, with its evidence."""
        before = self.state
        assert isinstance(before, AwaitingAck)
        evidence = before.evidence if isinstance(before, IndirectCheck) else Evidence()
        self.state = IndirectCheck(before.since, before.missed, indirect_sent_at=now, evidence=evidence)
        return self.state

    def suspect(self, check: IndirectCheck, now: float) -> Suspected:
        """Record that the check has found no sign of life."""
        self.state = Suspected(
            check.since,
            check.missed,
            indirect_sent_at=check.indirect_sent_at,
            evidence=check.evidence,
            tcp_ping_is_due=check.tcp_ping_is_due,
            suspected_at=now,
        )
        return self.state

    def mark_alive(self, now: float, *, has_later_pings: bool = False) -> None:
        """Record that the member is alive.  Later pings count as if they were sent now."""
        if isinstance(self.state, IndirectCheck):
            self._learn_pause(self.state, now)
        self.state = AwaitingAck(now) if has_later_pings else RESPONSIVE

    def _learn_pause(self, check: IndirectCheck, now: float) -> None:
        """Remember the silence that has just ended, so that an equal one causes no suspicion."""
        # After its first pause, a host is on probation, and its further ones come without evidence.
        if self.counts_flaps and not self.is_host_responsive:
            self.backlog.add(check.since, now, self.timing.longest_pause)
        was_down = isinstance(check, Suspected) and now - check.suspected_at >= FALSE_POSITIVE_WINDOW
        if was_down or check.evidence.port_closed or check.evidence.connection_ended:
            return  # it has failed or restarted, which is no pause
        if check.evidence.since is not None:
            self.host_pauses.add(now - check.evidence.since, now, self.timing.longest_pause)
        elif check.since >= self.member.grace_period_until:
            self.pauses.add(now - check.since, now, self.timing.longest_pause)

    # -------------------------------------------------------------------------------------------- times

    def ignore_end_of_connection(self, now: float) -> None:
        """Stop counting the connection's end as evidence: several have ended, so the network reset them."""
        check = self.state
        if isinstance(check, IndirectCheck) and check.evidence.connection_ended and not self.suspected:
            check.evidence.connection_ended = False
            if not check.evidence.port_closed:
                check.evidence.since = None
            check.until = now + self.indirect_timeout(check, now)

    def ignore_silence_of_host(self, now: float) -> None:
        """Stop counting the host's silence as evidence, because the host has replied after all."""
        check = self.state
        if not isinstance(check, IndirectCheck) or self.suspected or not self.has_evidence:
            return
        if not (check.evidence.connection_ended or check.evidence.port_closed):
            self._learn_pause(check, now)
            check.evidence.since = None
            check.until = now + self.indirect_timeout(check, now)

    def delay(self, seconds: float, now: float) -> None:
        """Move all times forward by the time in which this process did not run, but at most to `now`."""
        state = self.state
        self.pinged_at = min(self.pinged_at + seconds, now)
        if isinstance(state, AwaitingAck):
            state.since = min(state.since + seconds, now)
        if isinstance(state, IndirectCheck):
            state.indirect_sent_at = min(state.indirect_sent_at + seconds, now)
            state.until += seconds
            if state.evidence.since is not None:
                state.evidence.since = min(state.evidence.since + seconds, now)
        if isinstance(state, Suspected):
            state.vote_at += seconds

    @property
    def suspected(self) -> bool:
        return isinstance(self.state, Suspected)

    @property
    def has_evidence(self) -> bool:
        """True if there is more evidence for a failure than unanswered pings."""
        return isinstance(self.state, IndirectCheck) and self.state.evidence.since is not None

    @property
    def _connection_ended(self) -> bool:
        return isinstance(self.state, IndirectCheck) and self.state.evidence.connection_ended

    def has_missed_enough(self, check: IndirectCheck) -> bool:
        """Return True if the member has missed enough pings to be suspected."""
        return check.missed >= (MIN_MISSED_WITH_EVIDENCE if self.has_evidence else MIN_MISSED_PINGS)

    def may_follow_vote(self, now: float) -> bool:
        """Return whether to vote against the member as soon as another watcher does."""
        return self.has_evidence and not self.host_pauses.expected(now, self.timing.longest_pause)

    @property
    def ping_interval(self) -> float:
        """The seconds between two regular pings to the member."""
        interval = self.timing.watch_interval
        if not self.is_host_responsive:
            return interval
        return (INTERVAL_WITH_CONNECTION if self.has_open_connection else INTERVAL_WITH_HOST_PINGS) * interval

    def urgent_ping_at(self) -> float:
        """Return the time of the next extra ping.  Only a silent member that is not suspected gets these."""
        if isinstance(self.state, (Responsive, Suspected)):
            return NEVER
        if self.has_evidence:
            return self.pinged_at + self._check_with_evidence.ping_interval
        missed_at = self.state.since + self.timing.missed_after * self._rtt_factor
        return max(missed_at, self.pinged_at + self.timing.silent_process.ping_interval)

    def next_step_at(self) -> float:
        """Return when the indirect pings must start, their reply must have come, or the vote is repeated."""
        state = self.state
        if isinstance(state, Responsive):
            return NEVER
        if isinstance(state, Suspected):
            return state.vote_at
        if isinstance(state, IndirectCheck):
            return state.until
        return state.since + self.timing.indirect_after * self._rtt_factor

    def next_deadline(self) -> float:
        """Return the time of the next ping or other step."""
        if self.state is RESPONSIVE:
            return self.ping_at
        return min(self.ping_at, self.urgent_ping_at(), self.next_step_at())

    def indirect_timeout(self, check: IndirectCheck, now: float) -> float:
        """Return the seconds for which replies to indirect pings are awaited."""
        if check.evidence.since is not None:
            suspect_at = check.evidence.since + self.failure_timeout(now, with_host=True)
            return max(suspect_at - now, self._check_with_evidence.indirect_wait)
        suspect_at = max(
            check.since + self.failure_timeout(now, with_host=False), self.member.grace_period_until
        )
        return max(suspect_at - now, self.timing.silent_process.indirect_wait * self._rtt_factor)

    def failure_timeout(self, now: float, *, with_host: bool) -> float:
        """Return the seconds of silence after which the member is suspected.

        `with_host`: its host is silent too.
        """
        return self._usual_timeout(with_host=with_host) + self.time_for_pauses(now, with_host=with_host)

    def time_for_pauses(self, now: float, *, with_host: bool) -> float:
        """Return the part of `failure_timeout` that the member gets because it has paused before."""
        if self._connection_ended or self.backlog.exceeds(self.timing.longest_pause, now):
            return 0.0
        pauses = self.host_pauses if with_host else self.pauses
        expected = pauses.expected(now, self.timing.longest_pause)
        return max(0.0, expected - self._usual_timeout(with_host=with_host))

    def _usual_timeout(self, *, with_host: bool) -> float:
        if self._connection_ended or with_host:
            return self._check_with_evidence.timeout + self._round_trips
        return self.timing.silent_process.timeout * self._rtt_factor

    @property
    def _check_with_evidence(self) -> Check:
        """The times of the check for the kind of evidence that there is."""
        return self.timing.ended_connection if self._connection_ended else self.timing.silent_host

    @property
    def _round_trips(self) -> float:
        """The seconds in which a member that works replies to an indirect ping.

        They are limited, because this process may have been paused during its first ping.
        """
        return min(2 * self.least_rtt, MAX_RTT_FACTOR * self.timing.watch_interval)

    @property
    def _rtt_factor(self) -> float:
        """The factor for the times of a silent process.  It is above 1 if the round-trip time is long."""
        expected = self.rtt + 4 * self.rtt_deviation
        return min(max(1.0, expected / self.timing.missed_after), MAX_RTT_FACTOR)
