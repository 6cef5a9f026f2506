"""Decides when to ping the hosts of watched members (ICMP echo), and reports which hosts have fallen silent.

A host's kernel replies even while the member's process is busy or stopped.  So a host that is silent for a
short time has probably failed, and the fast failure detector can decide sooner.  A member is *watched* if the
local member is one of the few that ping it often.  This module does no I/O: `driver/host_pings.py` sends the
pings.

Many firewalls rate-limit ICMP.  So the silence of a host counts only after a *probation*: it must have
replied without a silence for 0.5 s, and for twice as long after each silence.

`HostTiming` follows from the configured failover time.  By default a host is pinged every 40 ms (`interval`),
again after 8 ms without a reply (`retry_interval`), and is silent after 22 ms without one (`silent_after`).
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from memberlist.failover_time import DEFAULT_HOST_TIMING, HostTiming
from memberlist.swim.timing import LONG_AGO, NEVER

PROBATION_TIME: Final = 0.5
"""Seconds of a host's first probation."""
MAX_PROBATION_TIME: Final = 600.0
"""Limit for the probation, in seconds.  After this long without a silence, it is `PROBATION_TIME` again."""
IDLE_INTERVAL: Final = 1.0
"""Seconds between two pings after a host has not replied for this time, as behind a firewall."""
MAX_JITTER: Final = DEFAULT_HOST_TIMING.silent_after
"""A silence of fewer seconds is jitter, and starts no new probation.  Only a failover time below the default
notices such a silence, and more probations would then make its failovers slower than the default's.
"""
JITTER_INTERVAL: Final = 0.1
"""Shortest time in seconds between two silences that count as jitter.  More of them suggest a rate limit."""
ROUNDING: Final = 1e-6
"""Seconds that make up for rounding errors.  Otherwise a timeout of exactly four retries may take five."""


class HostState(Enum):
    """What the pings have shown about a host."""

    RESPONSIVE = auto()
    SILENT = auto()
    PORT_CLOSED = auto()
    """The host's kernel has refused a packet, because no process has the member's port."""
    REPLIED_LATE = auto()
    """A silent host has replied after all.  It is `RESPONSIVE` only after its probation."""


@dataclass(frozen=True, slots=True)
class HostReport:
    """The state of a host has changed."""

    address: str
    state: HostState
    since: float = 0.0
    """Time of the first unanswered ping to a silent host."""


class _Trust(Enum):
    """Whether a host's silence is evidence of a failure."""

    ON_PROBATION = auto()
    """No: the host has not replied for long enough."""
    RESPONSIVE = auto()
    """Yes."""
    BRIEFLY_SILENT = auto()
    """The host was reported as silent, but that may be jitter.  Its next reply restores `RESPONSIVE`."""


@dataclass(slots=True, eq=False)
class _Host:
    """The ping schedule and the history of one host."""

    address: str
    timing: HostTiming
    ping_at: float
    """Time of the next regular ping."""
    retry_at: float = NEVER
    """Time at which the last ping is repeated, unless its reply comes before."""
    trust: _Trust = _Trust.ON_PROBATION
    unanswered_since: float | None = None
    """Time of the first ping since the last reply."""
    steady_since: float | None = None
    """Time since which the host has replied without a silence; None during one."""
    probation_time: float = PROBATION_TIME
    reported_silent_at: float = LONG_AGO
    is_reported_silent: bool = False
    """True from that report until the next reply."""

    def is_due(self, now: float, shortest_interval: float) -> bool:
        """Return whether to ping the host now.  A ping goes early along with another, to save a wake-up."""
        return now >= self.retry_at or now >= self.ping_at - shortest_interval / 2

    def ping(self, now: float, late: float) -> HostReport | None:
        """Record a ping that goes out `late` seconds too late.  Report if the host has fallen silent."""
        report = None
        if self.unanswered_since is None:
            self.unanswered_since = now
            if self.steady_since is None:
                self.steady_since = now
        else:
            # While this process did not run, replies may have been lost.  So this time does not count.
            self.unanswered_since += late
            report = self._classify_silence(self.unanswered_since, now)
        is_idle = self.steady_since is None and now - self.unanswered_since >= IDLE_INTERVAL
        self.ping_at = now + (IDLE_INTERVAL if is_idle else self.timing.interval)
        # More pings to a silent host would take CPU time from the check of its member.
        is_silent = self.steady_since is None or self.trust is _Trust.BRIEFLY_SILENT
        self.retry_at = NEVER if is_silent else now + self.timing.retry_interval
        return report

    def record_reply(self) -> HostReport | None:
        """Record an echo reply.  Report if it ends a silence, or the host's probation."""
        self.unanswered_since = None
        self.retry_at = NEVER
        ends_silence, self.is_reported_silent = self.is_reported_silent, False
        if self._regains_trust():
            self.trust = _Trust.RESPONSIVE
            return HostReport(self.address, HostState.RESPONSIVE)
        return HostReport(self.address, HostState.REPLIED_LATE) if ends_silence else None

    def _regains_trust(self) -> bool:
        if self.trust is _Trust.RESPONSIVE or self.steady_since is None:
            return False
        # A reply comes without a time, so the time of the next ping serves as the present.
        return self.trust is _Trust.BRIEFLY_SILENT or self.ping_at - self.steady_since >= self.probation_time

    def _classify_silence(self, since: float, now: float) -> HostReport | None:
        """Report a responsive host that has timed out, and start a probation unless this is jitter."""
        if now - since < self.timing.silent_after - ROUNDING:
            return None
        is_jitter = now - since < MAX_JITTER
        report = None
        if self.trust is _Trust.RESPONSIVE:
            report = HostReport(self.address, HostState.SILENT, since)
            is_jitter = is_jitter and now - self.reported_silent_at >= JITTER_INTERVAL
            self.trust, self.reported_silent_at, self.is_reported_silent = _Trust.BRIEFLY_SILENT, now, True
        if not is_jitter:
            self._start_probation(now)
        return report

    def _start_probation(self, now: float) -> None:
        """Distrust the host's silences.  If it was trusted until now, double its probation or, after a long
        reliable time, reset it.
        """
        if self.trust is _Trust.BRIEFLY_SILENT:
            assert self.steady_since is not None
            was_reliable = now - self.steady_since >= MAX_PROBATION_TIME
            self.probation_time = (
                PROBATION_TIME if was_reliable else min(2 * self.probation_time, MAX_PROBATION_TIME)
            )
        self.trust = _Trust.ON_PROBATION
        self.steady_since = None


class HostMonitor:
    """Decides when to ping the hosts, and reports the changes of their state."""

    def __init__(self) -> None:
        self._hosts: dict[str, _Host] = {}
        self.shortest_interval = IDLE_INTERVAL
        """The interval of the host that gets the most pings."""

    @property
    def addresses(self) -> Collection[str]:
        """The IP addresses of the hosts."""
        return self._hosts.keys()

    @property
    def due_at(self) -> float:
        """The time of the next call of `tick`.  It can change with each reply."""
        return min((min(host.ping_at, host.retry_at) for host in self._hosts.values()), default=NEVER)

    @property
    def are_all_responsive(self) -> bool:
        """True if all hosts are responsive, and have replied to their last ping.

        As long as each ping gets a reply, the caller may ping the hosts at their intervals without `tick`.
        It then calls `skip_to`, and continues with `tick`.
        """
        hosts = self._hosts.values()
        return bool(hosts) and all(
            host.trust is _Trust.RESPONSIVE and host.unanswered_since is None for host in hosts
        )

    def skip_to(self, now: float) -> None:
        """Record that all hosts have replied to all pings, and that the next ones are due at this time."""
        for host in self._hosts.values():
            host.ping_at = now

    def record_missed_ping(self, address: str, pinged_at: float) -> None:
        """Record a ping that the caller has sent without `tick`, and that has no reply yet."""
        self._hosts[address].ping(pinged_at, late=0.0)

    def set_hosts(self, timings: Mapping[str, HostTiming], now: float) -> None:
        """Monitor the hosts with these addresses from now on, and no others."""
        before, self._hosts = self._hosts, {}
        for address, timing in timings.items():
            host = self._hosts[address] = before.get(address) or _Host(address, timing, now)
            host.timing = timing
            host.ping_at = now
        self.shortest_interval = min((timing.interval for timing in timings.values()), default=IDLE_INTERVAL)

    def reply_received(self, address: str) -> HostReport | None:
        """Record a reply.  Call this for all received replies before `tick`."""
        host = self._hosts.get(address)
        return host.record_reply() if host is not None else None

    def port_unreachable_received(self, address: str) -> HostReport | None:
        """Record that a host has refused a packet to the member's port."""
        return HostReport(address, HostState.PORT_CLOSED) if address in self._hosts else None

    def tick(self, now: float) -> tuple[list[str], list[HostReport]]:
        """Return the hosts that the caller must ping now, and those that have become silent."""
        late = max(0.0, now - self.due_at)
        due = [host for host in self._hosts.values() if host.is_due(now, self.shortest_interval)]
        reports = [host.ping(now, late) for host in due]
        return [host.address for host in due], [report for report in reports if report is not None]
