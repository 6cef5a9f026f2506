"""Decides whether a run of the chaos test (the nemesis) has passed.  No I/O.

Harm that no documented limit allows is a violation.  Only lost packets and late resets are tolerated up to a
rate: rare coincidences cause some in most runs, and clients recover from them by themselves.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from lab.nemesis.availability import find_late_failovers, find_missing_traffic
from lab.nemesis.checker import find_harm
from lab.nemesis.harm import Harm, HarmKind
from lab.nemesis.health import Health
from lab.nemesis.history import History
from lab.nemesis.limits import find_limit

TOLERATED_KINDS: Final = frozenset([HarmKind.LOST, HarmKind.LOST_SYN, HarmKind.LATE_RESET])
TOLERATED_RATE: Final = 5 / 10_000
"""Harms of these kinds for each flow of the run."""
MAX_LOSSES_PER_CONNECTION: Final = 4
"""A connection with more unexplained losses counts as broken.  Five in a row make it hang for 6 s."""


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of checking one history.  The run has passed if there is no violation."""

    violations: list[Harm]
    tolerated: list[Harm]
    """The lost packets and late resets that no limit explains, if they stay within `TOLERATED_RATE`."""
    allowed: Counter[str]
    """For each documented limit, the number of harms that it has allowed."""


def check(history: History) -> Verdict:
    """Find all harm in a history, and sort it into violations, tolerated harm and documented limits."""
    health = Health(history)
    unexplained, allowed = explain_harm(history, health)
    hanging_ports = _find_hanging_connections(unexplained)
    violations = [*find_missing_traffic(history), *find_late_failovers(history, health)]
    tolerated = []
    for harm in unexplained:
        if harm.kind in TOLERATED_KINDS and harm.flow and harm.flow.start.port not in hanging_ports:
            tolerated.append(harm)
        else:
            violations.append(harm)
    if len(tolerated) > count_tolerable(history):
        violations, tolerated = violations + tolerated, []
    return Verdict(sorted(violations, key=lambda harm: harm.at), tolerated, allowed)


def count_tolerable(history: History) -> int:
    """Return the number of unexplained lost packets and late resets with which a run still passes."""
    return round(TOLERATED_RATE * len(history.flow_starts))


def explain_harm(history: History, health: Health) -> tuple[list[Harm], Counter[str]]:
    """Return the harm that no limit explains, and how many harms each limit explains."""
    unexplained, allowed = [], Counter[str]()
    for harm in sorted(find_harm(history, health), key=lambda harm: harm.at):
        if name := find_limit(harm, history, health):
            allowed[name] += 1
        else:
            unexplained.append(harm)
    return unexplained, allowed


def _find_hanging_connections(harms: Sequence[Harm]) -> set[int]:
    """Return the ports of the connections that have lost too much.  They get no reset that shows a break."""
    losses = Counter(harm.flow.start.port for harm in harms if harm.flow and not harm.flow.is_udp)
    return {port for port, count in losses.items() if count > MAX_LOSSES_PER_CONNECTION}
