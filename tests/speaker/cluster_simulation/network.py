"""Knows the truth about the network: which frames pass, and which nodes are unreachable at which time.

The *working network* consists of the nodes that reach the clients, and of any majority of nodes that reach
each other.  While there is neither, the whole LAN is down, and no node counts as unreachable.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from math import inf
from typing import Final

from tests.speaker.cluster_simulation.site import Site
from tests.speaker.cluster_simulation.stories import Event, Kind

OUTSIDE: Final = "outside"
"""Stands for the clients, the API server and the gateway."""
LATE_PORT_TIME: Final = 40.0
"""Seconds after an outage of the whole LAN in which a node behind a late port is not yet unreachable."""
SHORTEST_OUTAGE: Final = 2.0
"""Seconds for which such an outage must last.  The manual says so."""
SHORTEST_RETURN: Final = 1.1
"""Seconds for which a node must be back to end its absence.  The speakers probe it once a second."""


@dataclass(slots=True)
class Span:
    begin: float
    end: float = inf


class Network:
    """Computes the lost frames from the present faults, and records the absences of the nodes."""

    def __init__(self, site: Site) -> None:
        self._site, self._names = site, site.names
        self.faults: list[Event] = []
        self.late_ports: list[Event] = []
        """The reboots of switches that are over, except for their late ports."""
        self.cut: set[tuple[str, str]] = set()
        """The pairs of a sender and a receiver between which no frame passes."""
        self.absences: dict[str, list[Span]] = {name: [] for name in self._names}
        """When each node was unreachable from the working network."""
        self.working: AbstractSet[str] = frozenset(self._names)
        self._voters = self.working
        """The last working network.  A majority is one of these nodes, so earlier deaths do not count."""
        self._outages: list[Span] = []
        """When there was no working network."""

    def connects(self, one: str, other: str) -> bool:
        return (one, other) not in self.cut and (other, one) not in self.cut

    def is_absent(self, name: str) -> bool:
        return bool(spans := self.absences[name]) and spans[-1].end == inf

    def measure_longest_absence(self, name: str, since: float, now: float) -> float:
        """Return the seconds of a node's longest absence that has lasted beyond the time `since`."""
        spans = (span for span in self.absences[name] if span.end > since)
        return max((min(span.end, now) - span.begin for span in spans), default=0.0)

    def find_start_of_absence(self, name: str, at: float) -> float:
        """Return since when a node had been unreachable at this time."""
        return next((span.begin for span in self.absences[name] if span.begin <= at < span.end), at)

    def list_outages(self, seconds: float, now: float) -> list[Span]:
        """Return the outages of the whole LAN that have lasted at least so long."""
        return [span for span in self._outages if min(span.end, now) - span.begin >= seconds]

    def update(self, running: AbstractSet[str], now: float) -> None:
        """Apply a change of the faults.  `running`: the nodes whose kernel runs."""
        segments = {name: self._find_segment(number) for number, name in enumerate(self._names)}
        segments[OUTSIDE] = OUTSIDE if self._is_down(0) else tuple(False for _ in self._list(Kind.SPLIT))
        self.cut = {(a, b) for a in segments for b in segments if segments[a] != segments[b]}
        for event in (*self._list(Kind.MUTE), *self._list(Kind.DEAF)):
            node, others = f"n{event.nodes[0]}", [f"n{each}" for each in event.others] or segments
            pairs = ((node, other) if event.kind is Kind.MUTE else (other, node) for other in others)
            self.cut.update(pair for pair in pairs if pair[0] != pair[1])
        had_outage, self.working = not self.working, self._find_working(segments, running)
        if had_outage and self.working:
            self._outages[-1].end = now
        elif not had_outage and not self.working:
            self._outages.append(Span(now))
        long = (each.end for each in self._outages if each.end >= each.begin + SHORTEST_OUTAGE)
        outage_ended_at = max(long, default=-inf)
        self._voters = self.working or self._voters
        for number, name in enumerate(self._names):
            is_reached = name in running and all(self.connects(name, other) for other in self.working)
            is_late = name in running and self._is_late(number, down_before=outage_ended_at)
            is_excused = is_late and now < outage_ended_at + LATE_PORT_TIME
            self._record(name, now, is_absent=bool(self.working) and not is_reached and not is_excused)

    def _list(self, kind: Kind) -> list[Event]:
        return [event for event in self.faults if event.kind is kind]

    def _is_down(self, switch: int) -> bool:
        return any(event.switch % self._site.switches == switch for event in self._list(Kind.SWITCH_REBOOT))

    def _shares_host(self, node: int, event: Event) -> bool:
        return self._site.find_host(node) in map(self._site.find_host, event.nodes)

    def _is_late(self, node: int, down_before: float = inf) -> bool:
        """Return whether the node's port is late after a reboot of its switch that began before that time."""
        switch = self._site.find_switch(node)
        return any(
            event.switch % self._site.switches == switch and self._shares_host(node, event)
            for event in self.late_ports
            if event.at < down_before
        )

    def _find_segment(self, node: int) -> Hashable:
        """Return a value that is equal for the nodes between which the switches and hosts forward frames."""
        if self._is_down(self._site.find_switch(node)) or self._is_late(node):
            return self._site.find_host(node)
        return tuple(self._shares_host(node, event) for event in self._list(Kind.SPLIT))

    def _find_working(self, segments: dict[str, Hashable], running: AbstractSet[str]) -> set[str]:
        one_way = (*self._list(Kind.MUTE), *self._list(Kind.DEAF))
        groups: defaultdict[Hashable, set[str]] = defaultdict(set)
        for name in running - {f"n{event.nodes[0]}" for event in one_way if not event.others}:
            groups[segments[name]].add(name)
        majorities = (group for group in groups.values() if 2 * len(group) > len(self._voters | group))
        return groups.get(segments[OUTSIDE], set()).union(*majorities)

    def _record(self, name: str, now: float, *, is_absent: bool) -> None:
        spans = self.absences[name]
        if is_absent == self.is_absent(name):
            return
        if not is_absent:
            spans[-1].end = now
            return
        last = self._outages[-1] if self._outages else Span(-inf)
        since = last.begin if last.end == now < last.begin + SHORTEST_OUTAGE else now
        if spans and since < spans[-1].end + SHORTEST_RETURN:
            spans[-1].end = inf
        else:
            spans.append(Span(since))
