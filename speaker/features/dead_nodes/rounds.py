"""Decides when to search conntrack for the flows of a plan, and when to prompt whom.  Does no I/O.

Work stays due until it has succeeded, because a dump of a large table can time out.

The rounds for a dead pod's clients end as soon as conntrack shows that none is left.

After a pause, the servers of at most `MAX_ORPHANS` reset connections are prompted.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from itertools import islice
from math import inf
from typing import Final

from crier.net.conntrack import FlowTuple
from crier.net.prompts import PROMPT_INTERVAL, schedule_rounds
from speaker.features.dead_nodes.plan import Detour, Plan

SERVER_PROMPT_DELAYS: Final = (0.0, 1.0, 11.0)
"""Seconds from the end of a node's detour to the prompts for its pods.  A conntrack entry that has seen the
reset may be in their way for 10 s."""
MAX_ORPHANS: Final = 20_000
"""Limit for the remembered connections, which take 300 bytes each.  Others stay open in their server."""


class Rounds:
    """Schedules the rounds through conntrack.  The round after the last prompts deletes the entries.

    Whenever the number of open connections falls, the others get all their rounds again.  That it stays is no
    reason to stop earlier: an old kernel's conntrack may not notice the resets of the rules.
    """

    def __init__(self) -> None:
        self.due_at = inf
        self._open = inf
        """The lowest number of clients in one round, since the first round that has prompted any."""
        self._rounds_left = inf
        """Number of further rounds with prompts."""

    def handle_plan(self, before: Plan, after: Plan, now: float) -> None:
        """Start again if a plan that was written affects flows that no round has looked for yet."""
        if after is not before and not all(
            _is_covered(each, before.detours.get(key)) for key, each in after.detours.items()
        ):
            self.start_again(now)

    def start_again(self, now: float) -> None:
        self.due_at, self._open, self._rounds_left = now, inf, inf

    @property
    def is_first(self) -> bool:
        """True until a round has prompted a client.  Later ones find the same connections again."""
        return self._open == inf

    def begin(self) -> bool:
        """Note that a round begins.  Return whether it is the last one."""
        self.due_at = inf
        return self._rounds_left == 0

    def handle_success(self, now: float, *, prompted: int) -> None:
        has_started_again = self.due_at < inf
        if has_started_again or self._rounds_left == 0 or (self.is_first and not prompted):
            return
        if prompted < self._open:
            self._open, self._rounds_left = prompted, len(schedule_rounds(prompted)) if prompted else 1
        self._rounds_left -= 1
        self.due_at = now + PROMPT_INTERVAL

    def handle_failure(self, now: float) -> None:
        self.due_at = min(self.due_at, now + PROMPT_INTERVAL)


def _is_covered(detour: Detour, earlier: Detour | None) -> bool:
    return earlier is not None and detour.avoided <= earlier.avoided and detour.dead <= earlier.dead


class Orphans:
    """Remembers the connections that were reset only at the client's end, until their server's node is back.

    A database would keep their locks and transactions until its keepalive starts, by default after two hours.
    Each connection is the tuple of its server's packets.
    """

    def __init__(self) -> None:
        self._by_node: dict[str, set[FlowTuple]] = {}
        self._prompts: list[tuple[float, set[FlowTuple]]] = []

    @property
    def due_at(self) -> float:
        return min((at for at, _ in self._prompts), default=inf)

    def add(self, connections: Iterable[FlowTuple], nodes: Mapping[bytes, str]) -> None:
        """Remember connections that were reset.  `nodes` has the node of each dead pod."""
        room = MAX_ORPHANS - sum(map(len, self._by_node.values()))
        new = (each for each in connections if each not in self._by_node.get(nodes[each.source], ()))
        for each in islice(new, room):
            self._by_node.setdefault(nodes[each.source], set()).add(each)

    def handle_gone_nodes(self, gone: Container[str], now: float) -> None:
        """Schedule the prompts for the nodes that are no longer gone.  After a reboot, they do no harm."""
        for node in [each for each in self._by_node if each not in gone]:
            connections = self._by_node.pop(node)
            delays = schedule_rounds(len(connections), SERVER_PROMPT_DELAYS)
            self._prompts += [(now + delay, connections) for delay in delays]

    def take_due(self, now: float) -> set[FlowTuple]:
        """Return the connections whose servers are to be prompted now."""
        due = {each for at, connections in self._prompts if at <= now for each in connections}
        self._prompts = [(at, connections) for at, connections in self._prompts if at > now]
        return due
