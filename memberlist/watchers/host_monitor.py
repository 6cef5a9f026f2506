"""Finds out which hosts answer pings (ICMP echo requests).  Does no I/O.

The kernel of a host answers, also while the process of its member is busy or does not run.  So a host that
is silent for a short time has probably failed.  `host_pings` sends the pings.

Many firewalls answer only some pings a second.  So the silence of a host means something only after it has
answered all pings for a while.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

INTERVAL: Final = 0.04
"""Seconds between two pings to a host that answers."""
RETRY_INTERVAL: Final = 0.008
"""Seconds after which the ping is repeated if a host has not answered it."""
SILENT_AFTER: Final = 0.022
"""Seconds after the first unanswered ping at which the host is reported as silent.  By then, three pings are
unanswered."""
PROOF_TIME: Final = 0.5
"""Seconds for which a host must answer all pings before it is reported to answer.  This time doubles with
each silence."""
MAX_PROOF_TIME: Final = 600.0
"""Limit for this time.  After so many seconds without a silence, it is `PROOF_TIME` again."""
IDLE_INTERVAL: Final = 1.0
"""Seconds between two pings after no host has answered for this time, for example because of a firewall."""


class HostState(Enum):
    ANSWERS = auto()
    SILENT = auto()
    PORT_CLOSED = auto()
    """The host's kernel has refused a packet, because no process has the member's port."""


@dataclass(frozen=True, slots=True)
class HostReport:
    """The state of a host has changed."""

    address: str
    state: HostState
    since: float = 0.0
    """Time of the first unanswered ping to a silent host."""


@dataclass(slots=True, eq=False)
class _Host:
    unanswered_since: float | None = None
    """Time of the first ping since the last answer."""
    steady_since: float | None = None
    """Time since which the host has answered all pings; None while it is silent."""
    proof_time: float = PROOF_TIME
    answers: bool = False
    """The state that was reported last.  A host that has never answered is not reported."""

    def fall_silent(self, now: float) -> None:
        assert self.steady_since is not None
        is_reliable = now - self.steady_since >= MAX_PROOF_TIME
        self.proof_time = PROOF_TIME if is_reliable else min(2 * self.proof_time, MAX_PROOF_TIME)
        self.answers = False


class HostMonitor:
    """Decides when to ping the hosts, and reports the changes of their state."""

    def __init__(self) -> None:
        self._hosts: dict[str, _Host] = {}
        self._awaited: set[str] = set()
        """Hosts that should answer the last ping soon, because they have answered the ones before."""
        self._ping_at = float("inf")
        """Time of the next ping if all these hosts answer."""
        self.due_at = float("inf")
        """Time of the next call of `tick`.  It can change with each answer."""

    @property
    def addresses(self) -> Collection[str]:
        """The IP addresses of the hosts.  Each `tick` requires one ping to each of them."""
        return self._hosts.keys()

    @property
    def all_answer(self) -> bool:
        """True if all hosts were reported to answer, and have answered the last ping.

        While all of them answer each ping, the caller may use `all_answered` instead of the other methods.
        """
        hosts = self._hosts.values()
        return bool(hosts) and all(host.answers and host.unanswered_since is None for host in hosts)

    def all_answered(self, pinged_at: float) -> None:
        """Record that all hosts have answered the pings until `pinged_at`."""
        self._ping_at = self.due_at = pinged_at + INTERVAL

    def set_hosts(self, addresses: Collection[str], now: float) -> None:
        """Monitor these hosts from now on, and no others."""
        self._hosts = {address: self._hosts.get(address) or _Host() for address in addresses}
        self._awaited.clear()
        self._ping_at = self.due_at = now if addresses else float("inf")

    def answered(self, address: str) -> HostReport | None:
        """Record an answer.  Call this for all received answers before `tick`."""
        host = self._hosts.get(address)
        if host is None:
            return None
        host.unanswered_since = None
        self._awaited.discard(address)
        if not self._awaited:
            self.due_at = self._ping_at
        if host.answers or host.steady_since is None or self._ping_at - host.steady_since < host.proof_time:
            return None
        host.answers = True
        return HostReport(address, HostState.ANSWERS)

    def refused(self, address: str) -> HostReport | None:
        """Record that a host has refused a packet to the member's port."""
        return HostReport(address, HostState.PORT_CLOSED) if address in self._hosts else None

    def tick(self, now: float) -> list[HostReport]:
        """Find the hosts that have become silent.  The caller then pings all hosts."""
        late = max(0.0, now - self.due_at)
        reports = []
        self._awaited.clear()
        interval = IDLE_INTERVAL
        for address, host in self._hosts.items():
            if host.unanswered_since is None:
                host.unanswered_since = now
                if host.steady_since is None:
                    host.steady_since = now
            else:
                # While this process did not run, answers may have been lost.  So this time does not count.
                host.unanswered_since += late
                if now - host.unanswered_since >= SILENT_AFTER:
                    if host.answers:
                        host.fall_silent(now)
                        reports.append(HostReport(address, HostState.SILENT, host.unanswered_since))
                    host.steady_since = None
            if host.steady_since is not None:
                self._awaited.add(address)
            if now - host.unanswered_since < IDLE_INTERVAL:
                interval = INTERVAL
        self._ping_at = now + interval
        self.due_at = now + RETRY_INTERVAL if self._awaited else self._ping_at
        return reports
