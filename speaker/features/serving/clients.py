"""Decides from the clients' SYNs on this node when to ask other speakers for a test.  Does no I/O.

Anybody can cause SYNs without a SYN-ACK, for example a host that a NetworkPolicy denies.  So they only start
a test, and ever more rarely while the VIP stays.  A port that suddenly serves nobody does not wait for that.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Mapping
from itertools import pairwise
from math import inf
from typing import Final

from crier.inspect.move_tests import Tally
from speaker.features.serving.cases import Cases
from speaker.ipc.messages import AskForTests, TcpPort

MIN_FAILURE_RATE: Final = 0.1
"""No trial could prove that a node loses a smaller share of the SYNs."""
FIRST_PAUSE, MAX_PAUSE = 5.0, 300.0
"""Seconds between two requests for one port.  The pause triples each time."""
CALM_TIME: Final = 2 * MAX_PAUSE
"""Seconds without a failure after which the pauses begin again."""
USUAL_GAPS: Final = 4
SUDDEN_GAP: Final = 1.5
"""A silence is *sudden* if it is so many times longer than the last `USUAL_GAPS` between served clients."""


class _PortWatch:
    """The clients of one port."""

    def __init__(self) -> None:
        self._earlier = self._last = Tally()
        """The last two readings of the counters."""
        self._known_failures = 0
        self._served_at: deque[float] = deque(maxlen=USUAL_GAPS + 1)
        self._is_silence_reported = False
        self._failed_at = self._asked_at = -inf
        self._pause = 0.0

    def needs_test(self, counts: Tally, now: float) -> bool:
        """Apply a reading of the counters, and return whether to ask for a test."""
        if counts.successes > self._last.successes:
            self._served_at.append(now)
            self._is_silence_reported = False
        if not self._take_failures(counts):
            return False
        if now > self._failed_at + CALM_TIME:
            self._pause = 0.0
        self._failed_at = now
        is_sudden = not self._is_silence_reported and self._is_suddenly_silent(now)
        self._is_silence_reported |= is_sudden
        is_due = now >= self._asked_at + self._pause
        if is_due:
            self._asked_at, self._pause = now, min(max(3 * self._pause, FIRST_PAUSE), MAX_PAUSE)
        return is_due or is_sudden

    def _take_failures(self, counts: Tally) -> bool:
        """Return whether a further SYN has certainly failed, and a notable share of the recent ones has."""
        recent = Tally(counts.tries - self._earlier.tries, counts.failures - self._earlier.failures)
        # The newest SYNs may still get their SYN-ACK.  So only those before the last reading are certain.
        overdue = self._last.tries - counts.successes
        has_new_failure = overdue > self._known_failures
        # A late SYN-ACK takes its failure back.
        self._known_failures = min(max(self._known_failures, overdue), counts.failures)
        self._earlier, self._last = self._last, counts
        return has_new_failure and recent.failure_rate >= MIN_FAILURE_RATE

    def _is_suddenly_silent(self, now: float) -> bool:
        usual_gap = max((later - earlier for earlier, later in pairwise(self._served_at)), default=0.0)
        return bool(self._served_at) and now - self._served_at[-1] > SUDDEN_GAP * usual_gap


class FailingClients:
    """Watches all ports that this node serves.  It forgets a port when its VIP leaves."""

    def __init__(self) -> None:
        self._ports: dict[TcpPort, _PortWatch] = {}

    def list_requests(self, cases: Cases, counters: Mapping[TcpPort, Tally], now: float) -> list[AskForTests]:
        """Apply the counters of SYNs, and return the requests for tests.  Call this about once a second."""
        if counters.keys() != self._ports.keys():
            self._ports = {port: self._ports.get(port) or _PortWatch() for port in counters}
        by_testers: dict[tuple[str, ...], list[TcpPort]] = defaultdict(list)
        for port, counts in counters.items():
            if self._ports[port].needs_test(counts, now):
                by_testers[cases.list_speakers_to_ask(port.address)].append(port)
        return [AskForTests(names, tuple(ports)) for names, ports in by_testers.items() if names]
