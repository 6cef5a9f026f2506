"""Notices that an away node reboots, although its speaker took the stop for an upgrade.  Does no I/O.

The kubelet and kube-proxy can outlive the speaker and the pods by any time.  So a few peers keep sending SYNs
to their ports.  Only a port that was open in this absence counts, because a firewall can refuse, too.
"""

from __future__ import annotations

from collections.abc import Iterator
from collections.abc import Set as AbstractSet
from math import inf
from typing import Final
from zlib import crc32

from msgspec import Struct, field

from speaker.dataplane.peers.view import PeerView

PORTS: Final = (10250, 10256)
"""The kubelet's API and kube-proxy's health port.  On K3s, other nodes reach only the first."""
CHECK_INTERVAL: Final = 0.25
FIRST_ROUNDS: Final = 3
"""Number of SYNs after which a port that has never been open gets no more."""
REFUSALS_OF_ALL: Final = 4
"""Number of refusals (1 s) at each port that was open, after which the node reboots."""
REFUSALS_OF_ONE: Final = 40
"""The same (10 s) at one port while the other is open.  That is more likely a restart of one program."""
CHECKERS: Final = 8
"""About so many speakers check a node, besides its stand-ins.  A node with only BGP routes has none."""


class CheckPort(Struct, frozen=True):
    """An effect: open a half-open connection, and pass the result to `RebootWatch.handle_result`."""

    node: str
    address: str
    port: int


class _Checks(Struct):
    """The checks of one away node."""

    address: str
    due_at: float
    rounds: int = 0
    refusals: dict[int, int] = field(default_factory=dict)
    """For each port that has been open, the number of refusals since then."""


class RebootWatch:
    """Checks the ports of away nodes, and decides which of these nodes reboot."""

    def __init__(self, me: str) -> None:
        self._me = me
        self._checks: dict[str, _Checks] = {}

    def handle_view(self, was_away: AbstractSet[str], view: PeerView, now: float) -> None:
        self._checks = {name: checks for name, checks in self._checks.items() if name in view.away}
        for name in sorted(view.away - was_away):
            if crc32(f"{self._me} {name}".encode()) % len(view.working_nodes) < CHECKERS:
                self.watch(name, view, now)

    def watch(self, name: str, view: PeerView, now: float) -> None:
        """Check an away node until its absence ends."""
        if name in view.members and name not in self._checks:
            self._checks[name] = _Checks(view.members[name].address, due_at=now)

    def handle_result(self, check: CheckPort, error: OSError | None) -> None:
        """Note that a port is open (None) or refuses.  Other errors prove nothing."""
        if (checks := self._checks.get(check.node)) is None:
            return
        if error is None:
            checks.refusals[check.port] = 0
        elif isinstance(error, ConnectionRefusedError) and check.port in checks.refusals:
            checks.refusals[check.port] += 1

    def next_deadline(self) -> float:
        return min((checks.due_at for checks in self._checks.values()), default=inf)

    def list_rebooting(self) -> list[str]:
        return [name for name, checks in self._checks.items() if _shows_reboot(checks)]

    def tick(self, now: float) -> Iterator[CheckPort]:
        """Yield the checks that are due."""
        for name, checks in self._checks.items():
            if now >= checks.due_at:
                checks.due_at, checks.rounds = now + CHECK_INTERVAL, checks.rounds + 1
                for port in PORTS if checks.rounds <= FIRST_ROUNDS else tuple(checks.refusals):
                    yield CheckPort(name, checks.address, port)


def _shows_reboot(checks: _Checks) -> bool:
    counts = checks.refusals.values()
    return bool(counts) and (min(counts) >= REFUSALS_OF_ALL or max(counts) >= REFUSALS_OF_ONE)
