"""Remembers how often each node has gone silent lately, for reports and the self-checks.  Does no I/O.

A speaker that is cut off sees all its peers go silent at once.  It counts that as one silence of its own
node, so that healthy nodes get no blame.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Set as AbstractSet
from typing import Final, NamedTuple

from crier.ops.silences import SILENCE_LIFETIME, RecentSilences

TOGETHER: Final = 3.0
"""Seconds within which a speaker loses the peers behind one fault."""
MIN_GAP: Final = 0.5
"""Seconds for which a node must reply between two silences.  Otherwise they count as one."""
MAX_SILENCES: Final = 200
"""Largest number of remembered silences of one node."""
MAX_REPORTED_NODES: Final = 16


class _Ongoing(NamedTuple):
    since: float
    blamed_node: str
    is_down: bool = False
    """True once even the node's kernel has been silent for longer than a hiccup."""


class _Ended(NamedTuple):
    since: float
    until: float


class SilenceLog:
    """The unplanned silences of the last `SILENCE_LIFETIME` seconds.  Each counts from its end."""

    def __init__(self, me: str) -> None:
        self._me = me
        self._ongoing: dict[str, _Ongoing] = {}
        self._ended: dict[str, deque[_Ended]] = {}

    def begin(self, node: str, since: float) -> None:
        self._ongoing.setdefault(node, _Ongoing(since, node))

    def excuse(self, node: str) -> None:
        """Do not count a node's present silence, because its speaker has announced it."""
        self._ongoing.pop(node, None)

    def note_down(self, node: str) -> None:
        if node in self._ongoing:
            self._ongoing[node] = self._ongoing[node]._replace(is_down=True)

    def check_own_side(self, peers: AbstractSet[str], now: float) -> None:
        """Blame this node if it has just lost the majority.  The `peers` that reply are on its side."""
        just_lost = {node: each.since for node, each in self._ongoing.items() if now < each.since + TOGETHER}
        if len(just_lost) > 1 and len(just_lost) >= len({self._me, *peers} - self._ongoing.keys()):
            self._ongoing |= {node: _Ongoing(since, self._me) for node, since in just_lost.items()}

    def end(self, node: str, now: float) -> None:
        if node not in self._ongoing:
            return
        since, blamed_node, _ = self._ongoing.pop(node)
        ended = self._ended.setdefault(blamed_node, deque(maxlen=MAX_SILENCES))
        if ended and since < ended[-1].until + MIN_GAP:
            since = min(since, ended.pop().since)
        ended.append(_Ended(since, now))

    def was_silent(self, node: str, since: float) -> bool:
        """Return whether a node, or this speaker's own, was silent at some time after `since`."""
        latest = (self._ended[name][-1] for name in (node, self._me) if name in self._ended)
        return node in self._ongoing or any(silence.until >= since for silence in latest)

    def summarize(self, now: float) -> dict[str, RecentSilences]:
        """Return the silences of the nodes that had the most."""
        self._forget_before(now - SILENCE_LIFETIME)
        most_first = sorted(self._ended.items(), key=lambda item: -len(item[1]))
        return {
            node: RecentSilences(
                count=len(ended),
                longest=max(each.until - each.since for each in ended),
                age=now - ended[-1].until,
            )
            for node, ended in most_first[:MAX_REPORTED_NODES]
        }

    def list_ages(self, now: float) -> dict[str, float]:
        """Return the seconds of each present silence, whoever is to blame."""
        return {node: now - each.since for node, each in self._ongoing.items()}

    def measure_ongoing(self, now: float) -> dict[str, float]:
        """Return the seconds of each present silence of a node that is down, unless this node is to blame."""
        seconds = {
            node: now - each.since
            for node, each in self._ongoing.items()
            if each.is_down and each.blamed_node == node and now <= each.since + SILENCE_LIFETIME
        }
        return dict(sorted(seconds.items(), key=lambda item: -item[1])[:MAX_REPORTED_NODES])

    def _forget_before(self, oldest: float) -> None:
        self._ongoing = {node: each for node, each in self._ongoing.items() if each.since >= oldest}
        self._ended = {node: ended for node, ended in self._ended.items() if ended[-1].until >= oldest}
        for ended in self._ended.values():
            while ended[0].until < oldest:
                ended.popleft()
