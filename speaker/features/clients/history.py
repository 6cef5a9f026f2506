"""Decides from the counted attempts of one port whether it serves its clients.  Does no I/O.

`crier/documents/port_clients.py` has the terms and the states.  An attempt is *silent* if it has neither a
reply nor a refusal at the second reading after it, so after one to two seconds.  What is a *failure* depends
on the port:

                                        a refusal      silence
    of a Service with source ranges     fails          never fails
    UDP                                 fails          fails if the port is reliable
    opened on demand, as for FTP        both fail if the port is reliable
    any other                           fails          fails

A port is *reliable* if it has replied to nearly all of many attempts.  It is no longer once it has gone on
replying to fewer for five minutes.  The first rule that applies gives the state:

    failing    no reply for the last three failures, which span two seconds and end at most 30 s ago
    partial    a tenth of the recent attempts have failed, and one in the last 5 s
    served     a client was served in the last minute, and no attempt has failed since
    unreplied  an attempt has had no reply in the last 30 s

Failures alone may be those of denied hosts or a scan.  An *outage* is certain: hosts that the port has served
before fail, and nobody gets a reply.  It ends with a reply, or three minutes after the last such failure.
"""

from __future__ import annotations

from collections import deque
from itertools import takewhile
from math import inf
from typing import Final, NamedTuple

from crier.documents import port_clients
from crier.documents.port_clients import ON_LAN, RECENT, ROUTED, Port, PortClients
from speaker.features.persistence.kernel.layout import Attempts

MIN_FAILURES: Final = 3
MIN_FAILURE_RATE: Final = 0.1
MIN_FAILING_TIME: Final = 1.5
"""Seconds that failures must span: three readings.  A shorter series is a hiccup, or a test."""
FAILURE_LIFETIME: Final = 30.0
"""Seconds after which a failure says nothing about the present."""
PARTIAL_LIFETIME: Final = 5.0
"""The same if other attempts get replies."""
RECENT_READINGS: Final = 10
"""Number of readings with attempts, of the last minute, that give the state."""
UNDER_WAY: Final = 0.05
"""Share of a reading's attempts whose replies may come with the next one."""
MANY_ATTEMPTS: Final = 20
NEARLY_ALL: Final = 0.95
RELIABILITY_LIFETIME: Final = 300.0
OUTAGE_LIFETIME: Final = 180.0


class Counts(NamedTuple):
    """Attempts whose outcome is certain."""

    attempts: int = 0
    replies: int = 0
    refusals: int = 0
    failures: int = 0

    @property
    def unreplied(self) -> int:
        return self.attempts - self.replies

    def plus(self, *others: Counts) -> Counts:
        return Counts(*map(sum, zip(self, *others, strict=True)))


class PortHistory:
    """The clients of one port on this node."""

    def __init__(self, port: Port) -> None:
        self._port = port
        self._waiting = 0
        """The attempts that may still get their reply."""
        self._readings: deque[tuple[float, Counts]] = deque(maxlen=RECENT_READINGS)
        self._unjudged, self._reliable_until = Counts(), -inf
        self.is_reliable = False
        self._outage_since = self._outage_until = -inf
        """The first and the last failure of a known client since the last reply."""
        self._served_at = {ON_LAN: -inf, ROUTED: -inf}
        self._stalled_at = {ON_LAN: -inf, ROUTED: -inf}

    def add(self, counted: Attempts, now: float, *, has_source_ranges: bool, is_on_demand: bool) -> Counts:
        """Apply one second's counts.  Return the attempts whose outcome is now certain."""
        ended, silent = counted.replies + counted.refusals, self._settle(counted)
        should_be_open = self.is_reliable or not is_on_demand
        should_reply = not has_source_ranges and (self.is_reliable or self._port.protocol != "UDP")
        failures = (counted.refusals + silent * should_reply) * should_be_open
        counts = Counts(ended + silent, counted.replies, counted.refusals, failures)
        if counts.attempts:
            self._readings.append((now, counts))
            self._judge_reliability(counts, now)
        # A server closes such a UDP port at the end of a call, whether or not its client still sends.
        may_close = is_on_demand and self._port.protocol == "UDP"
        is_failure = bool(counted.refusals or should_reply) and should_be_open and not may_close
        if counted.replies:
            self._outage_since = self._outage_until = -inf
        elif counted.of_known_clients and is_failure:
            if now > self._outage_until + OUTAGE_LIFETIME:
                self._outage_since = now
            self._outage_until = now
        for origin, served, stalls in (
            (ON_LAN, counted.served_on_lan, counted.stalls_on_lan),
            (ROUTED, counted.served_routed, counted.stalls_routed),
        ):
            if served:
                self._served_at[origin] = now
            if stalls:
                self._stalled_at[origin] = now
        return counts

    def measure_outage(self, now: float) -> float:
        """Return the seconds between the first and the last failure of the present outage; 0 without one."""
        return self._outage_until - self._outage_since if now <= self._outage_until + OUTAGE_LIFETIME else 0.0

    def _settle(self, counted: Attempts) -> int:
        """Return the number of earlier attempts that have stayed silent."""
        ended = counted.replies + counted.refusals
        waiting = max(self._waiting + counted.attempts - ended, 0)  # a late reply finds no attempt
        # A busy port always has a few attempts under way, although all earlier ones have ended.
        under_way = min(counted.attempts, max(counted.attempts - ended, 0) + 1 + int(UNDER_WAY * ended))
        self._waiting = min(waiting, under_way)
        return waiting - self._waiting

    def _judge_reliability(self, counts: Counts, now: float) -> None:
        """Judge only after a reply, so that a dead port stays reliable."""
        self._unjudged = self._unjudged.plus(counts)
        if counts.replies and self._unjudged.attempts >= MANY_ATTEMPTS:
            if self._unjudged.replies > NEARLY_ALL * self._unjudged.attempts:
                self._reliable_until = now + RELIABILITY_LIFETIME
            self.is_reliable, self._unjudged = now < self._reliable_until, Counts()

    def describe(self, now: float) -> PortClients:
        state, counts, last_at = self._decide(now)
        return PortClients(
            *self._port,
            state,
            counts.attempts,
            counts.unreplied,
            counts.refusals,
            age=round(now - last_at),
            served=tuple(origin for origin, at in self._served_at.items() if now <= at + RECENT),
            stalled=tuple(origin for origin, at in self._stalled_at.items() if now <= at + RECENT),
        )

    def _decide(self, now: float) -> tuple[str, Counts, float]:
        """Return the state, the attempts that show it, and the time of the last evidence."""
        recent = [(at, counts) for at, counts in reversed(self._readings) if now <= at + RECENT]
        since_reply = list(takewhile(lambda reading: not reading[1].replies, recent))
        total, unreplied = (Counts().plus(*(counts for _, counts in each)) for each in (recent, since_reply))
        if now <= (failed_at := _find_last_failure(since_reply)) + FAILURE_LIFETIME:
            return port_clients.FAILING, unreplied, failed_at
        is_notable = total.replies and total.failures >= MIN_FAILURE_RATE * total.attempts
        if is_notable and now <= (failed_at := _find_last_failure(recent)) + PARTIAL_LIFETIME:
            return port_clients.PARTIAL, total, failed_at
        if now <= (served_at := max(self._served_at.values())) + RECENT and not unreplied.failures:
            return port_clients.SERVED, total, served_at
        if since_reply and now <= since_reply[0][0] + FAILURE_LIFETIME:
            return port_clients.UNREPLIED, unreplied, since_reply[0][0]
        return "", total, now


def _find_last_failure(newest_first: list[tuple[float, Counts]]) -> float:
    """Return the time of the last failure in these readings; -inf if there are too few, or too briefly."""
    times = [at for at, counts in newest_first if counts.failures]
    are_enough = sum(counts.failures for _, counts in newest_first) >= MIN_FAILURES
    return times[0] if are_enough and times[0] >= times[-1] + MIN_FAILING_TIME else -inf
