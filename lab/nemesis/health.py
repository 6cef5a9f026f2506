"""Tells from a history when a node was healthy, silent or dead."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from itertools import pairwise
from typing import Final, NamedTuple

from lab.nemesis.events import Kind
from lab.nemesis.history import History

SILENCE: Final = 0.2
"""Seconds without an answer to the heartbeat from which a node counts as silent: it has missed one."""
RECOVERY: Final = 0.5
"""Seconds for which a node must answer again before it counts as healthy.  The others test it every 0.2 s."""
RESOLUTION: Final = 0.2
"""Seconds between two tests of a silent node.  A speaker cannot measure a silence more exactly."""
NEIGHBOR_TIME: Final = 0.5
"""Seconds more after a loss of carrier.  The kernel has forgotten its neighbors, and asks once a second."""
MEETING: Final = 2.0
"""Seconds in which two speakers find each other and test their paths, also on a busy machine."""
TAKE_OVER: Final = 15.0
"""Seconds in which a new speaker replaces the program of its predecessor, also on a busy machine."""
FAULTS: Final = frozenset([Kind.PAUSE, Kind.UNPLUG, Kind.CUT, Kind.LOSSY, Kind.POWER, Kind.PODS])
"""The events that make a node unhealthy.  During all others, it must lose nothing."""


class Span(NamedTuple):
    begin: float
    end: float

    def meets(self, begin: float, end: float) -> bool:
        return self.begin <= end and begin <= self.end


def _join(spans: Iterable[Span]) -> list[Span]:
    """Return the spans in order.  Those with less than `RECOVERY` between them become one."""
    joined: list[Span] = []
    for span in sorted(spans):
        if joined and span.begin < joined[-1].end + RECOVERY:
            joined[-1] = Span(joined[-1].begin, max(joined[-1].end, span.end))
        else:
            joined.append(span)
    return joined


class Health:
    """The heartbeat also shows a silence that no event has caused, as on a machine that is too busy."""

    def __init__(self, history: History) -> None:
        self._history = history
        answers: dict[tuple[str, int], list[float]] = defaultdict(list)
        for heard in history.heard:
            answers[heard.node, heard.version].append(heard.at)
        gaps: dict[str, list[Span]] = defaultdict(list)
        for (node, _), times in answers.items():
            pairs = pairwise((history.begin, *times, history.end))
            gaps[node] += [Span(begin, end) for begin, end in pairs if end - begin > SILENCE]
        nodes = history.network.nodes
        self._silences = {node: _join(gaps[node]) for node in nodes}
        self._troubles = {node: _join([*gaps[node], *self._list_faults(node)]) for node in nodes}

    def _list_faults(self, node: str) -> list[Span]:
        unplugged = (Span(begin, end + NEIGHBOR_TIME) for begin, end in self.list_acts(node, Kind.UNPLUG))
        return [*self.list_acts(node, *FAULTS), *unplugged]

    def list_acts(self, node: str, *kinds: Kind) -> list[Span]:
        acts = (act for act in self._history.acts if act.event.node == node and act.event.kind in kinds)
        return [Span(act.begin, act.end) for act in acts]

    def list_restarts(self, node: str, *kinds: Kind) -> list[Span]:
        found = (each for each in self._history.restarts if each.event.node == node)
        return [Span(each.begin, each.end) for each in found if each.event.kind in kinds]

    def list_boots(self, node: str) -> list[Span]:
        """Return the times in which a node had power again, but no program that decides."""
        found = (each for each in self._history.restarts if each.event.node == node)
        return [
            Span(each.begin + each.event.seconds, each.end) for each in found if each.event.kind is Kind.POWER
        ]

    def has_act(self, node: str, kind: Kind, begin: float, end: float) -> bool:
        return any(span.meets(begin, end) for span in self.list_acts(node, kind))

    def is_healthy(self, node: str, begin: float, end: float) -> bool:
        """Return True if a node was healthy for the whole time."""
        return not any(span.meets(begin - RECOVERY, end) for span in self._troubles[node])

    def have_met(self, nodes: Iterable[str], begin: float, end: float) -> bool:
        """Return True if the speakers of these nodes have run undisturbed for `MEETING` within this time."""
        restarting = (Kind.POWER, Kind.UPGRADE, Kind.CRASH)
        spans = (
            span for node in nodes for span in (*self._troubles[node], *self.list_restarts(node, *restarting))
        )
        troubles = [span for span in _join(spans) if span.meets(begin, end)]
        borders = [begin, *(at for span in troubles for at in span), end]
        return any(
            after - before >= MEETING for before, after in zip(borders[::2], borders[1::2], strict=True)
        )

    def list_silences(self, node: str, begin: float, end: float) -> list[Span]:
        """Return the silences that reach into this time.  They count until `end`."""
        return [
            Span(span.begin, min(span.end, end)) for span in self._silences[node] if span.meets(begin, end)
        ]

    def measure_silence(self, node: str, begin: float, end: float) -> float:
        """Return the seconds of the longest silence that reaches into this time, counted until `end`."""
        return max((span.end - span.begin for span in self.list_silences(node, begin, end)), default=0.0)

    def runs_old_program(self, node: str, at: float) -> bool:
        """Return True if the node's last speaker is of the last release, or the one before it.

        The program of that one decides until its successor has taken over.
        """
        starts = [start for start in self._history.starts if start.node == node and start.at <= at]
        return any(
            start.is_old for start in starts[-2:] if start is starts[-1] or at < starts[-1].at + TAKE_OVER
        )
