"""Limits the moves and the tests of a Service that is itself at fault.  Does no I/O."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from math import inf
from typing import Final, NamedTuple

from crier.inspect.move_tests import Tally
from crier.ops.hold_down import MAX_HOLD
from speaker.features.serving.cases import Case, Port
from speaker.ipc.verdicts import MAX_LIFETIME, NodeVerdict

SETTLE_TIME: Final = 60
"""Seconds after a move in which a failure on the new node shows that the Service is at fault."""
STAY_TIME: Final = MAX_LIFETIME
"""Seconds for which the VIP then stays."""
FIRST_PAUSE, MAX_PAUSE_IF_LOSSY, MAX_PAUSE = 5.0, 30.0, 300.0
"""Seconds without samples of a port that fails through all nodes.  The pause triples each time."""
MAX_BROKEN_PORTS: Final = 10_000


class _Failure(NamedTuple):
    stays_until: float = -inf
    is_repeated: bool = False


class RecentFailures:
    """Remembers for an hour which VIPs have failed.  Each speaker does, as a move changes the testers."""

    def __init__(self) -> None:
        self._seen: set[tuple[str, str, str]] = set()
        self._by_address: dict[str, _Failure] = {}

    def update(self, failures: Mapping[tuple[str, str], NodeVerdict], now: float) -> None:
        kept = {key: each for key, each in self._by_address.items() if now < each.stays_until + MAX_HOLD}
        present = {(each.address, each.node, each.successor) for each in failures.values()}
        for address, _, successor in present - self._seen:
            until = now + (SETTLE_TIME if successor else STAY_TIME)
            kept[address] = _Failure(max(until, kept.get(address, _Failure()).stays_until), address in kept)
        self._seen, self._by_address = present, kept

    def may_move(self, case: Case, now: float) -> bool:
        return now >= self._by_address.get(case.addresses[0], _Failure()).stays_until

    def find_hold_time(self, case: Case) -> int:
        """Return the seconds after a node's recovery in which no preference moves the VIP."""
        return STAY_TIME if self._by_address.get(case.addresses[0], _Failure()).is_repeated else SETTLE_TIME


class _Pause(NamedTuple):
    seconds: float = 0.0
    until: float = -inf
    is_dead: bool = False


class BrokenPorts:
    """Pauses the samples of ports whose failures are not the node's fault, so that no policy log fills."""

    def __init__(self) -> None:
        self._pauses: dict[Port, _Pause] = {}

    def omit(self, ports: Iterable[Port], now: float) -> list[Port]:
        return [port for port in ports if now >= self._pauses.get(port, _Pause()).until]

    def is_dead(self, port: Port) -> bool:
        """Return whether the port has accepted no SYN in its last test."""
        return self._pauses.get(port, _Pause()).is_dead

    def note(self, port: Port, tally: Tally, now: float) -> None:
        """Note the result of a test in which no other node has done better."""
        last, is_dead = self._pauses.pop(port, _Pause()), tally.failure_rate == 1
        if tally.failures:
            seconds = min(max(3 * last.seconds, FIRST_PAUSE), MAX_PAUSE if is_dead else MAX_PAUSE_IF_LOSSY)
            self._pauses[port] = _Pause(seconds, now + seconds, is_dead)
        if len(self._pauses) > MAX_BROKEN_PORTS:
            del self._pauses[next(iter(self._pauses))]
