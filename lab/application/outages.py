"""Sums up the clients' attempts for each phase of a failure.  It has no I/O.

An outage has only ended if the client has then worked for `CALM` seconds within the same phase.  Otherwise
its length is a lower bound, which is printed as `> N s`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from statistics import median
from typing import Final, NamedTuple

from lab.application.attempts import FLOWS, HANGS, TIMEOUT, Attempt

CALM: Final = 3.0


class Phase(NamedTuple):
    """A part of the watch, in Unix time."""

    name: str
    start: float
    end: float


class Duration(NamedTuple):
    """Seconds, which may be a lower bound."""

    seconds: float
    is_lower_bound: bool = False

    def __str__(self) -> str:
        digits = 2 if self.seconds < 1 else 1
        return f"{'> ' * self.is_lower_bound}{self.seconds:.{digits}f} s"


class Outage(NamedTuple):
    """What one client saw in one phase."""

    failed: int
    total: int
    duration: Duration


def select(attempts: Iterable[Attempt], phase: Phase, died_at: float) -> list[Attempt]:
    """Return the attempts that began in a phase.  One that the death interrupted counts as begun then."""
    shifted = (
        each._replace(began_at=max(each.began_at, died_at)) for each in attempts if each.ended_at > died_at
    )
    return [each for each in shifted if phase.start <= each.began_at < phase.end]


def measure_failures(attempts: Sequence[Attempt], phase: Phase) -> Outage:
    """Count the failures, and return the time until the last one began."""
    return _measure_starts([each.began_at for each in attempts if each.error], len(attempts), phase)


def measure_delays(attempts: Sequence[Attempt], phase: Phase) -> Outage:
    """Do the same, but count an attempt that took longer than `TIMEOUT`, too."""
    starts = [each.began_at for each in attempts if each.error or each.ended_at - each.began_at > TIMEOUT]
    return _measure_starts(starts, len(attempts), phase)


def _measure_starts(starts: Sequence[float], total: int, phase: Phase) -> Outage:
    last = max(starts, default=phase.start)
    return Outage(len(starts), total, Duration(last - phase.start, bool(starts) and last > phase.end - CALM))


def measure_longest_wait(attempts: Sequence[Attempt], phase: Phase) -> Outage:
    """Count as `measure_delays` does, but return the longest time that an attempt took."""
    waits = (Duration(each.ended_at - each.began_at, each.error == "TimeoutError") for each in attempts)
    return measure_delays(attempts, phase)._replace(duration=max(waits, default=Duration(0.0)))


def measure_resets(failures: Sequence[Attempt], phase: Phase) -> Outage:
    """Count the open connections that broke, and return the time until their client knew of the last one."""
    times = (Duration(each.ended_at - phase.start, each.error == HANGS) for each in failures)
    return Outage(len(failures), max(FLOWS, len(failures)), max(times, default=Duration(0.0)))


def summarize(durations: Sequence[Duration]) -> str:
    """Return the worst of several runs, after their median.  A lower bound makes these lower bounds, too."""
    bounds = [each.seconds for each in durations if each.is_lower_bound]
    worst = Duration(max(each.seconds for each in durations), bool(bounds))
    if len(durations) == 1:
        return str(worst)
    middle = median(each.seconds for each in durations)
    highest_middle = sorted(each.seconds for each in durations)[len(durations) // 2]
    return f"{Duration(middle, any(each <= highest_middle for each in bounds))} / {worst}"


def render_cell(runs: Sequence[Outage]) -> str:
    """Return the share that failed in all runs, and the time."""
    failed, total = sum(each.failed for each in runs), sum(each.total for each in runs)
    if not failed:
        return "0" if total else "no attempt"
    share = 100 * failed / total
    return f"{share:.{0 if share >= 10 else 2}f} %, {summarize([each.duration for each in runs])}"
