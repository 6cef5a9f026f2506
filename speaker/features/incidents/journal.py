"""Keeps the incidents that this speaker reports.  Does no I/O.

An *episode* is one uninterrupted fault.  A short one is reported only at its end, so that it can be folded
into the previous short one of its subject: a flapping node makes one incident with a count.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final
from zlib import crc32

from msgspec.structs import replace

from crier.kube.model.incidents import MAX_REPORTED, Cause, Connections, Incident, Kind
from crier.policy.incidents import shorten, trim

SHORT_TIME: Final = 15.0
"""Seconds after which an episode is reported although it still lasts, and is never folded."""
FOLDING_TIME: Final = 600.0
"""Longest time in seconds between two episodes of one incident."""
MAX_REPORT_SIZE: Final = 24_000
"""Bytes of a report.  Every speaker receives each change of a Lease."""


class Journal:
    """Has the newest incidents of one witness."""

    def __init__(self, me: str) -> None:
        self.witness = f"{crc32(me.encode()):x}"
        self.incidents: list[Incident] = []

    def adopt(self, earlier: Iterable[Incident]) -> None:
        """Keep the report of the previous speaker, which the controller may not have read yet."""
        self._store([*earlier, *self.incidents])

    def put(self, incident: Incident) -> None:
        """Add an episode, or replace its earlier version."""
        incident = shorten(incident)
        if incident in self.incidents:
            return
        earlier = [each for each in self.incidents if _identify(each)[:2] == _identify(incident)[:2]]
        replaced = next((each for each in earlier if _identify(each) == _identify(incident)), None)
        if replaced is None and earlier and _can_fold(earlier[-1], incident):
            replaced, incident = earlier[-1], self._fold(earlier[-1], incident)
        self._store([*(each for each in self.incidents if each is not replaced), incident])

    def add_late_connections(self, node: str, connections: Connections) -> None:
        """Add to a node's last silence, which has already ended."""
        if own := [each for each in self.incidents if (each.kind, each.subject) == (Kind.NODE, node)]:
            self.put(self.add_connections(own[-1], connections))

    def add_connections(self, incident: Incident, connections: Connections) -> Incident:
        total = incident.connections.get(self.witness, Connections()) + connections
        return replace(incident, connections={self.witness: total} if any(total.numbers) else {})

    def _fold(self, first: Incident, episode: Incident) -> Incident:
        folded = replace(
            episode,
            begin=first.begin,
            count=first.count + 1,
            last_begin=episode.begin,
            longest=round(max(_measure_longest(first), _measure_longest(episode)), 1),
            services=first.services | episode.services,
            takeovers=first.takeovers | episode.takeovers,
        )
        return shorten(self.add_connections(folded, first.connections.get(self.witness, Connections())))

    def _store(self, incidents: Iterable[Incident]) -> None:
        self.incidents = trim(incidents, MAX_REPORTED, MAX_REPORT_SIZE)


def _identify(incident: Incident) -> tuple[str, str, float, str]:
    cause = incident.cause if incident.kind == Kind.SERVICE else ""  # that of a node shows only at the end
    return incident.kind, incident.subject, incident.begin, cause


def _measure_longest(incident: Incident) -> float:
    return incident.longest or incident.end - incident.begin


def _can_fold(first: Incident, episode: Incident) -> bool:
    return episode.begin <= first.end + FOLDING_TIME and all(
        each.kind in (Kind.NODE, Kind.NETWORK, Kind.BGP)
        and each.cause != Cause.REBOOT
        and each.end
        and _measure_longest(each) < SHORT_TIME
        for each in (first, episode)
    )
