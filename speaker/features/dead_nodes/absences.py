"""Decides which nodes are *gone*, from the data plane's reports about them.  Does no I/O.

A node is gone for the same reasons for which it loses its VIPs: it is silent, hangs or reboots.  A node that
only lacks its speaker, as during an upgrade, is not.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from math import inf
from typing import Final, NamedTuple

from crier.kube.model.node import Node
from speaker.ipc.messages import MemberStatus

MAX_DISAGREEMENT: Final = 120.0
"""Seconds after which a node no longer counts as gone, if a working watch has shown it as ready all the time.
Kubernetes notices a dead node in less than half of that, so the fault is more likely one of gossip."""


class _Absence(NamedTuple):
    is_silent: bool = False
    was_down: bool = False
    """True if the node's silence has outlasted a hiccup.  Its kernel replies early in a boot, but no pod."""
    ready_since: float = inf
    """Since when Kubernetes is known to call the node ready."""


class Absences:
    """Remembers each node that is gone until it is back, although gossip forgets dead members earlier."""

    def __init__(self, me: str) -> None:
        self._me = me
        self._absences: dict[str, _Absence] = {}

    def handle_members(self, members: Iterable[MemberStatus]) -> None:
        for member in members:
            if member.name == self._me or not _is_gone(member):
                self._absences.pop(member.name, None)
                continue
            absence = self._absences.get(member.name, _Absence())
            was_down = absence.was_down or member.down
            self._absences[member.name] = absence._replace(
                is_silent=was_down or member.in_hiccup, was_down=was_down
            )

    def find_gone(self, nodes: Mapping[str, Node], now: float, *, is_current: bool) -> dict[str, bool]:
        """Return the nodes that are gone, each with True if it is silent.

        `is_current`: the watch of `nodes` works.  Call this regularly while the result matters.
        """
        self._absences = {name: absence for name, absence in self._absences.items() if name in nodes}
        gone = {}
        for name, absence in self._absences.items():
            is_ready = nodes[name].ready
            if is_ready and now >= absence.ready_since + MAX_DISAGREEMENT:
                continue
            ready_since = min(absence.ready_since, now) if is_ready and is_current else inf
            self._absences[name] = absence._replace(ready_since=ready_since)
            gone[name] = absence.is_silent
        return gone


def _is_gone(member: MemberStatus) -> bool:
    # A node in a hiccup may still count as reachable, because the takeover of its VIPs waits.
    if member.in_hiccup or member.hung:
        return True
    return not member.reachable and (member.down or not member.away)
