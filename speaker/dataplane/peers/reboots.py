"""Notices when an away node shows the sign of a reboot, and when that sign ends.  Does no I/O.

The kubelet and kube-proxy can outlive the speaker and the pods by any time.  So a few peers keep sending SYNs
to their ports.  Only a port that was open in this absence counts, because a firewall can refuse, too.

A restart of K3s looks the same, and leaves the pods running.  So the node only counts as hung, and keeps the
VIPs that no other node can serve.  All speakers are told of the sign, and each sees its end by itself.
"""

from __future__ import annotations

from collections.abc import Iterator
from math import inf
from typing import Final
from zlib import crc32

from msgspec import Struct, field

from speaker.dataplane.peers.away_nodes import MAX_PINGERS
from speaker.dataplane.peers.view import PeerView

KUBELET_PORT: Final = 10250
PORTS: Final = (KUBELET_PORT, 10256)
"""The kubelet's API and kube-proxy's health port.  On K3s, other nodes reach only the first."""
CHECK_INTERVAL: Final = 0.25
FIRST_ROUNDS: Final = 3
"""Number of SYNs after which a port that has never been open gets no more."""
REFUSALS: Final = 4
"""Number of refusals (1 s) at each port that was open, after which the node shows the sign."""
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
    interval: float
    rounds: int = 0
    refusals: dict[int, int] = field(default_factory=dict)
    """For each port, the number of refusals since it was open."""
    were_open: set[int] = field(default_factory=set)
    has_sign: bool = False
    """True from the sign, whoever has seen it, until a port opens again."""

    @property
    def shows_reboot(self) -> bool:
        # An update ends kube-proxy alone.
        return KUBELET_PORT in self.were_open and all(self.refusals[at] >= REFUSALS for at in self.were_open)


class RebootWatch:
    """Checks the ports of away nodes, and decides which of these nodes show the sign of a reboot."""

    def __init__(self, me: str) -> None:
        self._me = me
        self._checks: dict[str, _Checks] = {}

    def handle_view(self, before: PeerView, view: PeerView, now: float) -> None:
        self._checks = {name: checks for name, checks in self._checks.items() if name in view.away}
        for name in sorted(view.away - before.away):
            if crc32(f"{self._me} {name}".encode()) % len(view.working_nodes) < CHECKERS:
                self.watch(name, view, now)
        for name in sorted(view.rebooting - before.rebooting):
            # All speakers check this node now.  In a large cluster they would flood it.
            self.watch(name, view, now, CHECK_INTERVAL * max(1, len(view.working_nodes) / MAX_PINGERS))
            if name in self._checks:
                self._checks[name].has_sign = True

    def watch(self, name: str, view: PeerView, now: float, interval: float = CHECK_INTERVAL) -> None:
        """Check an away node until its absence ends."""
        if name in view.members:
            self._checks.setdefault(name, _Checks(view.members[name].address, now, interval))

    def handle_result(self, check: CheckPort, error: OSError | None) -> None:
        """Note that a port is open (None) or refuses.  Other errors prove nothing."""
        if (checks := self._checks.get(check.node)) is None:
            return
        refusals = checks.refusals.get(check.port, 0)
        if error is None:
            if refusals or check.port == KUBELET_PORT:  # kube-proxy may just outlive the kubelet
                checks.has_sign = False
            checks.refusals[check.port] = 0
            checks.were_open.add(check.port)
        elif isinstance(error, ConnectionRefusedError):
            checks.refusals[check.port] = refusals + 1
            checks.has_sign |= checks.shows_reboot

    def next_deadline(self) -> float:
        return min((checks.due_at for checks in self._checks.values()), default=inf)

    def list_changes(self, view: PeerView) -> list[tuple[str, bool]]:
        """Return the nodes whose sign has begun (True) or ended (False), which `view` does not show yet."""
        signs = ((name, checks.has_sign) for name, checks in self._checks.items())
        return [(name, has_sign) for name, has_sign in signs if has_sign != (name in view.rebooting)]

    def tick(self, now: float) -> Iterator[CheckPort]:
        """Yield the checks that are due."""
        for name, checks in self._checks.items():
            if now >= checks.due_at:
                checks.due_at, checks.rounds = now + checks.interval, checks.rounds + 1
                for port in PORTS:
                    if checks.rounds <= FIRST_ROUNDS or checks.has_sign or port in checks.were_open:
                        yield CheckPort(name, checks.address, port)
