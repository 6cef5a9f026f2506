"""Derives all timeouts of the fast failure detector from one setting: the failover time.

A few members, its watchers, ping each member and its host.  They vote against a member that stays silent.
The failover time T is the longest time from the failure of a host until all members know of it, provided that
hosts reply to ICMP pings.  At worst, the host fails just after its last reply:

    last reply      first unanswered ping     host is silent      member is suspected     all know
    |--------------------|-------------------------|-----------------------|-----------------|
      host.interval          host.silent_after       indirect pings           VOTING_TIME
                         |------------- silent_host.timeout ---------------|

The votes always need the same time.  The steps before them share the rest of T, in the proportions of the
default:

    T                                  10 ms      20 ms     100 ms (default)     2 s
    between two pings to the host       3 ms       7 ms      40 ms               40 ms
    until the host is silent            2 ms     3.7 ms      22 ms               0.46 s
    silent host, until suspected        3 ms       9 ms      56 ms               1.96 s
    silent process, until suspected   160 ms     160 ms     160 ms               3.2 s
    limit for a repeated pause        100 ms     200 ms       1 s                20 s

There are three exceptions to this scaling:

- A long T pings as often as the default.  So it tolerates a pause of nearly T, and not only of half of it.
- A short T applies only if the host is silent.  A healthy process may need more than a few milliseconds.
- T is at least ten round trips.  Otherwise each ping would be repeated before its reply can arrive.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

DEFAULT_FAILOVER_TIME: Final = 0.1
MIN_FAILOVER_TIME: Final = 0.01
MAX_FAILOVER_TIME: Final = 10.0
WATCH_INTERVALS: Final = 1.25
"""The failover time in watch intervals, if only `Config.watch_interval` is set."""
ROUND_TRIPS: Final = 10
"""The least failover time, in measured round trips.  Slow round trips raise it at most to the default."""
MIN_HOST_SILENCE: Final = 0.002
"""Least `silent_after`, in seconds.  It exceeds 1.5 ms, the longest round trip with which T stays 10 ms."""
VOTING_TIME: Final = 0.004
"""Seconds from the first suspicion until the application has acted on the decisive vote."""


def _scale(failover_time: float) -> float:
    """Return the factor by which this failover time stretches the steps of the default."""
    return (failover_time - VOTING_TIME) / (DEFAULT_FAILOVER_TIME - VOTING_TIME)


@dataclass(frozen=True, slots=True)
class HostTiming:
    """The times of the pings to one host (ICMP echo), in seconds."""

    interval: float
    """Between two pings to a host that replies."""
    retry_interval: float
    """From an unanswered ping until the next one."""
    silent_after: float
    """From the first unanswered ping until the host counts as silent.  By then, three are unanswered."""

    @classmethod
    def derive(cls, failover_time: float) -> HostTiming:
        scale = _scale(failover_time)
        # The constants are the times at the default.  The interval is rounded because `poll` counts
        # milliseconds.
        interval = round(0.04 * min(scale, 1.0), 3)
        silent_after = max(0.022 * scale, MIN_HOST_SILENCE)
        return cls(interval, retry_interval=min(0.008 * scale, interval), silent_after=silent_after)


DEFAULT_HOST_TIMING: Final = HostTiming.derive(DEFAULT_FAILOVER_TIME)


@dataclass(frozen=True, slots=True)
class Check:
    """The times with which a watcher checks a silent member, in seconds."""

    ping_interval: float
    """Between two extra pings.  The member is suspected only if all of them fail."""
    indirect_wait: float
    """Shortest time for the replies to indirect pings, also if the watcher has sent them late."""
    timeout: float
    """From the first sign of a failure until the member is suspected."""


@dataclass(frozen=True, slots=True)
class Timing:
    """The times for one watched member, in seconds."""

    failover_time: float
    watch_interval: float
    """Between two regular pings to the member, unless its host replies to pings."""
    host: HostTiming
    silent_host: Check
    """The member's host is silent too, or its kernel says that the port is closed."""
    silent_process: Check
    """Only the member is silent.  With the default, a process that hangs for 150 ms replies in time."""
    ended_connection: Check
    """The member's kernel has closed the idle TCP connection that each watcher holds to it, as after a crash.
    A paused host closes none, so a long failover time is no reason to wait."""
    missed_after: float
    """From an unanswered ping until extra pings follow, if only the member is silent."""
    indirect_after: float
    """From the same ping until other members are asked to ping, too."""
    isolated_after: float
    """From the indirect pings until a watcher that receives no packet at all considers itself isolated."""
    longest_pause: float
    """A member that has paused and come back gets more time at its next silence, but at most this."""
    is_tight: bool
    """True if the failover time is shorter than the default.  Then the CPU time of each packet counts."""
    is_extended: bool = False
    """True if the round-trip time has made the failover time longer than requested."""

    @classmethod
    def derive(cls, failover_time: float | None, watch_interval: float, round_trip: float = 0.0) -> Timing:
        """Compute the times for a failover time, and for the shortest measured `round_trip`.

        If `failover_time` is None, it follows from `watch_interval`, and hosts are pinged as by default.
        """
        requested = failover_time
        if failover_time is None:
            failover_time = WATCH_INTERVALS * watch_interval
            host = DEFAULT_HOST_TIMING
            silent_host = Check(watch_interval / 8, watch_interval / 4, 0.7 * watch_interval)
        else:
            failover_time = max(failover_time, min(_round(ROUND_TRIPS * round_trip), DEFAULT_FAILOVER_TIME))
            host = HostTiming.derive(failover_time)
            scale = _scale(failover_time)
            silent_host = Check(0.01 * scale, 0.02 * scale, failover_time - host.interval - VOTING_TIME)
        # The base unit of the times for a silent process.  It never falls below the watch interval.
        process_wait = max(watch_interval, failover_time / WATCH_INTERVALS)
        return cls(
            failover_time=failover_time,
            watch_interval=watch_interval,
            host=host,
            silent_host=silent_host,
            silent_process=Check(process_wait / 4, process_wait, 2 * process_wait),
            ended_connection=Check(watch_interval / 8, watch_interval / 4, watch_interval / 4),
            missed_after=process_wait / 2,
            indirect_after=process_wait,
            isolated_after=2.9 * process_wait,
            longest_pause=10 * failover_time,
            is_tight=host.interval < DEFAULT_HOST_TIMING.interval,
            is_extended=requested is not None and failover_time > requested,
        )


def _round(seconds: float) -> float:
    """Round to 10 ms, so that not each new round-trip time changes the pings to the host."""
    return round(seconds, 2)
