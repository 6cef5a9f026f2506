"""Decides from the counted attempts of one port whether it serves its clients.  Does no I/O.

`crier/inspect/port_clients.py` has the terms and the states.  An attempt has failed if it has no reply at the
second reading after it, so after one to two seconds.  The first rule that applies gives the state:

    failing    no reply for the last three failures, which span two seconds and end at most 30 s ago
    partial    a tenth of the known clients' attempts have failed in 10 s, and one in the last 5 s
    served     a client was served in the last minute, and no known client has failed since
    unreplied  an attempt has failed in the last 30 s

Anybody can cause failures: a scanner, or a host that a policy denies.  So failures of *strangers*, the
clients that are not known, make a port `failing` only if it has replied to nobody for a minute.  And an
*outage*, which pages somebody, needs a minute in which known clients have failed and nobody has got a reply.
A UDP port that has never replied, such as syslog, has no failures.

These can still be mistaken for an outage, if the port has no other client meanwhile: a known client that is
now denied, or sends what the server ignores; a UDP server that has replied all along and then rightly stops;
and a stranger whose address has the same 8-bit hash as a known one.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from math import inf
from typing import Final

from crier.inspect import port_clients
from crier.inspect.move_tests import Tally
from crier.inspect.port_clients import ON_LAN, RECENT, ROUTED, SHARE_WINDOW, Port, PortClients
from speaker.features.persistence.kernel.layout import Attempts

MIN_FAILURES: Final = 3
MIN_FAILURE_RATE: Final = 0.1
MIN_FAILING_TIME: Final = 1.5
"""Seconds that failures must span: three readings.  A shorter series is a hiccup, or a test."""
FAILURE_LIFETIME: Final = 30.0
"""Seconds after which a failure says nothing about the present."""
PARTIAL_LIFETIME: Final = 5.0
"""The same if other attempts get replies."""
OUTAGE_TIME: Final = 60.0


class _Waiting:
    """The attempts that may still get their reply."""

    def __init__(self) -> None:
        self._count = 0

    def settle(self, attempts: int, replies: int) -> Tally:
        """Apply a reading.  Return its replies, and as failures the earlier attempts that still wait."""
        failures = max(self._count - replies, 0)
        self._count = max(self._count - failures + attempts - replies, 0)  # a late reply finds no attempt
        return Tally(replies + failures, failures)


@dataclass(slots=True)
class _Series:
    """Failures without a reply between them."""

    failures: int = 0
    first_at: float = -inf
    last_at: float = -inf

    def add(self, failures: int, now: float) -> None:
        if not failures:
            return
        if now > self.last_at + RECENT:
            self.failures, self.first_at = 0, now
        self.failures += failures
        self.last_at = now

    def has_lasted(self, seconds: float, now: float) -> bool:
        """Return whether enough failures span that long, and have not ended long ago."""
        is_current = self.failures >= MIN_FAILURES and now <= self.last_at + FAILURE_LIFETIME
        return is_current and self.last_at >= self.first_at + seconds


class PortHistory:
    """The clients of one port on this node."""

    def __init__(self, port: Port) -> None:
        self._port = port
        self._waiting, self._known_waiting = _Waiting(), _Waiting()
        self._failures, self._known_failures = _Series(), _Series()
        self._known_tallies: deque[tuple[float, Tally]] = deque(maxlen=SHARE_WINDOW)
        self._replied_at = self._refused_at = -inf
        self._served_at = {ON_LAN: -inf, ROUTED: -inf}
        self._stalled_at = {ON_LAN: -inf, ROUTED: -inf}

    @property
    def _should_reply(self) -> bool:
        return self._port.protocol != "UDP" or self._replied_at > -inf

    def add(self, counted: Attempts, now: float) -> Tally:
        """Apply one second's counts.  Return the attempts whose outcome is now certain."""
        tally = self._waiting.settle(counted.attempts, counted.replies)
        known = self._known_waiting.settle(counted.known_attempts, counted.known_replies)
        if self._replied_at == -inf:  # the kernel knows these clients from an earlier Service
            known = Tally()
        self._known_tallies.append((now, known))
        if counted.replies:
            self._replied_at, self._failures, self._known_failures = now, _Series(), _Series()
        else:
            self._failures.add(tally.failures, now)
            self._known_failures.add(known.failures, now)
        if counted.refusals:
            self._refused_at = now
        for origin, served, stalls in (
            (ON_LAN, counted.served_on_lan, counted.stalls_on_lan),
            (ROUTED, counted.served_routed, counted.stalls_routed),
        ):
            if served:
                self._served_at[origin] = now
            if stalls:
                self._stalled_at[origin] = now
        return tally if self._should_reply else Tally(tally.tries)

    def has_outage(self, now: float) -> bool:
        return self._known_failures.has_lasted(OUTAGE_TIME, now)

    def describe(self, now: float, *, admits_all: bool = True) -> PortClients:
        """Return the port's state.  Unless it `admits_all`, strangers are expected to fail."""
        state, tally, last_at = self._decide(now, admits_all=admits_all)
        has_failures = state not in (port_clients.SERVED, "")
        return PortClients(
            *self._port,
            state,
            *tally,
            age=round(now - last_at),
            has_known_clients=state == port_clients.PARTIAL or bool(self._known_failures.failures),
            is_refused=has_failures and self._refused_at >= last_at - PARTIAL_LIFETIME,
            served=tuple(origin for origin, at in self._served_at.items() if now <= at + RECENT),
            stalled=tuple(origin for origin, at in self._stalled_at.items() if now <= at + RECENT),
        )

    def _decide(self, now: float, *, admits_all: bool) -> tuple[str, Tally, float]:
        """Return the state, the attempts that show a fault, and the time of the last evidence."""
        series = self._failures
        counts_strangers = admits_all and self._should_reply and now > self._replied_at + RECENT
        if (series if counts_strangers else self._known_failures).has_lasted(MIN_FAILING_TIME, now):
            return port_clients.FAILING, Tally(series.failures, series.failures), series.last_at
        known, failed_at = self._sum_known_tallies(now)
        is_notable = known.failures >= MIN_FAILURES and known.failure_rate >= MIN_FAILURE_RATE
        if is_notable and failed_at[-1] >= max(failed_at[0] + MIN_FAILING_TIME, now - PARTIAL_LIFETIME):
            return port_clients.PARTIAL, known, failed_at[-1]
        served_at = max(self._served_at.values())
        if now <= served_at + RECENT and not self._known_failures.failures:
            return port_clients.SERVED, Tally(), served_at
        if now <= series.last_at + FAILURE_LIFETIME:
            return port_clients.UNREPLIED, Tally(), series.last_at
        return "", Tally(), now

    def _sum_known_tallies(self, now: float) -> tuple[Tally, list[float]]:
        """Return the recent attempts of known clients, and the times at which some have failed."""
        recent = [(at, tally) for at, tally in self._known_tallies if now < at + SHARE_WINDOW]
        total = Tally(sum(tally.tries for _, tally in recent), sum(tally.failures for _, tally in recent))
        return total, [at for at, tally in recent if tally.failures]
