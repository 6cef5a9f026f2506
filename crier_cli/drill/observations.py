"""Evaluates the probes of `crier drill`: through which node they entered, and when they were lost.  No I/O.

Times are seconds on the clock of `client.py`.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import replace
from itertools import pairwise, takewhile
from typing import Final, NamedTuple

from crier_cli.drill.client import DEADLINE, Probe
from crier_cli.drill.loss import CHANCE_RUN, MAX_SHARE, STEADY_PROBES, Loss, OutageFinder, measure_loss
from crier_cli.measuring.segment import Segment

LOSS_WINDOW: Final = 10.0
"""Seconds of probes that give the steady loss precisely."""
MAX_STALLED: Final = 600
"""So many probes in a row may wait for a busy pod."""
ECMP_GAP: Final = 0.3
"""With BGP, a node stays in the timeline if its probes are at most so many seconds apart."""


class Recovery(NamedTuple):
    """The effect of a node's failure."""

    outage: float
    """Seconds from the first lost probe to the first reply after the last one; 0 if none was lost."""
    nodes: tuple[str, ...]
    """The entry nodes afterwards; none if probes are still lost."""


class Observations:
    """All probes of one drill, in the order of sending."""

    def __init__(self, nodes: Collection[str], *, is_routed: bool) -> None:
        self._nodes = nodes
        self._gap = ECMP_GAP if is_routed else 0.0
        self._node_share = 1 / len(nodes) if is_routed else 1.0
        self._probes: list[Probe] = []
        self._stalled: list[Probe] = []
        self.now = 0.0
        """Time up to which the results of all probes are known."""
        self.last_entry: dict[str, float] = {}
        """For each node, when the last probe that entered through it was sent."""
        self.segments: list[Segment] = []

    def add(self, probe: Probe) -> None:
        """Add the next probe.

        Stalled probes before a late greeting of the same node are left out: its kernel has accepted them, so
        only the pod was busy.  Others are lost: a packet was dropped, or a proxy has completed the handshake.
        """
        last_node = self._probes[-1].node if self._probes else ""
        if probe.is_stalled and last_node and len(self._stalled) < MAX_STALLED:
            self._stalled.append(probe)
            return
        was_busy = probe.node == last_node and probe.greeted_at - probe.sent_at > DEADLINE / 2
        lost = [] if was_busy else self._stalled
        self._stalled = []
        for each in (*lost, probe):
            self._record(each)

    def _record(self, probe: Probe) -> None:
        """Store a probe.  It counts as lost if a server has replied that is not the drill's."""
        if probe.node in self._nodes:
            self.last_entry[probe.node] = probe.sent_at
        else:
            probe.node = ""
        self._probes.append(probe)
        self.now = probe.sent_at
        if probe.node:
            recent = (node for node, at in self.last_entry.items() if self.now - at <= self._gap)
            self._extend_timeline(tuple(sorted(recent)))
        elif not any(each.node for each in self._probes[-CHANCE_RUN - 1 :]):
            self._extend_timeline(())

    def _extend_timeline(self, nodes: tuple[str, ...]) -> None:
        if self.segments:
            last = self.segments[-1]
            self.segments[-1] = Segment(last.start, self.now, last.responders)
            if last.responders == nodes:
                return
        self.segments.append(Segment(self.now, self.now, nodes))

    def draw_outage(self, start: float, seconds: float) -> None:
        """Put a measured outage into the timeline, which by itself shows only long runs of lost probes."""
        if seconds:
            end = min(start + seconds, self.now)
            before = [replace(each, end=min(each.end, start)) for each in self.segments if each.start < start]
            after = [replace(each, start=max(each.start, end)) for each in self.segments if each.end > end]
            self.segments = [*before, Segment(start, end, ()), *after]

    def list_probes(self, since: float, until: float = math.inf) -> Sequence[Probe]:
        start, end = (bisect_left(self._probes, at, key=lambda probe: probe.sent_at) for at in (since, until))
        return self._probes[start:end]

    def list_entry_nodes(self) -> tuple[str, ...]:
        """Return the nodes through which the newest probes have entered, the most frequent first."""
        counts = Counter(probe.node for probe in self._probes[-STEADY_PROBES:] if probe.node)
        return tuple(node for node, _ in counts.most_common())

    def find_entry(self, node: str, since: float) -> float | None:
        """Return the time from which probes have entered only through a node; None until that is steady."""
        entered_at, count = None, 0
        for probe in reversed(self.list_probes(since)):
            if probe.node == node:
                entered_at, count = probe.connected_at, count + 1
            elif probe.node:
                break
        return entered_at if count >= STEADY_PROBES else None

    def was_pause(self, node: str, silent_since: float) -> bool:
        """Return whether a silent node replies again, and the other nodes were just as silent."""
        if self.last_entry[node] == silent_since:
            return False
        silence = takewhile(lambda probe: probe.node != node, self.list_probes(silent_since)[1:])
        return sum(bool(probe.node) for probe in silence) < STEADY_PROBES

    def find_recovery(self, cut_at: float) -> Recovery:
        """Return the outage after a node's last probe.  With ECMP, most probes get a reply during it."""
        last, *probes = self.list_probes(cut_at)
        before = [*self.list_probes(cut_at - LOSS_WINDOW, cut_at), last]
        entries = Counter(probe.node for probe in before if probe.node)
        steady, share = measure_loss(before), entries[last.node] / entries.total()
        found, is_over = next(OutageFinder(steady, share).find(probes), (slice(0, 0), True))
        if not is_over or len(probes) < STEADY_PROBES:
            return Recovery(self.now - cut_at, ())
        # The failure of a node that gets all probes shows at once, and as more than a chance run.
        is_late = found.start > (0 if share > MAX_SHARE else STEADY_PROBES)
        is_chance = share > MAX_SHARE and steady.rate > 0 and len(probes[found]) < CHANCE_RUN
        outage = 0.0 if is_late or is_chance or not found.stop else self._time_outage(probes, found)[1]
        nodes = {each.node for each in probes[found.stop : found.stop + STEADY_PROBES] if each.node}
        return Recovery(outage, tuple(sorted(nodes)))

    def find_longest_outage(self, since: float, steady: Loss) -> tuple[float, float]:
        """Return the start and the duration of the longest outage that the steady loss does not explain."""
        probes, finder = self.list_probes(since), OutageFinder(steady, self._node_share)
        outages = (
            self._time_outage(probes, found)
            for found, _ in finder.find(probes)
            if not steady.rate or finder.is_proven(probes[found])
        )
        return max(outages, key=lambda outage: outage[1], default=(since, 0.0))

    def _time_outage(self, probes: Sequence[Probe], found: slice) -> tuple[float, float]:
        """Return the start of an outage, and the seconds until the first reply after it.

        Up to `MAX_STALLED` stalled probes at either end are a pod's fault, unless a proxy accepts all SYNs.
        """
        lost = [index for index in range(found.start, found.stop) if not probes[index].node]
        unanswered = [index for index in lost if not probes[index].is_stalled]
        if unanswered and len(lost) - len(unanswered) <= MAX_STALLED:
            lost = unanswered
        start, after = probes[lost[0]].sent_at, lost[-1] + 1
        return start, (probes[after].connected_at if after < len(probes) else self.now) - start

    def find_longest_pause(self, since: float) -> float:
        """Return the longest time between two probes, which limits the precision of all results."""
        return max((b.sent_at - a.sent_at for a, b in pairwise(self.list_probes(since))), default=0.0)

    def convert_node_time(self, node: str, node_time: float, since: float) -> float | None:
        """Convert a Unix time of a node's clock to the client's; None if no probe has entered there.

        The node has read its clock between a handshake and the greeting, so the fastest greeting gives the
        offset to half a round trip (Cristian's algorithm).
        """
        greeted = (probe for probe in self.list_probes(since) if probe.node == node)
        fastest = min(greeted, key=lambda probe: probe.greeted_at - probe.sent_at, default=None)
        if fastest is None:
            return None
        return node_time - fastest.node_time + (fastest.connected_at + fastest.greeted_at) / 2
