"""Decides from the clients' attempts on this node when to ask other speakers for a test.  Does no I/O.

Anybody can cause attempts without a reply, for example a host that a NetworkPolicy denies.  So they only
start a test, and ever more rarely while the VIP stays.  A port that suddenly serves nobody does not wait for
that.  No test can judge a UDP port, so its failures start a test of a TCP port of the same VIP.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Mapping, Sequence
from itertools import pairwise
from math import inf
from typing import Final

from crier.documents.move_tests import Tally
from crier.documents.port_clients import Port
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
        self._served_at: deque[float] = deque(maxlen=USUAL_GAPS + 1)
        self._is_silence_reported = False
        self._failed_at = self._asked_at = -inf
        self._pause = 0.0

    def needs_test(self, attempts: Tally, now: float) -> bool:
        """Apply the attempts since the last call, and return whether to ask for a test."""
        if attempts.successes:
            self._served_at.append(now)
            self._is_silence_reported = False
        if attempts.failure_rate < MIN_FAILURE_RATE:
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

    def _is_suddenly_silent(self, now: float) -> bool:
        usual_gap = max((later - earlier for earlier, later in pairwise(self._served_at)), default=0.0)
        return bool(self._served_at) and now - self._served_at[-1] > SUDDEN_GAP * usual_gap


class FailingClients:
    """Watches the ports of the VIPs that can be tested on this node.  It forgets a VIP when that leaves."""

    def __init__(self) -> None:
        self._testable: Sequence[TcpPort] = ()
        self._testable_by_vip: dict[str, list[TcpPort]] = {}
        self._watches: dict[Port, _PortWatch] = {}

    def list_requests(
        self, cases: Cases, testable: Sequence[TcpPort], attempts: Mapping[Port, Tally], now: float
    ) -> list[AskForTests]:
        """Apply the attempts since the last call, and return the requests.  Call this about once a second."""
        if testable is not self._testable:
            self._set_testable(testable)
        by_testers: dict[tuple[str, ...], dict[TcpPort, None]] = defaultdict(dict)
        for port, tally in attempts.items():
            target = self._find_target(port)
            if target and self._watches.setdefault(port, _PortWatch()).needs_test(tally, now):
                by_testers[cases.list_speakers_to_ask(port.address)][target] = None
        return [AskForTests(names, tuple(ports)) for names, ports in by_testers.items() if names]

    def _set_testable(self, testable: Sequence[TcpPort]) -> None:
        self._testable, self._testable_by_vip = testable, {}
        for port in testable:
            self._testable_by_vip.setdefault(port.address, []).append(port)
        self._watches = {port: watch for port, watch in self._watches.items() if self._find_target(port)}

    def _find_target(self, port: Port) -> TcpPort | None:
        """Return the port to test if the clients of `port` fail; None if there is none."""
        candidates = self._testable_by_vip.get(port.address, [])
        if (same_number := TcpPort(port.address, port.port)) in candidates:
            return same_number
        return candidates[0] if candidates and port.protocol != "TCP" else None
